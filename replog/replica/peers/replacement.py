"""The leader replaces absent members, in a cluster that nodes join by address.

Such a cluster loses machines for good without being told. If joiners were promoted beside the dead
voters, the quorum would grow until the next loss stops the cluster. So the leader makes the first
of these changes that is due, one at a time:

========  ========================================================  ==============================
step      when                                                      change
========  ========================================================  ==============================
resize    the voters have reached a size that an operator stated    record `intended_voters`
handover  voters are stopping, and others can continue for them     swap or demote them at once
promote   a learner has caught up, and a voter is absent            swap the two by joint consensus
promote   a learner has caught up, and has a seat                   promote it, and resize if due
demote    a voter is silent, and there are more than intended       make it a learner
retire    a learner is dead, and there are more than intended       remove it, and record that
========  ========================================================  ==============================

Each is an ordinary membership change, so a wrong guess about a silent node is safe. It is also
undone: a demoted voter that returns is promoted or becomes a standby, and a retired member may join
again with its data (`replog.node.joining.returning`). No step lowers the number of failures that
the running voters tolerate.

**The intended size** is in the membership, from cluster version 10 on. Before that, no member is
removed. A node that starts before the one it replaces looks like growth, so neither the number
of voters nor their uptime tells the size. It rises only through an `expected_size` or a command,
and falls only when an operator removes or demotes a voter (`replog.raft.rules.membership`).

**A standby** is a learner without a seat: the voters already number its `expected_size`. A learner
that states no size may be meant to grow the cluster, so it is promoted. That leaves the intended
size as it is, so the extra voters are demoted again when they stop. A voter that was demoted
without a successor keeps its seat, whatever size it states, so an outage does not undo that growth.

**A sixth voter** beside three intended ones waits as a standby until there is a seventh, unless it
states a larger size. Six voters tolerate no more failures than five, and the three extra ones may
be a blue-green replacement, which would end the quorum if it were abandoned.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Final, NamedTuple

from replog.cluster_version import VERSION_10
from replog.config import VOTERS_MAX
from replog.errors import MembershipRefused, TryLater
from replog.raft.quorum import failures_tolerated
from replog.raft.rules.membership import AddLearner, AddVoter, AnyChange, IntendVoters, RemoveNode, RetireNode
from replog.replica.context import ReplicaContext
from replog.replica.effects import Send
from replog.replica.messages import MemberIntent, StandbyAccepted
from replog.replica.peers.fitness import Fitness
from replog.replica.peers.intents import Intents
from replog.text.loggers import named_logger
from replog.types import EntryId, Index, NodeId, Term

logger = named_logger("replog")

MEMBERS_MAX: Final = 32
"""Every member connects to every other, so joins must not grow a cluster without bound."""
GONE_TIMEOUTS: Final = 5
"""A restart or a slow disk explains a silence of up to this many maximum election timeouts."""
_VOTERS_MIN: Final = 3
"""Demotions stop here: with fewer voters, one disk may hold the only copy of a write."""


class _Step(NamedTuple):
    text: str
    changes: list[AnyChange]


class Replacement:
    """Silence is measured by the current leader, so an election restarts every wait."""

    def __init__(self, context: ReplicaContext, intents: Intents, fitness: Fitness) -> None:
        config, cluster = context.config, context.cluster
        self._config = config
        self._core = context.core
        self._capabilities = context.capabilities
        self._intents = intents
        self._fitness = fitness
        self._report_ticks = 2 * cluster.heartbeat_ticks
        """In this time, a peer answers and reports its health (`replog.replica.peers.fitness`)."""
        self._absent_ticks = cluster.election_timeout_ticks_max
        self._gone_ticks = GONE_TIMEOUTS * cluster.election_timeout_ticks_max
        self._dead_ticks = max(self._gone_ticks, config.dead_member_seconds * 1000 / cluster.tick_ms)
        self._joins_by_address = bool(config.join)
        self._stated_sizes: set[int] = set()
        """The sizes above the recorded one that learners and commands have asked for."""
        self._invited: set[NodeId] = set()
        """The learners that an operator has added. They get a vote whatever size they state."""
        self._vacated: set[int] = set()
        """The incarnations of the surplus voters that were demoted without a successor."""
        self._membership = context.core.membership
        """As of the previous tick."""
        self._term: Term = 0
        self._committed_index: Index = 0
        """As of the previous tick. Under load, a follower always lacks the latest entries."""
        self._caught_up_ticks: dict[NodeId, int] = {}
        """For how long each learner has been fit for a promotion."""

    @property
    def is_enabled(self) -> bool:
        """A member without seeds learns from the recorded size that others join by address."""
        return self._config.auto_replace and (self._joins_by_address or self._core.membership.intended_voters > 0)

    def joined(self, expected_size: int) -> None:
        """This leader has added a node that asked to join."""
        self._joins_by_address = True
        self._stated_sizes.add(expected_size)
        self._core.defer_promotions(is_deferred=self.is_enabled)

    def command(self, changes: Sequence[AnyChange], *, force: bool) -> EntryId:
        """Append an operator's changes, together with the intended size if they raise it."""
        added = {each.node for each in changes if isinstance(each, AddVoter)}
        leaving = {each.node for each in changes if isinstance(each, AddLearner | RemoveNode)}
        count = len({*self._core.membership.voters, *added} - leaving)
        growth = self._growth_to(count, is_commanded=True) if added - leaving else []
        entry = self._append([*changes, *growth], force=force)
        self._invited.update(each.node for each in changes if isinstance(each, AddVoter | AddLearner))
        return entry

    def receive(self, message: MemberIntent | StandbyAccepted) -> Iterator[Send]:
        core, source = self._core, message.source
        if isinstance(message, StandbyAccepted):
            if source == core.leader:
                self._intents.accept_as_standby(self._gone_ticks)
            return
        self._intents.receive(message)
        if core.is_leader and source in core.membership.learners and not message.is_stopping:
            self._stated_sizes.add(message.expected_size)
            if self._is_standby(source):
                yield Send([StandbyAccepted(source=self._config.node_id, target=source, term=core.term)])

    def awaits_handover(self) -> bool:
        """Whether this stopping node should stay, because the leader is about to take its vote.

        It judges by its own connections as the leader does by its followers' answers. It stays
        until the change is committed, since the old voters are needed for that.
        """
        core, intents, node_id = self._core, self._intents, self._config.node_id
        membership, committed = core.membership, core.membership_at(core.committed_index)
        if not (self._config.auto_promote and intents.is_connected(core.leader or node_id)):
            return False
        if node_id not in membership.all_voters | committed.all_voters:
            return False
        connected = [voter for voter in membership.voters if intents.is_connected(voter)]
        if 2 * len(connected) <= len(membership.voters):
            return False  # no change can be committed
        stopping = intents.stopping()
        if membership.is_joint or membership != committed:
            return True
        if self._surplus() and stopping[node_id] <= self._report_ticks:
            return True  # others may have got the same signal, which would make a demotion due
        learners = [node for node in membership.learners if not membership.members[node].stays_learner]
        successors = [node for node in learners if intents.is_connected(node) and node not in stopping]
        return bool(self._handover_changes(connected, successors))

    def is_absent(self, node: NodeId) -> bool:
        """Whether this leader misses a member. One that is connected may only be slow."""
        ticks_min = self._gone_ticks if self._capabilities.is_connected(node) else self._absent_ticks
        return self._core.silent_ticks(node) >= ticks_min

    def is_gone(self, node: NodeId) -> bool:
        """Whether a member has been silent and disconnected for longer than a restart takes."""
        return self._core.silent_ticks(node) >= self._gone_ticks and not self._capabilities.is_connected(node)

    def tick(self) -> None:
        core = self._core
        core.defer_promotions(is_deferred=self.is_enabled)
        if not self.is_enabled:
            return
        self._follow_commands()
        self._follow_demotions()
        if not core.is_leader:
            return
        self._observe()
        if core.membership.is_joint:
            return
        for step in self._due_steps():
            try:
                self._append(step.changes)
            except (MembershipRefused, TryLater):
                continue
            if step.text:
                logger.info("%s: %s", self._config.node_id, step.text)
            return

    def _append(self, changes: Sequence[AnyChange], *, force: bool = False) -> EntryId:
        size_before = self._core.membership.intended_voters
        entry = self._core.change_membership(changes, force=force)
        if (size := self._core.membership.intended_voters) > size_before:
            logger.info("%s: the intended number of voters is %d", self._config.node_id, size)
        return entry

    def _follow_commands(self) -> None:
        """Every node does this, so that a later leader completes what an operator has begun."""
        membership = self._core.membership
        # A node that joins by itself has an incarnation from the start.
        self._invited.update(node for node in membership.learners if not membership.members[node].incarnation)
        if not self._invited.isdisjoint(membership.voters):
            self._stated_sizes.add(_odd(len(membership.voters)))
        self._invited.intersection_update(membership.learners)
        self._stated_sizes = {size for size in self._stated_sizes if membership.intended_voters < size <= VOTERS_MAX}

    def _follow_demotions(self) -> None:
        """Remember the surplus voters that were demoted without a successor.

        Followers track them as the leader does. A node forgets them when it restarts, which at
        worst leaves a standby in the cluster.
        """
        before, now = self._membership, self._core.membership
        if before is now:
            return
        self._membership = now
        if {*now.voters} < {*before.voters} and len(now.voters) >= now.intended_voters:
            self._vacated.update(before.members[node].incarnation for node in before.voters)
        waiting = [each.incarnation for node, each in now.members.items() if node not in now.voters]
        self._vacated.intersection_update((*waiting, *now.retired))

    def _observe(self) -> None:
        core, membership = self._core, self._core.membership
        if self._term != core.term:
            self._term, self._caught_up_ticks = core.term, {}
        lag_from, self._committed_index = self._committed_index, core.committed_index
        peers = core.status().peers if membership.learners else ()
        self._caught_up_ticks = {
            peer.node: self._caught_up_ticks.get(peer.node, 0) + 1
            for peer in peers
            if peer.node in membership.learners and not membership.members[peer.node].stays_learner
            if peer.recently_active and self._capabilities.is_connected(peer.node)
            if core._replog_has_caught_up(peer.node, lag_from)
        }

    def _due_steps(self) -> Iterator[_Step]:
        is_recording = self._capabilities.required_version() >= VERSION_10
        if is_recording:
            yield from self._resize()
        if self._config.auto_promote:
            yield from self._hand_over()
            yield from self._promote()
            yield from self._demote()
        if is_recording and self._core.membership.intended_voters:
            yield from self._retire()

    def _size(self) -> int:
        """The intended size, including what is about to be recorded, or cannot be recorded yet."""
        return self._size_with(len(self._core.membership.voters))

    def _size_with(self, count: int) -> int:
        recorded = self._core.membership.intended_voters
        stated = [size for size in (self._config.expected_size, *self._stated_sizes) if size <= count]
        # The first record adopts the voters as they are. Until then, some may be replacements.
        is_first = not recorded and self._capabilities.required_version() >= VERSION_10
        return max(recorded, *stated, _odd(count if is_first else min(count, _VOTERS_MIN)))

    def _resize(self) -> Iterator[_Step]:
        if (size := self._size()) > self._core.membership.intended_voters:
            yield _Step("", [IntendVoters(count=size)])

    def _growth_to(self, count: int, *, is_commanded: bool) -> list[IntendVoters]:
        """Return the change that raises the size, if a promotion to `count` voters does that.

        It belongs in the promotion's entry, or a new leader could take the voter for a surplus.
        The first size is left to `_resize`, which waits for cluster version 10.
        """
        size = max(self._size_with(count), _odd(count) if is_commanded else 0)
        is_due = self.is_enabled and 0 < self._core.membership.intended_voters < size
        return [IntendVoters(count=size)] if is_due else []

    def _surplus(self) -> int:
        """How many voters may be demoted without a successor."""
        return max(0, len(self._core.membership.voters) - max(self._size(), _VOTERS_MIN))

    def _answering_voters(self) -> list[NodeId]:
        core = self._core
        return [voter for voter in core.membership.voters if core.silent_ticks(voter) <= self._report_ticks]

    def _successors(self) -> list[NodeId]:
        """The learners that could take a vote now."""
        stopping = self._intents.stopping()
        return [
            learner
            for learner, ticks in self._caught_up_ticks.items()
            if ticks > self._report_ticks and learner not in stopping and not self._fitness.objection(learner)
        ]

    def _hand_over(self) -> Iterator[_Step]:
        # When all nodes are signalled at once, the successors stop too, and nothing is to change.
        if min(self._intents.stopping().values(), default=0) <= self._report_ticks:
            return
        if changes := self._handover_changes(self._answering_voters(), self._successors()):
            demoted = ", ".join(each.node for each in changes if isinstance(each, AddLearner))
            promoted = ", ".join(each.node for each in changes if isinstance(each, AddVoter)) or "none"
            yield _Step(f"demoting the stopping voters {demoted}; their successors: {promoted}", changes)

    def _handover_changes(self, running: Collection[NodeId], successors: Sequence[NodeId]) -> list[AnyChange]:
        """The change that takes the votes of stopping nodes; empty if none would help.

        `running` are the voters that run now, including those that are stopping.
        """
        voters, stopping = self._core.membership.voters, self._intents.stopping()
        leaving = [voter for voter in voters if voter in stopping]
        successors = successors[: len(leaving)]
        spare = sum(voter not in stopping for voter in running) + len(successors) - (len(voters) // 2 + 1)
        # As in `_is_demotion_due`, an odd number of voters shrinks only if it tolerates no failure.
        shrinks = len(voters) % 2 == 0 or spare <= 0
        demoted = leaving[: len(successors) + (self._surplus() if shrinks else 0)]
        remaining = {*voters, *successors}.difference(demoted)
        staying = {*running, *successors}.difference(stopping)
        if 2 * len(staying) <= len(remaining):
            return []
        return [*(AddVoter(node=node) for node in successors), *(AddLearner(node=node) for node in demoted)]

    def _promote(self) -> Iterator[_Step]:
        membership = self._core.membership
        count = len(membership.voters)
        for learner in self._successors():
            promotion, absent = AddVoter(node=learner), self._absent_voters(membership.members[learner].address)
            # One more than an even number of voters needs no larger quorum.
            fills_vacancy = count % 2 == 0 and count < membership.intended_voters
            if fills_vacancy or (self._have_answered(learner) and not absent and self._has_seat(learner)):
                growth = self._growth_to(count + 1, is_commanded=learner in self._invited)
                yield _Step(f"promoting {learner}, which has caught up", [promotion, *growth])
            elif absent:
                text = f"{learner} takes the place of the voter {absent[0]}, which does not answer"
                yield _Step(text, [promotion, AddLearner(node=absent[0])])

    def _have_answered(self, learner: NodeId) -> bool:
        """Whether all voters have answered since `learner` caught up.

        A voter that was stopped a moment ago is not absent yet, but it has not answered.
        """
        core, ticks = self._core, self._caught_up_ticks[learner]
        return all(core.silent_ticks(voter) < ticks - 1 for voter in core.membership.voters)

    def _has_seat(self, learner: NodeId) -> bool:
        """Whether `learner` is to vote in addition to the present voters."""
        membership, intents = self._core.membership, self._intents
        count = len(membership.voters)
        if not membership.intended_voters or count < membership.intended_voters or learner in self._invited:
            return True
        if not self._asks_for_seat(learner, count):
            return False
        is_doubling = count > _VOTERS_MIN and count + 1 == 2 * self._size()
        if not is_doubling or count < intents.stated_sizes.get(learner, 0):
            return True
        return any(self._asks_for_seat(other, count + 1) for other in self._successors() if other != learner)

    def _asks_for_seat(self, learner: NodeId, count: int) -> bool:
        """Whether the settings or the past of `learner` give it a vote beside `count` voters."""
        if self._core.membership.members[learner].incarnation in self._vacated:
            return True
        if (size := self._intents.stated_sizes.get(learner)) is None:
            return False  # it has yet to report to this leader
        return not size or count < size

    def _is_standby(self, learner: NodeId) -> bool:
        """Whether `learner` stays one for now, and would get the vote of any voter that stops."""
        if not self._config.auto_promote:
            return True  # an operator assigns the votes, so the learner has nothing to wait for
        if learner not in self._successors() or self._has_seat(learner):
            return False
        voters = self._core.membership.voters
        are_running = self._have_answered(learner) and len(self._answering_voters()) == len(voters)
        return are_running and all(map(self._intents.is_connected, voters))

    def _absent_voters(self, address: str = "") -> list[NodeId]:
        """The one that is recorded at `address` comes first, and then the longest silent."""
        core, members = self._core, self._core.membership.members
        absent = filter(self.is_absent, core.membership.voters)
        return sorted(absent, key=lambda node: (members[node].address != address, -core.silent_ticks(node)))

    def _demote(self) -> Iterator[_Step]:
        core, membership = self._core, self._core.membership
        if not self._surplus():
            return
        count, answering = len(membership.voters), self._answering_voters()
        if len(answering) <= (count - 1) // 2:
            return  # the voters that remain might not commit the change
        for voter in sorted(membership.voters, key=lambda node: -core.silent_ticks(node)):
            if voter not in answering and self._is_demotion_due(voter):
                text = f"demoting {voter}, which does not answer; {count - 1} voters remain"
                yield _Step(text, [AddLearner(node=voter)])

    def _is_demotion_due(self, voter: NodeId) -> bool:
        """Whether to demote a surplus voter that has missed two heartbeats.

        Going from an even number of voters to an odd one lowers the quorum, so it costs nothing
        even if the voter only restarts. It is urgent too: after one of four voters has stopped, a
        supervisor may stop the next. A promotion requires a connection, so a voter is demoted at
        most once for each connection that it loses, or for each election timeout that it is silent.

        Going from an odd number to an even one keeps the quorum, and helps only through the
        demotion that follows. So it waits, unless the next failure would stop the cluster.
        """
        voters, silent_ticks = self._core.membership.voters, self._core.silent_ticks(voter)
        if len(voters) % 2 == 0:
            return silent_ticks >= self._absent_ticks or not self._capabilities.is_connected(voter)
        present = [each for each in voters if not self.is_absent(each)]
        ticks_min = self._dead_ticks if failures_tolerated(present, voters) else self._gone_ticks
        return silent_ticks >= ticks_min

    def _retire(self) -> Iterator[_Step]:
        """Read replicas stay, and so do nodes that an operator has added before their start."""
        core, membership = self._core, self._core.membership
        members = {node: each for node, each in membership.members.items() if not each.stays_learner}
        if len(members) <= membership.intended_voters:
            return
        for node in sorted(membership.learners, key=lambda node: -core.silent_ticks(node)):
            if node not in members or not members[node].incarnation or not self.is_gone(node):
                continue
            address = members[node].address
            is_displaced = any(each.address == address and not self.is_absent(other) for other, each in members.items())
            if is_displaced or core.silent_ticks(node) >= self._dead_ticks or len(membership.members) >= MEMBERS_MAX:
                yield _Step(f"removing {node}, which does not answer; it may join again", [RetireNode(node=node)])


def _odd(count: int) -> int:
    """Round down to an odd number, since a single extra voter is a replacement in progress."""
    return count if count % 2 else count - 1
