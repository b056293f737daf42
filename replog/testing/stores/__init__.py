"""Concurrent workloads for the key-value store, which record their history.

`SharedKeys` generates the operations and records them. They reach the store through replog's client
(`NativeStore`) or etcd's API (`EtcdStore`). `replog.testing.histories.check_store` checks the
history.
"""

from typing import TYPE_CHECKING

from replog.deprecated.imports import old_names
from replog.testing.stores.access import NoResponse, Refused, Store
from replog.testing.stores.etcd import CallStream, Channel, ChannelFailed, EtcdStore
from replog.testing.stores.native import NativeStore
from replog.testing.stores.shared_keys import SharedKeys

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

if not TYPE_CHECKING:
    __getattr__ = old_names(__name__)
