"""The changes that a node makes to its storage, one type for each kind."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from msgspec import Struct

from replog.history import HistoryRecord
from replog.storage.process_runs import PeerRun, Run
from replog.types import EntryFrames, EntryId, HardState, Index, SnapshotMeta, Term


class Notes(Struct, frozen=True, kw_only=True):
    """Metadata for the hard state, most of which only serves to detect a later loss of data."""

    epoch: int = 0
    """A cluster epoch to record, if it is the highest seen."""
    history: HistoryRecord | None = None
    """Replaces the recorded one. It raises the directory's cluster version to 5."""
    met: tuple[PeerRun, ...] = ()
    """Newer runs of peers to record."""
    record_durable_index: bool = False
    """Record the log's current end."""
    led_term: Term = 0
    """A term that this node leads. It is recorded only with `record_durable_index`."""
    lease_promise_ms: int = 0
    """Lower `Recovered.lease_promise_ms` to this, for the next start."""


class LogWrite(Struct, frozen=True, kw_only=True):
    """Step 2 of a `Ready`. It becomes durable in field order."""

    hard_state: HardState | None = None
    notes: Notes | None = None
    install: SnapshotMeta | None = None
    """A fully received snapshot to install.

    If the log contains its last entry, later entries are kept. Otherwise the log is emptied.
    """
    discard_from: Index | None = None
    """Entries from here on are discarded."""
    frames: Sequence[EntryFrames] = ()
    will_be_read: bool = False
    """A hint that a lagging follower or reader will soon read these entries from the log."""

    @property
    def size_bytes(self) -> int:
        """The size of its entries."""
        frames = self.frames
        return frames[0].size_bytes if len(frames) == 1 else sum([each.size_bytes for each in frames])


class AppliedMark(NamedTuple):
    """An entry that this node has applied. A hint, which need not be durable or kept at all."""

    entry: EntryId
    is_final: bool = False
    """The node stopped here. It has served nothing newer."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Reclaimed:
    """Resume a former incarnation with this hard state (`replica.admission.readmission`)."""

    incarnation: int
    term: Term
    maybe_promised: Index
    run: Run
    history: HistoryRecord | None = None


class Renumber(Struct, frozen=True):
    """Take a new incarnation, since peers know of votes or entries that this directory lacks."""


class CompleteMove(Struct, frozen=True):
    """Remove `Recovered.moved_addresses`, which the membership has now."""


class RepairStep(Struct, frozen=True):
    """A call of a data directory's `Repairer`. It is repeated if it finds the disk full."""

    run: Callable[[], None]


Change = LogWrite | Notes | AppliedMark | Reclaimed | Renumber | CompleteMove | RepairStep
