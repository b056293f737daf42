"""The `Node` methods that take several steps: queries, transfers and membership changes."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from replog.client.requests import CONSISTENCIES, Consistency
from replog.config import check_choice
from replog.errors import Busy, MembershipChangePending, MembershipRefused, ReplogError, Unavailable
from replog.node.group import Group
from replog.node.handlers.membership_plans import check_change
from replog.node.joining.joiner import Joiner
from replog.node.promotions import check_new_voters
from replog.node.staleness import bound_age
from replog.raft.rules.membership import MembershipChange, RemoveNode
from replog.replica.application.queries import start_answers
from replog.replica.clock import grace_ms
from replog.service.deadlines import within
from replog.service.query_deadline import run_query
from replog.text.loggers import named_logger
from replog.types import EntryId, Membership, NodeId
from replog.validation.arguments import check_sequence, check_timeout, check_type

logger = named_logger("replog")

_HANDOVER_TIMEOUTS: Final = 3
"""In maximum election timeouts. It allows for an election, and fits the 10 s that Docker grants."""
_WRITES_SECONDS_MAX: Final = 1.0
"""A stopping node waits this long for the writes that it has forwarded to the leader."""
_SUCCESSOR_SECONDS_MAX: Final = 20.0
"""How long the last node with the exact state delays its stop while no transfer advances."""


async def transfer_leadership(group: Group, target: NodeId | None, timeout: float | None) -> None:
    check_timeout(timeout)
    if target is not None:
        check_type("target", target, str)
    core = group.running().replica.core
    own_name = group.config.node_id
    if core.is_leader and target == own_name:
        return
    await within(timeout, group.in_turn(lambda: core.transfer_leadership(target)), reads=True)
    patience = timeout if timeout is not None else 2 * group.election_seconds_max
    try:
        left = await asyncio.wait_for(group.observations.leadership_left(core, own_name), patience)
    except TimeoutError:
        raise Unavailable(
            f"leadership transfer timed out after {patience:.3f} s; this node is still the leader, try again"
        ) from None
    if not left:
        raise Unavailable(
            f"leadership stays with {own_name}: {target or 'a follower'} did not take over within an election timeout"
        )
    if target is not None and core.leader != target:
        raise Unavailable(f"{core.leader} became leader instead of {target}; request the transfer there")


async def give_up_vote(group: Group) -> None:
    """Announce the stop, and keep serving while the leader gives this node's vote away."""
    replica, clock = group.started().replica, asyncio.get_running_loop().time
    replacement = replica.peers.replacement
    if not replacement.is_enabled:
        return
    replica.peers.intents.begin_stop()
    ends = clock() + _HANDOVER_TIMEOUTS * group.election_seconds_max
    while group.is_running and replica.admission.identity.fence is None and replacement.awaits_handover():
        if clock() >= ends:
            logger.warning("%s: stopping although no other node has taken over its vote", group.config.node_id)
            return
        await asyncio.sleep(group.cluster.tick_ms / 1000)


async def hand_over(group: Group) -> None:
    """Prepare to stop: close the gate, and transfer leadership to save an election timeout."""
    group.started().gate.stop()
    group.reads.long_polls.wake_all()
    core, rollout = group.started().replica.core, group.started().replica.rollout
    await _settle(group)
    if not core.is_leader or len(core.membership.all_voters) < 2:
        return
    patience = group.cluster.election_timeout_ticks_min * group.cluster.tick_ms / 1000
    try:
        await transfer_leadership(
            group, rollout.best_of(rollout.successors()) if rollout.describe() else None, patience
        )
    except ReplogError:
        return  # no successor: the others will hold an election


async def let_writes_finish(group: Group) -> None:
    """Wait for the forwarded writes, whose callers could not retry them safely at another node."""
    group.writes.stop_forwarding()
    if group.writes.is_forwarding():
        await _wait_while(group, group.writes.is_forwarding, _WRITES_SECONDS_MAX)
        if _applies_changeable_code(group) and not group.started().replica.rollout.is_draining:
            await _apply_rest(group)  # a former leader has stored further entries meanwhile


async def _wait_while(group: Group, condition: Callable[[], bool], seconds: float) -> None:
    replica, clock = group.started().replica, asyncio.get_running_loop().time
    ends = clock() + seconds
    while group.is_running and replica.refusal() is None and clock() < ends and condition():  # noqa: ASYNC110
        await asyncio.sleep(group.cluster.tick_ms / 1000)


async def _settle(group: Group) -> None:
    """Leave nothing behind that only this code can do, since the next start may have other code."""
    rollout = group.started().replica.rollout

    def is_needed_since(tick: int) -> bool:
        return rollout.is_needed and rollout.progress_tick == tick

    rollout.begin_stop()
    if not _applies_changeable_code(group):
        return
    progress_tick = -1
    while rollout.is_needed and rollout.progress_tick != progress_tick:
        progress_tick = rollout.progress_tick
        await _wait_while(group, partial(is_needed_since, progress_tick), _SUCCESSOR_SECONDS_MAX)
    await _apply_rest(group)


