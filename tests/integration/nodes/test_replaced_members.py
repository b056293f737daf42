"""Members that are replaced, and members that have lost their disk."""

from __future__ import annotations

import asyncio

import pytest

from replog.errors import (
    Unavailable,
)
from replog.raft.rules.membership import AddLearner, RemoveNode
from tests.integration.cluster_of_nodes import nodes, until
from tests.integration.nodes.test_membership import (
    address_of,
    at_leader,
    join,
    machine,
    new_disk,
    wipe,
)


@pytest.mark.long
@pytest.mark.parametrize("who", ["a follower", "the leader"])
async def test_a_member_is_replaced_in_one_call(who: str) -> None:
    async with nodes() as cluster:
        leader = await cluster.leader()
        old = (leader if who == "the leader" else cluster.followers()[0]).config.node_id
        for number in range(30):
            await leader.propose(b"%d" % number)
        new = await join(cluster, "n4")

        await at_leader(cluster, "replace_member", old, "n4", address_of(new))

        leader = await cluster.leader(other_than=old)
        expected = tuple(sorted({"n1", "n2", "n3", "n4"} - {old}))
        assert leader.status().membership.voters == expected
        await until(lambda: cluster.nodes[old].status().removed)
        await until(lambda: machine(new).commands == machine(leader).commands)
        await at_leader(cluster, "replace_member", old, "n4", address_of(new))  # again: nothing to do


@pytest.mark.long
async def test_a_replacement_that_is_interrupted_at_any_point_goes_on_when_it_is_called_again() -> None:
    async with nodes(auto_promote=False) as cluster:
        leader = await cluster.leader()
        old = cluster.followers()[0].config.node_id
        await leader.propose(b"x")
        new = await join(cluster, "n4")
        interruptions = 0
        # The call is cancelled as soon as the membership is another one than before, then it is
        # made again.
        while old in leader.status().membership.nodes:
            before = leader.status().membership_index
            call = asyncio.ensure_future(leader.replace_member(old, "n4", address_of(new), timeout=20))
            while not call.done() and leader.status().membership_index == before:
                await asyncio.sleep(0)
            if call.cancel():
                interruptions += 1
            await asyncio.gather(call, return_exceptions=True)

        await leader.replace_member(old, "n4", timeout=20)
        assert interruptions >= 2
        assert leader.status().membership.voters == tuple(sorted({"n1", "n2", "n3", "n4"} - {old}))
        assert not leader.status().membership.is_joint


@pytest.mark.long
@pytest.mark.parametrize("knows_the_others", [True, False], ids=["with initial members", "joining"])
async def test_a_wiped_voter_is_refused_by_its_incarnation_and_taken_back_as_a_learner(knows_the_others: bool) -> None:
    async with nodes(auto_readmit=False) as cluster:
        leader = await cluster.leader()
        for number in range(40):
            await leader.propose(b"%d" % number)
        name = cluster.followers()[0].config.node_id
        recorded = leader.status().membership.members[name].incarnation

        wiped = await wipe(cluster, name, knows_the_others=knows_the_others)
        shown = wiped.status().incarnation
        await until(lambda: leader.status().incarnations_seen[name] == shown)
        await until(lambda: "incarnation" in leader.status().peer_errors.get(name, ""))
        assert str(shown) in leader.status().peer_errors[name]
        assert str(recorded) in leader.status().peer_errors[name]
        if knows_the_others:
            await until(lambda: "incarnation" in wiped.not_ready_reason())
        assert wiped.status().last_index == 0, "refused, it gets nothing"

        await leader.readmit_member(name, timeout=20)

        status = leader.status()
        assert status.membership.voters == ("n1", "n2", "n3")
        assert status.membership.members[name].incarnation == shown
        await until(lambda: machine(wiped).commands == machine(leader).commands)
        await until(lambda: not wiped.not_ready_reason())
        await leader.readmit_member(name, timeout=20)  # again: nothing to do


@pytest.mark.long
async def test_a_readmission_waits_for_the_node_itself_and_does_not_take_its_last_run_for_it() -> None:
    """Answered at once, while the leader knew only the handshake of the run before, it let an
    operator wipe the next node: two wiped nodes made a new cluster.
    """
    async with nodes(auto_readmit=False) as cluster:
        leader = await cluster.leader()
        name = cluster.followers()[0].config.node_id
        await cluster.nodes.pop(name).stop()

        with pytest.raises(Unavailable, match=f"{name} has not answered since this call"):
            await leader.readmit_member(name, timeout=2)
        readmission = asyncio.ensure_future(leader.readmit_member(name, timeout=20))
        cluster.disks[name] = new_disk()
        wiped = await cluster.start(name)
        await readmission

        member = leader.status().membership.members[name]
        assert member.incarnation == wiped.status().incarnation
        assert name in leader.status().membership.voters


async def test_a_wiped_voter_may_also_be_removed_and_added_under_its_name() -> None:
    async with nodes(auto_readmit=False) as cluster:
        leader = await cluster.leader()
        name = cluster.followers()[0].config.node_id
        wiped = await wipe(cluster, name, knows_the_others=False)

        await leader.change_membership([RemoveNode(node=name)], timeout=10)
        await leader.change_membership([AddLearner(node=name, address=address_of(wiped))], timeout=10)

        await until(lambda: leader.status().membership.voters == ("n1", "n2", "n3"))
        await until(lambda: not wiped.status().removed and not wiped.not_ready_reason())
        assert (await wiped.propose(b"back", timeout=5)).endswith(b"back")
