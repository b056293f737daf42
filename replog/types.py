"""Value types shared by all layers.

They do no I/O and no validation. External input is validated before they are built, by
`replog.config`, `replog.storage.codec`, the transport and recovery.
"""

from __future__ import annotations

from array import array
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields
from enum import Enum, IntEnum
from typing import BinaryIO, Final, Literal, NamedTuple, Protocol, Self

from replog.cluster_version import VERSION_2, VERSION_4
from replog.errors import LocalFailure
from replog.history import Timeline
from replog.text.escaping import readable

NodeId = str
"""A node's id: 1 to 64 characters of `[A-Za-z0-9._-]`. Never reuse it for another node."""
Term = int
"""Raft term; 0 before the first election."""
Index = int
"""Position in the Raft log. The first entry has index 1; 0 means "before the first"."""

Consistency = Literal["linearizable", "lease", "stale"]
"""How current the state that answers a query must be."""

Time = int
"""Cluster time: milliseconds since the cluster's first entry.

It is monotonic, never runs faster than real time, and pauses while there is no leader.
"""

INDEX_MAX = 2**63 - 1
TERM_MAX = 2**63 - 1


class EntryKind(IntEnum):
    """The type of a log entry's payload."""

    COMMAND = 1
    NO_OP = 2
    MEMBERSHIP = 3
    SYSTEM = 4
    """An internal entry (`replog.storage.codec.SystemEntry`), which only the leader writes."""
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
    """Term and index, which identify an entry uniquely (log matching, paper section 5.3)."""

    term: Term
    index: Index  # type: ignore[assignment]  # shadows tuple.index


class Entry(NamedTuple):
    """A committed log entry, as passed to `StateMachine.apply`."""

    index: Index  # type: ignore[assignment]  # shadows tuple.index
    """The entry's position in the log, starting at 1."""
    term: Term
    """The term of the leader that appended it."""
    kind: EntryKind
    payload: bytes
    """The command, as it was proposed."""
    time: Time = 0
    """The cluster time in milliseconds when the entry was appended, identical on all nodes."""


class Applied(NamedTuple):
    """An applied command, as delivered by the change feed."""

    index: Index  # type: ignore[assignment]  # shadows tuple.index
    time: Time
    payload: bytes


class IndirectChange(NamedTuple):
    """A change that one replicated object has made to another."""

    index: Index  # type: ignore[assignment]  # shadows tuple.index
    time: Time
    changed: str
    """The name of the changed object."""
    timer: str
    """The object whose `advance` has made it before the entry; empty if the entry's command has."""


class Page(NamedTuple):
    """A page of the change feed: consecutive applied commands."""

    commands: list[Applied]
    upto: Index
    """The page is complete up to this index, and the next one starts after it."""


class LogIndex(int):
    """A log index that knows which history it belongs to, so that `changes` can continue from it.

    Converting it to a plain `int`, as by storing it, loses that. Store `position` instead.
    """

    history_id: str
    """The id of the cluster's history, as in `NodeStatus`; empty if it is unknown."""

    _place = ""

    def __new__(cls, index: int, history_id: str = "") -> Self:
        made = super().__new__(cls, index)
        made.history_id = history_id
        return made

    @property
    def position(self) -> str:
        """What to save, so that `changes(since=position)` resumes after this index."""
        return f"{self.history_id}:{self._place or self}"


def after_timer(index: LogIndex, entry: Index, timer: str) -> LogIndex:
    """Return `index` with a position inside `entry`: after the `advance` of the object `timer`.

    The timers of later objects and the entry's command follow it.
    """
    made = LogIndex(index, index.history_id)
    made._place = f"{entry}:{timer}"
    return made


class PageOfEpoch(Page):
    """A page tagged with the cluster epoch, because indexes can be reused after a recovery."""

    epoch: int = 0
    """The membership's `history`."""
    history_id: str = ""
    """Empty until the history has a final id."""
    indirect: Sequence[IndirectChange] = ()
    """In log order."""

    @classmethod
    def of(cls, page: Page, epoch: int, history_id: str = "") -> PageOfEpoch:
        made = cls(*page)
        made.epoch, made.history_id, made.indirect = epoch, history_id, cls.indirect_of(page)
        return made

    @classmethod
    def with_indirect(cls, commands: list[Applied], upto: Index, indirect: Sequence[IndirectChange]) -> PageOfEpoch:
        made = cls(commands, upto)
        made.indirect = indirect
        return made

    @classmethod
    def indirect_of(cls, page: Page) -> Sequence[IndirectChange]:
        return page.indirect if isinstance(page, cls) else ()


