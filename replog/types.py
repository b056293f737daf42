"""The vocabulary of replog: plain values that every layer shares.

Nothing here does I/O or knows a byte format. Values are frozen, and right once they are made. What
comes from outside is checked before (`replog.config`, `replog.codec`, the transport, recovery).
"""

from __future__ import annotations

from array import array
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, IntEnum
from typing import BinaryIO, Final, NamedTuple, Protocol

from replog.cluster_version import VERSION_2
from replog.compat import attributes
from replog.text.escaping import readable

NodeId = str
"""Name of a node: 1 to 64 characters of ``[A-Za-z0-9._-]``. Never give it to another node."""
Term = int
"""Raft term; 0 before the first election."""
Index = int
"""Position in the Raft log. The first entry has index 1; 0 means "before the first"."""

Time = int
"""The cluster's clock: milliseconds since its first entry.

It never goes back, and never runs faster than real time. It stands still while nobody leads.
"""

INDEX_MAX = 2**63 - 1
TERM_MAX = 2**63 - 1


@attributes.of_entry_kind
class EntryKind(IntEnum):
    """What an entry's payload is: the `kind u8` of the byte format."""

    COMMAND = 1
    NO_OP = 2
    MEMBERSHIP = 3
    SYSTEM = 4
    """What the leader writes of its own (`replog.replica.sessions.format`). No client can."""
    FORMAT_1_COMMAND = 5
    """A command that was proposed under data format 1. Only the migration writes this kind."""


class Role(Enum):
    """Role of a node in its term (paper, figure 4; pre-candidate: thesis, section 9.6)."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"
    LEARNER = "learner"


class EntryId(NamedTuple):
    """Two entries with the same id are the same entry (log matching, paper section 5.3)."""

    term: Term
    index: Index  # type: ignore[assignment]  # the field's word matters more than tuple.index


class Entry(NamedTuple):
    """One committed entry as a state machine sees it."""

    index: Index  # type: ignore[assignment]  # the field's word matters more than tuple.index
    term: Term
    kind: EntryKind
    payload: bytes
    time: Time = 0
    """The cluster's clock when a leader appended the entry. It is the same on every node."""


class Applied(NamedTuple):
    """A command that was applied once, for those who follow the log."""

    index: Index  # type: ignore[assignment]  # as above
    time: Time
    payload: bytes


class Page(NamedTuple):
    """Some applied commands that follow each other."""

    commands: list[Applied]
    upto: Index
    """The next page begins behind this index. Up to there nothing else was applied."""


class PageOfEpoch(Page):
    """A page that says which history it is of. After a recovery an index may be used again."""

    epoch: int = 0
    """That of the membership."""

    @classmethod
    def of(cls, page: Page, epoch: int) -> PageOfEpoch:
        made = cls(*page)
        made.epoch = epoch
        return made


class Numbers(NamedTuple):
    """Which commands of which client session these are, so that none is applied twice.

    They have the numbers `first`, `first` + 1, and so on. Session 0 is none: its commands have no
    numbers.
    """

    session: int = 0
    first: int = 0
    opens: bool = False
    """The session may be new: open it in front of these commands."""
    settled: int = 0
    """The client will never send a number up to this one again, and has what it wants of them."""
    drawn: Time = 0
    """The cluster's clock, as far as the client knew it, when it drew the name of the session."""


NO_NUMBERS: Final = Numbers()


class Origin(NamedTuple):
    """What a run of entries has in common besides the term: when they were appended, and for whom.

    It holds from `first_index` to the next origin. The command at `index` has the number `index` -
    `shift` in its session. So one origin describes a whole batch.
    """

    first_index: Index
    time: Time
    session: int
    shift: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """What the membership knows of a node besides its role."""

    address: str
    """``host:port`` at which others reach the node. The host is resolved again at each connect."""
    incarnation: int = 0
    """The number of the node's data directory; 0 while it is not known.

    A node that shows another one has lost its promises.
    """
    stays_learner: bool = False
    """The operator wants it as a read replica: it is never promoted automatically."""


@attributes.of_membership
@dataclass(frozen=True, slots=True, kw_only=True)
class Membership:
    """Who takes part, as of one index of the log.

    While `voters_outgoing` is not empty, the membership is joint: decisions need a majority of
    `voters`, and one of `voters_outgoing`. All tuples are sorted and without repetition. A node is
    a voter (in either half) or a learner, never both.
    """

    voters: tuple[NodeId, ...] = ()
    voters_outgoing: tuple[NodeId, ...] = ()
    learners: tuple[NodeId, ...] = ()
    learners_next: tuple[NodeId, ...] = ()
    """Outgoing voters that become learners when the joint membership is left."""
    auto_leave: bool = False
    members: Mapping[NodeId, Member] = field(default_factory=dict)
    """Of every node in the tuples above."""
    epoch: int = 0
    """Raised only by the recovery of a lost quorum. Messages of an older epoch are refused."""

    @property
    def is_joint(self) -> bool:
        return bool(self.voters_outgoing)

    @property
    def all_voters(self) -> frozenset[NodeId]:
        return frozenset(self.voters) | frozenset(self.voters_outgoing)

    @property
    def nodes(self) -> tuple[NodeId, ...]:
        """Every node that gets the log: voters of both halves and learners, sorted."""
        return tuple(sorted(self.all_voters.union(self.learners, self.learners_next)))

    def is_voter(self, node: NodeId) -> bool:
        return node in self.voters or node in self.voters_outgoing


