"""Ready-made replicated objects and coordination primitives.

`collections` and `queue` hold classes that an application passes to a node. Every node also hosts
the objects of `locks` and `barriers`, which back locks, elections and barriers.
"""

from replog.objects.recipes.collections import Counter, Dict, Set
from replog.objects.recipes.queue import Job, Queue

__all__ = ["Counter", "Dict", "Job", "Queue", "Set"]
