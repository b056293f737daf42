"""The state of a core, including the pending output for the next `Ready`.

It also has the few operations that several rules share: acknowledge, commit and truncate. Nothing
outside `replog.raft` modifies a `State`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from replog.raft.config import CoreConfig
from replog.raft.events import Event, MembershipChanged, MembershipCommitted, MessageIgnored, RemovedFromMembership
from replog.raft.freshness import Freshness
from replog.raft.log import RaftLog
from replog.raft.membership_log import MembershipHistory
from replog.raft.messages import AppendEntries, AppendEntriesReply, CoreMessage, EntryRange, InstallSnapshot
from replog.raft.progress import Progress
from replog.raft.reads import Reads
from replog.raft.ready import EntriesToWrite, ReadReady
from replog.types import INDEX_MAX, TERM_MAX, HardState, Index, Member, Membership, NodeId, Role, SnapshotMeta, Term

NOTHING: Final = (0, 0)
ANYTHING: Final = (TERM_MAX, INDEX_MAX)
"""Special values of `State.promised`: no acknowledged entries were lost, or any may have been.

ANYTHING applies to a founding member with an empty log, which may be new or have lost its disk.
"""
PROCESS_RUN_DRAWS: Final = 16
"""The number of random election timeouts that are mixed into `State.process_run`."""


class Failover(Struct, kw_only=True):
    """A follower's early election. See `replog.raft.rules.failover`."""

    turn_ticks: int
    """The delay of this node's turn after that of the first voter."""
    wait_ticks: int
    """Ticks until its next turn."""
    outranked: set[NodeId]
    """The nodes whose pre-vote it has refused in favour of its own."""
    attempts: int = 0


