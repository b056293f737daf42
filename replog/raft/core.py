"""The Raft core: verbs in, one `Ready` out. No clock, no disk, no socket, no randomness of its own.

Use it in turns:

1. `observe_time`, then the inputs of this turn: `receive`, `propose`, `tick` and so on.
2. `ready()`. Do what it says, in the order of its fields.
3. `persisted` and `applied`, once that is done.

Only one write is in progress at a time: call `persisted` before the next `ready()`.

`receive` calls the rule for each message. The rules are functions in `replog.raft.rules`. What can
be asked of a core is in `replog.raft.status`; how a `Ready` is made, in `replog.raft.rules.output`.
Some usual cases need none: `replog.raft.rules.short_ways`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import assert_never

from replog.compat import attributes
from replog.errors import Busy, MalformedMessage, NotLeader
from replog.raft.config import CoreConfig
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
from replog.raft.ready import EntriesToWrite, ReadReady
from replog.raft.rules import election, follower, leader, quickest, read_index, transfer
from replog.raft.rules.membership import MembershipChange
from replog.raft.rules.output import Output
from replog.raft.rules.reconfiguration import change
from replog.raft.rules.roles import CAMPAIGN_ASKED, STEPPED_DOWN, follow_membership, non_leading_role, step_down
from replog.raft.rules.short_ways import ShortWays
from replog.raft.rules.terms import take_term
from replog.raft.state import ANYTHING, NOTHING, State
from replog.raft.status import CoreView
from replog.types import EntryId, HardState, Index, Membership, NodeId, Role, SnapshotMeta, Term

_LEADER = Role.LEADER


@attributes.of_raft_core
class RaftCore(CoreView, Output, ShortWays):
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
        if size_bytes > quickest.SMALL_BYTES_MAX:
            quickest.append_to_all(s)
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
