"""A snapshot transfer that keeps failing backs off, and succeeds once its cause is gone."""

import asyncio

import pytest

from replog.errors import DiskFull, SnapshotCorrupt
from replog.testing.shell import run
from tests.machinery.mutants.planting import Edit, edited
from tests.simulation.disks.support import cluster_of, until, whole


def refuse_chunks(node, fail):
    storage = node._group.owner.replica.storage
    storage.receive_chunk = lambda *_, **__: fail(DiskFull("the disk is full"))
    return lambda: delattr(storage, "receive_chunk")


def refuse_to_restore(node, fail):
    node.state_machine.restore = lambda _: fail(SnapshotCorrupt("this is another application's snapshot"))
    return lambda: delattr(node.state_machine, "restore")


async def lags(cluster, leader, follower):
    await cluster.stop(follower)
    for number in range(40):
        await cluster.nodes[leader].propose(b"key=%500d" % number)
        await asyncio.sleep(0.02)
    cluster.cut(follower)  # or the transfer might end before the fault is in place
    await cluster.start(follower)


async def diverges(cluster, leader, follower):
    cluster.nodes[follower].state_machine._errors[follower] = ValueError("only here")
    await cluster.nodes[leader].propose(b"key=39")


async def a_follower_cannot_use_the_snapshot(need, fault):
    failures = []

    def fail(error):
        failures.append(error)
        raise error

    async with cluster_of(
        snapshot_entries=5, trailing_entries=0, trailing_bytes=0, snapshots_retained=1, segment_bytes_max=4096
    ) as cluster:
        leader, follower, _ = await whole(cluster)
        await need(cluster, leader, follower)
        clear_fault = fault(cluster.nodes[follower], fail)
        cluster.heal()
        await until(lambda: failures, "a transfer fails", 5)
        await asyncio.sleep(10)
        assert 3 <= len(failures) <= 12
        clear_fault()
        await until(
            lambda: cluster.nodes[follower].state_machine.pairs.get("key", "").strip() == "39", "it catches up", 90
        )
        await whole(cluster)


@pytest.mark.long
@pytest.mark.parametrize("need", [lags, diverges])
@pytest.mark.parametrize("fault", [refuse_chunks, refuse_to_restore])
def test_a_failing_transfer_backs_off(need, fault):
    run(a_follower_cannot_use_the_snapshot(need, fault), seed=1)


@pytest.mark.long
@pytest.mark.parametrize("fault", [refuse_chunks, refuse_to_restore])
def test_the_scenario_notices_a_missing_backoff(fault):
    edit = Edit("replog.replica.snapshots.backoff", "Backoff.is_over", "now_ticks >= self._ends_tick", "True")
    with edited(edit), pytest.raises(AssertionError):
        run(a_follower_cannot_use_the_snapshot(diverges, fault), seed=1)
