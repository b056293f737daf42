"""The Raft core: verbs in, one `Ready` out. No clock, no disk, no socket, no randomness of its own.

Use it in turns:

1. `observe_time`, then the inputs of this turn: `receive`, `propose`, `tick` and so on.
2. `ready()`. Do what it says, in the order of its fields.
3. `persisted` and `applied`, once that is done.

Only one write is in progress at a time: call `persisted` before the next `ready()`.

`receive` dispatches each message to a function in `replog.raft.rules`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import assert_never

from replog.compat import attributes
from replog.errors import Busy, MalformedMessage, NotLeader
from replog.raft.config import CoreConfig
from replog.raft.invariants import check as check_state
from replog.raft.log import Log
from replog.raft.membership_log import MembershipHistory
from replog.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    CoreMessage,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    PreVoteReply,
    PreVoteRequest,
    ReadIndexReply,
    ReadIndexRequest,
    TimeoutNow,
    VoteReply,
    VoteRequest,
)
from replog.raft.progress import REPLICATE, SNAPSHOT, Progress
from replog.raft.ready import EntriesToWrite, ReadReady, Ready
from replog.raft.rules import election, follower, leader, read_index, replication, thrifty, transfer
from replog.raft.rules.membership import MembershipChange
from replog.raft.rules.read_index import is_newest, lease_is_valid
from replog.raft.rules.reconfiguration import change
from replog.raft.rules.replication import is_active, quorum_is_active
from replog.raft.rules.roles import CAMPAIGN_ASKED, STEPPED_DOWN, follow_membership, non_leading_role, step_down
from replog.raft.rules.terms import take_term
from replog.raft.state import ANYTHING, NOTHING, State
from replog.raft.status import CoreStatus, PeerStatus
from replog.types import INDEX_MAX, EntryId, HardState, Index, Member, Membership, NodeId, Role, SnapshotMeta, Term

_LEADER = Role.LEADER


@attributes.of_raft_core
class RaftCore:
    """A node's part in the protocol."""

    def __init__(
        self,
        config: CoreConfig,
        *,
        draw_timeout: Callable[[], int],
        hard_state: HardState,
        membership: Membership,
        snapshot: SnapshotMeta | None = None,
        first_index: Index = 1,
        last_index: Index = 0,
        terms: Sequence[tuple[Index, Term]] = (),
        memberships: Sequence[tuple[Index, Membership]] = (),
        log_bytes: int = 0,
        applied_index: Index = 0,
        incarnation: int = 0,
        maybe_promised: Index = 0,
        is_initial_member: bool = False,
    ) -> None:
        """Continue from what was recovered; without arguments for the log, start empty.

        `draw_timeout` returns an election timeout in ticks. It is called whenever role or term
        change.
        `membership` is the one in force before `first_index`: the snapshot's, or the initial one.
        `terms` are the runs of equal term in the log: (first index of the run, term).
        `memberships` are the membership entries in the log, by index.
        `log_bytes` is the size of all entries in the log.
        `applied_index`: a durable state machine has applied the log up to here already.
        `incarnation`: the number of the data directory.
        `maybe_promised`: recovery cut the log, and the node may have acknowledged entries up to
        this index.
        `is_initial_member`: this node is one of the first members. If its log is empty, that may be
        its first start, or its disk was lost. Until `bootstrap` is called, its vote counts only if
        every other member votes the same way.
        """
        log = Log.recovered(first_index, last_index, terms, log_bytes, snapshot, applied_index)
        # `membership` is in force before the log starts. Entries of the log may change it later.
        in_log = [one for one in memberships if one[0] <= log.last_index]
        history = MembershipHistory(log.first_index - 1, membership, in_log)
        self._s = State(
            config, draw_timeout, hard_state, log, history, snapshot, incarnation, maybe_promised, is_initial_member
        )
        self._s.role = non_leading_role(self._s)
        self._s.election_timeout = draw_timeout()
        if self._s.is_only_voter and self._s.promised == NOTHING:
            # Nobody else can lead. Without a log it would not know: it may have lost its disk.
            self._s.election_elapsed = self._s.election_timeout

    # -- verbs: time ------------------------------------------------------------------------------

    def tick(self) -> None:
        """One tick of the protocol's time. Overdue ticks may be folded into one."""
        s = self._s
        s.ticks += 1
        if s.role is _LEADER:
            leader.tick(s)
        else:
            election.tick(s)

    def observe_time(self, now_ticks: int) -> None:
        """Say how many ticks have really elapsed, by a monotonic clock. Only leases use it.

        Call it at the start of a turn, after the inbox was drained.
        """
        s = self._s
        if s.now_ticks is None or now_ticks > s.now_ticks:
            s.now_ticks = now_ticks

    # -- verbs: messages --------------------------------------------------------------------------

    def receive(self, message: CoreMessage) -> None:
        """Take a message from a peer.

        Raises `MalformedMessage` for what no correct peer sends. The core goes on unharmed.
        """
        s = self._s
        if message.target != s.node_id or message.source == s.node_id:
            raise MalformedMessage(f"message from {message.source} to {message.target} reached {s.node_id}")
        if message.term != s.term and not take_term(s, message):
            return
        match message:
            case AppendEntriesReply():
                if s.role is _LEADER:
                    leader.on_append_reply(s, message)
                else:
                    s.ignore(message, "not leader")
            case AppendEntries():
                follower.on_append_entries(s, message)
            case HeartbeatReply():
                if s.role is _LEADER:
                    leader.on_heartbeat_reply(s, message)
                else:
                    s.ignore(message, "not leader")
            case Heartbeat():
                follower.on_heartbeat(s, message)
            case PreVoteRequest():
                election.on_pre_vote_request(s, message)
            case PreVoteReply():
                election.on_pre_vote_reply(s, message)
            case VoteRequest():
                election.on_vote_request(s, message)
            case VoteReply():
                election.on_vote_reply(s, message)
            case InstallSnapshot():
                follower.on_install_snapshot(s, message)
            case TimeoutNow():
                follower.on_timeout_now(s, message)
            case ReadIndexRequest():
                read_index.on_request(s, message)
            case ReadIndexReply():
                read_index.on_reply(s, message)
            case _:
                assert_never(message)
        if s.transfer_target is not None and s.leader is not None:
            transfer.on_leader_known(s, s.leader)

    # -- verbs: clients ---------------------------------------------------------------------------

    def propose(self, *, count: int, size_bytes: int, frames: object) -> EntryId:
        """Append `count` entries of `size_bytes` together; returns the id of the last one.

        `frames` is opaque and comes back in `Ready.entries`.

        Raises `NotLeader`, also while leadership is being transferred. Raises `Busy` if too much is
        uncommitted or unapplied. Then nothing was appended.
        """
        s = self._s
        if s.role is not _LEADER:
            self._raise_not_leader()
        log = s.log
        config = s.config
        if s.transfer_target is not None:
            raise NotLeader  # the next leader will take it
        uncommitted = log.bytes_upto(log.last_index) - log.bytes_upto(log.committed_index)
        if uncommitted and uncommitted + size_bytes > config.uncommitted_bytes_max:
            raise Busy("uncommitted bytes", uncommitted, config.uncommitted_bytes_max)
        if log.committed_index - log.applied_index > config.unapplied_entries_max:
            raise Busy(
                "entries committed but not applied",
                log.committed_index - log.applied_index,
                config.unapplied_entries_max,
            )
        assert count > 0
        if size_bytes > thrifty.SMALL_BYTES_MAX:
            thrifty.append_to_all(s)
        term = s.term
        first = log.append(count, term, size_bytes)
        last = log.last_index
        s.entries.append(EntriesToWrite(first_index=first, last_index=last, terms=((first, term),), frames=frames))
        s.sends_wanted = True
        return EntryId(term, last)

    def change_membership(
        self,
        changes: Sequence[MembershipChange],
        *,
        force: bool = False,
        joint: bool | None = None,
        auto_leave: bool = True,
    ) -> EntryId:
        """Append a new membership. It is in force at once, and final once it is committed.
        `changes` empty: leave the joint membership.
        `force`: do not ask whether a majority of the new voters was active lately.
        `joint`: go through a joint membership. None: only if more than one voter changes.
        `auto_leave`: the leader leaves the joint membership by itself once that is committed.

        Raises `NotLeader`, `MembershipRefused`, `UnknownNode`, or `Busy` while leadership is being
        transferred.
        """
        s = self._s
        if s.role is not _LEADER:
            self._raise_not_leader()
        return change(s, changes, force=force, joint=joint, auto_leave=auto_leave)

    def read_index(self, context: int) -> None:
        """Begin a linearizable read. Its index comes in `Ready.reads`; None there: begin again.

        Raises `Busy` if too many reads wait.
        """
        read_index.ask(self._s, context)

    def lease_read(self, context: int) -> None:
        """Begin a read that is answered at once while the leader's lease holds.

        It is linearizable as long as clocks differ by at most the configured drift. Without a lease
        it is the same as `read_index`.
        """
        s = self._s
        if read_index.lease_is_valid(s, s.now_ticks):
            s.reads_ready.append(ReadReady(context=context, index=s.log.committed_index))
        else:
            read_index.ask(s, context)

    def fresh_tick(self, applied_index: Index) -> int | None:
        """The latest tick whose commits a state at `applied_index` is known to hold all of.

        Ticks are those of `observe_time`. None: no such tick is known. A leader with a lease
        answers now. Any other node answers with a time two to three heartbeats ago, while all is
        well.
        """
        s = self._s
        fresh = s.freshness.at(applied_index)
        if read_index.is_newest(s, applied_index, s.now_ticks):
            return s.now_ticks
        return fresh

    def transfer_leadership(self, target: NodeId | None) -> None:
        """Hand leadership to `target`; None: to the follower with the longest log.

        The event `TransferEnded` reports how it went.

        Raises `NotLeader`, `UnknownNode`, `MembershipRefused` (not a voter), or `Unavailable` (no
        follower can take it).
        """
        s = self._s
        if s.role is not _LEADER:
            self._raise_not_leader()
        transfer.ask(s, target)

    def abdicate(self) -> TimeoutNow | None:
        """The disk has stalled: returns a message that asks the best follower to campaign.

        Send it at once. None: there is no follower to ask.

        This may be called between `ready` and `persisted`, because the message promises nothing.
        From here on the leader has no lease: the voters let this election pass in spite of the
        leader (thesis 3.10).
        """
        return transfer.abdicate(self._s)

    def campaign(self, *, force: bool = False) -> None:
        """Campaign now, without waiting for the election timeout.

        Nothing happens at a leader, or at a node that may not campaign. `force`: without pre-vote,
        and even if recovery cut the log.

        For tests and recovery only. The node votes for itself even if it has just confirmed another
        leader's lease.
        """
        s = self._s
        if s.role is _LEADER or not (s.is_elector if force else election.is_promotable(s)):
            return
        election.campaign(s, CAMPAIGN_ASKED, pre_vote=s.config.pre_vote and not force)

    def step_down(self) -> None:
        """Stop leading or campaigning, without a successor. The term stays.

        Nothing happens at a follower. To lead until there is a successor, use
        `transfer_leadership`.
        """
        s = self._s
        if s.role in (Role.LEADER, Role.CANDIDATE, Role.PRE_CANDIDATE):
            step_down(s, s.term, None, STEPPED_DOWN)

    def bootstrap(self) -> None:
        """This is the first start of the cluster: from here on an ordinary majority elects.

        Call it once it is known that no member has a log. It does nothing unless
        `waits_for_initial_members`.
        """
        s = self._s
        if s.promised == ANYTHING:
            s.promised = NOTHING

    def want_commits(self, *, wanted: bool) -> None:
        """Whether somebody waits here for what is committed next.

        A leader announces it to this node at once then, and not with its next append or tick.
        """
        follower.want_commits(self._s, wanted=wanted)

    # -- verbs: the replica -----------------------------------------------------------------------

    def persisted(self, index: Index) -> None:
        """Step 2 of the last `Ready` is durable: our log is synced up to `index`."""
        s = self._s
        log = s.log
        index = min(index, log.handed_index)  # entries that were truncated meanwhile do not count
        if index > log.persisted_index:
            log.persisted_index = index
            s.persist_waiting_ticks = 0
            if s.role is _LEADER:
                leader.on_persisted(s)

    def recall_commit(self, index: Index) -> None:
        """An earlier run of this node knew that its log is committed up to `index`.

        Call it before any other verb. The entries are then applied without waiting for a leader.
        """
        if self._s.commit_to(index):
            follow_membership(self._s)

    def applied(self, index: Index) -> None:
        """The state machine has applied everything up to `index`."""
        s = self._s
        assert index <= s.applying_index
        s.log.applied_index = max(s.log.applied_index, index)

    def compacted(self, first_index: Index, snapshot: SnapshotMeta) -> None:
        """A snapshot of our own is durable, and the log begins at `first_index` now.

        `first_index` is at most snapshot.index + 1. A smaller one keeps some entries for slow
        followers.
        """
        s = self._s
        assert snapshot.index <= s.log.applied_index
        if s.snapshot is None or snapshot.index > s.snapshot.index:
            s.snapshot = snapshot
        assert first_index <= s.snapshot.index + 1
        s.log.compact(first_index)
        s.history.compact(first_index)

    def snapshot_sent(self, target: NodeId, index: Index) -> None:
        """The whole snapshot at `index` has reached `target`.

        Entries behind it follow once `target` acknowledges the snapshot or answers a heartbeat.
        """
        leader.on_snapshot_sent(self._s, target, index)

    def snapshot_failed(self, target: NodeId) -> None:
        """The snapshot did not reach `target`.

        It is offered again once `target` answers a heartbeat.
        """
        leader.on_snapshot_failed(self._s, target)

    def limit_in_flight(self, target: NodeId, bytes_max: int) -> None:
        """Have at most `bytes_max` bytes of entries on their way to `target`.

        One append may exceed it, and carries at most half of it. The limit is what the replica has
        measured. It holds until this leadership ends, and never raises the configured limits.
        """
        peer = self._s.peers.get(target)
        if peer is not None:
            peer.window_bytes = bytes_max
            self._s.sends_wanted = True

    def peer_lost(self, target: NodeId) -> None:
        """The connection to `target` broke, or messages to it were dropped.

        What was in flight may be lost, so the leader looks again where the logs agree.
        """
        leader.on_connection_lost(self._s, target)

    def _raise_not_leader(self) -> None:
        s = self._s
        member = s.member_of(s.leader)
        raise NotLeader(s.leader, member.address if member is not None else None)

    # -- output ------------------------------------------------------------------------------------

    def has_ready(self) -> bool:
        """Whether `ready()` would have anything in it."""
        s = self._s
        if (s.sends_wanted and s.role is _LEADER) or s.reads.asked:
            self._flush()
        return bool(
            s.entries
            or s.after_sync
            or s.before_sync
            or (s.applying_index < s.log.committed_index and s.applying_index < s.applicable_index())
            or s.events
            or s.reads_ready
            or s.snapshots_to_send
            or s.install is not None
            or s.discard_from is not None
            or s.hard_state_given.term != s.term
            or s.hard_state_given.vote != s.vote
        )

    def ready(self) -> Ready:
        """Take everything there is to do, in the order of the fields of `Ready`.

        The next `Ready` begins empty.
        """
        s = self._s
        if (s.sends_wanted and s.role is _LEADER) or s.reads.asked:
            self._flush()
        log = s.log
        before, after, snapshots = s.before_sync, s.after_sync, s.snapshots_to_send
        hard_state: HardState | None = None
        given = s.hard_state_given
        if given.term != s.term or given.vote != s.vote:
            s.hard_state_given = hard_state = HardState(term=s.term, vote=s.vote)
            # No message of a term leaves before that term is durable. So all messages wait for the
            # sync, and snapshots for the next Ready.
            if before:
                after = before + after
                before = []
            snapshots = []
        discard_from = s.discard_from
        # An entry may be replaced only when no write is in progress. Otherwise `persisted(index)`
        # could mean the old entry at that index or the new one.
        assert discard_from is None or log.persisted_index >= log.handed_index or log.handed_index < log.first_index
        committed: tuple[Index, Index] | None = None
        last = s.applicable_index()
        if s.applying_index < last:
            committed = (s.applying_index + 1, last)
            s.applying_index = last
        log.handed_index = log.last_index
        ready = Ready(
            messages_before_sync=tuple(before),
            snapshots_to_send=tuple(snapshots),
            hard_state=hard_state,
            snapshot=s.install,
            discard_from=discard_from,
            entries=tuple(s.entries),
            messages_after_sync=tuple(after),
            committed=committed,
            reads=tuple(s.reads_ready),
            events=tuple(s.events),
        )
        s.before_sync = []
        s.after_sync = []
        s.entries = []
        s.install = None
        s.discard_from = None
        if snapshots:
            s.snapshots_to_send = []
        if s.reads_ready:
            s.reads_ready = []
        if s.events:
            s.events = []
        return ready

    def _flush(self) -> None:
        s = self._s
        if s.role is _LEADER:
            if s.sends_wanted:
                leader.flush(s)
        elif s.reads.asked:
            read_index.forward(s)

    # -- fast paths --------------------------------------------------------------------------------

    # Each returns its output directly, without a `Ready`. It returns None, and changes nothing, if
    # the case is not the common one; the caller then uses the general method.

    def append_next(self, message: AppendEntries) -> AppendEntriesReply | None:
        """As `receive`, for an append that simply goes on at the end of the log.

        Make its entries durable, call `persisted`, and then send the returned message: it promises
        them. Only then call any other verb.
        """
        return follower.append_next(self._s, message)

    def read_next(self, context: int) -> list[CoreMessage] | None:
        """As `read_index`, on a leader where round follows round. Send what is returned."""
        s = self._s
        reads = s.reads
        # `quickest` have answered in this term. So it is durable, and this node leads it.
        if not reads.quickest or reads.count or s.before_sync:
            return None
        reads.count = 1
        reads.waiting.append((None, context))
        replication.broadcast_heartbeat(s, reads.quickest)
        heartbeats, s.before_sync = s.before_sync, []
        return heartbeats

    def answer_heartbeat(self, message: Heartbeat) -> CoreMessage | None:
        """As `receive`, for a heartbeat that brings no news. Send what is returned."""
        s = self._s
        if (
            message.term != s.term
            or message.term != s.hard_state_given.term
            or message.source != s.leader
            or not message.source != message.target == s.node_id
            or message.committed_index > s.log.committed_index
            or s.transfer_target is not None
        ):
            return None
        follower.on_heartbeat(s, message)
        return s.before_sync.pop()

    def confirm_reads(self, message: HeartbeatReply) -> list[ReadReady] | None:
        """As `receive`, for an answer to the newest round. Returns what `Ready.reads` would have.

        There may be a `Ready` behind it.
        """
        s = self._s
        reads = s.reads
        if not reads.quickest or message.term != s.term or message.round != reads.round or message.target != s.node_id:
            return None
        leader.on_heartbeat_reply(s, message)
        confirmed, s.reads_ready = s.reads_ready, []
        return confirmed

    # -- status ------------------------------------------------------------------------------------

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
