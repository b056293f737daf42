"""Every version of every key since the last compaction.

::

    log     a1 b1 a2 c1 b- a3     versions in the order of their revisions; b- is a deletion
    newest  a -> a3, b -> b-, c -> c1

Each version knows the one before it: ``a3 -> a2 -> a1``. So a read at an older revision starts at
the newest version and goes back.

Compaction at a revision forgets what was replaced or deleted before it. Reads of older revisions
are refused at once. Only watches that have begun can go on from there for a while (`kept`). The
memory is freed later, in steps between the batches (`clean`)::

    1. Go over the versions up to that revision. Whatever has a successor there is marked.
    2. Copy what is not marked into a new log, which takes the place of the old one.

The log only grows at its end, until another one takes its place. So a snapshot is the log and its
length: freezing it costs nothing, and it can be read in another thread.

Ranges need an order, writes do not. So new keys wait in `fresh` until a range asks.

Very many keys are deleted in steps, too: see `replog.kv.versions.removal`. What was written is read
in parts (`replog.kv.versions.past`), and so are ranges (`replog.kv.versions.scans`).
"""

from replog.kv.versions.frozen import Frozen
from replog.kv.versions.history import History
from replog.kv.versions.past import Place, all_at, written_to
from replog.kv.versions.removal import LARGE_MIN, Removal
from replog.kv.versions.scans import count_at, count_past, scan
from replog.kv.versions.version import MARK_MASK, VERSION_BYTES, Version, mark_of
from replog.kv.versions.versions import KEPT_MS, Versions

__all__ = [
    "KEPT_MS",
    "LARGE_MIN",
    "MARK_MASK",
    "VERSION_BYTES",
    "Frozen",
    "History",
    "Place",
    "Removal",
    "Version",
    "Versions",
    "all_at",
    "count_at",
    "count_past",
    "mark_of",
    "scan",
    "written_to",
]