class State:
    """Invariants: see `replog.raft.invariants`."""

    __slots__ = (
        "_process_run",
        "abstains_until",
        "after_sync",
        "applying_index",
        "barred_by",
        "before_sync",
        "commit_floor",
        "commits_in_tick",
        "conditional_votes",
        "config",
        "connection_lost_at",
        "defers_promotions",
        "discard_from",
        "draw_timeout",
        "election_elapsed",
        "election_timeout",
        "entries",
        "events",
        "failover",
        "freshness",
        "full_voters",
        "hard_state_given",
        "heartbeat_elapsed",
        "history",
        "incarnation",
        "install",
        "last_range",
        "leader",
        "leaderless_ticks",
        "lease_round",
        "lease_ticks_left",
        "lease_ticks_max",
        "leases_on_demand",
        "log",
        "long_silence_term",
        "lost",
        "lost_required",
        "membership",
        "node_id",
        "now_ticks",
        "peers",
        "persist_waiting_ticks",
        "priorities",
        "promised",
        "quiet_ticks_left",
        "reads",
        "reads_ready",
        "removed_members",
        "role",
        "sends_wanted",
        "snapshot",
        "snapshots_to_send",
        "stuck_voters",
        "succession_turn",
        "term",
        "ticks",
        "timeout_now_sent",
        "transfer_asked_tick",
        "transfer_target",
        "unfit_to_vote",
        "unreliable_until",
        "vote",
        "voter_peers",
        "voter_peers_outgoing",
        "votes",
        "wants_commit",
    )

    def __init__(
        self,
        config: CoreConfig,
        draw_timeout: Callable[[], int],
        hard_state: HardState,
        log: RaftLog,
        history: MembershipHistory,
        snapshot: SnapshotMeta | None,
        incarnation: int,
        maybe_promised: Index,
        is_initial_member: bool,
    ) -> None:
        self.config = config
        self.node_id: NodeId = config.node_id
        self.draw_timeout = draw_timeout
        self._process_run = 0
        self.incarnation = incarnation

        # Persistent (paper figure 2), and what is known of the log.
        self.term: Term = hard_state.term
        self.vote: NodeId | None = hard_state.vote
        self.log = log
        self.history = history
        self.membership: Membership = history.current
        self.snapshot = snapshot
        """The newest durable snapshot, our own or a received one."""
        self.promised: tuple[Term, Index] = NOTHING
        """The last (term, index) that the node may have acknowledged before its log was truncated.

        NOTHING if the log still has everything that the node acknowledged.
        """
        if maybe_promised > log.last_index:
            self.promised = (hard_state.term, maybe_promised)
        elif is_initial_member and not log.last_index:
            self.promised = ANYTHING
        self.lost: tuple[Term, Index] = NOTHING
        """Like `promised`, for a log that corruption has split. The replica sets and clears it."""
        self.lost_required: tuple[Term, Index] = NOTHING
        """A candidate whose log ends before this gets no vote, not even a conditional one."""
        self.commit_floor: tuple[Term, Index] = NOTHING
        """See `RaftCore.require_entry`."""
        self.barred_by: frozenset[str] = frozenset()
        """What the node lacks that a leader needs. It does not campaign until this is empty."""
        self.unfit_to_vote: dict[NodeId, str] = {}
        """See `RaftCore.bar_from_promotion`."""
        self.priorities: dict[NodeId, int] = {}
        """See `RaftCore.set_priorities`."""
        self.stuck_voters: frozenset[NodeId] = frozenset()
        """See `RaftCore.set_stuck_voters`."""
        self.full_voters: frozenset[NodeId] = frozenset()
        """Those of `stuck_voters` that are short of space."""
        self.defers_promotions = False
        """See `RaftCore.defer_promotions`."""

        # Role.
        self.role = Role.FOLLOWER
        self.leader: NodeId | None = None
        self.votes: dict[NodeId, bool] = {}
        """The replies to our campaign, including our own vote."""
        self.conditional_votes: set[NodeId] = set()
        """Nodes whose vote counts only if every member votes for us.

        See `replog.raft.rules.election`.
        """

        # Time.
        self.ticks = 0
        """Ticks since the start. Overdue ticks are coalesced, so this can run slow but never
        fast.
        """
        self.now_ticks: int | None = None
        """The last observed real time in ticks. If None, there are no leases."""
        self.election_elapsed = 0
        """Ticks since the last message of a leader, or our last vote for a candidate."""
        self.election_timeout = 0
        self.leaderless_ticks = 0
        """Ticks since the last message from a leader. Campaigns do not reset it."""
        self.heartbeat_elapsed = 0
        self.persist_waiting_ticks = 0
        """Leader: ticks during which a pending write has made no progress."""
        self.quiet_ticks_left = config.election_timeout_ticks_min if config.quiet_after_start and hard_state.term else 0
        """The remaining ticks during which this node refuses to vote (leader stickiness).

        Its last reply to a leader may be part of that leader's lease. The lease outlives a change
        of term, so this is tracked separately from `leader` and `term`.
        """
        self.lease_ticks_left = self.quiet_ticks_left
        """The part of `quiet_ticks_left` on which a lease may depend, and which is never cut."""
        self.lease_round: tuple[Term, int] = (0, 0)
        """The newest (term, heartbeat round) for which this process has promised a lease."""
        self.lease_ticks_max = config.election_timeout_ticks_min
        """See `RaftCore.limit_lease`."""
        self.abstains_until = 0
        """See `RaftCore.abstain`. It is compared with `ticks`."""
        self.leases_on_demand = False
        """See `RaftCore.take_leases_on_demand`."""
        self.failover: Failover | None = None
        """Set from the report that the leader is down until a leader is known."""
        self.succession_turn: int | None = None
        """The value of `leaderless_ticks` at this node's turn (`replog.raft.rules.succession`).

        It is set while the leader of this term has been silent for between the minimum and the
        maximum election timeout.
        """
        self.long_silence_term: Term | None = None
        """The term whose leader has been silent for long, and has not been heard since."""
        self.unreliable_until = 0
        """The value of `ticks` until which this node takes no turn in the order of succession."""
        self.connection_lost_at: dict[NodeId, int] = {}
        """The value of `ticks` when the connection to each peer last broke."""

        self.wants_commit = False
        """This node has waiters for the next commit."""

        # Leader.
        self.peers: dict[NodeId, Progress] = {}
        """Leader: the progress of all other members.

        Removed nodes stay here, with `last_wanted` set, until they have learned of their removal.
        """
        self.voter_peers: list[Progress] = []
        """Leader: the other voters."""
        self.voter_peers_outgoing: list[Progress] = []
        """The same for the outgoing half of a joint membership."""
        self.removed_members: dict[NodeId, Member] = {}
        """Addresses of the removed nodes in `peers`."""
        self.transfer_target: NodeId | None = None
        self.transfer_asked_tick = 0
        self.timeout_now_sent = False
        """The leader has sent `TimeoutNow` in this term, which voids its lease."""
        self.commits_in_tick = 0
        """See `replog.raft.rules.thrifty`."""
        self.reads = Reads()
        self.freshness = Freshness()
        self.sends_wanted = False
        """The leader may have something to send. Checked once per `Ready`."""
        self.last_range: EntryRange | None = None
        """The last range that was computed. The next follower usually needs the same one."""

        # Pending output.
        self.hard_state_given = hard_state
        self.before_sync: list[CoreMessage] = []
        self.after_sync: list[CoreMessage] = []
        self.snapshots_to_send: list[InstallSnapshot] = []
        self.install: SnapshotMeta | None = None
        self.discard_from: Index | None = None
        self.entries: list[EntriesToWrite] = []
        self.applying_index: Index = log.applied_index
        """Highest index given out in `Ready.committed`.

        Invariant: applied_index <= applying_index <= committed_index.
        """
        self.reads_ready: list[ReadReady] = []
        self.events: list[Event] = []

    # -- queries ----------------------------------------------------------------------------------

    @property
    def process_run(self) -> int:
        """A random 39-bit number that distinguishes this process from earlier runs of the node.

        It is derived from `draw_timeout`, the core's only source of randomness.
        """
        if not self._process_run:
            for _ in range(PROCESS_RUN_DRAWS):
                self._process_run = (self._process_run * 1_000_003 + self.draw_timeout()) % 2**39
        return self._process_run

    @property
    def is_voter(self) -> bool:
        return self.membership.is_voter(self.node_id)

    @property
    def is_elector(self) -> bool:
        """Whether the node may campaign.

        Besides voters, this includes a node whose removal or demotion is not known to be committed
        (thesis 4.2.2). It may be the only one with that entry, so that no other node could win. It
        does not count its own vote.
        """
        if self.is_voter:
            return True
        committed = self.log.committed_index
        if self.history.index <= committed:
            return False
        uncommitted = self.history.between(committed + 1, self.log.last_index)
        return self.history.at(committed).is_voter(self.node_id) or any(
            one.is_voter(self.node_id) for _, one in uncommitted
        )

    @property
    def is_only_voter(self) -> bool:
        return self.membership.voters == (self.node_id,) and not self.membership.voters_outgoing

    @property
    def committed_in_term(self) -> bool:
        """Whether an entry of our own term is committed.

        Only then does a leader know that its commit index is the newest (paper 8), and may it
        change the membership.
        """
        return self.log.term_at(self.log.committed_index) == self.term

    @property
    def may_have_lost_entries(self) -> bool:
        """Whether the log may lack entries that the node has acknowledged."""
        return self.promised != NOTHING or (self.log.last_term, self.log.last_index) < self.lost

    @property
    def required(self) -> tuple[Term, Index]:
        """A log that ends before this gets no vote, including this node's own."""
        return max(self.lost_required, self.commit_floor)

    def member_of(self, node: NodeId | None) -> Member | None:
        return self.membership.members.get(node) if node else None

    def applicable_index(self) -> Index:
        """The last index that the next `Ready` may hand out for applying.

        It must be committed, and either durable locally or written by that same `Ready`. The latter
        is enough only if the driver waits for that write.
        """
        log = self.log
        if log.persisted_index >= (log.committed_index if self.config.async_appends else log.handed_index):
            return log.committed_index
        return min(log.committed_index, max(log.persisted_index, self.applying_index))

    # -- output -----------------------------------------------------------------------------------

    def ignore(self, message: CoreMessage, rule: str) -> None:
        self.events.append(MessageIgnored(source=message.source, kind=type(message).__name__, rule=rule))

    def acknowledge(self, target: NodeId, match_index: Index) -> None:
        """Queue an acknowledgement up to `match_index`, to be sent after the sync.

        It replaces an earlier one in the same batch.
        """
        queue = self.after_sync
        reply = AppendEntriesReply(
            source=self.node_id,
            target=target,
            term=self.term,
            match_index=match_index,
            last_index=self.log.last_index,
            wants_commit=self.wants_commit,
        )
        last = queue[-1] if queue else None
        if (
            type(last) is AppendEntriesReply
            and last.target == target
            and last.term == self.term
            and last.rejected_prev_index is None
            and last.match_index <= match_index
        ):
            queue.pop()
        queue.append(reply)

    def withdraw_acknowledgements(self, last_kept: Index) -> None:
        """Drop queued acknowledgements of entries after `last_kept`, which will never be
        durable.
        """
        if self.after_sync:
            self.after_sync = [
                message
                for message in self.after_sync
                if type(message) is not AppendEntriesReply
                or message.rejected_prev_index is not None
                or message.match_index <= last_kept
            ]

    def withdraw_appends(self, last_kept: Index) -> None:
        """Drop queued appends of entries after `last_kept`."""
        if self.before_sync:
            self.before_sync = [
                message
                for message in self.before_sync
                if type(message) is not AppendEntries
                or message.entries is None
                or message.entries.last_index <= last_kept
            ]

    # -- the log ----------------------------------------------------------------------------------

    def promises_restored(self) -> None:
        """Clear `promised` if the log again has everything that may have been acknowledged.

        `replog.raft.rules.election` explains the rule.
        """
        if self.promised == NOTHING:
            return
        log, (term, index) = self.log, self.promised
        if log.last_term == self.term if self.promised == ANYTHING else log.last_term > term or log.last_index >= index:
            self.promised = NOTHING

    def commit_to(self, index: Index, *, more_to_come: bool = False) -> bool:
        """Raise the commit index, which a quorum must hold. Returns whether it changed.

        `more_to_come`: the leader has committed more than our log holds, so it will send that.
        """
        log = self.log
        before = log.committed_index
        if index <= before:
            return False
        assert index <= log.last_index
        log.committed_index = index
        self.sends_wanted = True
        for at, membership in self.history.between(before + 1, index):
            self.report_membership_committed(at, self.history.at(at - 1), membership, more_to_come=more_to_come)
        return True

    def report_membership_committed(
        self, index: Index, before: Membership, membership: Membership, *, more_to_come: bool = False
    ) -> None:
        """Emit the event for a committed membership, and for this node's removal if that is final.

        A re-added node replays its old removal while catching up. So a removal is reported only if
        the latest membership also excludes the node, and the leader has nothing more to send. A
        node that really was removed receives no entries or commit index beyond its removal.
        """
        self.events.append(MembershipCommitted(index=index, membership=membership))
        node = self.node_id
        if (
            node in before.nodes
            and node not in membership.nodes
            and node not in self.membership.nodes
            and not more_to_come
        ):
            self.events.append(RemovedFromMembership(index=index))

    def adopt_membership(self, index: Index, membership: Membership) -> None:
        """Put `membership` into effect from its own entry on (thesis 4.1)."""
        self.history.append(index, membership)
        self.membership = membership
        self.events.append(MembershipChanged(index=index, membership=membership))

    def truncate(self, first_dropped: Index) -> None:
        """Truncate the log from `first_dropped` on, and undo those entries' effects."""
        log = self.log
        if first_dropped <= log.handed_index and (self.discard_from is None or first_dropped < self.discard_from):
            self.discard_from = first_dropped
        log.truncate(first_dropped)
        self.withdraw_acknowledgements(first_dropped - 1)
        self.withdraw_appends(first_dropped - 1)
        self.last_range = None
        entries = self.entries
        while entries and entries[-1].first_index >= first_dropped:
            entries.pop()
        if entries and entries[-1].last_index >= first_dropped:
            entries[-1] = replace(entries[-1], last_index=first_dropped - 1)
        if self.history.truncate(first_dropped):
            self.membership = self.history.current
            self.events.append(
                MembershipChanged(index=self.history.index, membership=self.membership, rolled_back=True)
            )
            is_lacking = (
                self.node_id not in self.membership.nodes and self.history.last_member(self.node_id) is not None
            )
            if is_lacking and self.history.index <= log.committed_index:
                # This node was removed and re-added, and the re-addition was just truncated.
                self.events.append(RemovedFromMembership(index=self.history.index))
