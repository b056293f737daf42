"""Checks the nodes that an operator's membership change would make voters."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from replog.errors import MembershipRefused, ReplogError
from replog.node.group import Group
from replog.node.joining.joiner import Joiner
from replog.node.machine_kind.peers import other_kind
from replog.raft.rules.membership import AddLearner, AddVoter, MembershipChange
from replog.replica.peers.fitness import PROBATION_TIMEOUTS
from replog.rpc import methods
from replog.statemachine.kinds import are_alike
from replog.types import NodeId


async def check_new_voters(
    group: Group, joiner: Joiner, changes: Sequence[MembershipChange], timeout: float | None
) -> None:
    """Wait until the leader can judge them. Raises `MembershipRefused` for one that is unfit.

    A node that has never answered is accepted, since a voter may be added before it starts. The
    core makes the remaining checks when it appends the change.
    """
    replica, clock = group.running().replica, asyncio.get_running_loop().time
    core = replica.core
    deadline = clock() + (timeout if timeout is not None else (PROBATION_TIMEOUTS + 2) * group.election_seconds_max)
    for change in changes:
        if not (isinstance(change, AddVoter) and core.is_leader) or core.membership.is_voter(change.node):
            continue
        if change.node not in core.membership.members:
            await _check_stranger(group, joiner, change, (deadline - clock()) / 2)
        while doubt := _doubt(group, change.node):
            if clock() >= deadline:
                raise MembershipRefused(f"{change.node} {doubt}; try again, or force the change")
            await asyncio.sleep(group.cluster.tick_ms / 1000)


async def _check_stranger(group: Group, joiner: Joiner, change: AddVoter, seconds: float) -> None:
    """A node whose state machine has another name is first compared as a read replica."""
    own, found = joiner.profile(), None
    with suppress(ReplogError, TimeoutError):
        async with asyncio.timeout(min(seconds, group.election_seconds_max)):
            found, _ = await joiner.seeds.call(change.address, methods.DISCOVER, own)
    if found is None or found.node_id != change.node or are_alike(own.state_machine, found.state_machine):
        return
    if difference := other_kind(group.state_machine, found.state_machine):
        raise MembershipRefused(f"{change.node} {difference}; correct that node, or force the change")
    core = group.running().replica.core
    learner = AddLearner(node=change.node, address=change.address, incarnation=found.incarnation, stays=True)
    await group.commit_change(lambda: core.change_membership([learner]), seconds)


def _doubt(group: Group, node: NodeId) -> str:
    """Why the leader cannot promote the learner `node` yet; empty if it can decide."""
    replica = group.running().replica
    member = replica.core.membership.members.get(node)
    if member is None or not replica.core.is_leader:
        return ""
    if member.incarnation and not any(
        peer.node == node and peer.recently_active for peer in replica.core.status().peers
    ):
        return "does not answer"
    return replica.peers.fitness.objection(node) if replica.peers.fitness.is_on_probation(node) else ""
