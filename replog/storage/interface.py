"""What a replica asks of its storage: one durable thing made of hard state, log and snapshots.

All implementations pass one suite of tests. All calls are synchronous and come from one caller at a
time. A node runs `persist` in a thread, and touches the storage no more until that has returned.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import BinaryIO, NamedTuple, Protocol

from msgspec import Struct

from replog.cluster_version import VERSION_2
from replog.storage.process_runs import NO_RUN, Met, Run
from replog.storage.repairs import Repair
from replog.types import (
    NO_NUMBERS,
    EntryFrames,
    EntryId,
    EntryKind,
    HardState,
    Index,
    Membership,
    Numbers,
    SnapshotMeta,
    SnapshotWriter,
    Term,
    Time,
)


class AppliedMark(NamedTuple):
    """An entry that this node has applied; see `replog.storage.applied_mark`."""

    entry: EntryId
    is_final: bool = False
    """The node stopped here. It has served nothing newer."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Recovered:
    """What was found when the storage was opened. The core and the replica start from it."""

    hard_state: HardState
    incarnation: int
    """The number of this directory, drawn when it was made; never 0."""
    epoch: int = 0
    """The highest cluster epoch that was ever met.

    It is above that of the newest membership only if a recovery has shut this node out.
    """
    snapshot: SnapshotMeta | None
    """The newest snapshot that verifies; its body is `open_snapshot(snapshot)`."""
    first_index: Index
    """First entry in the log, 1 for a new one; `last_index` + 1 when the log is empty."""
    last_index: Index
    terms: tuple[tuple[Index, Term], ...]
    """Runs of equal term over the entries in the log."""
    memberships: tuple[tuple[Index, Membership], ...]
    """The membership entries in the log."""
    log_bytes: int
    maybe_promised: Index = 0
    """Set where recovery has cut the log: up to here it may have acknowledged entries. Else 0.

    Until the log reaches it again, the node's vote for itself, or for a candidate that may lack
    these entries too, counts only if every member grants.
    """
    run: Run = NO_RUN
    """This run of the process."""
    met: tuple[Met, ...] = ()
    """The newest run of each other node that this one has met."""
    cluster_version: int = VERSION_2
    """The highest one that an entry or snapshot here has had. It rises while this is open."""
    applied: AppliedMark | None = None
    """The last `Write.applied` that has survived. It is final only if the previous run wrote it."""


class Write(Struct, frozen=True, kw_only=True):
    """Step 2 of a `Ready`, made durable by one `persist`, in the order of the fields."""

    hard_state: HardState | None = None
    install: SnapshotMeta | None = None
    """A received snapshot, complete, becomes the newest one.

    If the log has the snapshot's last entry, what is behind it stays. Else the log is emptied.
    """
    discard_from: Index | None = None
    """Entries from here on are discarded."""
    frames: Sequence[EntryFrames] = ()
    will_be_read: bool = False
    """A hint: somebody is far behind, and will need these entries from the log."""
    epoch: int = 0
    """A cluster epoch that was met, to be remembered if it is the highest."""
    met: tuple[Met, ...] = ()
    """Newer runs of other nodes, to be remembered."""
    record_durable_index: bool = False
    """Write into the hard state how far the log reaches now.

    A later loss, or an older copy in its place, is then noticed at the next start.
    """
    is_restored: bool = False
    """Others know of promises that this directory lacks. So it gets a new incarnation.

    Under that one it has promised nothing.
    """
    applied: AppliedMark | None = None
    """A hint for the next start, in a write of its own. It need not be durable, or kept at all."""

    @property
    def size_bytes(self) -> int:
        """Of its entries."""
        frames = self.frames
        return frames[0].size_bytes if len(frames) == 1 else sum([each.size_bytes for each in frames])


class Storage(Protocol):
    """Durable when a call returns, unless its docstring says otherwise.

    Errors: `DiskFull`, `StorageFailed`, `WalError`; all final until reopened.
    """

    @property
    def recovered(self) -> Recovered:
        """What was found at the opening. Only incarnation and cluster version may change."""
        ...

    @property
    def repairs(self) -> tuple[Repair, ...]:
        """What was cut off, put aside or passed over at the opening and since, in this order."""
        ...

    @property
    def first_index(self) -> Index: ...

    @property
    def last_index(self) -> Index: ...

    @property
    def size_bytes(self) -> int:
        """Bytes of the log's segments on disk."""
        ...

    def persist(self, write: Write) -> None:
        """Make `write` durable, in this order: hard state, snapshot, truncation, entries.

        The entries take one write and one data sync.
        """
        ...

    def read_frames(self, first: Index, last: Index, bytes_max: int) -> EntryFrames:
        """Entries from `first`, at least one, up to `last` or as many as fit into `bytes_max`.

        The caller asks only for what is in the log.
        """
        ...

    def trailing_index(self, size_bytes: int) -> Index:
        """The highest index that `compact` can remove while at least `size_bytes` of log remain."""
        ...

    def compact(self, upto: Index) -> Index:
        """Entries up to `upto` may go, because a durable snapshot covers them.

        Whole segments are removed. Returns the new first index.
        """
        ...

    # -- snapshots --

    def write_snapshot(self, meta: SnapshotMeta, writer: SnapshotWriter) -> SnapshotMeta:
        """Write a snapshot, and keep the newest ones. Returns `meta` with the size.

        May run in another thread beside every other call.
        """
        ...

    def newest_snapshot(self) -> SnapshotMeta | None: ...

    def open_snapshot(self, meta: SnapshotMeta) -> BinaryIO:
        """The verified body, at its start. Raises `SnapshotDamaged`.

        It stays readable while it is open, even if the snapshot is removed.
        """
        ...

    def snapshot_checksum(self, meta: SnapshotMeta) -> int:
        """CRC-32 of the body, as in the file's header."""
        ...

    def receive_chunk(
        self, meta: SnapshotMeta, offset: int, data: bytes, *, checksum: int, body_checksum: int, done: bool
    ) -> tuple[int, bool]:
        """Store a chunk of an incoming snapshot.

        Returns the offset that is wanted next, and whether all has come and verified. A chunk at
        another offset is not stored. A chunk of another snapshot begins anew. Raises
        `MalformedMessage` for a bad checksum, `DiskFull`, `StorageFailed`.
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
        """Verify every frame of `buffer`. Raises `MalformedMessage`.

        Checked are length, checksum, kind, that indexes follow each other from `first_index` on,
        and that no term is lower than the one before it.
        """
        ...
