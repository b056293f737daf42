"""The multi-version (MVCC) key space: every version of every key since the last compaction.

`KeySpace` is the interface of a storage engine. The memory engine, `MemoryVersions`, looks like
this::

    log     a1 b1 a2 c1 b- a3     versions in revision order; b- is a deletion (tombstone)
    newest  a -> a3, b -> b-, c -> c1

Each version links to its predecessor (`a3 -> a2 -> a1`), so a read at an older revision walks back
from the newest one.

Compacting at a revision discards what was replaced or deleted before it. Reads of older revisions
fail immediately, but running watches may still use them for a grace period (`kept`). Memory is
freed incrementally between batches (`clean`)::

    1. Walk the versions up to that revision, and mark those that are superseded.
    2. Copy the unmarked versions into a new log, which replaces the old one.

A log is append-only until it is replaced. So a snapshot is just the log and its length: it is free
to take, and can be read in another thread.

Only range reads need the keys in order, so new keys wait in `fresh` until one needs them.

Large deletions (`removal`), history reads (`past`) and range scans (`scans`) are incremental too.
Readers of the history share one pass over it (`history_index`).
"""
