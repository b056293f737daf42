"""Concurrent workloads for the key-value store, which record their history.

`SharedKeys` generates the operations and records them. They reach the store through replog's client
(`NativeStore`) or etcd's API (`EtcdStore`). `replog.testing.histories.check_store` checks the
history.
"""

from cluster.chaos.stores.access import NoResponse, Refused, Store
from cluster.chaos.stores.etcd import CallStream, Channel, ChannelFailed, EtcdStore
from cluster.chaos.stores.native import NativeStore
from cluster.chaos.stores.shared_keys import SharedKeys

__all__ = [
    "CallStream",
    "Channel",
    "ChannelFailed",
    "EtcdStore",
    "NativeStore",
    "NoResponse",
    "Refused",
    "SharedKeys",
    "Store",
]
