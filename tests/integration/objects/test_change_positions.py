"""`changes` skips nothing silently, gives whatever the cluster still has, and outlasts outages."""

from __future__ import annotations

import asyncio

import pytest

from replog.errors import ClientClosed, HistoryCompacted, IndexUnknown, Unavailable
from replog.objects import Counter
from replog.replica.sessions import ranges
from replog.testing.shell import VirtualCluster, run
from replog.types import LogIndex
from tests.simulation.disks.support import Pairs, until, virtual
from tests.unit.objects.samples import Accounts, Payment


async def take(changes, count):
    return [await anext(changes) for _ in range(count)]


async def write(node, count):
    await node.propose_many([b"k=%d" % number for number in range(count)])


@pytest.mark.parametrize("is_embedded", [True, False])
def test_a_saved_position_resumes_in_its_own_cluster_and_in_no_other(is_embedded):
    async def consume(count, since):
        async with VirtualCluster(Pairs, count=1) as cluster, cluster.client() as client:
            await write(client, count)
            reader = cluster.nodes["n1"] if is_embedded else client
            changes = await take(reader.changes(since=since), 3)
            assert await take(reader.changes(since=f"{changes[0].position}\n"), 2) == changes[1:]
            assert await take(reader.changes(since=changes[0].index), 2) == changes[1:]
            with pytest.raises(TypeError, match="the `position` of a change"):
                reader.changes(since="latest")
            return changes[-1].position

    saved = run(consume(5, 0), seed=1)

    with pytest.raises(IndexUnknown, match="another history"):
        run(consume(50, saved), seed=2)


@pytest.mark.parametrize("is_embedded", [True, False])
def test_an_index_resumes_only_while_it_knows_its_cluster(is_embedded):
    async def consume(count, since):
        async with VirtualCluster(lambda: [Counter()], count=1) as cluster, cluster.client() as client:
            reader, counter = cluster.nodes["n1"] if is_embedded else client, Counter()
            await reader.call(counter.inc)
            _, index = await reader.read_with_index(counter.get)
            for _ in range(count):
                await reader.call(counter.inc)
            with pytest.raises(TypeError, match="save `position`"):
                reader.changes(counter, since=int(index))
            assert len(await take(reader.changes(counter, since=since or index), count)) == count
            return index

    index = run(consume(3, None), seed=1)

    for saved in (index, index.position):
        with pytest.raises(IndexUnknown, match="another history"):
            run(consume(20, saved), seed=2)


@pytest.mark.long
@virtual
async def test_a_node_that_has_caught_up_by_snapshot_serves_what_another_member_has():
    options = {"trailing_entries": 1, "segment_bytes_max": 4096, "cache_bytes": 1}
    async with VirtualCluster(Pairs, node_options=options) as cluster:
        leader = await cluster.leader()
        keeper, late = (name for name in cluster.names if name != leader)
        await cluster.stop(late)
        for _ in range(10):
            await write(cluster.nodes[leader], 100)
        await cluster.nodes[leader].take_snapshot()
        await asyncio.sleep(5)
        await cluster.start(late)
        await until(lambda: cluster.nodes[late].status().first_index > 500, "it has the snapshot")
        expected = await take(cluster.nodes[keeper].changes(since=0), 1000)

        assert await take(cluster.nodes[late].changes(since=0), 1000) == expected
        async with cluster.client([cluster.addresses[late]]) as client:
            assert await take(client.changes(since=0), 1000) == expected

        for _ in range(2):  # the log is kept back to the previous snapshot
            await write(cluster.nodes[keeper], 100)
            await cluster.nodes[keeper].read_barrier()
            await cluster.nodes[keeper].take_snapshot()
        await asyncio.sleep(1)
        with pytest.raises(HistoryCompacted) as raised:
            await take(cluster.nodes[late].changes(since=LogIndex(1)), 1)
        assert raised.value.oldest == min(node.status().first_index for node in cluster.nodes.values()) - 1


def test_a_retained_log_stays_readable_after_many_failed_commands(monkeypatch):
    monkeypatch.setattr(ranges, "RANGES_MAX", 4)

    async def main():
        async with VirtualCluster(lambda: [Accounts()], count=1) as cluster:
            node, accounts = cluster.nodes["n1"], Accounts()
            for _ in range(10):
                await node.call(accounts.pay, "ann", Payment(3))
                with pytest.raises(KeyError):
                    await node.call(accounts.move, "carl", "bob")
            await asyncio.sleep(1)

            assert {each.name for each in await take(node.changes(since=0), 10)} == {"Accounts.pay"}

    run(main(), seed=1)


@pytest.mark.long
@virtual
async def test_a_stream_outlasts_an_outage_until_its_client_is_closed(caplog):
    async with VirtualCluster(Pairs, count=1) as cluster:
        async with cluster.client(timeout=2) as client:
            patient = client.changes(since=0)
            impatient = client.changes(since=0, reconnect=False)
            waiting, plain = (asyncio.create_task(anext(each)) for each in (patient, impatient))
            cluster.kill("n1")
            late = asyncio.create_task(anext(client.changes()))
            await asyncio.sleep(60)
            await cluster.start("n1")
            await asyncio.sleep(3)
            await write(cluster.nodes["n1"], 1)

            assert (await waiting).command == (await late).command == b"k=0"
            assert isinstance(plain.exception(), Unavailable)
            waiting = asyncio.create_task(anext(patient))
            await asyncio.sleep(1)

        with pytest.raises(ClientClosed):
            await waiting
        assert caplog.text.count("a stream of changes waits") == 2
