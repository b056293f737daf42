"""A state that was built late never replaces the one that has acknowledged those commands."""

from __future__ import annotations

import asyncio
import shutil

from tests.simulation.audit.support import SHORT_LOG, Counters, as_object, as_sqlite, doubles_seven, same
from tests.simulation.disks.support import virtual


async def continue_without_the_leader(cluster, rule):
    """Only the leader has applied the last command, and it is down. Its total is 8."""
    await asyncio.sleep(3)
    leader = await cluster.leader()
    followers = sorted(cluster.nodes.keys() - {leader})
    await cluster.add(1)
    await asyncio.sleep(1)
    await cluster.add(7)
    cluster.kill_all()
    assert not await cluster.deploy(rule, *followers)
    return leader, followers


async def compact(cluster):
    for _ in range(3):
        await asyncio.gather(*(cluster.add(0) for _ in range(150)))
    for node in cluster.nodes.values():
        await node.read_barrier()
        await node.take_snapshot()


@virtual
async def test_a_leader_that_is_late_itself_keeps_what_it_has_acknowledged():
    async with Counters(as_object) as cluster:
        _, pair = await continue_without_the_leader(cluster, same)
        await cluster.add(5)
        leader = await cluster.leader()
        (follower,) = set(pair) - {leader}
        cluster.kill(follower)
        await cluster.stop(leader)

        await cluster.deploy(lambda amount: 50 if amount == 5 else amount)

        assert [cluster.direct_total(name) for name in cluster.names] == [13, 13, 13]
        assert not cluster.nodes[leader].status().disputed_since


@virtual
async def test_a_copy_of_a_late_state_is_no_source_for_the_node_with_the_record():
    cluster = Counters(as_object, 4, **SHORT_LOG)
    cluster.joiners = {"n4"}
    await cluster.start("n1", "n2", "n3")
    leader, _ = await continue_without_the_leader(cluster, doubles_seven)
    await compact(cluster)
    await cluster.join("n4")
    await asyncio.sleep(5)

    assert cluster.direct_total("n4") == 15
    assert cluster.nodes["n4"]._group.owner.replica.state.trust.verification.late_from
    assert await cluster.deploy(doubles_seven, leader)
    cluster.kill_all()


@virtual
async def test_a_node_that_cannot_replay_refuses_the_snapshot_of_a_late_leader():
    async with Counters(as_object, **SHORT_LOG) as cluster:
        leader, _ = await continue_without_the_leader(cluster, doubles_seven)
        await compact(cluster)

        assert await cluster.deploy(doubles_seven, leader)

        cluster.kill_all()
        assert not await cluster.deploy(same, leader)
        assert cluster.direct_total(leader) == 8


@virtual
async def test_a_node_that_cannot_compare_takes_the_snapshot_of_a_late_leader_and_says_so(caplog):
    async with Counters(as_object, **SHORT_LOG) as cluster:
        leader, _ = await continue_without_the_leader(cluster, same)
        await compact(cluster)

        assert not await cluster.deploy(same, leader)

        assert await cluster.totals() == {8}
        replicas = {name: node._group.owner.replica for name, node in cluster.nodes.items()}
        assert caplog.text.count("could not be compared") == 1
        assert not cluster.nodes[leader].status().repair_counts  # they raise an alert
        assert not any(
            each.state.trust.verification.late_from or each.state.trust.verification.doubt for each in replicas.values()
        )


@virtual
async def test_a_node_that_has_lost_its_state_says_that_its_record_was_not_compared(caplog):
    async with Counters(as_sqlite, snapshot_entries=100, **SHORT_LOG) as cluster:
        await cluster.add(*[0] * 450)
        leader, _ = await continue_without_the_leader(cluster, same)
        await compact(cluster)
        shutil.rmtree(cluster.state_directory(leader))

        assert not await cluster.deploy(same, leader)

        assert await cluster.totals() == {8}
        assert "could not be compared" in caplog.text


@virtual
async def test_a_change_on_an_idle_node_does_not_pass_for_agreement():
    async with Counters(as_object) as cluster:
        leader, followers = await continue_without_the_leader(cluster, doubles_seven)
        assert not await cluster.deploy(same, leader)
        for total in (99, 15):
            cluster.tamper(followers[0], total)
            await asyncio.sleep(5)
        assert cluster.direct_total(leader) == 8
