"""What operators do with a node: another leader, other members, a snapshot; and how it is."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from types import NoneType

from replog.config import ClusterConfig, NodeConfig
from replog.errors import Busy, MembershipChangePending, ReplogError, Unavailable
from replog.node.deadlines import within
from replog.node.group import Group
from replog.node.host import Host
from replog.node.services.membership_plans import MembershipPlan, check_change
from replog.node.status import NodeStatus, describe, not_ready_reason
from replog.raft.rules.membership import MembershipChange, RemoveNode
from replog.types import EntryId, Index, Membership, NodeId, SnapshotMeta
from replog.validation.arguments import check_sequence, check_timeout, check_type


class ForOperators:
    """The part of `Node` that operators use, by the admin service too."""

    cluster: ClusterConfig
    config: NodeConfig
    _group: Group
    _host: Host | None
    _stop: asyncio.Task[None] | None

    async def transfer_leadership(self, target: NodeId | None = None, *, timeout: float | None = None) -> None:
        """Hand leadership to `target` (None: the best follower), and wait for it (thesis 3.10).

        Raises `NotLeader`, `UnknownNode`, `MembershipRefused` (a learner), or `Unavailable` when it
        did not come about in time.
        """
        await _transfer_leadership(self._group, target, timeout)

    async def change_membership(
        self, changes: Sequence[MembershipChange], *, force: bool = False, timeout: float | None = None
    ) -> EntryId:
        """Change the membership; returns when the change is committed and applied here.

        Where more than one voter changes, this is joint consensus (paper section 6). It waits while
        another change is not committed yet, or leadership moves: for `timeout` seconds, by default
        for two election timeouts. `force`: also if less than a majority of the voters is healthy.

        A leader whose own address changes hands over first: `NotLeader` says where to call again.
        Raises `NotLeader`, `MembershipRefused`, `Busy`, `Unavailable`, `OutcomeUnknown`.
        """
        return await _change_membership(self._group, changes, force, timeout)

    async def replace_member(
        self,
        outgoing: NodeId,
        incoming: NodeId,
        address: str = "",
        *,
        force: bool = False,
        timeout: float | None = None,
    ) -> Index:
        """Put `incoming`, a new node that runs at `address`, in the place of `outgoing`.

        Returns the index of the membership that it led to. May be called again when it was
        interrupted, anywhere. When `outgoing` leads it hands over, and `NotLeader` says where to
        call. See `replog.node.services.membership_plans` for the steps and errors.
        """
        done = await MembershipPlan(self, timeout).replace(outgoing, incoming, address, force=force)
        return done.index

    async def readmit_member(
        self, node_id: NodeId, address: str = "", *, force: bool = False, timeout: float | None = None
    ) -> Index:
        """Take a member back whose data directory was wiped or restored. May be called again.

        It is a learner at first, and promoted as any other. Returns the index of the membership.
        """
        done = await MembershipPlan(self, timeout).readmit(node_id, address, force=force)
        return done.index

    async def take_snapshot(self, *, timeout: float | None = None) -> SnapshotMeta | None:
        """Write a snapshot now, and return its meta when it is durable.

        That is the newest snapshot's where there is nothing new, and None where nothing is applied.
        """
        taken: list[SnapshotMeta | None] = await self._group.request(
            list, timeout, lambda inputs, waiter: inputs.snapshot_requests.append(waiter)
        )
        return taken[0]

    @property
    def failure(self) -> Exception | None:
        """Why the node has failed (its disk, or a broken invariant); None while it is well."""
        return self._group.failure

    def status(self) -> NodeStatus:
        """What the node knows now; also after it has stopped or failed."""
        owner, host = self._group.started(), self._host
        if host is None:
            return describe(owner, {}, {})
        return describe(
            owner, host.peer_errors(), host.silent_seconds(), host.certificate_seconds_left, host.revocation_error
        )

    def not_ready_reason(self) -> str:
        """Why the node should get no requests now; empty when it should."""
        if self._group.owner is None or self._host is None or self._stop is not None:
            return "not running"
        return not_ready_reason(self._group.owner, self._host.peer_errors())


async def _transfer_leadership(group: Group, target: NodeId | None, timeout: float | None) -> None:
    check_timeout(timeout)
    if target is not None:
        check_type("target", target, str)
    core = group.running().replica.core
    own_name = group.config.node_id
    if core.is_leader and target == own_name:
        return
    await group.request(
        NoneType,
        timeout,
        lambda inputs, waiter: inputs.requests.append((lambda: core.transfer_leadership(target), waiter)),
    )
    patience = timeout if timeout is not None else 2 * group.election_seconds_max
    try:
        left = await asyncio.wait_for(group.observations.leadership_left(core, own_name), patience)
    except TimeoutError:
        raise Unavailable(
            f"leadership was not taken over within {patience:.3f} s; it stays with this node, try again"
        ) from None
    if not left:
        raise Unavailable(
            f"leadership stays with {own_name}: {target or 'nobody'} did not take it over within an election timeout"
        )
    if target is not None and core.leader != target:
        raise Unavailable(f"{core.leader} leads now, and not {target}; ask it for the transfer")


async def hand_over(group: Group) -> None:
    """Send readers elsewhere, and as the leader name a successor to save an election."""
    group.started().gate.stop()
    core = group.started().replica.core
    if not core.is_leader or len(core.membership.all_voters) < 2:
        return
    patience = group.cluster.election_timeout_ticks_min * group.cluster.tick_ms / 1000
    try:
        await _transfer_leadership(group, None, patience)
    except ReplogError:
        return  # nobody could take it: the others elect one when this node is gone


async def _change_membership(
    group: Group, changes: Sequence[MembershipChange], force: bool, timeout: float | None
) -> EntryId:
    check_timeout(timeout)
    check_sequence("changes", changes, "membership changes")
    changes = tuple(changes)  # the caller may change its list while this waits
    core = group.running().replica.core
    for change in changes:
        check_change(change, core.membership.members)
    if (
        core.is_leader
        and len(core.membership.all_voters) > 1
        and _moves(changes, core.membership, group.config.node_id)
    ):
        # The others would answer at the new address, where this node may not listen yet.
        await _transfer_leadership(group, None, timeout)
        raise group.running().replica.not_leader()
    clock = asyncio.get_running_loop().time
    deadline = clock() + (timeout if timeout is not None else 2 * group.election_seconds_max)
    pause = group.cluster.tick_ms / 1000
    while True:
        changed = group.request(
            EntryId,
            None,
            lambda inputs, waiter: inputs.changes.append(
                (lambda: core.change_membership(changes, force=force), waiter)
            ),
        )
        try:
            return await (changed if timeout is None else within(max(pause, deadline - clock()), changed))
        except (MembershipChangePending, Busy):
            if clock() + pause >= deadline:
                raise
        await asyncio.sleep(pause)


def _moves(changes: Sequence[MembershipChange], membership: Membership, node: NodeId) -> bool:
    """Whether `node` is to have another address."""
    member = membership.members.get(node)
    return member is not None and any(
        change.node == node and not isinstance(change, RemoveNode) and change.address not in (None, "", member.address)
        for change in changes
    )
