"""Commands and snapshots cross a slow link once, and cause no election."""

import asyncio
from contextlib import asynccontextmanager
from itertools import permutations
from random import Random

import pytest

from replog import BytesSnapshot, StateMachine
from replog.config import MIB
from replog.testing.shell import VirtualCluster
from tests.simulation.disks.support import until, virtual, whole

pytestmark = [pytest.mark.long]

SLOW = {"bytes_per_second": 250_000}
FAR = {"bytes_per_second": 2_500_000, "latency_seconds": 0.04}
COMPACTING = {"trailing_entries": 0, "trailing_bytes": 0, "snapshots_retained": 1}
NOISE = Random(1).randbytes(4 * MIB)
TEXT = b"".join(b'{"order": %d, "state": "shipped"}' % number for number in range(120_000))


class Blob(StateMachine):
    value = b""

    def apply(self, entry):
        self.value += entry.payload
        return b"ok"

    def snapshot(self):
        return BytesSnapshot(self.value)

    def restore(self, source):
        self.value = source.read()


@asynccontextmanager
async def running(**settings):
    async with VirtualCluster(Blob, cluster_options={"entry_bytes_max": 8 * MIB}, node_options=settings) as cluster:
        await whole(cluster)
        await asyncio.sleep(1)
        yield cluster


def shape(cluster, link):
    for ends in permutations(cluster.names, 2):
        cluster.network.link(*ends).change(**link)


def bytes_sent(node):
    return node._endpoints.transport.counters.bytes_sent


@pytest.mark.parametrize("link", [SLOW, FAR], ids=["slow", "far"])
@virtual
async def test_a_command_of_the_largest_size_is_sent_once(link):
    async with running() as cluster:
        leader = cluster.nodes[await cluster.leader()]
        term = leader.term
        shape(cluster, link)
        assert await leader.propose(bytes(8 * MIB), timeout=45) == b"ok"
        await whole(cluster)
        assert leader.term == term
        assert bytes_sent(leader) < 2 * 8 * MIB * 1.05


async def catch_up(data, link, *, by_snapshot, **settings):
    """The bytes that a follower is sent for each byte of `data`. The leader depends on its vote."""
    async with running(**COMPACTING, **settings) as cluster:
        name, late, other = await whole(cluster)
        leader, term = cluster.nodes[name], cluster.nodes[name].term
        cluster.kill(late)
        await asyncio.sleep(0.1)
        await leader.propose(data)
        await leader.propose(b".")
        if by_snapshot:
            await leader.take_snapshot()
        shape(cluster, link)
        before = bytes_sent(leader)
        await cluster.start(late)
        await until(lambda: cluster.nodes[late].status().leader)
        cluster.kill(other)
        await until(lambda: cluster.nodes[late].state_machine.value == data + b".", "it has caught up", seconds=25)
        assert (leader.is_leader, leader.term) == (True, term)
        assert bool(cluster.nodes[late].status().snapshot_index) == by_snapshot
        return (bytes_sent(leader) - before) / len(data)


@pytest.mark.parametrize("by_snapshot", [False, True], ids=["log", "snapshot"])
@pytest.mark.parametrize("link", [SLOW, FAR], ids=["slow", "far"])
@virtual
async def test_a_follower_is_sent_what_it_has_missed_once(link, by_snapshot):
    assert await catch_up(NOISE, link, by_snapshot=by_snapshot) < 1.05


@virtual
async def test_a_snapshot_is_compressed_in_transit():
    assert await catch_up(TEXT, SLOW, by_snapshot=True, snapshot_chunks_in_flight=2) < 0.2


@pytest.mark.parametrize("fault", ["power", "partition"])
@virtual
async def test_a_leader_that_is_lost_in_the_middle_of_a_message_is_replaced(fault):
    async with running() as cluster:
        name = await cluster.leader()
        shape(cluster, SLOW)
        cluster.nodes[name].submit(NOISE).cancel()
        await asyncio.sleep(3)
        cluster.kill(name, power=True) if fault == "power" else cluster.cut(name)
        await asyncio.sleep(2.5)
        assert cluster.leaders() not in ([], [name])
        assert name not in cluster.leaders()
        shape(cluster, {"bytes_per_second": None, "cut": False})
        await asyncio.sleep(5)
