"""The ground truth: the leader of each term, what was committed, and what is durable on each disk.

The simulator writes it, and properties compare the nodes with it. It is updated with every step, so
that a check costs what changed and not what there is.

Entries are compared by a *chain hash*: a hash of the payload, term and kind, and of the chain hash
before. If two logs have the same chain hash at an index, they are equal up to there. So log
matching (paper 5.3) is one comparison.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from zlib import crc32

from replog.cluster_version import VERSION_2
from replog.storage.changes import LogWrite
from replog.storage.codec import decode_membership
from replog.storage.interface import Recovered
from replog.types import EntryFrames, EntryKind, HardState, Index, Membership, NodeId, Term

_MEMBERSHIP = int(EntryKind.MEMBERSHIP)
_COMMAND = int(EntryKind.COMMAND)


class PropertyBroken(AssertionError):
    """A property does not hold. The message says which one, where, and with what values."""

    def __init__(self, name: str, text: str) -> None:
        self.name = name
        self.text = text
        super().__init__(f"{name}: {text}")

    def __reduce__(self) -> tuple[object, ...]:
        return PropertyBroken, (self.name, self.text)  # a sweep's workers send it


def memberships_in(frames: EntryFrames) -> list[tuple[Index, Membership]]:
    positions = (position for position, kind in enumerate(frames.kinds) if kind == _MEMBERSHIP)
    return [(frames.first_index + position, decode_membership(frames.payloads[position])) for position in positions]


class LogMirror:
    """What one node's log holds, in memory and on disk, as its writes show.

    Entry `index` is at ``[index - base - 1]`` of the lists. Invariant: durable_last <= last_index.
    It is below `base` only while a snapshot is being installed.
    """

    def __init__(self, base: Index = 0, base_term: Term = 0, base_chain: int = 0) -> None:
        self.base, self.base_term, self.base_chain = base, base_term, base_chain
        self.terms: list[Term] = []
        self.chains: list[int] = []
        self.memberships: list[tuple[Index, Membership]] = []
        self.first_command: Index = 0
        """The first command that was appended to this mirror and is not truncated, or 0."""
        self.durable_last: Index = base
        """Entries up to here are durable as they are now."""
        self.replaced: dict[Index, int] = {}
        """Chain hashes that the write in flight replaces. They may survive a crash."""

    @property
    def last_index(self) -> Index:
        return self.base + len(self.chains)

    def term_at(self, index: Index) -> Term:
        return self.base_term if index == self.base else self.terms[index - self.base - 1]

    def chain_at(self, index: Index) -> int | None:
        """The chain hash at `index`, or None if the log does not have it."""
        position = index - self.base
        if position == 0:
            return self.base_chain
        return self.chains[position - 1] if 0 < position <= len(self.chains) else None

    def truncate(self, first_lost: Index) -> None:
        """Drop the entries from `first_lost` on, and remember them until `settle`."""
        keep = max(0, first_lost - self.base - 1)
        for position in range(keep, len(self.chains)):
            self.replaced[self.base + position + 1] = self.chains[position]
        del self.terms[keep:], self.chains[keep:]
        self.memberships = [pair for pair in self.memberships if pair[0] < first_lost]
        self.first_command = self.first_command if self.first_command < first_lost else 0
        self.durable_last = min(self.durable_last, max(self.base, first_lost - 1))

    def append(self, frames: EntryFrames) -> None:
        before = self.chains[-1] if self.chains else self.base_chain
        starts, term = dict(frames.terms), 0
        for index, (kind, payload) in enumerate(zip(frames.kinds, frames.payloads, strict=True), frames.first_index):
            term = starts.get(index, term)
            before = crc32(payload, (before * 31 + term * 7 + kind) & 0xFFFFFFFF)
            self.terms.append(term)
            self.chains.append(before)
        self.memberships += memberships_in(frames)
        if not self.first_command and _COMMAND in frames.kinds:
            self.first_command = frames.first_index + frames.kinds.index(_COMMAND)

    def settle(self) -> None:
        """The write in flight has become durable."""
        self.durable_last = self.last_index
        self.replaced.clear()


@dataclass(slots=True)
class NodeRecord:
    """What is known of one node. Its log and disk outlast a process run, its role does not."""

    node: NodeId
    log: LogMirror = field(default_factory=LogMirror)
    durable_state: HardState = field(default_factory=HardState)
    writing_state: HardState | None = None
    """The hard state of the write in flight. A crash may leave it or the previous one."""
    snapshot_index: Index = 0
    """The newest snapshot that this node's disk must have."""
    corrupted: bool = False
    """Whether bits of its disk were flipped.

    It may then come back with an older snapshot, if the log covers the rest.
    """
    split_logs: list[LogMirror] = field(default_factory=list)
    """Its logs before corruption split them. A leader may still count their acknowledgements."""
    is_leader: bool = False
    term: Term = 0
    committed_index: Index = 0
    applied_index: Index = 0
    turn_began_ms: float = 0.0
    """The real time at which its current or last turn read the clock."""
    supported_version: int = VERSION_2
    """The newest cluster version that its last process offered."""
    machine_version: int = VERSION_2
    """The cluster version that its state machine was told."""
    match_seen: dict[NodeId, Index] = field(default_factory=dict)
    """The largest match index of each peer that was seen while this node led `term`."""