def _applies_changeable_code(group: Group) -> bool:
    replica = group.started().replica
    return replica.application.may_change and not replica.state.trust.suspension


async def _apply_rest(group: Group) -> None:
    owner = group.started()
    replica, core = owner.replica, owner.replica.core
    # The leader may acknowledge whatever this follower has stored. So it stores no more, applies
    # the rest, and so leaves every acknowledged command in a snapshot of any majority.
    replica.rollout.drain_unless_leading()
    with owner.commit_waiters:
        await _wait_while(
            group,
            lambda: core.leader is not None and not core.is_leader and replica.applied_index < core.last_index,
            grace_ms(group.cluster) / 1000,
        )


async def change_membership(
    group: Group, joiner: Joiner, changes: Sequence[MembershipChange], force: bool, timeout: float | None
) -> EntryId:
    check_timeout(timeout)
    check_sequence("changes", changes, "membership changes")
    changes = tuple(changes)  # the caller may modify its list meanwhile
    core = group.running().replica.core
    for change in changes:
        check_change(change, core.membership.members)
        if change.node != group.config.node_id:
            group.config.check_serves_peers()
    if (
        core.is_leader
        and len(core.membership.all_voters) > 1
        and _moves(changes, core.membership, group.config.node_id)
    ):
        # Followers would reply to the new address, where this node may not be listening yet.
        await transfer_leadership(group, None, timeout)
        raise group.running().replica.not_leader()
    clock = asyncio.get_running_loop().time
    began = clock()
    if not force:
        await check_new_voters(group, joiner, changes, timeout)
    deadline = began + timeout if timeout is not None else clock() + 2 * group.election_seconds_max
    pause = group.cluster.tick_ms / 1000
    rollout = group.running().replica.rollout
    removed = [] if force else [change.node for change in changes if isinstance(change, RemoveNode)]
    while core.is_leader and (objection := rollout.objection_to_removal(removed)):  # a rollout may be ending
        if clock() + pause >= deadline:
            raise MembershipRefused(objection)
        await asyncio.sleep(pause)

    def append() -> EntryId:
        return group.started().replica.peers.replacement.command(changes, force=force)

    while True:
        seconds = None if timeout is None else max(pause, deadline - clock())
        try:
            return await group.commit_change(append, seconds)
        except (MembershipChangePending, Busy):
            if clock() + pause >= deadline:
                raise
        await asyncio.sleep(pause)


def _moves(changes: Sequence[MembershipChange], membership: Membership, node: NodeId) -> bool:
    """Whether `changes` give `node` a new address."""
    member = membership.members.get(node)
    return member is not None and any(
        change.node == node and not isinstance(change, RemoveNode) and change.address not in (None, "", member.address)
        for change in changes
    )


async def query(
    group: Group, request: bytes, consistency: Consistency, max_age: float | None, timeout: float | None
) -> bytes:
    """Run a lease read or a stale read."""
    check_choice("consistency", consistency, CONSISTENCIES)
    check_timeout(timeout)
    if group.reads.is_pause_due():
        # Nothing below needs to wait, so a caller that reads in a loop would starve the node.
        await asyncio.sleep(0)
    owner, forwarded = group.running(), group.forwarded_reads
    if consistency == "lease":
        if not forwarded.are_needed():
            await group.reads.read_barrier(timeout=timeout, by_lease=True)
        if forwarded.are_needed():
            return await within(timeout, group.reads.query_anywhere(request, timeout), reads=True)
    elif owner.replica.rollout.reader is not None or owner.replica.application.code.is_unmigrated:
        read = forwarded.read(
            lambda peer: peer.query(forwarded.for_peer(request), consistency, max_age), may_be_stale=max_age is None
        )
        if (response := await within(timeout, read, reads=True)) is not None:
            return response
        if forwarded.are_needed(may_be_stale=True):  # only this node's code has that query
            await group.reads.read_barrier(timeout=timeout)
    gate = owner.gate
    if consistency == "stale" and max_age is not None:
        await within(timeout, bound_age(group, max_age, gate.wait), reads=True)
    elif gate.refusal() is not None:
        await within(timeout, gate.wait(), reads=True)
    if timeout is None:
        answer = start_answers(group.state_machine, [request])[0]
    else:
        answer = run_query(timeout, start_answers, group.state_machine, [request])[0]
    if isinstance(answer, bytes):
        return answer
    if isinstance(answer, Exception):
        raise answer
    assert group.reads.queries is not None
    return await within(timeout, group.reads.queries.finish(answer), reads=True)
