"""Membership changes that take several steps.

A plan is stateless: each step inspects the current membership and does what is missing. So it can
be interrupted anywhere, by its caller, a leader change or its deadline, and the same call resumes
it at the current leader.

    replace OLD NEW    NEW is not a member    add it as a learner
                       NEW is a learner       wait until it has caught up
                       OLD is the leader      transfer leadership; the next leader continues
                       OLD is a member        in one change, promote NEW and remove OLD

    readmit NODE       no response yet        wait: what is known may predate its restart
                       new data directory     in one change, record it and demote NODE
                       it is a learner        wait until it has caught up and is promoted

A readmitted node's new directory has lost its votes and acknowledgements. That is safe for a
learner, which is in no quorum (`replog.replica.admission.directories`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final

from replog.config import check_address, check_name
from replog.errors import (
    MalformedMessage,
    MembershipChangePending,
    MembershipRefused,
    NotLeader,
    Unavailable,
    UnknownNode,
)
from replog.node.handlers.interfaces import ServedForOperators
from replog.node.status import NodeStatus
from replog.raft.rules.membership import AddLearner, AddVoter, MembershipChange, RemoveNode, UpdateMember
from replog.text.escaping import quote
from replog.types import Index, Membership, NodeId
from replog.validation.arguments import WrongArgument, check_number, check_timeout, check_type

STEP_SECONDS_MAX: Final = 30.0
"""Default timeout of one change, including the exit from joint consensus."""
CATCH_UP_SECONDS_MAX: Final = 3_600.0
"""Default timeout of a whole plan, in which a new node must receive the log."""
_FIRST_ANSWER_SECONDS: Final = 1.0
"""An added node that does not respond within this time is reported to the caller."""
_POLL_SECONDS: Final = 0.02


@dataclass(frozen=True, slots=True, kw_only=True)
class PlanResult:
    """A readable summary, and the index of the resulting membership."""

    message: str
    index: Index


class MembershipPlan:
    """One operator call at one node, with its deadline.

    Every method raises `NotLeader` if the node is not, or no longer, the leader.
    """

    def __init__(self, node: ServedForOperators, timeout: float | None) -> None:
        """`timeout`: seconds for the whole plan."""
        check_timeout(timeout)
        self._node = node
        self._timeout = timeout
        self._clock = asyncio.get_running_loop().time
        self._deadline = self._clock() + (timeout if timeout is not None else CATCH_UP_SECONDS_MAX)

    # -- the plans --------------------------------------------------------------------------------

    async def change(self, changes: Sequence[MembershipChange], *, force: bool = False) -> Index:
        """Apply `changes` as one, and wait until joint consensus has been left.

        A lagging voter could delay every commit, so a learner catches up before it is promoted,
        unless `force` is set. Returns the index of the resulting membership.
        """
        for one in changes:
            if isinstance(one, AddVoter) and not force and self._is_learner(one.node):
                await self._caught_up(one.node)
        remaining = self._remaining() if self._timeout is not None else STEP_SECONDS_MAX
        entry = await self._node.change_membership(changes, force=force, timeout=remaining)
        while True:
            status = self._node.status()
            settled = not status.membership.is_joint and status.membership_index <= status.committed_index
            if settled or status.role != "leader":
                return max(entry.index, status.membership_index)
            await self._pause("the change is made, but the cluster is still in joint consensus")

    async def first_errors(self, added: Sequence[NodeId]) -> list[str]:
        """Wait briefly for newly added nodes to respond, and return their errors."""
        ends = self._clock() + min(_FIRST_ANSWER_SECONDS, self._remaining())
        while True:
            status = self._node.status()
            silent = [peer.node for peer in status.peers if peer.node in added and not peer.match_index]
            errors = {node: status.peer_errors[node] for node in silent if node in status.peer_errors}
            if not silent or self._clock() >= ends or any("refused this node" in error for error in errors.values()):
                return [f"but {node} is not participating yet: {error}" for node, error in errors.items()]
            await asyncio.sleep(_POLL_SECONDS)

    async def replace(self, outgoing: NodeId, incoming: NodeId, address: str, *, force: bool = False) -> PlanResult:
        """Replace `outgoing` with `incoming`, which runs at `address` without initial members.

        Raises `UnknownNode`, `MembershipRefused`, `Unavailable` (it has not caught up; call again)
        or `NotLeader` (continue at the named leader).
        """
        changed = False
        while True:
            status = self._leading()
            membership = status.membership
            if membership.is_joint or status.membership_index > status.committed_index:
                await self._pause("a membership change is not committed yet")
                continue
            if outgoing not in membership.nodes:
                if incoming not in membership.nodes:
                    raise UnknownNode(outgoing, membership.nodes)
                return PlanResult(
                    message=f"{incoming} has replaced {outgoing}{'' if changed else ' already'}",
                    index=status.membership_index,
                )
            leaving = membership.members[outgoing]
            if incoming not in membership.nodes:
                self._check_address(incoming, address)
                await self._step([AddLearner(node=incoming, address=address, stays=leaving.stays_learner)], force=force)
                continue
            known = membership.members[incoming].address
            if address and known != address:
                raise MembershipRefused(
                    f"{incoming} is a member at {known}, not at {address}; if it has moved, run "
                    f"`replog member update {incoming} {quote(address)}`, then call again"
                )
            await self._caught_up(incoming)
            if outgoing == self._node.config.node_id:
                await self._node.transfer_leadership(None)
                raise NotLeader(*self._hint())
            promoted: list[MembershipChange] = [AddVoter(node=incoming)] if membership.is_voter(outgoing) else []
            await self._step([*promoted, RemoveNode(node=outgoing)], force=force)
            changed = True

    async def readmit(self, node_id: NodeId, address: str = "", *, force: bool = False) -> PlanResult:
        """Readmit `node_id`, whose data directory was wiped or restored.

        It becomes a learner, and is then promoted as usual. What it reported before this call may
        predate its restart, so it must respond again first. `address` is its new address, if any.
        Raises the same errors as `replace`.
        """
        began = self._clock()
        changed = False
        while True:
            status = self._leading()
            membership = status.membership
            if node_id not in membership.nodes:
                raise UnknownNode(node_id, membership.nodes)
            if node_id == self._node.config.node_id:
                raise MembershipRefused(
                    f"{node_id} is the leader, so its data directory is the one that the membership records"
                )
            if membership.is_joint or status.membership_index > status.committed_index:
                await self._pause("a membership change is not committed yet")
                continue
            member = membership.members[node_id]
            if address and member.address != address and not membership.is_voter(node_id):
                await self._step([AddLearner(node=node_id, address=address, stays=member.stays_learner)], force=force)
                continue
            seen = status.incarnations_seen.get(node_id, 0)
            if not seen:
                await self._pause(
                    f"{node_id} has not answered yet: {status.peer_errors.get(node_id) or 'no connection'}"
                )
            elif member.incarnation and seen != member.incarnation:
                await self._step(
                    [AddLearner(node=node_id, address=address, incarnation=seen, stays=member.stays_learner)],
                    force=force,
                )
                changed = True
            elif not changed and not self._answered_since(began, status, node_id):
                error = status.peer_errors.get(node_id)
                await self._pause(f"{node_id} has not answered since this call began{f': {error}' if error else ''}")
            elif membership.is_voter(node_id):
                return PlanResult(
                    message=f"{node_id} is a voter, with its current data directory", index=status.membership_index
                )
            elif member.stays_learner or not self._node.config.auto_promote or (not changed and _is_full(membership)):
                await self._caught_up(node_id)
                return PlanResult(
                    message=f"{node_id} is a learner, with its current data directory", index=status.membership_index
                )
            else:
                await self._pause(f"{node_id} is a learner and has not been promoted")

    # -- steps ------------------------------------------------------------------------------------

    async def _step(self, changes: Sequence[MembershipChange], *, force: bool) -> None:
        """Make one change. If another is pending, return so that the plan re-evaluates."""
        try:
            await self.change(changes, force=force)
        except MembershipChangePending as error:
            await self._pause(str(error))

    async def _caught_up(self, node_id: NodeId) -> None:
        """Wait until `node_id` has caught up, by the same rule as for an automatic promotion."""
        while True:
            status = self._leading()
            if node_id == self._node.config.node_id or self._node._replog_has_caught_up(node_id):
                return
            match = next((peer.match_index for peer in status.peers if peer.node == node_id), 0)
            error = status.peer_errors.get(node_id, "")
            cause = f" ({error})" if error else ""
            await self._pause(f"{node_id} has not caught up: it has {match:,} of {status.last_index:,} entries{cause}")

    def _is_learner(self, node_id: NodeId) -> bool:
        membership = self._leading().membership
        return node_id in membership.nodes and not membership.is_voter(node_id)

    def _answered_since(self, began: float, status: NodeStatus, node_id: NodeId) -> bool:
        """Whether the node has responded since `began`, so that its known incarnation is current.

        A follower counts as active for one election timeout after each response, so one that is
        still active that long after `began` has responded since. Every connection starts by stating
        the incarnation.
        """
        cluster = self._node.cluster
        window_seconds = cluster.election_timeout_ticks_min * cluster.tick_ms / 1000
        active = any(peer.node == node_id and peer.recently_active for peer in status.peers)
        return active and not status.peer_errors.get(node_id) and self._clock() > began + window_seconds

    async def _pause(self, why: str) -> None:
        """Wait for one poll interval, or raise `Unavailable` with `why` at the deadline."""
        if self._remaining() <= _POLL_SECONDS:
            raise Unavailable(f"{why}; completed steps are kept; repeat the call to resume")
        await asyncio.sleep(_POLL_SECONDS)

    def _remaining(self) -> float:
        return max(0.0, self._deadline - self._clock())

    def _leading(self) -> NodeStatus:
        """The leader's status. Raises `NotLeader` on other nodes."""
        status = self._node.status()
        if status.role != "leader":
            raise NotLeader(*self._hint())
        return status

    def _hint(self) -> tuple[NodeId | None, str | None]:
        status = self._node.status()
        if status.leader == self._node.config.node_id:
            return None, None
        return status.leader, status.leader_address

    @staticmethod
    def _check_address(node_id: NodeId, address: str) -> None:
        if not address:
            raise MalformedMessage(f"address: found '', allowed: host:port, because {node_id} is not a member yet")
        check_address("address", address)


def _is_full(membership: Membership) -> bool:
    """Whether no vote is vacant, as when a standby has taken that of a readmitted node."""
    return len(membership.voters) == membership.intended_voters


def check_change(change: MembershipChange, members: Collection[NodeId]) -> None:
    """Validate a change before it enters the log.

    Raises `WrongArgument`, `ConfigError`, `UnknownNode`, or `MembershipRefused` for a missing
    address.
    """
    if not isinstance(change, (AddVoter, AddLearner, RemoveNode, UpdateMember)):
        raise WrongArgument("changes", change, "AddVoter, AddLearner, RemoveNode and UpdateMember")
    check_type("changes: node", change.node, str)
    check_name("changes: node", change.node)
    if isinstance(change, RemoveNode | UpdateMember) and change.node not in members:
        raise UnknownNode(change.node, tuple(sorted(members)))
    if isinstance(change, RemoveNode):
        return
    check_number("changes: incarnation", change.incarnation or 0, 0, 2**64 - 1)
    if change.address:
        check_type("changes: address", change.address, str)
        check_address("changes: address", change.address)
    elif change.node not in members and not isinstance(change, UpdateMember):
        raise MembershipRefused(f"{change.node} is not a member yet, so its address is needed")
