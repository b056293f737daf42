"""The leader replaces absent members, in a cluster that nodes join by address.

Such a cluster loses machines for good without being told. If joiners were promoted beside the dead
voters, the quorum would grow until the next loss stops the cluster. So the leader makes the first
of these changes that is due, one at a time:

=======  =========================================================  ==============================
step     when                                                       change
=======  =========================================================  ==============================
resize   the cluster has grown on purpose                           record `intended_voters`
promote  a learner has caught up, and a voter is absent             swap the two by joint consensus
promote  a learner has caught up, and every voter has answered      promote it
demote   a voter is silent, and there are more than intended        make it a learner
retire   a learner is dead, and there are more than intended        remove it, and record that
=======  =========================================================  ==============================

Each is an ordinary membership change, so a wrong guess about a silent node is safe. It is also
undone: a demoted voter is promoted when it returns, and a retired member may join again with its
data (`replog.node.joining.returning`). No step lowers the number of failures that the running
voters tolerate.

**The intended size** is in the membership, from cluster version 10 on. Before that there are only
promotions. A node that starts before the one it replaces looks like growth, so the number of voters
alone does not tell the size. It rises to an `expected_size` that the voters have reached, and to an
odd number of voters that have all been up for `dead_member_seconds`. Only an operator lowers it, by
removing or demoting a voter (`replog.raft.rules.membership`).
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from replog.cluster_version import VERSION_10
from replog.config import VOTERS_MAX
from replog.errors import MembershipRefused, TryLater
from replog.raft.quorum import failures_tolerated
from replog.raft.rules.membership import AddLearner, AddVoter, AnyChange, IntendVoters, RetireNode
from replog.replica.admission.announcer import Announcer
from replog.replica.context import ReplicaContext
from replog.text.loggers import named_logger
from replog.types import Index, NodeId, Term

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

    def __init__(self, context: ReplicaContext, announcer: Announcer) -> None:
        config, cluster = context.config, context.cluster
        self._config = config
        self._core = context.core
        self._announcer = announcer
        self._report_ticks = 2 * cluster.heartbeat_ticks
        """In this time, a peer answers and reports its health (`replog.replica.peers.fitness`)."""
        self._absent_ticks = cluster.election_timeout_ticks_max
        self._gone_ticks = GONE_TIMEOUTS * cluster.election_timeout_ticks_max
        self._dead_ticks = max(self._gone_ticks, config.dead_member_seconds * 1000 / cluster.tick_ms)
        self._joins_by_address = bool(config.join)
        self._expected_sizes = {config.expected_size}
        """This node's, and those of the nodes that it has added."""
        self._term: Term = 0
        self._committed_index: Index = 0
        """As of the previous tick. Under load, a follower always lacks the latest entries."""
        self._caught_up_ticks: dict[NodeId, int] = {}
        """For how long each learner has been fit for a promotion."""
        self._complete: tuple[tuple[NodeId, ...], int] = ((), 0)
        """The voters, and for how many ticks none of them has been absent."""

    @property
    def is_enabled(self) -> bool:
        """A member without seeds learns from the recorded size that others join by address."""
        return self._config.auto_replace and (self._joins_by_address or self._core.membership.intended_voters > 0)

    def joined(self, expected_size: int) -> None:
        """This leader has added a node that asked to join."""
        self._joins_by_address = True
        self._expected_sizes.add(min(expected_size, VOTERS_MAX))
        self._core.defer_promotions(is_deferred=self.is_enabled)

    def is_absent(self, node: NodeId) -> bool:
        """Whether this leader misses a member. One that is connected may only be slow."""
        ticks_min = self._gone_ticks if self._announcer.is_connected(node) else self._absent_ticks
        return self._core.silent_ticks(node) >= ticks_min

    def is_gone(self, node: NodeId) -> bool:
        """Whether a member has been silent and disconnected for longer than a restart takes."""
        return self._core.silent_ticks(node) >= self._gone_ticks and not self._announcer.is_connected(node)

    def tick(self) -> None:
        core = self._core
        core.defer_promotions(is_deferred=self.is_enabled)
        if not (core.is_leader and self.is_enabled):
            return
        self._observe()
        if core.membership.is_joint:
            return
        for step in self._due_steps():
            try:
                core.change_membership(step.changes)
            except (MembershipRefused, TryLater):
                continue
            logger.info("%s: %s", self._config.node_id, step.text)
            return

    def _observe(self) -> None:
        core, membership = self._core, self._core.membership
        if self._term != core.term:
            self._term, self._caught_up_ticks, self._complete = core.term, {}, ((), 0)
        index_min = max(1, self._committed_index - self._config.promote_lag_entries)
        self._committed_index = core.committed_index
        self._caught_up_ticks = {
            peer.node: self._caught_up_ticks.get(peer.node, 0) + 1
            for peer in (core.status().peers if membership.learners else ())
            if peer.node in membership.learners and not membership.members[peer.node].stays_learner
            if peer.recently_active and peer.match_index >= index_min and self._announcer.is_connected(peer.node)
        }
        voters, ticks = self._complete
        is_complete = voters == membership.voters and not any(map(self.is_absent, voters))
        self._complete = membership.voters, ticks + 1 if is_complete else 0

    def _due_steps(self) -> Iterator[_Step]:
        is_recording = self._announcer.required_version() >= VERSION_10
        if is_recording:
            yield from self._resize()
        if self._config.auto_promote:
            yield from self._promote()
        if is_recording and self._core.membership.intended_voters:
            yield from self._demote()
            yield from self._retire()

    def _resize(self) -> Iterator[_Step]:
        count, recorded = len(self._core.membership.voters), self._core.membership.intended_voters
        size = max(each for each in (0, *self._expected_sizes) if each <= count)
        if not recorded or self._complete[1] >= self._dead_ticks:
            size = max(size, count if count % 2 else count - 1)
        if size > recorded:
            yield _Step(f"the intended number of voters is {size}", [IntendVoters(count=size)])

    def _promote(self) -> Iterator[_Step]:
        core, membership = self._core, self._core.membership
        count = len(membership.voters)
        for learner, ticks in self._caught_up_ticks.items():
            if ticks <= self._report_ticks:
                continue
            promotion, absent = AddVoter(node=learner), self._absent_voters(membership.members[learner].address)
            # One more than an even number of voters needs no larger quorum.
            fills_vacancy = count % 2 == 0 and count < membership.intended_voters
            # A voter that was stopped a moment ago is not absent yet, but it has not answered.
            have_answered = all(core.silent_ticks(voter) < ticks - 1 for voter in membership.voters)
            if fills_vacancy or (have_answered and not absent):
                yield _Step(f"promoting {learner}, which has caught up", [promotion])
            elif absent:
                text = f"{learner} takes the place of the voter {absent[0]}, which does not answer"
                yield _Step(text, [promotion, AddLearner(node=absent[0])])

    def _absent_voters(self, address: str = "") -> list[NodeId]:
        """The one that is recorded at `address` comes first, and then the longest silent."""
        core, members = self._core, self._core.membership.members
        absent = filter(self.is_absent, core.membership.voters)
        return sorted(absent, key=lambda node: (members[node].address != address, -core.silent_ticks(node)))

    def _demote(self) -> Iterator[_Step]:
        core, membership = self._core, self._core.membership
        count = len(membership.voters)
        if count <= max(membership.intended_voters, _VOTERS_MIN) or not self._config.auto_promote:
            return
        answering = [voter for voter in membership.voters if core.silent_ticks(voter) <= self._report_ticks]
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
            return silent_ticks >= self._absent_ticks or not self._announcer.is_connected(voter)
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
