"""The identity of a cluster's log, and of the entries in it.

Raft identifies an entry by its index and term. That holds only within one cluster, and only while
no disk goes back in time. So each leader starts its term with a no-op that names the cluster's
`History` and carries a random nonce::

    index      1 ........ 40 | 41 ....... 97 | 98 .... 120
    term       1             | 4             | 6
    nonce      9f..          | 03..          | c2..
    history    7be1..                        | 55d0.., recovered from 7be1..

Two logs that have an entry with the same index, term and nonce are equal up to that entry, unless
its leader resumed from an image of its memory (`replog.replica.log.sampling`).
`replog.replica.admission` compares them.

All of these values are encoded as JSON.
"""

from __future__ import annotations

from bisect import bisect_right
from dataclasses import dataclass, replace
from enum import Enum
from itertools import groupby
from typing import Annotated, Final, NamedTuple, TypeVar

import msgspec
from msgspec import UNSET, Meta, UnsetType

from replog.errors import MalformedMessage

STARTS_MAX: Final = 128
"""A timeline covers this many terms. Logs that differ only before them are taken to be equal."""
_HISTORIES_MAX: Final = 8
REASON_CHARACTERS_MAX: Final = 600

Number = Annotated[int, Meta(ge=0, le=2**63 - 1)]
Name = Annotated[str, Meta(pattern=r"\A[A-Za-z0-9._-]{0,64}\Z")]
_Id = Annotated[str, Meta(pattern=r"\A([0-9a-f]{32})?\Z")]
_T = TypeVar("_T")


@dataclass(frozen=True, slots=True, kw_only=True)
class History:
    """One line of a cluster's log. Founding, recovering and restoring each start a new one."""

    id: _Id
    """128 random bits, in hexadecimal."""
    parent: _Id = ""
    """The history that this one was recovered or restored from, if that had an id."""
    epoch: Number = 0
    """As in `Membership`."""
    founders: Annotated[tuple[Number, ...], Meta(max_length=16)] = ()
    """The incarnations of the empty nodes that founded it; none if it began with existing data."""


class Stamp(NamedTuple):
    """Identifies an entry in any history."""

    index: Number = 0  # type: ignore[assignment]  # shadows tuple.index
    term: Number = 0
    nonce: Number = 0
    """The nonce of the term's leader; 0 if it is unknown, as in logs before data format 5."""


NO_STAMP: Final = Stamp()


class Presence(Enum):
    """Whether a log has an entry."""

    HELD = "held"
    BEYOND = "beyond the end of the log"
    REPLACED = "the log has another entry in its place, or has passed its term"
    CLASH = "the log has that term from another leader"
    UNKNOWN = "older than the timeline"


@dataclass(frozen=True, slots=True, kw_only=True)
class Timeline:
    """Which leader wrote each part of a log. Unlike the log, it is not shortened by compaction."""

    starts: Annotated[tuple[Stamp, ...], Meta(max_length=STARTS_MAX)] = ()
    """The first entry of each term, ascending. The oldest may be a later entry of its term."""
    last_index: Number = 0
    histories: Annotated[tuple[tuple[Number, History], ...], Meta(max_length=_HISTORIES_MAX)] = ()
    """Each history and the index at which it begins, ascending."""

    @property
    def history(self) -> History | None:
        return self.histories[-1][1] if self.histories else None

    def stamp(self, index: int) -> Stamp:
        """The entry at `index`; `NO_STAMP` if it is outside the timeline."""
        position = bisect_right(self.starts, index, key=lambda start: start.index)
        return self.starts[position - 1]._replace(index=index) if position and index <= self.last_index else NO_STAMP

    def find(self, entry: Stamp) -> Presence:
        if not entry.index:
            return Presence.HELD
        if any(start.term == entry.term and 0 != start.nonce != entry.nonce != 0 for start in self.starts):
            return Presence.CLASH
        if not self.starts:
            return Presence.BEYOND
        oldest = self.starts[0]
        if entry.index < oldest.index and entry.term <= oldest.term:
            return Presence.UNKNOWN
        term = self.stamp(max(oldest.index, min(entry.index, self.last_index))).term
        if entry.index > self.last_index:
            return Presence.BEYOND if term <= entry.term else Presence.REPLACED
        return Presence.HELD if term == entry.term else Presence.REPLACED

    def shared_index(self, other: Timeline) -> int:
        """The last index at which both logs have the same stamp; 0 if there is none."""
        ends = {start.index - 1 for start in (*self.starts, *other.starts)} | {self.last_index, other.last_index}
        return next((at for at in sorted(ends, reverse=True) if self.stamp(at) == other.stamp(at) != NO_STAMP), 0)

    def with_term(self, start: Stamp, history: History | None) -> Timeline:
        """The timeline after the first entry of a new term."""
        starts = (*self.starts, start)[-STARTS_MAX:]
        return replace(self.with_history(start.index, history), starts=starts, last_index=start.index)

    def with_history(self, index: int, history: History | None) -> Timeline:
        """The timeline in which the entry at `index` names `history`."""
        if history is None:
            return self
        named = sorted((*self.histories, (index, history)), key=lambda each: each[0])
        firsts = tuple(next(same) for _, same in groupby(named, key=lambda each: each[1]))
        return replace(self, histories=firsts[-_HISTORIES_MAX:])

    def upto(self, index: int) -> Timeline:
        """The timeline of the log that ends at `index`."""
        return replace(
            self,
            starts=tuple(start for start in self.starts if start.index <= index),
            last_index=index,
            histories=tuple(each for each in self.histories if each[0] <= index),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class TermStart:
    """The payload of a leader's first entry. It is empty in logs before data format 5."""

    nonce: Number = 0
    history: History | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Fence:
    """Why a node must neither vote, acknowledge nor serve, until it is recovered or reset."""

    kind: Annotated[str, Meta(pattern=r"\A[a-z_]{1,40}\Z")]
    """The rule in `replog.replica.admission.table` that began it."""
    reason: Annotated[str, Meta(max_length=REASON_CHARACTERS_MAX)]
    spreads: bool = True
    """The other nodes of this history must stop too."""
    epoch: Number = 0
    """The epoch that has superseded this history, if that is the reason."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryRecord:
    """What the hard state knows of a directory's history, even if the log is lost."""

    epoch: Number = 0
    """The epoch of the directory. A recovery raises that, and so voids the record."""
    history: History | None = None
    is_established: bool = False
    """The history has been seen to be more than an hour old."""
    committed: Stamp = NO_STAMP
    """An entry of `history` that was committed in the hard state's term or before."""
    fence: Fence | None = None
    listed_by: Name = ""
    """For an empty directory: a node that knows this node id as a member."""
    claimants: tuple[Name, ...] = ()
    """For an empty directory: see `replog.replica.admission.readmission`."""
    is_duplicate: bool | UnsetType = UNSET
    """As in `replog.replica.admission.routes`."""
    forwarded: tuple[str, str] | UnsetType = UNSET
    """Likewise."""
    seeds: int | UnsetType = UNSET
    """A checksum of the `join` with which the node last had a leader."""


NO_RECORD: Final = HistoryRecord()


def encode(value: object) -> bytes:
    return msgspec.json.encode(value)


def decode(data: bytes, kind: type[_T]) -> _T:
    """Raises `MalformedMessage`, naming the invalid field."""
    try:
        return msgspec.json.decode(data, type=kind)
    except (ValueError, msgspec.DecodeError, RecursionError) as error:
        raise MalformedMessage(f"{kind.__name__.lower()}: {error}") from None
