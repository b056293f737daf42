"""Every handover prefers a higher `leader_priority`, among the voters that can lead promptly."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from replog.config import MIB
from replog.errors import MembershipChangePending, MembershipRefused, OutcomeUnknown
from replog.raft import AddLearner, RemoveNode
from replog.raft.rules import reconfiguration
from tests.simulation.disks.support import until, virtual, whole
from tests.simulation.disks.test_full_memory import limited


@asynccontextmanager
async def one_small_node(monkeypatch):
    """The leader, a voter of priority 0, and a later name that has the leader's priority of 10."""
    cluster, heaps = limited(monkeypatch)
    async with cluster:
        leader, *followers = await whole(cluster)
        small, large = sorted(followers)
        for name in (leader, large):
            node = cluster.nodes[name]
            node._group.owner.replica.reconfigure(replace(node.config, leader_priority=10))
        await asyncio.sleep(0.1)
        yield cluster, heaps, leader, small, large


async def next_leader(cluster, former):
    await until(lambda: set(cluster.leaders()) - {former}, "another node leads")
    (leader,) = set(cluster.leaders()) - {former}
    return leader


@pytest.mark.parametrize("cause", ["stop", "transfer", "removal", "low memory", "power failure", "crash"])
@virtual
async def test_the_voter_with_the_higher_priority_succeeds(monkeypatch, cause):
    async with one_small_node(monkeypatch) as (cluster, heaps, leader, _, large):
        term = cluster.nodes[leader].term
        if cause == "stop":
            await cluster.stop(leader)
        elif cause == "transfer":
            await cluster.nodes[leader].transfer_leadership()
        elif cause == "removal":
            await cluster.nodes[leader].change_membership([RemoveNode(node=leader)])
        elif cause == "low memory":
            heaps[leader].size_bytes = MIB
        else:
            cluster.kill(leader, power=cause == "power failure")

        assert (await next_leader(cluster, leader), cluster.nodes[large].term) == (large, term + 1)


@pytest.mark.parametrize("obstacle", ["stopped", "silent", "behind", "low memory"])
@virtual
async def test_a_priority_does_not_count_while_its_voter_cannot_take_over(monkeypatch, obstacle):
    async with one_small_node(monkeypatch) as (cluster, heaps, leader, small, large):
        if obstacle == "stopped":
            await cluster.stop(large)
            await asyncio.sleep(0.05)
        elif obstacle == "silent":
            cluster.cut(large)
            await asyncio.sleep(0.5)
        elif obstacle == "behind":
            cluster.nodes[large]._group.owner.replica.rollout.is_draining = True  # it drops appends
            await cluster.nodes[leader].propose(b"k=1")
            await asyncio.sleep(0.6)
        else:
            heaps[large].size_bytes = MIB
            await until(lambda: cluster.nodes[leader].status().stuck_voters, "the leader knows")

        await cluster.nodes[leader].transfer_leadership()

        assert cluster.leaders() == [small]


@virtual
async def test_a_stuck_voter_is_the_last_choice_and_no_removal_relies_on_it(monkeypatch):
    cluster, heaps = limited(monkeypatch)
    async with cluster:
        leader, *followers = await whole(cluster)
        stuck, healthy = sorted(followers)
        heaps[stuck].size_bytes = MIB
        await until(lambda: cluster.nodes[leader].status().stuck_voters, "the leader knows")
        await asyncio.sleep(0.05)

        with pytest.raises(MembershipRefused, match=f"would stop writes.* needs {stuck}, which cannot take"):
            await cluster.nodes[leader].change_membership([RemoveNode(node=healthy)])
        await cluster.nodes[leader].transfer_leadership()

        assert cluster.leaders() == [healthy]
        await asyncio.sleep(0.5)
        await cluster.nodes[healthy].change_membership([RemoveNode(node=stuck)])


async def remove_beside_a_lagging_voter(monkeypatch):
    cluster, _ = limited(monkeypatch)
    async with cluster:
        leader, lagging, healthy = map(cluster.nodes.get, await whole(cluster))
        rollout = lagging._group.owner.replica.rollout
        rollout.is_draining = True  # it drops appends
        await leader.propose(b"k=1")
        await until(lambda: leader.status().stuck_voters, "the leader knows")
        await asyncio.sleep(0.05)
        removal = [RemoveNode(node=healthy.config.node_id)]

        with pytest.raises(MembershipChangePending, match=f"needs {lagging.config.node_id}, which lags"):
            await leader.change_membership(removal, timeout=5)
        waiting = asyncio.create_task(leader.change_membership(removal, timeout=60))
        await asyncio.sleep(20)
        assert (await leader.propose(b"k=2", timeout=1), waiting.done()) == (b"ok", False)

        rollout.is_draining = False
        await waiting
        assert len(leader.status().membership.voters) == 2


@pytest.mark.long
@virtual
async def test_a_removal_waits_for_a_voter_that_only_lags_while_writes_continue(monkeypatch):
    await remove_beside_a_lagging_voter(monkeypatch)


@pytest.mark.long
@virtual
async def test_a_removal_that_does_not_wait_for_a_lagging_voter_is_detected(monkeypatch):
    monkeypatch.setattr(reconfiguration, "check_stuck_voters", lambda *_: None)

    with pytest.raises(OutcomeUnknown):
        await remove_beside_a_lagging_voter(monkeypatch)


@virtual
async def test_a_cluster_whose_voters_are_all_stuck_can_still_be_changed(monkeypatch):
    cluster, heaps = limited(monkeypatch)
    async with cluster:
        leader, follower, _ = await whole(cluster)
        for heap in heaps.values():
            heap.size_bytes = MIB
        await until(lambda: len(cluster.nodes[leader].status().stuck_voters) == 3, "the leader knows")
        await asyncio.sleep(0.05)

        await cluster.nodes[leader].change_membership([AddLearner(node="n4", address="n4:7000")])
        await cluster.nodes[leader].change_membership([RemoveNode(node=follower)])
