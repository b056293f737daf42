"""The native client of the key-value store: watches, leases and locks on real nodes."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import pytest

from replog.client.client import ReplogClient
from replog.errors import ClientClosed, CommandFailed, DeadlineExceeded, LeaseLost, QueryFailed
from replog.kv.client import KeyValueClient
from replog.kv.commands import TO_THE_END, Answer, CasResult, Delete, Put, Range, end_of
from replog.kv.lock import KeyValueLock
from replog.kv.store import KeyValueStore
from replog.rpc.etcd import api_pb2 as pb
from replog.testing import virtual_time
from replog.testing.shell import VirtualCluster, run
from replog.types import CommandError
from tests.integration.cluster_of_nodes import NodeCluster
from tests.integration.etcd.etcd_caller import EtcdCaller, etcd_nodes

pytestmark = pytest.mark.slow


@asynccontextmanager
async def store_of(size: int = 1) -> AsyncIterator[tuple[KeyValueClient, EtcdCaller, NodeCluster]]:
    async with etcd_nodes(size) as (cluster, caller):
        addresses = [f"127.0.0.1:{port}" for port in cluster.ports]
        async with KeyValueClient(ReplogClient(addresses, cluster_id=cluster.cluster.cluster_id)) as client:
            yield client, caller(0), cluster


async def test_both_apis_see_one_store() -> None:
    async with store_of() as (client, etcd, _):
        assert await client.put(b"k", b"1") == 2
        assert (await etcd.put(b"k", b"2")).header.revision == 3

        found = await client.get(b"k")

        assert found is not None
        assert (found.value, found.revision, found.created, found.version) == (b"2", 3, 2, 2)
        assert await client.get_value(b"k") == b"2"
        assert await client.get_value(b"nobody") is None
        assert await client.compare_and_set(b"k", b"3", b"1") == CasResult(False, 3)
        assert await client.compare_and_set(b"k", b"3", 3) == CasResult(True, 4)
        assert await client.compare_and_set(b"new", b"", None) == CasResult(True, 5)
        assert await client.delete(b"new") == 6
        assert await client.delete(b"new") == 0


@pytest.mark.long
async def test_a_watch_misses_nothing_while_leaders_change() -> None:
    async with store_of(3) as (client, _, cluster):
        seen: list[tuple[int, bytes]] = []

        async def follow() -> None:
            async for item in client.watch(b"w/", end_of(b"w/"), since=2):
                seen.append((item.revision, item.value))
                if item.value == b"last":
                    return

        watching = asyncio.create_task(follow())
        for number in range(10):
            await client.put(b"w/%d" % number, b"%d" % number)
            await client.put(b"other", b"")
        await (await cluster.leader()).stop()
        await client.put(b"w/0", b"last")
        async with asyncio.timeout(20):
            await watching

        assert seen == [*((2 + 2 * number, b"%d" % number) for number in range(10)), (22, b"last")]


async def test_the_status_comes_from_the_first_node_that_answers() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        others = ["127.0.0.1:1", f"127.0.0.1:{silent.getsockname()[1]}"]
        async with (
            etcd_nodes() as (cluster, _),
            ReplogClient([*others, f"127.0.0.1:{cluster.ports[0]}"], timeout=3.0) as client,
        ):
            assert (await client.status())["node_id"] == cluster.names[0]


@pytest.mark.long
def test_a_watch_that_is_up_to_date_loses_nothing_to_a_compaction() -> None:
    async def main() -> None:
        keys = [b"%05d" % number for number in range(10_000)]
        async with VirtualCluster(KeyValueStore) as cluster, KeyValueClient(cluster.client()) as client:
            await client.put_many([(key, b"") for key in keys])
            watching = asyncio.create_task(_deletions(client, len(keys)))
            await cluster.advance(5.0)

            await client.execute(Delete(b"\0", TO_THE_END))
            await client.compact(await client.put(b"later", b""))

            assert await watching == keys

    async def _deletions(client: KeyValueClient, count: int) -> list[bytes]:
        watch = client.watch(b"\0", TO_THE_END)
        return [(await anext(watch)).key for _ in range(count)]

    run(main(), seed=1)


def test_the_store_keeps_as_much_history_as_a_client_says() -> None:
    async def main() -> None:
        async with VirtualCluster(KeyValueStore) as cluster, KeyValueClient(cluster.client()) as client:
            await client.keep_history(revisions=4)
            for _ in range(8):
                newest = await client.put(b"k", b"")
                await cluster.advance(0.2)

            assert (await anext(client.watch(b"k", since=newest - 2))).revision == newest - 2
            with pytest.raises(QueryFailed, match="revision 2 is forgotten"):
                await anext(client.watch(b"k", since=2))

    run(main(), seed=1)


async def test_a_watch_from_a_forgotten_revision_says_so() -> None:
    async with store_of() as (client, _, _cluster):
        for _ in range(3):
            await client.put(b"k", b"")
        await client.compact(4)

        with pytest.raises(QueryFailed, match="revision 2 is forgotten; the oldest one that is known is 4"):
            await anext(client.watch(b"k", since=2))


async def test_leases_are_refused_by_name_once_they_have_ended() -> None:
    async with store_of() as (client, _, _cluster):
        lease = await client.grant(60)
        await client.put(b"held", b"", lease=lease)

        assert await client.renew(lease)
        await client.revoke(lease)

        assert await client.get(b"held") is None
        assert not await client.renew(lease)
        with pytest.raises(CommandFailed, match="LeaseUnknown"):
            await client.execute(Put(b"held", b"", lease))


async def test_a_lock_goes_from_an_etcd_client_to_a_native_one_and_its_token_grows() -> None:
    async with store_of() as (client, etcd, _):
        held = await etcd.call("v3lockpb.Lock/Lock", pb.LockRequest(name=b"l"), pb.LockResponse)
        tokens: list[int] = []

        async def work() -> None:
            async with KeyValueLock(client, b"l") as lock:
                tokens.append(lock.token)

        waiting = [asyncio.create_task(work()) for _ in range(2)]
        await asyncio.sleep(0.1)
        assert tokens == []
        await etcd.call("v3lockpb.Lock/Unlock", pb.UnlockRequest(key=held.key), pb.UnlockResponse)
        async with asyncio.timeout(10):
            await asyncio.gather(*waiting)

        assert held.header.revision < tokens[0] < tokens[1]
        assert await client.get(held.key) is None


async def test_the_holder_of_a_lock_is_stopped_when_it_is_lost() -> None:
    async def hold(client: KeyValueClient) -> None:
        async with KeyValueLock(client, b"l", ttl=1) as lock:
            await client.revoke(int(lock.key.rpartition(b"/")[2], 16))
            await asyncio.sleep(10)

    async with store_of() as (client, _, _cluster):
        with pytest.raises(LeaseLost, match="the lock b'l' could not be renewed in time"):
            await hold(client)


@virtual_time
async def test_the_holder_of_a_lock_is_stopped_when_another_client_deletes_its_key() -> None:
    async def hold(client: KeyValueClient) -> None:
        async with KeyValueLock(client, b"l", ttl=9) as lock:
            await client.delete(lock.key)
            await asyncio.sleep(4)

    async with VirtualCluster(KeyValueStore) as cluster, KeyValueClient(cluster.client()) as client:
        with pytest.raises(LeaseLost):
            await hold(client)


@pytest.mark.long
@virtual_time
async def test_a_lock_is_kept_while_slow_renewals_come_in_time() -> None:
    class Slow(KeyValueClient):
        async def renew(self, lease: int, *, timeout: float | None = None) -> bool:
            await asyncio.sleep(delay := delays.pop() if delays else 0.01)
            if timeout is not None and timeout < delay:
                raise DeadlineExceeded("too late")
            return await super().renew(lease, timeout=timeout)

        async def range(self, wanted: Range, **more: Any) -> Answer:
            await asyncio.sleep(0.4)
            return await super().range(wanted, **more)

    delays = [1.35]
    async with VirtualCluster(KeyValueStore) as cluster, Slow(cluster.client()) as client:
        await client.put(b"there is a leader", b"")
        async with KeyValueLock(client, b"l", ttl=3) as lock:
            await asyncio.sleep(10)

    assert not lock.is_lost


@virtual_time
async def test_a_client_that_has_lost_the_place_in_the_queue_does_not_get_the_lock() -> None:
    async with VirtualCluster(KeyValueStore) as cluster, KeyValueClient(cluster.client()) as client:
        second = KeyValueLock(client, b"l")
        async with KeyValueLock(client, b"l"):
            waiting = asyncio.create_task(second.__aenter__())
            await cluster.advance(1.0)
            await client.delete(second.key)

        with pytest.raises(LeaseLost):
            await waiting


@virtual_time
async def test_a_lock_that_was_lost_can_be_used_again() -> None:
    async with VirtualCluster(KeyValueStore) as cluster, KeyValueClient(cluster.client()) as client:
        lock = KeyValueLock(client, b"l", ttl=1)
        with suppress(LeaseLost):
            async with lock:
                await client.revoke(int(lock.key.rpartition(b"/")[2], 16))
                await asyncio.Event().wait()

        async with lock:
            assert await client.get(lock.key)


@virtual_time
async def test_a_watch_leaves_a_node_that_is_cut_off_from_its_peers() -> None:
    async with VirtualCluster(KeyValueStore) as cluster, KeyValueClient(cluster.client()) as client:
        await client.put(b"k", b"old")  # so it talks to the leader
        watching = asyncio.ensure_future(anext(client.watch(b"k")))
        await cluster.advance(1.0)
        leader = await cluster.leader()

        cluster.network.part([leader], [node for node in cluster.nodes if node != leader])
        await cluster.advance(5.0)
        async with KeyValueClient(cluster.client()) as other:
            await other.put(b"k", b"new")

        assert (await asyncio.wait_for(watching, 30)).value == b"new"
        cluster.heal()


@virtual_time
async def test_a_watch_ends_when_its_client_is_closed() -> None:
    async with VirtualCluster(KeyValueStore) as cluster:
        async with KeyValueClient(cluster.client()) as client:
            watching = asyncio.ensure_future(anext(client.watch(b"k", since=1)))
            await cluster.advance(1.0)

        with pytest.raises(ClientClosed):
            await asyncio.wait_for(watching, 5)


@virtual_time
async def test_put_many_raises_what_the_store_refused() -> None:
    class ReadOnly(KeyValueStore):
        def apply_batch(self, first_index: int, term: int, time: int, payloads: Any) -> list[bytes | CommandError]:
            return [CommandError("ReadOnly", "no writes")] * len(payloads)

    async with VirtualCluster(ReadOnly) as cluster, KeyValueClient(cluster.client()) as client:
        with pytest.raises(CommandFailed, match="no writes"):
            await client.put_many([(b"k", b"v")])


@virtual_time
async def test_a_subclass_may_override_execute():
    seen = []

    class Logging(KeyValueClient):
        async def execute(self, command, *, timeout=None):
            seen.append(type(command).__name__)
            return await super().execute(command, timeout=timeout)

    async with VirtualCluster(KeyValueStore, count=1) as cluster, Logging(cluster.client()) as client:
        lease = await client.grant(5)
        await client.put(b"k", b"v", lease=lease)
        await client.delete(b"k")

    assert seen == ["Grant", "Put", "Delete"]
