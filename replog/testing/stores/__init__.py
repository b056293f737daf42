"""Concurrent workloads for the key-value store, which record their history.

`SharedKeys` generates the operations and records them. They reach the store through replog's client
(`NativeStore`) or etcd's API (`EtcdStore`). `replog.testing.histories.check_store` checks the
history.
"""

from replog.testing.stores.access import Refused, Store, Unclear
from replog.testing.stores.etcd import Channel, ChannelFailed, EtcdStore, Talk
from replog.testing.stores.native import NativeStore
from replog.testing.stores.shared_keys import SharedKeys

__all__ = ["Channel", "ChannelFailed", "EtcdStore", "NativeStore", "Refused", "SharedKeys", "Store", "Talk", "Unclear"]
