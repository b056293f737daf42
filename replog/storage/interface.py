"""The storage interface of a replica: hard state, log and snapshots.

All implementations pass the same test suite. Calls are synchronous and not concurrent: while
`persist`, `compact` or `receive_chunk` runs in a thread, the node reads only the properties and,
for a backup, a snapshot. A `DiskStorage` also has its snapshots read for peers in a thread. Unless
its `persist` or `read_frames` is replaced, the node also keeps working while it appends.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import BinaryIO, Protocol

from replog.cluster_version import VERSION_2
from replog.history import NO_RECORD, NO_STAMP, HistoryRecord, Stamp
from replog.storage.changes import AppliedMark, Change
from replog.storage.process_runs import NO_RUN, PeerRun, Run
from replog.storage.repairs import Repair
from replog.types import (
    NO_NUMBERS,
    EntryFrames,
    EntryKind,
    HardState,
    Index,
    Membership,
    NodeId,
    Numbers,
    SnapshotMeta,
    SnapshotWriter,
    Term,
    Time,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Recovered:
    """The state recovered when the storage was opened."""

    hard_state: HardState
    incarnation: int
    """The directory's random, nonzero identifier."""
    epoch: int = 0
    """The highest cluster epoch seen.

    It exceeds the latest membership's only if a quorum recovery has fenced this node.
    """
    snapshot: SnapshotMeta | None
    """The latest valid snapshot."""
    first_index: Index
    """First entry in the log, 1 for a new one; `last_index` + 1 when the log is empty."""
    last_index: Index
    terms: tuple[tuple[Index, Term], ...]
    """Runs of equal term over the entries in the log."""
    memberships: tuple[tuple[Index, Membership], ...]
    """The membership entries in the log."""
    log_bytes: int
    maybe_promised: Index = 0
    """After recovery truncated the log: the highest index that may have been acknowledged, or 0.

    Until the log regains it, the node's vote for a candidate that may lack those entries, including
    itself, counts only in a unanimous election.
    """
    salvaged_upto: Index = 0
    """If corruption has split the log: how far it may have reached before. Otherwise 0."""
    salvaged_commit: Stamp = NO_STAMP
    """If corruption has split the log: an entry of it that was committed, if one is known."""
    history: HistoryRecord = NO_RECORD
    """The last `Notes.history`."""
    run: Run = NO_RUN
    """This run of the process."""
    met: tuple[PeerRun, ...] = ()
    """The latest known run of each peer."""
    cluster_version: int = VERSION_2
    """The highest one that an entry or snapshot here has had. It rises while this is open."""
    lease_promise_ms: int = 0
    """The longest lease that this run or an earlier one may have promised; 0 if unknown."""
    led_term: Term = 0
    """The last `Notes.led_term` of this incarnation."""
    reclaimable: int = 0
    """The incarnation that was lost with the hard state, if it may be resumed; otherwise 0."""
    applied: AppliedMark | None = None
    """The last mark that has survived. It is final only if the previous run wrote it."""
    moved_addresses: Mapping[NodeId, str] = field(default_factory=dict)
    """Addresses that were changed offline, and that the membership may not have yet."""


class Storage(Protocol):
    """A node's durable storage. Changes are durable on return, unless stated otherwise.

    `DiskFull`, `StorageFailed` and `WalError` are permanent until the storage is reopened.
    """

    @property
    def recovered(self) -> Recovered:
        """The state found on opening. Only its incarnation and cluster version change later."""
        ...

    @property
    def repairs(self) -> tuple[Repair, ...]:
        """The repairs made during and since opening, in order."""
        ...

    @property
    def first_index(self) -> Index: ...

    @property
    def last_index(self) -> Index: ...

    @property
    def size_bytes(self) -> int:
        """Bytes of the log's segments on disk."""
        ...

    def persist(self, change: Change) -> None:
        """Make `change` durable. `replog.storage.changes` describes each kind.

        A `LogWrite` becomes durable in this order: hard state, snapshot, truncation, entries. The
        entries take one write and one data sync.
        """
        ...

    def read_frames(self, first: Index, last: Index, bytes_max: int) -> EntryFrames:
        """Entries from `first` to `last`, limited by `bytes_max` but at least one.

        The range must be in the log.
        """
        ...

    def trailing_index(self, size_bytes: int) -> Index:
        """The highest index that `compact` can remove while at least `size_bytes` of log remain."""
        ...

    def compact(self, upto: Index) -> Index:
        """Remove whole segments up to `upto`, which a durable snapshot must cover.

        Returns the new first index.
        """
        ...

    # -- snapshots --

    def write_snapshot(self, meta: SnapshotMeta, writer: SnapshotWriter) -> SnapshotMeta:
        """Write a snapshot and prune old ones. Returns `meta` with the size filled in.

        May run in another thread, concurrently with any other call.
        """
        ...

    def newest_snapshot(self) -> SnapshotMeta | None: ...

    def open_snapshot(self, meta: SnapshotMeta) -> BinaryIO:
        """Open the verified body for reading. Raises `SnapshotCorrupt`.

        The file stays readable even if the snapshot is removed.
        """
        ...

    def snapshot_checksum(self, meta: SnapshotMeta) -> int:
        """CRC-32 of the body, as in the file's header."""
        ...

    def receive_chunk(
        self, meta: SnapshotMeta, offset: int, data: bytes, *, checksum: int, body_checksum: int, done: bool
    ) -> tuple[int, bool]:
        """Store a chunk of an incoming snapshot.

        Returns the next expected offset, and whether the snapshot is complete and verified. A chunk
        at another offset is ignored, and the first chunk of another snapshot restarts the transfer.
        Raises `MalformedMessage` on a checksum mismatch, `DiskFull` or `StorageFailed`.
        """
        ...

    def close(self) -> None:
        """Record how far the log is durable, unless it has failed, and release the lock."""
        ...


class FrameCodec(Protocol):
    """Frames entries as the cluster's log writes them; see `replog.storage.entry_frames`."""

    def encode(
        self,
        first_index: Index,
        term: Term,
        kind: EntryKind,
        payloads: Sequence[bytes],
        time: Time = 0,
        numbers: Numbers = NO_NUMBERS,
    ) -> EntryFrames:
        """Frame and checksum a batch of one kind and term."""
        ...

    def decode(self, buffer: bytes, first_index: Index) -> EntryFrames:
        """Verify and decode the frames in `buffer`. Raises `MalformedMessage`.

        It checks lengths, checksums and kinds, that indexes are consecutive from `first_index`, and
        that terms never decrease.
        """
        ...
