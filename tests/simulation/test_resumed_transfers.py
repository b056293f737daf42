"""A snapshot transfer continues with its first sender after a change of leader."""

import asyncio
from contextlib import asynccontextmanager
from random import Random

import pytest

from replog.replica.snapshots.resumption import Resumption
from replog.replica.snapshots.transfer import SnapshotStreams
from replog.testing.shell import run
from tests.machinery.mutants.planting import edit, edited
from tests.simulation.disks.support import cluster_of, until, whole

STATE_BYTES, CHUNK_BYTES = 600_000, 10_000
LINK_BYTES_PER_SECOND = 15_000


def now():
    return asyncio.get_running_loop().time()


class Scene:
    def __init__(self, cluster, leader, other, receiver):
        self.cluster, self.leader, self.other, self.receiver = cluster, leader, other, receiver
        self.began = now()

    @property
    def chunks(self):
        return self.cluster.nodes[self.receiver]._group.owner.replica.state.snapshots.streams.chunks_received

    async def transfer(self):
        leader = await self.cluster.leader()
        await self.cluster.nodes[leader].transfer_leadership(min({self.leader, self.other} - {leader}))

    async def write_and_compact(self):
        for number in range(50):
            await self.cluster.nodes[self.other].propose(b"padding=%3000d" % number)
        await asyncio.sleep(0.2)
        for name in (self.leader, self.other):
            await self.cluster.nodes[name].take_snapshot()

    async def finish(self):
        """Return how many times the state was received, once all nodes have the same one."""
        await until(lambda: len(self.cluster.nodes[self.receiver].state_machine.pairs) > 100, "it is restored", 120)
        chunks, self.restored = self.chunks, now()
        if self.leader not in self.cluster.nodes:
            await self.cluster.start(self.leader)
        await whole(self.cluster)
        first, *others = (node.state_machine.pairs for node in self.cluster.nodes.values())
        assert others == [first] * len(others)
        return chunks * CHUNK_BYTES / STATE_BYTES


@asynccontextmanager
async def half_sent(count=3, **options):
    """A follower has half of the leader's snapshot, and the other nodes have a different one."""
    options = {"trailing_entries": 0, "trailing_bytes": 0, "segment_bytes_max": 65536} | options
    async with cluster_of(
        count=count, snapshot_chunk_bytes=CHUNK_BYTES, snapshot_chunks_in_flight=2, **options
    ) as cluster:
        leader, other, *_, receiver = await whole(cluster)
        await cluster.stop(receiver)
        for number in range(200):
            await cluster.nodes[leader].propose(b"%d=%s" % (number, Random(number).randbytes(1500).hex().encode()))
        for name, node in sorted(cluster.nodes.items(), key=lambda each: each[0] == leader):
            await node.propose(b"last=" + name.encode())
            await asyncio.sleep(0.2)
            await node.take_snapshot()
            cluster.network.link(name, receiver).change(bytes_per_second=LINK_BYTES_PER_SECOND)
        await cluster.start(receiver)
        scene = Scene(cluster, leader, other, receiver)
        await until(lambda: scene.chunks > STATE_BYTES / CHUNK_BYTES / 2, "half has arrived")
        scene.half_seconds = now() - scene.began
        yield scene


async def the_leader_hands_over(times=1):
    async with half_sent() as scene:
        for _ in range(times):
            await scene.transfer()
            await asyncio.sleep(2)
        assert await scene.finish() < 1.25, "the transfer has started over"
        assert scene.restored - scene.began < 2 * scene.half_seconds + 3 * times


async def the_sender_restarts():
    async with half_sent(count=5) as scene:
        await scene.transfer()
        await asyncio.sleep(3)
        await scene.cluster.restart(scene.leader)
        assert await scene.finish() < 1.7


async def the_nodes_compact_meanwhile():
    """The sender has deleted the file, and the new leader's own snapshot is later."""
    async with half_sent(snapshots_retained=1, trailing_entries=60, trailing_bytes=1 << 30) as scene:
        await scene.write_and_compact()
        await scene.transfer()
        await asyncio.sleep(2)
        await scene.write_and_compact()
        assert await scene.finish() < 1.25, "the transfer has started over"


async def the_new_leader_lacks_the_log():
    async with half_sent(snapshots_retained=1) as scene:
        await scene.write_and_compact()
        await scene.transfer()
        assert await scene.finish() < 1.75, "a useless snapshot was completed"


async def the_sender_dies():
    async with half_sent() as scene:
        scene.cluster.kill(scene.leader)
        killed = now()
        assert await scene.finish() < 1.75
        assert scene.restored - killed < 2.3 * scene.half_seconds, "a voter that writes need has waited"


async def the_sender_cannot_read():
    async with half_sent() as scene:
        await scene.cluster.nodes[scene.leader]._group.owner.snapshots._reading.acquire()
        scene.cluster.network.link(scene.other, scene.receiver).change(bytes_per_second=1e9)
        await scene.transfer()
        stuck = now()
        await until(lambda: scene.cluster.nodes[scene.receiver].state_machine.pairs, "it is restored")
        scene.cluster.nodes[scene.leader]._group.owner.snapshots._reading.release()
        assert now() - stuck < scene.half_seconds / 2, "a voter that writes need has waited"


@pytest.mark.long
@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.parametrize(
    "scenario",
    [
        the_leader_hands_over,
        lambda: the_leader_hands_over(times=4),
        the_sender_restarts,
        the_nodes_compact_meanwhile,
        the_new_leader_lacks_the_log,
        the_sender_dies,
        the_sender_cannot_read,
    ],
)
def test_the_follower_catches_up(scenario, seed):
    run(scenario(), seed=seed)


@pytest.mark.long
@pytest.mark.parametrize(
    ("scenario", "mutant"),
    [
        (the_leader_hands_over, edit(SnapshotStreams._may_be_resumed, "return", "return False and")),
        (the_nodes_compact_meanwhile, edit(SnapshotStreams._on_notice, "self._installing[target] =", "_ =")),
        (the_nodes_compact_meanwhile, edit(SnapshotStreams.resume, "paused is not None and", "False and")),
        (the_sender_dies, edit(Resumption._is_worth_waiting, "if partial.is_voter:", "if False:")),
        (the_sender_cannot_read, edit(Resumption._is_worth_waiting, "patience_ticks = min(", "_ = min(")),
    ],
)
def test_the_scenario_finds_its_mutant(scenario, mutant):
    with edited(mutant), pytest.raises(AssertionError):
        run(scenario(), seed=1)