@dataclass(slots=True)
class Commitment:
    """The entry at an index, as some node committed it first."""

    chain: int
    term: Term
    """Term of the entry."""
    leader_term: Term
    """Term of the node that committed it first."""


class Ledger:
    """What happened in the whole cluster."""

    def __init__(self) -> None:
        self.records: dict[NodeId, NodeRecord] = {}
        self.memberships: list[tuple[Index, Membership]] = [(0, Membership())]
        """The first membership, and all that were committed, with their indexes."""
        self.commitments: list[Commitment] = [Commitment(0, 0, 0)]
        """By index. What was committed once never changes."""
        self.operation_index: dict[int, Index] = {}
        """Index at which each operation (by its number) was applied first."""
        self.ordered_sessions: dict[int, int] = {}
        """The session of each operation that must follow the earlier ones of that session."""
        self.machines_wake = True
        """Whether state machines may ask for the time to pass.

        One that always does would keep the log from coming to rest.
        """
        self.acknowledged_index: Index = 0
        """The largest index whose result a client has got."""

    @property
    def committed_index(self) -> Index:
        return len(self.commitments) - 1

    def begin_write(self, record: NodeRecord, write: LogWrite) -> None:
        """The node's log in memory has changed. Its disk follows when the write ends."""
        if write.hard_state is not None:
            record.writing_state = write.hard_state
        if write.install is not None:
            self._install(record, write.install.index, write.install.term)
        log = record.log
        if write.discard_from is not None:
            log.truncate(write.discard_from)
        for frames in write.frames:
            assert frames.first_index == log.last_index + 1, (
                f"{record.node} writes {frames.first_index} after {log.last_index}"
            )
            log.append(frames)

    def _install(self, record: NodeRecord, index: Index, term: Term) -> None:
        log = record.log
        if index > log.base and log.chain_at(index) is not None and log.term_at(index) == term:
            return
        replaced = {log.base + position: chained for position, chained in enumerate(log.chains, 1)}
        durable_last = log.durable_last
        record.log = LogMirror(index, term, self.commitments[index].chain)
        record.log.replaced, record.log.durable_last = replaced, min(durable_last, index)

    def end_write(self, record: NodeRecord, write: LogWrite) -> None:
        """`write` is durable. It may merge several appends, and later writes may have begun."""
        if write.hard_state is not None:
            record.durable_state, record.writing_state = write.hard_state, None
        if write.install is not None:
            record.snapshot_index = max(record.snapshot_index, write.install.index)
        if write.install is not None or write.discard_from is not None:
            record.log.settle()
        elif write.frames and not record.log.replaced:
            record.log.durable_last = write.frames[-1].last_index

    def recovered(self, record: NodeRecord, found: Recovered, frames: Sequence[EntryFrames]) -> LogMirror:
        """The log that a restart found on the disk. The caller compares it with the record."""
        base = found.first_index - 1
        if base > self.committed_index:
            raise PropertyBroken(
                "S14",
                f"{record.node} starts with first index {base + 1}, beyond all that was ever committed"
                f" ({self.committed_index})",
            )
        commitment = self.commitments[base]
        mirror = LogMirror(base, commitment.term, commitment.chain)
        for batch in frames:
            mirror.append(batch)
        mirror.settle()
        return mirror
