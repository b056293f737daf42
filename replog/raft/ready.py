"""`Ready`, the output of the core."""

from __future__ import annotations

from typing import Any

from msgspec import Struct

from replog.raft.events import Event
from replog.raft.messages import CoreMessage, InstallSnapshot
from replog.types import EntryKind, HardState, Index, Membership, SnapshotMeta, Term


class EntriesToWrite(Struct, frozen=True, kw_only=True):
    """Consecutive entries to append to the log.

    `frames` is the value from `propose` or `AppendEntries.frames`, and may hold more entries than
    `first_index` to `last_index`. It is `None` for a single entry that the core created; encode
    that one from `kind`, `membership` and its term.
    """

    first_index: Index
    last_index: Index
    terms: tuple[tuple[Index, Term], ...]
    frames: Any = None
    kind: EntryKind = EntryKind.COMMAND
    membership: Membership | None = None


class ReadReady(Struct, frozen=True, kw_only=True):
    """The read `context` may be served once the state machine has applied `index`.

    If `index` is `None`, the read could not be confirmed and should be retried.
    """

    context: int
    index: Index | None


class Ready(Struct, frozen=True, kw_only=True):
    """A batch of work from the core. Safety depends on processing it in this order.

    1. Send `messages_before_sync`, such as a leader's appends and heartbeats. They do not depend on
       this batch's write.
    2. Make `hard_state`, `snapshot`, `discard_from` and `entries` durable.
    3. Send `messages_after_sync`: the votes and acknowledgements that depend on step 2.
    4. Apply `committed`, serve `reads`, and report `events`.

    Call `RaftCore.persisted` after step 2, and `RaftCore.applied` after step 4. Either may produce
    more work.

    With `CoreConfig.async_appends`, step 4 and later batches need not wait for a write that has
    only `entries`. Step 3 then waits for the writes of earlier batches too.
    """

    messages_before_sync: tuple[CoreMessage, ...] = ()
    snapshots_to_send: tuple[InstallSnapshot, ...] = ()
    """Stream these to their targets, then call `snapshot_sent` or `snapshot_failed`.

    `meta` is the newest snapshot that the core knows of.
    """
    hard_state: HardState | None = None
    snapshot: SnapshotMeta | None = None
    """A received snapshot that replaces the state and the log.

    If the log on disk contains the snapshot's last entry, the entries after it are kept.
    """
    discard_from: Index | None = None
    """Truncate the log from this index on before writing `entries`."""
    entries: tuple[EntriesToWrite, ...] = ()
    messages_after_sync: tuple[CoreMessage, ...] = ()
    committed: tuple[Index, Index] | None = None
    """The first and last index to apply. These entries are durable locally after step 2."""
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
