"""A node's first call waits until the cluster knows its commands, and no longer."""

import asyncio

import pytest

import replog
from replog.objects.machine import ObjectMachine
from tests.simulation.disks.support import cluster_of, virtual, whole, wipe


class Tally(replog.Replicated):
    def __init__(self) -> None:
        self.count = 0

    @replog.command
    def add(self) -> int:
        self.count += 1
        return self.count


def add(node):
    return asyncio.wait_for(node.call(node.state_machine.own_objects[0].add), 60)


@virtual
async def test_it_ends_when_the_node_fails():
    async with cluster_of(Tally) as cluster:
        cluster.disks["n1"].fail_syncs = 1
        with pytest.raises(replog.NodeStopped, match="has failed"):
            await add(cluster.nodes["n1"])


@pytest.mark.long
@virtual
async def test_it_proceeds_when_a_retried_restore_brings_the_announcement(monkeypatch):
    def fail_once(*_):
        monkeypatch.undo()
        raise MemoryError

    async with cluster_of(Tally, trailing_entries=0, snapshots_retained=1, segment_bytes_max=4096) as cluster:
        leader, victim, _ = await whole(cluster)
        for _ in range(200):
            await add(cluster.nodes[leader])
        for node in cluster.nodes.values():  # a follower that lags would need the snapshot too
            await node.read_barrier()
        await cluster.nodes[leader].take_snapshot()
        wipe(cluster, victim)
        monkeypatch.setattr(ObjectMachine, "restore", fail_once)
        await cluster.start(victim)
        await whole(cluster)

        assert [each.hook for each in cluster.nodes[victim].status().application_failures] == ["restore"]
        assert await add(cluster.nodes[victim]) == 201