@dataclass(frozen=True, slots=True, kw_only=True)
class HardState:
    """What must be on disk before a message that depends on it leaves (paper, figure 2)."""

    term: Term = 0
    vote: NodeId | None = None
    """The candidate that got this node's vote in `term`; None: nobody yet."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotMeta:
    """What a snapshot stands for: the state after all entries up to `index`, this one included."""

    index: Index
    term: Term
    membership: Membership
    """The newest *committed* membership at `index`."""
    size_bytes: int = 0
    """Length of the state machine's bytes, and of the sessions in front of them."""
    cluster_version: int = VERSION_2
    """The one in force at `index`."""


class SnapshotWriter(Protocol):
    """A frozen view of the state at one index, made by `StateMachine.snapshot`."""

    def write(self, sink: BinaryIO) -> None:
        """Write the whole state to `sink`.

        Called once, in a thread, while the state machine goes on applying.
        """
        ...


class CommandError:
    """The result of a command whose `apply` raised, or returned something else than bytes.

    It is the same on every node. The proposer gets `replog.errors.CommandFailed`.
    """

    __slots__ = ("cause", "kind", "message")

    def __init__(self, kind: str, message: str, cause: BaseException | None = None) -> None:
        """`cause`: what was raised, for this node's log. Long texts are cut."""
        self.kind = readable(kind)
        self.message = readable(message)
        self.cause = cause

    @classmethod
    def of(cls, error: BaseException) -> CommandError:
        return cls(type(error).__name__, readable(error), error)

    def __repr__(self) -> str:
        return f"CommandError({self.kind!r}, {self.message!r})"


class Refusal(CommandError):
    """The log has the command, and it was not applied: the caller gets `error` instead."""

    __slots__ = ("error",)

    def __init__(self, error: Exception) -> None:
        super().__init__(type(error).__name__, str(error))
        self.error = error


class Declined(CommandError):
    """The result of a command that cannot be done, which the application has found out by itself.

    Its caller gets the same as for a `CommandError`. But nothing is wrong, so no log has a line.
    """

    __slots__ = ()


class EntryFrames:
    """Contiguous entries, encoded once, as they are written and sent.

    The entry ``first_index + i`` has the WAL frame (length, data, checksum)
    ``buffer[ends[i-1]:ends[i]]``. The first one begins at 0. Made by `replog.storage.entry_frames`.
    Nobody changes it. It is a plain class because one is made per batch on the hot path.
    """

    __slots__ = (
        "buffer",
        "count",
        "ends",
        "first_index",
        "kinds",
        "last_index",
        "origins",
        "payloads",
        "size_bytes",
        "terms",
    )

    def __init__(
        self,
        first_index: Index,
        terms: tuple[tuple[Index, Term], ...],
        origins: tuple[Origin, ...],
        kinds: bytes,
        buffer: bytes,
        ends: Sequence[int],
        payloads: list[bytes],
    ) -> None:
        self.first_index = first_index
        self.terms = terms
        """Runs of equal term: (first index of the run, term), ascending from `first_index` on."""
        self.origins = origins
        """Ascending from `first_index` on, as `terms`."""
        self.kinds = kinds
        """One `EntryKind` byte an entry."""
        self.buffer = buffer
        self.ends = ends
        self.payloads = payloads
        """The payload of each entry, as the state machine gets it."""
        self.count: Final = len(kinds)
        self.last_index: Final[Index] = first_index + len(kinds) - 1
        """Index of the last entry; `first_index` - 1 when empty."""
        self.size_bytes: Final = len(buffer)

    def slice(self, first: Index, last: Index) -> EntryFrames:
        """The entries `first` to `last`, both included. Both must be in here."""
        if first == self.first_index and last == self.last_index:
            return self
        low, high = first - self.first_index, last - self.first_index + 1
        assert 0 <= low < high <= len(self.kinds)
        start = self.ends[low - 1] if low else 0
        ends = self.ends[low:high]
        if start:
            ends = array("Q", [end - start for end in ends])
        return EntryFrames(
            first,
            clip_terms(self.terms, first, last),
            _clip_origins(self.origins, first, last),
            self.kinds[low:high],
            bytes(self.buffer[start : self.ends[high - 1]]),
            ends,
            self.payloads[low:high],
        )


def clip_terms(terms: Sequence[tuple[Index, Term]], first: Index, last: Index) -> tuple[tuple[Index, Term], ...]:
    """The runs of equal term from `first` to `last`. The first run is made to begin at `first`."""
    clipped: list[tuple[Index, Term]] = []
    for start, term in terms:
        if start > last:
            break
        if start <= first:
            clipped = [(first, term)]
        else:
            clipped.append((start, term))
    return tuple(clipped)


def _clip_origins(origins: Sequence[Origin], first: Index, last: Index) -> tuple[Origin, ...]:
    """The same for origins."""
    if len(origins) == 1:
        return (origins[0]._replace(first_index=first),)
    clipped: list[Origin] = []
    for origin in origins:
        if origin.first_index > last:
            break
        if origin.first_index <= first:
            clipped = [origin._replace(first_index=first)]
        else:
            clipped.append(origin)
    return tuple(clipped)
