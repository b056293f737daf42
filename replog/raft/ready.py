"""`Ready`: everything that the core wants done. The order of its fields is the order to do it in.

This order is why an acknowledged write survives a crash:

1. `messages_before_sync` leave. They promise nothing that is new in this batch: a leader's appends
   and heartbeats.
2. `hard_state`, `snapshot`, `discard_from` and `entries` are made durable: one write, one sync.
3. `messages_after_sync` leave. They promise what step 2 made durable: votes and acknowledgements.
4. `committed` is applied, `reads` are answered, `events` are reported.

Call `core.persisted(index)` after step 2, and `core.applied(index)` after step 4. Either may give
the core more to do.
"""

from __future__ import annotations

from typing import Any

from msgspec import Struct

from replog.raft.events import Event
from replog.raft.messages import CoreMessage, InstallSnapshot
from replog.types import EntryKind, HardState, Index, Membership, SnapshotMeta, Term


class EntriesToWrite(Struct, frozen=True, kw_only=True):
    """Entries for the log that follow each other.

    `frames` came with them, from `propose` or from `AppendEntries.frames`. It may hold more entries
    than `first_index` to `last_index`.

    `frames` is None for an entry that the core made itself. That is always a single one. Encode it
    from `kind`, `membership` and its term.
    """

    first_index: Index
    last_index: Index
    terms: tuple[tuple[Index, Term], ...]
    frames: Any = None
    kind: EntryKind = EntryKind.COMMAND
    membership: Membership | None = None


class ReadReady(Struct, frozen=True, kw_only=True):
    """The read `context` may be answered once the state machine has applied `index`.

    None: it was refused, begin it again.
    """

    context: int
    index: Index | None


class Ready(Struct, frozen=True, kw_only=True):
    """One batch of work; see the top of this file for its order."""

    messages_before_sync: tuple[CoreMessage, ...] = ()
    snapshots_to_send: tuple[InstallSnapshot, ...] = ()
    """Stream these to their targets, then call `snapshot_sent` or `snapshot_failed`.

    `meta` is the newest snapshot that the core knows of.
    """
    hard_state: HardState | None = None
    snapshot: SnapshotMeta | None = None
    """This received snapshot becomes the state, and replaces the log.

    If the log on disk has the snapshot's last entry, the entries behind that one stay.
    """
    discard_from: Index | None = None
    """Drop the entries from this index on before `entries` are written."""
    entries: tuple[EntriesToWrite, ...] = ()
    messages_after_sync: tuple[CoreMessage, ...] = ()
    committed: tuple[Index, Index] | None = None
    """First and last index to apply now.

    These entries are durable here already, or by step 2 of this `Ready`.
    """
    reads: tuple[ReadReady, ...] = ()
    events: tuple[Event, ...] = ()

    @property
    def must_sync(self) -> bool:
        """Whether step 2 has anything to do. A new commit index alone writes nothing."""
        return (
            self.hard_state is not None
            or self.snapshot is not None
            or self.discard_from is not None
            or bool(self.entries)
        )
