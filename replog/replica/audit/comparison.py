"""Compares the parts that nodes report for one index, and decides which nodes are right.

A node that applies a command after its restart, and has no record of it, is *late*: its code may be
newer than the code that acknowledged the command. Nodes are ranked: those that are not late, then
copies of a peer's state, then the late ones, from the highest index down. For each part on which
nodes differ, the first row that applies gives the verdict:

=============================================================  ===================================
among the voters                                               right is
=============================================================  ===================================
those of the highest rank agree                                their value
a majority agrees, not counting those with a `Doubt`           its value
otherwise                                                      unknown: the part is *disputed*
=============================================================  ===================================

A verdict overwrites a state only with a `majority`, one of whose voters `may_replace` that state.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import islice
from typing import Final, NamedTuple

from msgspec import structs

from replog.replica.audit.rules import may_replace
from replog.replica.messages import Doubt, Point
from replog.replica.sessions.tally import CHANGES
from replog.types import INDEX_MAX, Index, NodeId

POINTS_KEPT: Final = 128
"""The number of points kept per node. A node that lags by more is compared once it catches up."""
_PARTS_KEPT: Final = 65_536
"""The number of parts kept for one node at one index.

An idle node sweeps over a large state, and adds parts with each report.
"""
SETTLING_MS: Final = 2_000
"""How long a disagreement waits for the other voters, which may yet form a majority."""
_EXPIRY_MS: Final = 3_600_000
"""A part that is never compared again, such as a dropped table, is forgotten after this time."""
_PARTS_MAX: Final = 1_000


@dataclass(frozen=True, slots=True, kw_only=True)
class PartVerdict:
    """The result of comparing one part at one index.

    `wrong` is empty if all nodes agree, and `right` is empty if the part is disputed.
    """

    index: Index
    part: str
    right: tuple[NodeId, ...]
    wrong: tuple[NodeId, ...]
    has_majority: bool
    """Whether `right` includes a majority of the voters."""


def is_of_changes(part: str) -> bool:
    """Whether `part` covers what one command has changed in one window."""
    return part.startswith(f"{CHANGES} after ")


def subject_of(part: str) -> str:
    """Return the name of `part` without its window."""
    return part.partition(" after ")[0]


def dispute_name(part: str) -> str:
    """Name the dispute about `part`. Each window of results continues the last.

    Agreement on the changes of another command or window says nothing about a difference in the
    state, so each part of that kind is a dispute of its own.
    """
    return part if is_of_changes(part) else subject_of(part)


def _rank(point: Point) -> int:
    return 0 if point.doubt is Doubt.OUTVOTED else point.late_from or INDEX_MAX - point.doubt


def _first_hand_upto(point: Point) -> Index:
    if point.doubt is Doubt.OUTVOTED:
        return 0
    return point.late_from - 1 if point.late_from and not point.has_served else point.index


class Comparison:
    def __init__(self) -> None:
        self._known: dict[NodeId, dict[Index, Point]] = {}

    def add(self, node: NodeId, point: Point) -> None:
        kept = self._known.setdefault(node, {})
        before = kept.get(point.index)
        parts = before.parts if before is not None else {}
        # A part that has changed on this node without a log entry may have changed on the others
        # too. So all earlier values of that part at this index are stale.
        if changed := [part for part, value in point.parts.items() if parts.get(part, value) != value]:
            for other, each in self.at(point.index).items():
                for part in changed:
                    each.parts.pop(part, None)
                self._known[other][point.index] = structs.replace(
                    each, is_digest=False
                )  # a missing part is no agreement
        for part in list(islice(parts, max(0, len(parts) - _PARTS_KEPT))):
            del parts[part]
        parts.update(point.parts)
        is_digest = point.is_digest or (before is not None and before.is_digest)
        kept[point.index] = structs.replace(point, parts=parts, is_digest=is_digest)
        if len(kept) > POINTS_KEPT:
            # A peer may need seconds for its digest, so points with a digest are kept for longer
            # than the frequent points without one.
            plain = [index for index, each in kept.items() if not each.is_digest]
            del kept[min(plain if len(plain) > POINTS_KEPT // 2 else kept)]

    def forget(self, node: NodeId) -> None:
        self._known.pop(node, None)

    def keep_only(self, nodes: Collection[NodeId]) -> None:
        for node in self._known.keys() - nodes:
            del self._known[node]

    def at(self, index: Index) -> dict[NodeId, Point]:
        return {node: kept[index] for node, kept in sorted(self._known.items()) if index in kept}

    def verdicts(self, index: Index, parts: Iterable[str], voters: Collection[NodeId]) -> Iterator[PartVerdict]:
        points = self.at(index)
        for part in parts:
            values = {node: point.parts[part] for node, point in points.items() if part in point.parts}
            votes = [(_rank(points[node]), value) for node, value in values.items() if node in voters]
            if not votes:
                continue
            earliest = {value for rank, value in votes if rank == max(votes)[0]}
            counted = [value for node, value in values.items() if node in voters and not points[node].doubt]
            majority = {value for value in counted if counted.count(value) > len(voters) // 2}
            chosen = earliest if len(earliest) == 1 else majority
            yield PartVerdict(
                index=index,
                part=part,
                right=tuple(node for node, value in values.items() if value in chosen),
                wrong=tuple(node for node, value in values.items() if value not in chosen),
                has_majority=bool(chosen & majority),
            )

    def differences(self, index: Index, voters: Collection[NodeId]) -> list[PartVerdict]:
        """Return the parts that differ. Those that name a command come first, to be reported."""
        parts = {part: 0 for each in self.at(index).values() for part in each.parts}
        found = [each for each in self.verdicts(index, parts, voters) if each.wrong]
        return sorted(found, key=lambda each: not is_of_changes(each.part))

    def majority(self, differences: Sequence[PartVerdict], voters: Collection[NodeId]) -> PartVerdict | None:
        """The verdict on all parts that differ at one index, if it justifies a repair.

        One majority must be right in all of them, or no node might be left to repair the others.
        """
        if not (differences and all(each.has_majority for each in differences)):
            return None
        index, part = differences[0].index, differences[0].part
        points = self.at(index)
        wrong = tuple(sorted({node for each in differences for node in each.wrong}))
        right = tuple(sorted({node for each in differences for node in each.right}.difference(wrong)))
        votes = [points[node] for node in right if node in voters and not points[node].doubt]
        upto = max(_first_hand_upto(points[node]) for node in wrong)
        if len(votes) > len(voters) // 2 and any(may_replace(each.late_from, upto) for each in votes):
            return PartVerdict(index=index, part=part, right=right, wrong=wrong, has_majority=True)
        return None

    def agree(self, index: Index, parts: Mapping[str, int]) -> bool:
        """A fast check that no node has another value for one of these parts."""
        others = [point.parts for point in self.at(index).values() if point.parts != parts]
        return all(each.get(part, value) == value for each in others for part, value in parts.items())


class _Dispute(NamedTuple):
    verdict: PartVerdict
    since_index: Index
    due_tick: int
    seen_tick: int


class Disputes:
    """The parts on which nodes differ without a majority. Only an operator can decide those."""

    def __init__(self, tick_ms: int) -> None:
        self.since: Index | None = None
        """The lowest index at which a part that is still disputed was found to differ."""
        self._tick_ms = tick_ms
        self._open: dict[str, _Dispute] = {}
        self.cause = ""
        """The first changes that have differed. Digests may take over before the report is due."""

    def __bool__(self) -> bool:
        return bool(self._open) or self.since is not None

    @property
    def concerns_changes(self) -> bool:
        return any(map(is_of_changes, self._open))

    def has_other_than(self, verdicts: Sequence[PartVerdict]) -> bool:
        """Whether a part that `verdicts` do not cover was already disputed before their index."""
        names = {dispute_name(each.part) for each in verdicts}
        return any(each.since_index < verdicts[0].index for name, each in self._open.items() if name not in names)

    def unreported_changes(self, index: Index) -> PartVerdict | None:
        """The first difference that `end_changes` would close without any report."""
        verdicts = [each.verdict for each in self._open.values()]
        is_silent = self.since is None and all(is_of_changes(each.part) and each.index <= index for each in verdicts)
        return next(iter(verdicts), None) if is_silent else None

    def end_changes(self, index: Index) -> None:
        """Close the disputes about the changes of commands up to `index`."""
        self._open = {
            name: each for name, each in self._open.items() if not is_of_changes(name) or each.verdict.index > index
        }

    def note(self, verdict: PartVerdict, now_ticks: int, *, is_complete: bool) -> None:
        """Open, update or close the dispute about the part that `verdict` concerns.

        A part is disputed if nodes differ on it and no majority decides. `is_complete` means that
        all voters have reported the part. Otherwise the dispute waits for `SETTLING_MS` before it
        is reported, since the missing voters may yet form a majority.
        """
        name = dispute_name(verdict.part)
        known = self._open.get(name)
        if known is not None and verdict.index < known.verdict.index:
            return
        parties = {*known.verdict.right, *known.verdict.wrong} if known is not None else set()
        if verdict.has_majority or (not verdict.wrong and parties.issubset(verdict.right)):
            self._open.pop(name, None)
        elif verdict.wrong and (known is not None or len(self._open) < _PARTS_MAX // (1 + is_of_changes(name))):
            # Changes get half of the room, so that the digests' parts can succeed them.
            due = now_ticks + (0 if is_complete else SETTLING_MS // self._tick_ms)
            since = known.since_index if known is not None else verdict.index
            self.cause = self.cause or (name if is_of_changes(name) else "")
            self._open[name] = _Dispute(verdict, since, min(due, known.due_tick if known else due), now_ticks)

    def tick(self, now_ticks: int) -> PartVerdict | None:
        """A verdict to report, if the cluster has just become disputed."""
        expired = now_ticks - _EXPIRY_MS // self._tick_ms
        self._open = {name: each for name, each in self._open.items() if each.seen_tick > expired}
        self.cause = self.cause if self._open else ""
        due = [each for each in self._open.values() if each.due_tick <= now_ticks]
        is_new, self.since = self.since is None, min((each.since_index for each in due), default=None)
        if not (due and is_new):
            return None
        verdict = due[0].verdict
        return replace(verdict, right=(), wrong=tuple(sorted({*verdict.right, *verdict.wrong})))
