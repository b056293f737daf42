"""Replicated objects: plain Python classes whose instances have the same state on every node.

Subclass `Replicated` and mark its methods with `command` and `query`, or use the recipes: counters,
dicts, sets, queues, locks, elections and barriers.

Internally, `machine` is the state machine, `calls` and `state` encode calls and state, and
`evolution` keeps different versions of an application from diverging. Nodes and clients reach this
package through `replog.client.object_access`.
"""

from typing import TYPE_CHECKING

from replog._exports import lazy
from replog.objects.binding import named
from replog.objects.declarations import migration, removed, renamed_from
from replog.objects.encoding.scalars import register_type
from replog.objects.recipes import Counter, Dict, Job, Queue, Set
from replog.objects.replicated import Replicated, command, query

if TYPE_CHECKING:
    from replog.objects.changes import Change, Changes
    from replog.objects.recipes.barriers import Barrier, DoubleBarrier
    from replog.objects.recipes.lock import Lock, ReadWriteLock
    from replog.service.leases.keeper import Lease
else:
    __getattr__, __dir__ = lazy(
        __name__,
        {
            "changes": ["Change", "Changes"],
            "recipes.barriers": ["Barrier", "DoubleBarrier"],
            "recipes.lease": ["Lease"],
            "recipes.lock": ["Lock", "ReadWriteLock"],
        },
    )

__all__ = [
    "Barrier",
    "Change",
    "Changes",
    "Counter",
    "Dict",
    "DoubleBarrier",
    "Job",
    "Lease",
    "Lock",
    "Queue",
    "ReadWriteLock",
    "Replicated",
    "Set",
    "command",
    "migration",
    "named",
    "query",
    "register_type",
    "removed",
    "renamed_from",
]
