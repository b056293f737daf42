"""The synchronous API, for threaded applications such as Flask, Django and scripts.

`Node` and `ReplogClient` mirror `replog.Node` and `replog.ReplogClient`, but their methods block.
Each runs an event loop in a background thread (`loop_thread`). `recipes` has the blocking locks,
elections, barriers and jobs. `threaded_node` offers the same background thread to asyncio code.
"""

from replog.blocking.client import ReplogClient
from replog.blocking.node import Node
from replog.blocking.recipes import Barrier, Changes, DoubleBarrier, Election, Lease, Lock, ReadWriteLock

__all__ = ["Barrier", "Changes", "DoubleBarrier", "Election", "Lease", "Lock", "Node", "ReadWriteLock", "ReplogClient"]
