"""What can be asked of a core: `CoreView`, and `CoreStatus`, the same as one value for people.

Nothing here changes the core. `RaftCore` is a `CoreView` that also takes verbs.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from replog.raft.invariants import check as check_state
from replog.raft.messages import AppendEntries, AppendEntriesReply, HeartbeatReply
from replog.raft.progress import REPLICATE, SNAPSHOT, Progress
from replog.raft.rules.read_index import is_newest, lease_is_valid
from replog.raft.rules.replication import is_active, quorum_is_active
from replog.raft.state import ANYTHING, State
from replog.types import INDEX_MAX, EntryId, Index, Member, Membership, NodeId, Role, Term

_LEADER = Role.LEADER


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerStatus:
    """What a leader knows of one follower."""

    node: NodeId
    state: str
    """"probe", "replicate" or "snapshot"; see `replog.raft.progress`."""
    match_index: Index
    next_index: Index
    in_flight_messages: int
    in_flight_bytes: int
    window_bytes: int = 0
    """Most bytes that may be in flight: the configured limit, or a lower one that was measured."""
    recently_active: bool
    is_learner: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class CoreStatus:
    """Everything about a core that a person may want to know.

    Invariant: snapshot_index <= applied_index <= committed_index <= last_index.
    """

    node: NodeId
    role: str
    term: Term
    vote: NodeId | None
    leader: NodeId | None
    snapshot_index: Index
    first_index: Index
    last_index: Index
    persisted_index: Index
    committed_index: Index
    applied_index: Index
    membership: Membership
    membership_index: Index
    """Where the membership in force stands in the log."""
    peers: tuple[PeerStatus, ...] = ()
    """Empty unless this node leads."""
    transfer_target: NodeId | None = None


class CoreView:
    """The questions that a core answers."""

    _s: State

    def status(self) -> CoreStatus:
        s = self._s
        log = s.log
        return CoreStatus(
            node=s.node_id,
            role=s.role.value,
            term=s.term,
            vote=s.vote,
            leader=s.leader,
            snapshot_index=s.snapshot.index if s.snapshot is not None else 0,
            first_index=log.first_index,
            last_index=log.last_index,
            persisted_index=log.persisted_index,
            committed_index=log.committed_index,
            applied_index=log.applied_index,
            membership=s.membership,
            membership_index=s.history.index,
            peers=tuple(self._peer_status(peer) for peer in s.peers.values()),
            transfer_target=s.transfer_target,
        )

    def _peer_status(self, peer: Progress) -> PeerStatus:
        s = self._s
        return PeerStatus(
            node=peer.node,
            state=peer.state.value,
            match_index=peer.match_index,
            next_index=peer.next_index,
            in_flight_messages=len(peer.in_flight),
            in_flight_bytes=peer.in_flight_bytes,
            window_bytes=min(peer.window_bytes, s.config.in_flight_bytes_max),
            recently_active=is_active(s, peer),
            is_learner=not s.membership.is_voter(peer.node),
        )

    def check(self) -> None:
        """Assert the invariants. Tests and the simulator call it after every verb."""
        check_state(self._s)

    # -- role -------------------------------------------------------------------------------------

    @property
    def role(self) -> Role:
        return self._s.role

    @property
    def is_leader(self) -> bool:
        return self._s.role is _LEADER

    def hears_quorum(self, within_ticks: int) -> bool:
        """Whether this node leads, and a quorum has answered it within so many ticks."""
        return self._s.role is _LEADER and quorum_is_active(self._s, within_ticks)

    def lease_is_valid(self) -> bool:
        return lease_is_valid(self._s, self._s.now_ticks)

    def is_newest(self, applied_index: Index, now_ticks: int) -> bool:
        """Whether a state at `applied_index` has all writes that were acknowledged until now.

        This leader's lease says so. `now_ticks` is the present time, as for `observe_time`. It may
        be asked between turns, and while one is under way.
        """
        return is_newest(self._s, applied_index, now_ticks)

    @property
    def term(self) -> Term:
        return self._s.term

    @property
    def vote(self) -> NodeId | None:
        return self._s.vote

    @property
    def leader(self) -> NodeId | None:
        return self._s.leader

    @property
    def is_cut_off(self) -> bool:
        """Whether no message of a leader has come for the largest election timeout."""
        s = self._s
        return s.role is not Role.LEADER and s.leaderless_ticks >= s.config.election_timeout_ticks_max

    @property
    def leaderless_ticks(self) -> int:
        """Ticks since the last message of a leader; 0 on the leader."""
        return 0 if self._s.role is Role.LEADER else self._s.leaderless_ticks

    @property
    def waits_for_initial_members(self) -> bool:
        """Whether this first member has no log, and does not know if it ever had one.

        See `is_initial_member` of `RaftCore`, and `RaftCore.bootstrap`.
        """
        return self._s.promised == ANYTHING

    def can_wait(self, message: object) -> bool:
        """Whether nobody loses anything if the core gets `message` only with the next tick."""
        s = self._s
        kind = type(message)
        if kind is HeartbeatReply:
            return not s.reads.rounds  # a read waits until a round of heartbeats is answered
        if kind is not AppendEntriesReply:
            return False
        assert isinstance(message, AppendEntriesReply)
        peer = s.peers.get(message.source)
        return (  # it acknowledges what is committed already, and nothing has to be sent there
            peer is not None
            and message.match_index <= s.log.committed_index
            and message.rejected_prev_index is None
            and message.term == s.term
            and peer.state is REPLICATE
            and peer.next_index > s.log.last_index
            and s.transfer_target is None
            and not (message.wants_commit and s.log.committed_index > peer.commit_sent)
        )

    @property
    def unapplied_entries(self) -> int:
        """Committed entries that the state machine does not have yet."""
        return self._s.log.committed_index - self._s.log.applied_index

    # -- log --------------------------------------------------------------------------------------

    @property
    def first_index(self) -> Index:
        return self._s.log.first_index

    @property
    def last_index(self) -> Index:
        return self._s.log.last_index

    @property
    def persisted_index(self) -> Index:
        return self._s.log.persisted_index

    @property
    def committed_index(self) -> Index:
        return self._s.log.committed_index

    @property
    def applied_index(self) -> Index:
        return self._s.log.applied_index

    def term_at(self, index: Index) -> Term | None:
        """Term of the entry at `index`; None where the log does not know it."""
        return self._s.log.term_at(index)

    def holds(self, entry: EntryId) -> bool | None:
        """Whether the log has `entry`, or had it before a snapshot replaced it.

        None: that cannot be told here.
        """
        log = self._s.log
        term = log.term_at(entry.index)
        if term is not None or entry.index > log.last_index:
            return term == entry.term
        # The entry lies before the start of the log. All that is left of that part is the term of
        # its last entry, `boundary_term`.
        if log.boundary_term is None or log.boundary_term > entry.term:
            return None
        # Equal terms: one leader wrote both entries, and a log has all that its leader wrote before
        # that one. A lower term: terms never fall along a log, so it had another entry there.
        return log.boundary_term == entry.term

    @property
    def retain_index(self) -> Index:
        """Do not purge entries from here on now. INDEX_MAX: all may be purged."""
        s = self._s
        # A follower that installs a snapshot needs what follows the snapshot.
        wanted = [peer.pending_snapshot + 1 for peer in s.peers.values() if peer.state is SNAPSHOT]
        # The replica still has to read the entries of an append that has not left.
        wanted += [
            message.entries.first_index
            for message in s.before_sync
            if type(message) is AppendEntries and message.entries is not None
        ]
        return min(wanted, default=INDEX_MAX)

    # -- members ----------------------------------------------------------------------------------

    @property
    def membership(self) -> Membership:
        return self._s.membership

    def membership_at(self, index: Index) -> Membership:
        """The membership in force at `index`. A snapshot at `index` must record this one."""
        return self._s.history.at(index)

    @property
    def incarnation(self) -> int:
        """Number of this node's data directory; 0: none was given.

        The leader records it with `UpdateMember`.
        """
        return self._s.incarnation

    @property
    def replicated_index(self) -> Index:
        """No follower lacks an entry up to here. Where this node does not lead: its last one."""
        return min([peer.match_index for peer in self._s.peers.values()], default=self._s.log.last_index)

    @property
    def peers(self) -> Mapping[NodeId, Member]:
        """Every other node that this one may have to send to.

        Among them are removed nodes that do not know of their removal yet.
        """
        s = self._s
        known = {node: member for node, member in s.membership.members.items() if node != s.node_id}
        return {**s.removed_members, **known}
