"""A node's disk, made of Python lists."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

from replog.raft import Ready
from replog.raft.ready import EntriesToWrite
from replog.types import EntryKind, HardState, Index, Membership, SnapshotMeta, Term


class DiskEntry(NamedTuple):
    term: Term
    kind: EntryKind
    payload: str
    membership: Membership | None = None


class Frames(NamedTuple):
    """The opaque `frames` of this driver: entries by position from `first_index`."""

    first_index: Index
    entries: tuple[DiskEntry, ...]

    def at(self, index: Index) -> DiskEntry:
        return self.entries[index - self.first_index]


@dataclass(slots=True, kw_only=True)
class CoreDisk:
    """A node's durable state."""

    initial: Membership
    hard_state: HardState = field(default_factory=HardState)
    first_index: Index = 1
    entries: list[DiskEntry] = field(default_factory=list)
    snapshot: SnapshotMeta | None = None
    snapshot_state: tuple[str, ...] = ()
    base_membership: Membership | None = None
    maybe_promised: Index = 0
    wiped: bool = False
    """Lose everything, including votes. Only a new incarnation could reveal that."""

    @property
    def last_index(self) -> Index:
        return self.first_index + len(self.entries) - 1

    def at(self, index: Index) -> DiskEntry:
        return self.entries[index - self.first_index]

    def term_at(self, index: Index) -> Term | None:
        if self.first_index <= index <= self.last_index:
            return self.at(index).term
        return None

    def write(self, ready: Ready, installed_state: tuple[str, ...]) -> None:
        """Step 2 of a Ready."""
        if ready.hard_state is not None:
            self.hard_state = ready.hard_state
        if ready.snapshot is not None:
            self.snapshot, self.snapshot_state = ready.snapshot, installed_state
            self.base_membership = ready.snapshot.membership
            # If the log has the snapshot's last entry, what follows that stays (`Ready.snapshot`).
            first = ready.snapshot.index + 1
            kept = (
                self.entries[first - self.first_index :]
                if self.term_at(ready.snapshot.index) == ready.snapshot.term
                else []
            )
            self.first_index, self.entries = first, kept
        if ready.discard_from is not None:
            del self.entries[ready.discard_from - self.first_index :]
        for write in ready.entries:
            assert write.first_index == self.last_index + 1, "entries are written without a gap"
            self.entries.extend(entries_of(write))

    def runs(self) -> list[tuple[Index, Term]]:
        found: list[tuple[Index, Term]] = []
        for index, entry in enumerate(self.entries, self.first_index):
            if not found or found[-1][1] != entry.term:
                found.append((index, entry.term))
        return found


def entries_of(write: EntriesToWrite) -> list[DiskEntry]:
    """The entries that a write stands for."""
    if write.frames is None:
        payload = "no-op" if write.kind is EntryKind.NO_OP else "membership"
        return [DiskEntry(write.terms[0][1], write.kind, payload, write.membership)]
    frames = write.frames
    assert isinstance(frames, Frames)
    return [frames.at(index) for index in range(write.first_index, write.last_index + 1)]
