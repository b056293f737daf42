"""Replicated objects: plain classes whose objects are the same on every node.

`replicated` is what you write, `access` how you use it through a node or a client. `machine` is the
state machine behind both. The bytes of a call are in `calls`, those of the state in `state`.
`versions` keeps old and new versions of an application from having different states. `recipes` has
what is ready for use: counters, dicts, sets, queues, locks, elections and barriers.
"""

from typing import TYPE_CHECKING

from replog._exports import lazy
from replog.objects.binding import named
from replog.objects.recipes import Counter, Dict, Job, Queue, Set
from replog.objects.replicated import Replicated, command, query

if TYPE_CHECKING:
    from replog.objects.changes import Change, Changes
    from replog.objects.recipes.barriers import Barrier, DoubleBarrier
    from replog.objects.recipes.election import Election
    from replog.objects.recipes.lease import Lease
    from replog.objects.recipes.lock import Lock
else:
    __getattr__, __dir__ = lazy(
        __name__,
        {
            "changes": ["Change", "Changes"],
            "recipes.barriers": ["Barrier", "DoubleBarrier"],
            "recipes.election": ["Election"],
            "recipes.lease": ["Lease"],
            "recipes.lock": ["Lock"],
        },
    )

__all__ = [
    "Barrier",
    "Change",
    "Changes",
    "Counter",
    "Dict",
    "DoubleBarrier",
    "Election",
    "Job",
    "Lease",
    "Lock",
    "Queue",
    "Replicated",
    "Set",
    "command",
    "named",
    "query",
]