class Numbers(NamedTuple):
    """Session and sequence numbers of a batch of commands, for exactly-once application.

    The commands are numbered `first`, `first + 1`, and so on. Session 0 means no deduplication.
    """

    session: int = 0
    first: int = 0
    opens: bool = False
    """The session may be new, and must be opened before these commands."""
    settled: int = 0
    """The client will not retry numbers up to this one, and no longer needs their results."""
    drawn: Time = 0
    """The cluster time, as known to the client, when it generated the session id."""
    is_ordered: bool = False
    """No lower number of the session may take effect after these commands."""
    after: int = 0
    """With `is_ordered`: the number that must be in the log before these commands."""


NO_NUMBERS: Final = Numbers()
MISSING_PREDECESSOR: Final = "the number of the preceding command"
"""The `Busy.what` of commands that were refused because `Numbers.after` is not in the log."""


class Origin(NamedTuple):
    """The time and session shared by a run of entries, from `first_index` to the next origin.

    The command at `index` has the sequence number `index - shift` in its session, so one origin
    describes a whole batch.
    """

    first_index: Index
    time: Time
    session: int
    shift: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """A cluster member's address and identity."""

    address: str
    """The `host:port` at which others reach the node. The host is resolved on every connect."""
    incarnation: int = 0
    """The identifier of the node's data directory, or 0 if not yet known.

    A node that presents a different one has lost its votes and acknowledged entries.
    """
    stays_learner: bool = False
    """The node is a read replica, and is never promoted automatically."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Membership:
    """The cluster's voters and learners as of one log index.

    During joint consensus `voters_outgoing` is not empty, and decisions need a majority of both
    `voters` and `voters_outgoing`. All tuples are sorted and free of duplicates. No node is both a
    voter and a learner.
    """

    voters: tuple[NodeId, ...] = ()
    """The voting members; during joint consensus, the incoming ones."""
    voters_outgoing: tuple[NodeId, ...] = ()
    """The previous voters during joint consensus; otherwise empty."""
    learners: tuple[NodeId, ...] = ()
    """Members that receive the log, but do not count toward a quorum."""
    learners_next: tuple[NodeId, ...] = ()
    """Outgoing voters that become learners when joint consensus ends."""
    auto_leave: bool = False
    """Whether the leader ends joint consensus automatically once it is committed."""
    members: Mapping[NodeId, Member] = field(default_factory=dict)
    """The details of every voter and learner, by node id."""
    epoch: int = 0
    """Incremented by recovery from quorum loss and by a restore. Older peers are fenced."""
    origin: str = ""
    """For a cluster that was restored from a backup: identifies the backup and the point in it."""
    restored_at: int = 0
    """The time of that restore, in microseconds since the Unix epoch."""
    intended_voters: int = 0
    """The size below which the leader never demotes or removes dead members; 0 if not recorded.

    Only a cluster that nodes join by address records it, from cluster version 10 on.
    """
    retired: tuple[int, ...] = ()
    """The incarnations of the latest members that were removed as dead. They may join again."""

    @property
    def history(self) -> int:
        """Changes with each recovery and restore, after which indexes may name other entries."""
        return self.epoch + self.restored_at

    @property
    def is_joint(self) -> bool:
        """Whether the cluster is in joint consensus."""
        return bool(self.voters_outgoing)

    @property
    def all_voters(self) -> frozenset[NodeId]:
        """The incoming and outgoing voters."""
        return frozenset(self.voters) | frozenset(self.voters_outgoing)

    @property
    def nodes(self) -> tuple[NodeId, ...]:
        """All voters (incoming and outgoing) and learners, sorted."""
        return tuple(sorted(self.all_voters.union(self.learners, self.learners_next)))

    def is_voter(self, node: NodeId) -> bool:
        """Whether `node` is an incoming or outgoing voter."""
        return node in self.voters or node in self.voters_outgoing


@dataclass(frozen=True, slots=True, kw_only=True)
class HardState:
    """Term and vote, which must be durable before any message that depends on them is sent."""

    term: Term = 0
    vote: NodeId | None = None
    """The candidate that this node voted for in `term`, if any."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotMeta:
    """Metadata of a snapshot, which holds the state up to and including `index`."""

    index: Index
    term: Term
    membership: Membership
    """The latest committed membership at `index`."""
    size_bytes: int = 0
    """Size of the body: the session table followed by the state machine's data."""
    cluster_version: int = VERSION_2
    """The cluster version in effect at `index`."""
    timeline: Timeline | None = None
    """That of the log up to `index`, from cluster version 5 on."""

    @property
    def is_checkpoint(self) -> bool:
        """Whether it has no body, because the files of a `DiskStateMachine` hold the state."""
        return self.size_bytes == 0 and self.cluster_version >= VERSION_4

    @property
    def needs_files(self) -> bool:
        """Whether its body only lists the files of a `HasStateFiles` state machine."""
        return False


