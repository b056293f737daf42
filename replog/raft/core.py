"""`RaftCore`, the interface of the protocol. The rules themselves are in `replog.raft.rules`."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import assert_never

from replog.errors import Busy, MalformedMessage, NotLeader
from replog.raft.config import CoreConfig
from replog.raft.invariants import check as check_state
from replog.raft.log import RaftLog
from replog.raft.membership_log import MembershipHistory
from replog.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    CoreMessage,
    EntryRange,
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
from replog.raft.rules import (
    busy,
    election,
    failover,
    follower,
    leader,
    read_index,
    reconfiguration,
    repair,
    replication,
    thrifty,
    transfer,
)
from replog.raft.rules.membership import AnyChange
from replog.raft.rules.read_index import is_newest, lease_is_valid
from replog.raft.rules.replication import is_active, quorum_is_active
from replog.raft.rules.roles import (
    CAMPAIGN_ASKED,
    HIGHER_TERM,
    STEPPED_DOWN,
    follow_membership,
    non_leading_role,
    step_down,
)
from replog.raft.rules.terms import take_term
from replog.raft.state import ANYTHING, NOTHING, State
from replog.raft.status import CoreStatus, PeerStatus
from replog.types import INDEX_MAX, EntryId, HardState, Index, Member, Membership, NodeId, Role, SnapshotMeta, Term

_LEADER = Role.LEADER


class RaftCore:
    """One node's Raft state machine, without I/O.

    Drive it in a loop:

    1. Call `observe_time`, then feed it inputs: `receive`, `propose`, `tick` and so on.
    2. Call `ready`, and process the result in the order of its fields.
    3. Report completion with `persisted` and `applied`.

    Call `persisted` before the next `ready`. With `CoreConfig.async_appends`, a write that has only
    entries may still be in progress, unless the next `Ready` `needs_barrier`.
    """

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
        """Create a core from recovered state. The defaults describe an empty log.

        - `draw_timeout` returns a random election timeout in ticks, on each role or term change.
        - `membership` is the one in effect before `first_index`: the snapshot's or the initial one.
        - `terms` lists the log's runs of equal term, as (first index, term).
        - `memberships` lists the log's membership entries, as (index, membership).
        - `log_bytes` is the total size of the log's entries.
        - `applied_index` is how far a durable state machine has already applied the log.
        - `incarnation` identifies the data directory.
        - `maybe_promised` is the highest index that the node may have acknowledged before recovery
          truncated its log.
        - `is_initial_member` marks a founding member. With an empty log it may have lost its disk,
          so until `bootstrap` is called its vote counts only in a unanimous election.
        """
        log = RaftLog.recovered(first_index, last_index, terms, log_bytes, snapshot, applied_index)
        # Entries in the log supersede `membership`.
        in_log = [one for one in memberships if one[0] <= log.last_index]
        history = MembershipHistory(log.first_index - 1, membership, in_log)
        self._s = State(
            config, draw_timeout, hard_state, log, history, snapshot, incarnation, maybe_promised, is_initial_member
        )
        self._s.role = non_leading_role(self._s)
        self._s.election_timeout = draw_timeout()
        if self._s.is_only_voter and self._s.promised == NOTHING:
            # A sole voter campaigns immediately, unless it may have lost entries or its disk.
            self._s.election_elapsed = self._s.election_timeout

    # -- time -------------------------------------------------------------------------------------

    def tick(self) -> None:
        """Advance the logical clock by one tick. Overdue ticks may be coalesced into one."""
        s = self._s
        s.ticks += 1
        if s.role is _LEADER:
            leader.tick(s)
        else:
            election.tick(s)

    def start_took(self, ticks: int) -> None:
        """Report the time since this process locked its storage, before any other input.

        No lease was promised meanwhile, so it counts towards the first election timeout.
        """
        s = self._s
        ticks = min(ticks, s.config.election_timeout_ticks_min)
        s.quiet_ticks_left = s.lease_ticks_left = max(0, s.lease_ticks_left - ticks)
        s.election_elapsed += ticks

    def observe_time(self, now_ticks: int) -> None:
        """Report the real elapsed time in ticks, from a monotonic clock, for leases and staleness.

        Call it after collecting a batch of inputs, and before feeding them to the core.
        """
        s = self._s
        if s.now_ticks is None or now_ticks > s.now_ticks:
            s.now_ticks = now_ticks

    # -- messages ---------------------------------------------------------------------------------

    def receive(self, message: CoreMessage) -> None:
        """Process a message from a peer.

        Raises `MalformedMessage` if no correct peer could have sent it. The core remains usable.
        """
        s = self._s
        if message.target != s.node_id or message.source == s.node_id:
            raise MalformedMessage(f"message from {message.source} to {message.target} reached {s.node_id}")
        if message.term != s.term and not take_term(s, message):
            return
        match message:
            case AppendEntriesReply():
                if message.rejected_prev_index == 0:  # a pulse that was sent as a message
                    busy.on_peer_busy(s, message.source, message.term, s.node_id, committed_index=0)
                    s.ignore(message, "stale rejection" if s.role is _LEADER else "not leader")
                elif s.role is _LEADER:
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
                follower.on_read_index(s, message)
            case _:
                assert_never(message)
        if s.transfer_target is not None and s.leader is not None:
            transfer.on_leader_known(s, s.leader)

    # -- requests ---------------------------------------------------------------------------------

    def propose(self, *, count: int, size_bytes: int, frames: object) -> EntryId:
        """Append `count` entries with a total of `size_bytes`, and return the id of the last.

        `frames` is opaque, and is passed through to `Ready.entries`.

        Raises `NotLeader`, also during a leadership transfer, or `Busy` if too much is uncommitted
        or unapplied. Nothing is appended in either case.
        """
        s = self._s
        if s.role is not _LEADER:
            self._raise_not_leader()
        log = s.log
        config = s.config
        if s.transfer_target is not None:
            raise NotLeader  # the next leader will accept it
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
        changes: Sequence[AnyChange],
        *,
        force: bool = False,
        joint: bool | None = None,
        auto_leave: bool = True,
    ) -> EntryId:
        """Append a membership change. It takes effect immediately, and is final once committed.

        - Empty `changes` leave joint consensus.
        - `force` skips the check that a majority of the new voters is reachable.
        - `joint` selects joint consensus; `None` uses it only if more than one voter changes.
        - `auto_leave` makes the leader leave joint consensus once it is committed.

        Raises `NotLeader`, `MembershipRefused`, `UnknownNode`, or `Busy` during a leadership
        transfer.
        """
        s = self._s
        if s.role is not _LEADER:
            self._raise_not_leader()
        return reconfiguration.change(s, changes, force=force, joint=joint, auto_leave=auto_leave)

    def read_index(self, context: int) -> None:
        """Start a linearizable read. Its result appears in `Ready.reads` under `context`.

        Raises `Busy` if too many reads are pending.
        """
        read_index.ask(self._s, context)

    def lease_read(self, context: int) -> None:
        """Start a read that is confirmed immediately while the leader's lease is valid.

        It is linearizable if clock drift stays within `lease_drift_percent`. Without a lease it
        behaves like `read_index`.
        """
        s = self._s
        s.reads.lease_wanted_until = s.ticks + s.config.election_timeout_ticks_max
        if read_index.lease_is_valid(s, s.now_ticks):
            s.reads_ready.append(ReadReady(context=context, index=s.log.committed_index))
        else:
            read_index.ask(s, context)

    def limit_lease(self, ticks: int) -> None:
        """Hold no lease for longer than this, because a voter has a shorter election timeout."""
        self._s.lease_ticks_max = min(self._s.lease_ticks_max, ticks)

    def abstain(self, ticks: int) -> None:
        """Neither vote nor campaign for this long, except in a leadership transfer.

        Call it after a restart with a shorter election timeout, which a lease may outlast.
        """
        self._s.abstains_until = self._s.ticks + ticks

    def take_leases_on_demand(self) -> None:
        """From now on, hold a lease only for an election timeout after each lease read.

        Without a lease, followers can react to `peer_down` immediately. Call this once all peers
        can decode `Heartbeat.waives_lease`.
        """
        self._s.leases_on_demand = True

    def fresh_tick(self, applied_index: Index) -> int | None:
        """The latest tick at which a state at `applied_index` is known to have been up to date.

        Ticks are those of `observe_time`; `None` means unknown. A leader with a lease returns the
        current time, and other healthy nodes a time up to three heartbeats ago.
        """
        s = self._s
        fresh = s.freshness.at(applied_index)
        if read_index.is_newest(s, applied_index, s.now_ticks):
            return s.now_ticks
        return fresh

    def transfer_leadership(self, target: NodeId | None) -> None:
        """Transfer leadership to `target`, or to the `successor` if it is `None`.

        The `TransferEnded` event reports the outcome. Raises `NotLeader`, `UnknownNode`,
        `MembershipRefused` if the target is not a voter, or `Unavailable` if no voter is reachable.
        """
        s = self._s
        if s.role is not _LEADER:
            self._raise_not_leader()
        transfer.ask(s, target)

    def successor(self, among: Collection[NodeId] | None = None) -> NodeId | None:
        """The responsive voter to which this leader should hand over, optionally `among` these.

        The highest `preference` wins, then the longest log, then the first name.
        """
        return transfer.best_target(self._s, among)

    def preference(self, node: NodeId) -> int:
        """How much `node` is preferred as the next leader: its priority, or -2 if it is stuck."""
        return transfer.preference(self._s, node)

    def set_priorities(self, priorities: Mapping[NodeId, int]) -> None:
        """Name the voters that could lead promptly and have a priority. All others have 0.

        A voter that must first apply a long backlog has -1.

        Priorities choose the `successor`, and order the first attempts after a leader's failure.
        """
        self._s.priorities = dict(priorities)

    def set_stuck_voters(self, nodes: Collection[NodeId], *, full: Collection[NodeId] = ()) -> None:
        """Name the voters that respond, but cannot store new entries.

        They are the last choice of `successor`. No removal of a voter may rely on them. It waits
        for those that only lag, and is refused for those that are `full`, or short of space.
        """
        self._s.stuck_voters = frozenset(nodes)
        self._s.full_voters = self._s.stuck_voters.intersection(full)

    def abdicate(self, among: Sequence[NodeId] = ()) -> TimeoutNow | None:
        """For a leader with a stalled disk: a `TimeoutNow` for the most up-to-date follower.

        `among` names the voters to choose from; the default is all that are active.

        Send it immediately. Returns `None` if there is no such follower. This may be called between
        `ready` and `persisted`, because the message depends on no durable state. It ends the
        leader's lease, since a transfer overrides leader stickiness (thesis 3.10).
        """
        return transfer.abdicate(self._s, among)

    def campaign(self, *, force: bool = False) -> None:
        """Start an election without waiting for the election timeout. For tests and recovery only.

        Does nothing on a leader or an ineligible node. `force` skips the pre-vote, and campaigns
        even if recovery truncated the log. The node votes for itself even if it has just confirmed
        another leader's lease.
        """
        s = self._s
        if s.role is _LEADER or not (s.is_elector if force else election.is_promotable(s)):
            return
        election.campaign(s, CAMPAIGN_ASKED, pre_vote=s.config.pre_vote and not force)

    def step_down(self) -> None:
        """Become a follower in the same term, without choosing a successor.

        For an orderly handover, use `transfer_leadership`.
        """
        s = self._s
        if s.role in (Role.LEADER, Role.CANDIDATE, Role.PRE_CANDIDATE):
            step_down(s, s.term, None, STEPPED_DOWN)

    def bootstrap(self) -> None:
        """Confirm that the cluster is new, so that an ordinary majority can elect a leader.

        Call it only if you know that no member has a log. A timeout does not show that, so a
        `replog.Node` never calls it. Does nothing unless `waits_for_initial_members`.
        """
        s = self._s
        if s.promised == ANYTHING:
            s.promised = NOTHING

    def want_commits(self, *, wanted: bool) -> None:
        """Set whether this node has waiters for the next commit.

        If so, the leader sends it each new commit index immediately, not with the next append or
        tick.
        """
        follower.want_commits(self._s, wanted=wanted)

    # -- repair of a corrupt log ------------------------------------------------------------------

    def limit_votes(self, *, lost: EntryId, required: EntryId) -> None:
        """Protect the entries up to `lost`, which this node may have acknowledged and now lacks.

        A candidate whose log ends earlier gets only a conditional vote, and none at all if it ends
        before `required`. That includes this node.
        """
        repair.limit_votes(self._s, lost, required)

    def require_entry(self, entry: EntryId) -> None:
        """Neither vote for a log that ends before the committed `entry`, nor campaign with one."""
        repair.require_entry(self._s, entry)

    def assume_promised(self, term: Term, index: Index) -> None:
        """Continue in the higher `term`, as a node that may have lost entries up to `index`."""
        repair.assume_promised(self._s, term, index)

    def extend_log(self, entries: EntryRange, frames: object) -> None:
        """Append entries that are known to follow the last one in some leader's log."""
        repair.extend_log(self._s, entries, frames)

    def adopt_snapshot(self, meta: SnapshotMeta) -> None:
        """Commit up to a snapshot received from any peer, or install it if the log lacks that."""
        repair.adopt_snapshot(self._s, meta)

    def bar_from_leading(self, reason: str, *, is_barred: bool) -> None:
        """Set or clear one reason why this node must not lead or campaign. It still votes."""
        repair.bar_from_leading(self._s, reason, is_barred=is_barred)

    def bar_from_promotion(self, node: NodeId, reason: str) -> None:
        """As the leader, make `node` a voter only by force. An empty `reason` lifts the bar."""
        if reason:
            self._s.unfit_to_vote[node] = reason
        else:
            self._s.unfit_to_vote.pop(node, None)

    def defer_promotions(self, *, is_deferred: bool) -> None:
        """Suspend `auto_promote`, because the driver decides when a learner is promoted."""
        self._s.defers_promotions = is_deferred

    def _replog_has_caught_up(self, node: NodeId, lag_from: Index | None = None) -> bool:
        """See `reconfiguration.has_caught_up`. It is false unless this node leads."""
        peer = self._s.peers.get(node)
        return peer is not None and reconfiguration.has_caught_up(self._s, peer, lag_from)

    def learn_term(self, term: Term) -> None:
        """Adopt a member's term if it is higher, from a message that the core does not handle."""
        if term > self._s.term:
            step_down(self._s, term, None, HIGHER_TERM)

    @property
    def may_have_lost_entries(self) -> bool:
        """Whether the log may lack entries that this node has acknowledged."""
        return self._s.may_have_lost_entries

    @property
    def lost_index(self) -> Index:
        """The highest index that this node may have acknowledged and now lacks, or 0."""
        return max(self._s.promised[1], self._s.lost[1]) if self._s.may_have_lost_entries else 0

    @property
    def process_run(self) -> int:
        """A random number that distinguishes this process from the node's earlier ones."""
        return self._s.process_run

    @property
    def last_entry(self) -> EntryId:
        """The term and index at which the log ends."""
        return EntryId(self._s.log.last_term, self._s.log.last_index)

    def run_ends(self, first: Index) -> list[EntryId]:
        """The last entry of each term in the log, from the index `first` on."""
        log = self._s.log
        lasts = [*(start - 1 for start in log.run_starts), log.last_index]
        terms = [log.boundary_term, *log.run_terms]
        return [EntryId(term, last) for term, last in zip(terms, lasts, strict=True) if term and last >= first]

    # -- feedback from the driver -----------------------------------------------------------------

    def persisted(self, index: Index) -> None:
        """Report that a `Ready`'s write is durable, and the log is synced up to `index`."""
        s = self._s
        log = s.log
        index = min(index, log.handed_index)  # ignore entries that were truncated meanwhile
        if index > log.persisted_index:
            log.persisted_index = index
            s.persist_waiting_ticks = 0
            if s.role is _LEADER:
                leader.on_persisted(s)

    def recall_commit(self, index: Index) -> None:
        """Restore a commit index from before a restart, so that replay needs no leader.

        Call it before any other input.
        """
        if self._s.commit_to(index):
            follow_membership(self._s)

    def applied(self, index: Index) -> None:
        """Report that the state machine has applied all entries up to `index`."""
        s = self._s
        assert index <= s.applying_index
        s.log.applied_index = max(s.log.applied_index, index)

    def compacted(self, first_index: Index, snapshot: SnapshotMeta) -> None:
        """Report that a local snapshot is durable, and the log now starts at `first_index`.

        `first_index` is at most `snapshot.index + 1`; a lower one keeps entries for slow followers.
        """
        s = self._s
        assert snapshot.index <= s.log.applied_index
        if s.snapshot is None or snapshot.index > s.snapshot.index:
            s.snapshot = snapshot
        assert first_index <= s.snapshot.index + 1
        s.log.compact(first_index)
        s.history.compact(first_index)

    def snapshot_sent(self, target: NodeId, index: Index) -> None:
        """Report that `target` has received the whole snapshot at `index`.

        Replication resumes once it acknowledges the snapshot or answers a heartbeat.
        """
        leader.on_snapshot_sent(self._s, target, index)

    def snapshot_replaced(self, target: NodeId, index: Index) -> None:
        """Report that `target` may have got another node's snapshot at `index`, and probe there."""
        leader.on_snapshot_replaced(self._s, target, index)

    def snapshot_failed(self, target: NodeId) -> None:
        """Report that a snapshot did not reach `target`. It is retried after the next heartbeat
        reply.
        """
        leader.on_snapshot_failed(self._s, target)

    def limit_in_flight(self, target: NodeId, bytes_max: int) -> None:
        """Set the flow control window for `target` to `bytes_max` unacknowledged bytes.

        Each append carries at most half of it, and the last one may exceed it. The window lasts
        until this leadership ends, and never raises the configured limits.
        """
        peer = self._s.peers.get(target)
        if peer is not None:
            peer.window_bytes = bytes_max
            self._s.sends_wanted = True

    def probe_again(self, target: NodeId) -> None:
        """Report that `target` may have dropped a probe. The leader repeats it immediately."""
        peer = self._s.peers.get(target)
        if peer is not None and peer.paused:
            peer.paused = False
            self._s.sends_wanted = True

    def peer_lost(self, target: NodeId) -> None:
        """Report that the connection to `target` broke, or that messages to it were dropped.

        Appends in flight may be lost, so the leader probes its log again.
        """
        leader.on_connection_lost(self._s, target)

    def peer_down(self, target: NodeId) -> None:
        """Report that all connections with `target` have ended, and that a redial has failed.

        If it is the leader, an election starts early. A false report is safe.
        """
        failover.on_peer_down(self._s, target)

    def peer_busy(self, target: NodeId, term: Term, leader: NodeId, committed_index: Index = 0) -> None:
        """Report that `target` is working, although its messages are delayed.

        `leader` is the node that it follows or votes for in `term`, or `target` itself if it leads.
        The report postpones an election or a leader's step-down, and confirms no read or lease.
        A leader may pass on its `committed_index` in `term`.
        """
        busy.on_peer_busy(self._s, target, term, leader, committed_index)

    def _raise_not_leader(self) -> None:
        s = self._s
        member = s.member_of(s.leader)
        raise NotLeader(s.leader, member.address if member is not None else None)

    # -- output ------------------------------------------------------------------------------------

    def has_ready(self) -> bool:
        """Whether `ready()` would return any work."""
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

    @property
    def needs_barrier(self) -> bool:
        """Whether all earlier writes must be reported as `persisted` before the next `ready`.

        That `Ready` changes the term or the vote, or replaces entries. A report that came after it
        could be mistaken for one about the new entries at the same indexes.
        """
        s = self._s
        given = s.hard_state_given
        return s.discard_from is not None or s.install is not None or (given.term, given.vote) != (s.term, s.vote)

    def ready(self) -> Ready:
        """Return all pending work, and clear it from the core."""
        s = self._s
        if (s.sends_wanted and s.role is _LEADER) or s.reads.asked:
            self._flush()
        log = s.log
        before, after, snapshots = s.before_sync, s.after_sync, s.snapshots_to_send
        hard_state: HardState | None = None
        given = s.hard_state_given
        if given.term != s.term or given.vote != s.vote:
            s.hard_state_given = hard_state = HardState(term=s.term, vote=s.vote)
            # No message may be sent before its term is durable. So all messages wait for the sync,
            # and snapshots for the next Ready.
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

    def read_next(self, context: int) -> list[CoreMessage] | None:
        """Fast path of `read_index` on a leader in thrifty mode. Returns heartbeats to send."""
        s = self._s
        reads = s.reads
        # Only replies in this term set `thrifty_peers`, so the term is durable and we lead it.
        if not reads.thrifty_peers or reads.count or s.before_sync:
            return None
        reads.count = 1
        reads.waiting.append((None, context))
        replication.broadcast_heartbeat(s, reads.thrifty_peers)
        heartbeats, s.before_sync = s.before_sync, []
        return heartbeats

    def answer_heartbeat(self, message: Heartbeat) -> CoreMessage | None:
        """Fast path of `receive` for a heartbeat with no new commit. Returns the reply to send."""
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
        """Fast path of `receive` for a reply to the latest round. Returns the confirmed reads.

        Check `has_ready` afterwards.
        """
        s = self._s
        reads = s.reads
        if (
            not reads.thrifty_peers
            or message.term != s.term
            or message.round != reads.round
            or message.target != s.node_id
        ):
            return None
        leader.on_heartbeat_reply(s, message)
        confirmed, s.reads_ready = s.reads_ready, []
        return confirmed

    # -- status ------------------------------------------------------------------------------------

    def status(self) -> CoreStatus:
        """The core's current state as an immutable value."""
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
        """Assert the core's invariants. Tests call this after every input."""
        check_state(self._s)

    # -- role -------------------------------------------------------------------------------------

    @property
    def role(self) -> Role:
        """This node's current role."""
        return self._s.role

    @property
    def is_leader(self) -> bool:
        """Whether this node considers itself the leader."""
        return self._s.role is _LEADER

    def hears_quorum(self, within_ticks: int) -> bool:
        """Whether this node is the leader and has heard from a quorum within `within_ticks`."""
        return self._s.role is _LEADER and quorum_is_active(self._s, within_ticks)

    def silent_ticks(self, node: NodeId) -> int:
        """Ticks since the follower `node` last answered or was busy; 0 for any other node."""
        peer = self._s.peers.get(node)
        return self._s.ticks - max(peer.active_at_tick, peer.busy_at_tick) if peer is not None else 0

    def heartbeat_rounds(self, node: NodeId) -> tuple[int, int] | None:
        """The latest round, and the latest that the follower `node` has answered; else `None`."""
        peer = self._s.peers.get(node)
        return (self._s.reads.round, peer.acked_round) if peer is not None else None

    def lease_is_valid(self) -> bool:
        """Whether this node holds a leader lease at the last observed time."""
        return lease_is_valid(self._s, self._s.now_ticks)

    def is_newest(self, applied_index: Index, now_ticks: int) -> bool:
        """Whether the leader's lease proves that a state at `applied_index` is up to date.

        `now_ticks` is the current time, as for `observe_time`. This may be called at any point of
        the driver's loop. It counts as a lease read for `take_leases_on_demand`.
        """
        s = self._s
        s.reads.lease_wanted_until = s.ticks + s.config.election_timeout_ticks_max
        return is_newest(s, applied_index, now_ticks)

    @property
    def term(self) -> Term:
        """The current term."""
        return self._s.term

    @property
    def vote(self) -> NodeId | None:
        """The candidate that this node voted for in the current term, if any."""
        return self._s.vote

    @property
    def leader(self) -> NodeId | None:
        """The leader of the current term, if it is known."""
        return self._s.leader

    @property
    def is_cut_off(self) -> bool:
        """Whether no leader has been heard from for the maximum election timeout."""
        s = self._s
        return s.role is not Role.LEADER and s.leaderless_ticks >= s.config.election_timeout_ticks_max

    @property
    def leaderless_ticks(self) -> int:
        """Ticks since the last message from a leader; 0 on the leader."""
        return 0 if self._s.role is Role.LEADER else self._s.leaderless_ticks

    @property
    def waits_for_initial_members(self) -> bool:
        """Whether this founding member has an empty log and still awaits `bootstrap`."""
        return self._s.promised == ANYTHING

    def can_wait(self, message: object) -> bool:
        """Whether delivering `message` can be deferred to the next tick without delaying
        anything.
        """
        s = self._s
        kind = type(message)
        if kind is HeartbeatReply:
            return not s.reads.rounds  # reads may be waiting for this round
        if kind is not AppendEntriesReply:
            return False
        assert isinstance(message, AppendEntriesReply)
        peer = s.peers.get(message.source)
        return (  # it acknowledges only committed entries, and the peer needs nothing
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
        """The number of committed entries that have not been applied."""
        return self._s.log.committed_index - self._s.log.applied_index

    # -- log --------------------------------------------------------------------------------------

    @property
    def first_index(self) -> Index:
        """The first index that has not been compacted."""
        return self._s.log.first_index

    @property
    def last_index(self) -> Index:
        """The last index in the log, durable or not."""
        return self._s.log.last_index

    @property
    def persisted_index(self) -> Index:
        """The last index that is durable on this node."""
        return self._s.log.persisted_index

    @property
    def committed_index(self) -> Index:
        """The last index that is known to be committed."""
        return self._s.log.committed_index

    @property
    def applied_index(self) -> Index:
        """The last index that was reported with `applied`."""
        return self._s.log.applied_index

    def term_at(self, index: Index) -> Term | None:
        """The term of the entry at `index`, or `None` if it is not in the log."""
        return self._s.log.term_at(index)

    def holds(self, entry: EntryId) -> bool | None:
        """Whether the log contains `entry`, or did before compaction; `None` if unknown."""
        log = self._s.log
        term = log.term_at(entry.index)
        if term is not None or entry.index > log.last_index:
            return term == entry.term
        # The entry was compacted, and only the term of the last compacted entry is known.
        if log.boundary_term is None or log.boundary_term > entry.term:
            return None
        # If the terms are equal, one leader wrote both, and log matching implies that we had the
        # entry. If the boundary's is lower, we had another one, as terms never decrease in a log.
        return log.boundary_term == entry.term

    @property
    def retain_index(self) -> Index:
        """The first index that must not be compacted now, or `INDEX_MAX` if there is none."""
        s = self._s
        # A follower that is installing a snapshot needs the entries after it.
        wanted = [peer.pending_snapshot + 1 for peer in s.peers.values() if peer.state is SNAPSHOT]
        # The driver has yet to read the entries of queued appends.
        wanted += [
            message.entries.first_index
            for message in s.before_sync
            if type(message) is AppendEntries and message.entries is not None
        ]
        return min(wanted, default=INDEX_MAX)

    # -- members ----------------------------------------------------------------------------------

    @property
    def membership(self) -> Membership:
        """The latest membership in the log, committed or not."""
        return self._s.membership

    def membership_at(self, index: Index) -> Membership:
        """The membership in effect at `index`, which a snapshot at that index must record."""
        return self._s.history.at(index)

    @property
    def incarnation(self) -> int:
        """The identifier of this node's data directory, or 0. Recorded with `UpdateMember`."""
        return self._s.incarnation

    @property
    def replicated_index(self) -> Index:
        """The highest index that all followers hold. On a non-leader, its own last index."""
        return min([peer.match_index for peer in self._s.peers.values()], default=self._s.log.last_index)

    @property
    def peers(self) -> Mapping[NodeId, Member]:
        """All nodes that this one may send to, including removed ones that are not yet notified."""
        s = self._s
        known = {node: member for node, member in s.membership.members.items() if node != s.node_id}
        return {**s.removed_members, **known}


def state_of(core: RaftCore) -> State:
    """Return the state of `core`, which the simulator's checks read. Nobody may change it."""
    return core._s
