"""The key-value store under many users: what they ask, by which API, and what they saw.

`SharedKeys` draws what its users do, and writes their history. They reach the store by replog's own
client (`NativeStore`) or by etcd's API (`EtcdStore`). `replog.testing.histories.check_store` judges
the history.
"""

from replog.testing.stores.access import Refused, Store, Unclear
from replog.testing.stores.etcd import Channel, ChannelFailed, EtcdStore, Talk
from replog.testing.stores.native import NativeStore
from replog.testing.stores.shared_keys import SharedKeys

__all__ = ["Channel", "ChannelFailed", "EtcdStore", "NativeStore", "Refused", "SharedKeys", "Store", "Talk", "Unclear"]