class FileSnapshotMeta(SnapshotMeta):
    """The metadata of a snapshot that `needs_files`. Internal.

    It is a class and not a field, since backups store the fields, and never have such a snapshot.
    """

    __slots__ = ()

    @property
    def needs_files(self) -> bool:
        return True


def with_needs_files(meta: SnapshotMeta, needs_files: bool) -> SnapshotMeta:
    """`meta` for a body that only lists its files, or for one that stands alone. Internal."""
    values = {each.name: getattr(meta, each.name) for each in fields(meta)}
    return (FileSnapshotMeta if needs_files else SnapshotMeta)(**values)


class SnapshotWriter(Protocol):
    """A point-in-time view of the state, returned by `StateMachine.snapshot`."""

    def write(self, sink: BinaryIO) -> None:
        """Write the whole state to `sink`.

        Called once, in a worker thread, while the state machine continues to apply commands.
        """
        ...


class CommandError:
    """The result of a command whose `apply` raised an exception or did not return bytes.

    It must be the same on every node. The proposer receives it as `CommandFailed`.
    """

    __slots__ = ("cause", "kind", "message")

    def __init__(self, kind: str, message: str, cause: BaseException | None = None) -> None:
        """`cause` is the original exception, for this node's log. Long strings are truncated."""
        self.kind = readable(kind)
        self.message = readable(message)
        self.cause = cause

    @classmethod
    def of(cls, error: BaseException) -> CommandError:
        """The result for `error`. A `LocalFailure` is raised again: it must never be a result."""
        if isinstance(error, LocalFailure):
            raise error
        return cls(type(error).__name__, readable(error), error)

    def __repr__(self) -> str:
        return f"CommandError({self.kind!r}, {self.message!r})"


class Refusal(CommandError):
    """The result of a committed command that was not applied. The proposer receives `error`."""

    __slots__ = ("error",)

    def __init__(self, error: Exception) -> None:
        super().__init__(type(error).__name__, str(error))
        self.error = error


class Declined(CommandError):
    """A `CommandError` for an expected rejection by the application. It is not logged."""

    __slots__ = ()


class EntryFrames:
    """A batch of contiguous entries, encoded once for both the disk and the network.

    Entry `first_index + i` has the WAL frame `buffer[ends[i-1]:ends[i]]`; the first frame starts at
    0. Instances are built by `replog.storage.entry_frames` and never modified. This is a plain
    class because one is created per batch on the hot path.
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
        """Runs of equal term as (first index, term), ascending from `first_index`."""
        self.origins = origins
        """Ascending from `first_index`, like `terms`."""
        self.kinds = kinds
        """One `EntryKind` byte per entry."""
        self.buffer = buffer
        self.ends = ends
        self.payloads = payloads
        """Each entry's payload, as passed to the state machine."""
        self.count: Final = len(kinds)
        self.last_index: Final[Index] = first_index + len(kinds) - 1
        """Index of the last entry; `first_index` - 1 when empty."""
        self.size_bytes: Final = len(buffer)

    def slice(self, first: Index, last: Index) -> EntryFrames:
        """The entries from `first` to `last` inclusive, which must lie within this batch."""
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
    """The runs of equal term, clipped to the range from `first` to `last`."""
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
