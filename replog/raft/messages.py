"""The messages between cores, one frozen value a type, in the words of the paper.

Every message has `source`, `target` and the sender's `term`. Only pre-vote messages carry another
term: the one that the sender would campaign in (thesis 9.6). `replog.raft.rules.terms` knows of it.

`AppendEntries` leaves the core as a range of indexes (`entries`). The replica adds the bytes
(`frames`). The receiving core does not look at them, and hands them on in `Ready.entries`.

Replicas have more to say to each other: see `replog.replica.messages`.
"""

from __future__ import annotations

from typing import Any

from msgspec import Struct

from replog.types import Index, Membership, NodeId, SnapshotMeta, Term


class EntryRange(Struct, frozen=True, kw_only=True):
    """What the core knows of entries that follow each other. Never empty."""

    first_index: Index
    last_index: Index
    terms: tuple[tuple[Index, Term], ...]
    """Runs of equal term, ascending: (first index of the run, term).

    The first run starts at `first_index`.
    """
    size_bytes: int = 0
    """Length of the frames. An estimate if the range was cut out of a larger batch."""
    memberships: tuple[tuple[Index, Membership], ...] = ()
    """The membership entries among them, by index."""

    @property
    def count(self) -> int:
        return self.last_index - self.first_index + 1


class PeerMessage(Struct, frozen=True, kw_only=True):
    """What every message says."""

    source: NodeId
    target: NodeId
    term: Term


class PreVoteRequest(PeerMessage, frozen=True, kw_only=True):
    """Would you vote for me in `term`, which is mine + 1?

    It changes nothing on either side (thesis 9.6).
    """

    last_index: Index
    last_term: Term


class PreVoteReply(PeerMessage, frozen=True, kw_only=True):
    """`term` is the proposed one if granted or conditional, otherwise the replier's own.

    `conditional`: see `VoteReply`.
    """

    granted: bool
    conditional: bool = False


class VoteRequest(PeerMessage, frozen=True, kw_only=True):
    """RequestVote (paper 5.2).

    `transfer`: the leader asked for this election, so voters do not refuse it because a leader is
    there (thesis 3.10).
    """

    last_index: Index
    last_term: Term
    transfer: bool = False


class VoteReply(PeerMessage, frozen=True, kw_only=True):
    """The vote is `granted`, or `conditional`, or neither: then it is refused.

    A conditional vote counts only if every other member votes for the candidate too. The voter has
    lost entries that it may have acknowledged, and the candidate may lack them as well. See
    `replog.raft.rules.election`.
    """

    granted: bool
    conditional: bool = False


class AppendEntries(PeerMessage, frozen=True, kw_only=True):
    """AppendEntries (paper 5.3).

    Without `entries` it asks whether the logs agree at `prev_index`, or announces the commit index.
    """

    prev_index: Index
    prev_term: Term
    committed_index: Index
    entries: EntryRange | None = None
    frames: Any = None
    """The bytes of `entries` (an `EntryFrames`), attached by the replica."""


class AppendEntriesReply(PeerMessage, frozen=True, kw_only=True):
    """Accepted (`rejected_prev_index` is None): my synced log agrees with yours to `match_index`.

    Rejected: I have no entry (`rejected_prev_index`, prev_term). The logs may agree at
    (`hint_index`, `hint_term`) at best, and my log ends at `last_index`. So the leader can skip a
    whole term of conflict (paper 5.3, last paragraphs).
    """

    match_index: Index = 0
    rejected_prev_index: Index | None = None
    hint_index: Index = 0
    hint_term: Term = 0
    last_index: Index = 0
    wants_commit: bool = False
    """Somebody waits here for what is committed next: announce it at once."""


class Heartbeat(PeerMessage, frozen=True, kw_only=True):
    """Keeps leadership, and announces the commit index.

    A quorum of replies to `round` confirms all reads that waited when it began (thesis 6.4). The
    last three fields tell the follower how old its state is: see `replog.raft.freshness`.
    """

    committed_index: Index
    """At most what the follower has acknowledged, so that it can commit this at once."""
    round: int = 0
    confirmed_round: int = 0
    """The newest round that a quorum has answered."""
    newest_index: Index = 0
    """The leader's whole commit index.

    0: this round does not tell. The leader has committed nothing in its term, so there may be a
    newer one; or the round is for reads alone.
    """
    echo: int = 0
    """`HeartbeatReply.clock` of the follower's last answer; 0: none has come."""


class HeartbeatReply(PeerMessage, frozen=True, kw_only=True):
    round: int = 0
    clock: int = 0
    """The sender's time, in a form that only the sender can read; 0: it has none."""


class InstallSnapshot(PeerMessage, frozen=True, kw_only=True):
    """Replace your log and state by the snapshot `meta` (paper 7).

    It leaves the core in `Ready.snapshots_to_send`, and the replica streams the body in chunks. The
    receiving core gets it once the whole body has arrived and is verified. The answer is an
    `AppendEntriesReply` with match_index = meta.index, once the snapshot is durable.
    """

    meta: SnapshotMeta
    committed_index: Index = 0


class TimeoutNow(PeerMessage, frozen=True, kw_only=True):
    """Campaign at once, without pre-vote: I hand my leadership to you (thesis 3.10)."""


class ReadIndexRequest(PeerMessage, frozen=True, kw_only=True):
    """A follower asks for a read index. `context` is its own number for the request."""

    context: int


class ReadIndexReply(PeerMessage, frozen=True, kw_only=True):
    context: int
    read_index: Index | None
    """None: this node cannot confirm it, because it does not lead or is busy. Ask again."""


CoreMessage = (
    PreVoteRequest
    | PreVoteReply
    | VoteRequest
    | VoteReply
    | AppendEntries
    | AppendEntriesReply
    | Heartbeat
    | HeartbeatReply
    | InstallSnapshot
    | TimeoutNow
    | ReadIndexRequest
    | ReadIndexReply
)
"""What `RaftCore.receive` takes."""
