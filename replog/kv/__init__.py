"""The key-value store: a client, a distributed lock, and the state machine for a `replog.Node`.

::

    async with KeyValueClient(replog.ReplogClient(["10.0.0.1:7000"])) as store:
        await store.put(b"greeting", b"hello")

`commands` defines all commands and their encoding. The other modules of this package are internal.
"""

from typing import TYPE_CHECKING

from replog._exports import lazy

if TYPE_CHECKING:
    from replog.kv import commands
    from replog.kv.client import KeyValueClient
    from replog.kv.commands import (
        TO_THE_END,
        Answer,
        CasResult,
        Compare,
        Decided,
        Delete,
        Deleted,
        Field,
        Found,
        Item,
        Order,
        Put,
        Range,
        Relation,
        Transaction,
        Written,
        end_of,
    )
    from replog.kv.disk.store import DiskKeyValueStore
    from replog.kv.errors import (
        AnswerTooLarge,
        KeyUnknown,
        KeyWrittenTwice,
        LeaseExists,
        LeaseUnknown,
        NotACopy,
        RevisionCompacted,
        RevisionInFuture,
        StoreRefusal,
        TooManyKeys,
        TooManyOperations,
    )
    from replog.kv.etcd.api import EtcdApi
    from replog.kv.etcd.options import EtcdOptions
    from replog.kv.lock import KeyValueLock
    from replog.kv.store import KeyValueStore
else:
    __getattr__, __dir__ = lazy(
        __name__,
        {
            "client": ["KeyValueClient"],
            "commands": [
                "TO_THE_END",
                "Answer",
                "CasResult",
                "Compare",
                "Decided",
                "Delete",
                "Deleted",
                "Field",
                "Found",
                "Item",
                "Order",
                "Put",
                "Range",
                "Relation",
                "Transaction",
                "Written",
                "end_of",
            ],
            "disk.store": ["DiskKeyValueStore"],
            "errors": [
                "StoreRefusal",
                "RevisionCompacted",
                "RevisionInFuture",
                "LeaseUnknown",
                "LeaseExists",
                "NotACopy",
                "KeyUnknown",
                "KeyWrittenTwice",
                "AnswerTooLarge",
                "TooManyOperations",
                "TooManyKeys",
            ],
            "etcd.api": ["EtcdApi"],
            "etcd.options": ["EtcdOptions"],
            "lock": ["KeyValueLock"],
            "store": ["KeyValueStore"],
        },
    )

__all__ = [
    "TO_THE_END",
    "Answer",
    "AnswerTooLarge",
    "CasResult",
    "Compare",
    "Decided",
    "Delete",
    "Deleted",
    "DiskKeyValueStore",
    "EtcdApi",
    "EtcdOptions",
    "Field",
    "Found",
    "Item",
    "KeyUnknown",
    "KeyValueClient",
    "KeyValueLock",
    "KeyValueStore",
    "KeyWrittenTwice",
    "LeaseExists",
    "LeaseUnknown",
    "NotACopy",
    "Order",
    "Put",
    "Range",
    "Relation",
    "RevisionCompacted",
    "RevisionInFuture",
    "StoreRefusal",
    "TooManyKeys",
    "TooManyOperations",
    "Transaction",
    "Written",
    "commands",
    "end_of",
]
