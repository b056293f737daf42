"""The synchronous API, for threaded applications such as Flask, Django and scripts.

`Node` and `ReplogClient` mirror `replog.Node` and `replog.ReplogClient`, but their methods block.
Each runs an event loop in a background thread (`loop_thread`). `recipes` has the blocking locks,
barriers and jobs, and `loops` the threads of `lead`, `work` and `watch`. `threaded_node` offers the
same background thread to asyncio code.
"""

from typing import TYPE_CHECKING

from replog._exports import lazy
from replog.blocking.client import ReplogClient

if TYPE_CHECKING:
    from replog.blocking.events import Consumer, EventLog
    from replog.blocking.kv import KeyValueClient, KeyValueLock
    from replog.blocking.lease import Lease
    from replog.blocking.node import Node
    from replog.blocking.recipes import Barrier, Changes, DoubleBarrier, Lock, ReadWriteLock
else:  # a client does not need the server, nor a `StateMachine` the objects
    __getattr__, __dir__ = lazy(
        __name__,
        {
            "events": ["Consumer", "EventLog"],
            "kv": ["KeyValueClient", "KeyValueLock"],
            "lease": ["Lease"],
            "node": ["Node"],
            "recipes": ["Barrier", "Changes", "DoubleBarrier", "Lock", "ReadWriteLock"],
        },
    )

__all__ = [
    "Barrier",
    "Changes",
    "Consumer",
    "DoubleBarrier",
    "EventLog",
    "KeyValueClient",
    "KeyValueLock",
    "Lease",
    "Lock",
    "Node",
    "ReadWriteLock",
    "ReplogClient",
]
