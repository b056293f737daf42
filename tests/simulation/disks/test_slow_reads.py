"""No request keeps the event loop for long while the disk engine reads from a slow disk."""

import asyncio
import io
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import count
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from replog.kv import DiskKeyValueStore
from replog.kv.client import KeyValueClient
from replog.kv.commands import (
    Compare,
    Delete,
    Field,
    Grant,
    Order,
    Put,
    Range,
    Relation,
    encode_command,
    encode_get,
    encode_put,
)
from replog.kv.disk.database import RocksDatabase
from replog.kv.etcd.api import EtcdApi
from replog.rpc.etcd import api_pb2 as pb
from replog.testing.shell import VirtualCluster
from replog.testing.shell.cluster import PORT
from tests.simulation.disks.support import until, virtual
from tests.simulation.end_to_end.grpc_client import GrpcClient
from tests.unit.kv.disk.test_beside_memory import body_of

READ_SECONDS = 0.005
KEYS = [b"k%03d" % number for number in range(120)]
OLD, NEW = b"o" * 300, b"n" * 300
"""Too large to be stored with the key."""
ALL = {"key": b"k", "end": b"l"}


@asynccontextmanager
async def slow_disk(node, reads_min=120):
    """Each scan, and the first read of each row, takes virtual time. The loop must keep running."""
    await node.take_snapshot()  # it empties the write buffers
    loop, get, scan = asyncio.get_running_loop(), RocksDatabase.get, RocksDatabase.scan
    cached, reads_per_iteration = set(), [0]

    def wait():
        if not reads_per_iteration[-1]:
            loop.call_soon(reads_per_iteration.append, 0)
        reads_per_iteration[-1] += 1
        loop._now += READ_SECONDS

    def get_slowly(self, key):
        if key not in cached and get(self, key) is not None:  # a filter answers for an absent row
            cached.add(key)
            wait()
        return get(self, key)

    def scan_slowly(self, *arguments, **options):
        wait()
        rows = scan(self, *arguments, **options)
        cached.update(key for key, _ in rows)
        return rows

    with patch.multiple(RocksDatabase, get=get_slowly, scan=scan_slowly):
        yield
    assert sum(reads_per_iteration) >= reads_min
    assert max(reads_per_iteration) <= 24


@asynccontextmanager
async def served():
    """One node, on which each key was put twice, and its clients."""
    async with AsyncExitStack() as stack:
        cluster = await stack.enter_async_context(VirtualCluster(DiskKeyValueStore, count=1, services=EtcdApi))
        node = cluster.nodes[await cluster.leader()]
        await node.propose_many([encode_put(key, value) for value in (OLD, NEW) for key in KEYS])
        with cluster.machine("client"):
            etcd = GrpcClient(["n1"], PORT)
            stack.push_async_callback(etcd.close)
            store = await stack.enter_async_context(KeyValueClient(cluster.client()))
            both = SimpleNamespace(node=node, etcd=etcd, store=store, old_revision=1 + len(KEYS))
            await etcd_range(both, key=b"k")
            await asyncio.gather(*map(store.get_value, KEYS))  # the session learns that results are small
            yield both


async def etcd_range(on, **fields):
    answer = await on.etcd.call("/etcdserverpb.KV/Range", pb.RangeRequest(**fields).SerializeToString(), 30.0)
    return [each.value for each in pb.RangeResponse.FromString(answer).kvs]


async def etcd_watch(on, **fields):
    call = await on.etcd.open_stream("/etcdserverpb.Watch/Watch")
    create = pb.WatchCreateRequest(key=b"k", range_end=b"l", prev_kv=True, **fields)
    await call.write(pb.WatchRequest(create_request=create).SerializeToString())
    assert pb.WatchResponse.FromString(await call.read()).created
    return call


async def previous_values(call):
    found = []
    while len(found) < len(KEYS):
        found += [event.prev_kv.value for event in pb.WatchResponse.FromString(await call.read()).events]
    return found


async def values_of(on, **fields):
    return [item.value for item in (await on.store.range(Range(**ALL, **fields))).result.items]


async def etcd_gets(on):
    assert await asyncio.gather(*(etcd_range(on, key=key) for key in KEYS)) == [[NEW]] * len(KEYS)


async def gets(on):
    assert await asyncio.gather(*map(on.store.get_value, KEYS)) == [NEW] * len(KEYS)


async def embedded_gets(on):
    found = await asyncio.gather(*(on.node.query(encode_get(key)) for key in KEYS))
    assert found == [(on.old_revision + at).to_bytes(8, "little") + NEW for at in range(1, len(KEYS) + 1)]


async def puts(on):
    assert len(set(await on.store.put_many([(key, b"") for key in KEYS]))) == len(KEYS)


async def a_range(on):
    assert await etcd_range(on, key=b"k", range_end=b"l") == [NEW] * len(KEYS)


async def a_range_in_the_past(on):
    assert await values_of(on, revision=on.old_revision) == [OLD] * len(KEYS)


async def a_count_in_the_past(on):
    await on.store.put_many([(b"k%d+" % number, b"") for number in range(500)])
    await on.store.put_many([(key, b"") for key in KEYS])
    await on.node.take_snapshot()
    revision = on.node.state_machine.revision - len(KEYS)
    assert (await on.store.range(Range(**ALL, revision=revision, count_only=True))).result.count == len(KEYS) + 500


async def a_range_by_value(on):
    assert await values_of(on, field=Field.VALUE, order=Order.ASCENDING) == [NEW] * len(KEYS)


async def a_range_by_revision(on):
    assert await values_of(on, field=Field.REVISION, order=Order.DESCENDING) == [NEW] * len(KEYS)


async def a_transaction_of_puts(on):
    answer = await on.store.transaction([], [Put(key, None, previous=True) for key in KEYS])
    assert [each.previous.value for each in answer.result.results] == [NEW] * len(KEYS)


async def an_etcd_transaction_of_puts(on):
    puts = [pb.RequestOp(request_put=pb.PutRequest(key=key, ignore_value=True)) for key in KEYS]
    answer = await on.etcd.call("/etcdserverpb.KV/Txn", pb.TxnRequest(success=puts).SerializeToString(), 30.0)
    assert len(pb.TxnResponse.FromString(answer).responses) == len(KEYS)


async def puts_that_keep_their_values(on):
    found = await asyncio.gather(*(on.node.propose_many([encode_command(Put(key, None))]) for key in KEYS))
    assert len({answer for (answer,) in found}) == len(KEYS)


async def a_transaction_of_deletions(on):
    answer = await on.store.transaction([], [Delete(key) for key in KEYS])
    assert [each.count for each in answer.result.results] == [1] * len(KEYS)


async def a_transaction_that_reads_its_writes(on):
    by_value = Range(**ALL, field=Field.VALUE, order=Order.ASCENDING)
    answer = await on.store.transaction([], [Put(b"k", OLD), by_value])
    assert [item.value for item in answer.result.results[1].items] == [NEW] * len(KEYS) + [OLD]


async def a_transaction_of_ranges_in_the_past(on):
    answer = await on.store.transaction([], [Range(**ALL, revision=on.old_revision)] * 2)
    assert [item.value for item in answer.result.results[1].items] == [OLD] * len(KEYS)


async def a_comparison_of_values(on):
    answer = await on.store.transaction([Compare(b"k", Relation.EQUAL, Field.VALUE, NEW, b"l")], [Put(b"a", b"")])
    assert answer.result.succeeded


async def a_deletion_that_returns_values(on):
    answer = await on.store.execute(Delete(**ALL, previous=True))
    assert [item.value for item in answer.result.previous] == [NEW] * len(KEYS)


async def a_watch_of_the_past(on):
    watch = on.store.watch(**ALL, since=on.old_revision + 1)
    assert [(await anext(watch)).key for _ in KEYS] == KEYS
    await watch.aclose()


async def an_etcd_watch_of_the_past(on):
    assert await previous_values(await etcd_watch(on, start_revision=on.old_revision + 1)) == [OLD] * len(KEYS)


async def an_etcd_watch_of_previous_values(on):
    call = await etcd_watch(on)
    await on.store.execute(Delete(**ALL))
    assert await previous_values(call) == [NEW] * len(KEYS)


async def a_hash(on):
    assert pb.HashKVResponse.FromString(await on.etcd.call("/etcdserverpb.Maintenance/HashKV", b"", 30.0)).hash


@pytest.mark.parametrize(
    "request_",
    [
        etcd_gets,
        gets,
        embedded_gets,
        puts,
        a_range,
        a_range_in_the_past,
        a_count_in_the_past,
        a_range_by_value,
        a_range_by_revision,
        a_transaction_of_puts,
        an_etcd_transaction_of_puts,
        puts_that_keep_their_values,
        a_transaction_of_deletions,
        a_transaction_that_reads_its_writes,
        a_transaction_of_ranges_in_the_past,
        a_comparison_of_values,
        a_deletion_that_returns_values,
        a_watch_of_the_past,
        an_etcd_watch_of_the_past,
        an_etcd_watch_of_previous_values,
        a_hash,
    ],
)
@virtual
async def test_the_loop_runs_during(request_):
    async with served() as on, slow_disk(on.node):
        await request_(on)


@pytest.mark.parametrize("keys_per_lease", [[120], [1] * 120, [1, 0, 300], [100, 100]])
@pytest.mark.parametrize("is_revoked", [False, True])
@virtual
async def test_the_loop_runs_while_leases_end(keys_per_lease, is_revoked):
    async with served() as on:
        commands = []
        for lease, keys in enumerate(keys_per_lease, 1):
            commands += [Grant(lease, 30), *(Put(b"l%d/%d" % (lease, at), b"", lease) for at in range(keys))]
        await on.node.propose_many([*map(encode_command, commands)])
        store, revision = on.node.state_machine, on.node.state_machine.revision
        async with slow_disk(on.node):
            if is_revoked:
                await asyncio.gather(*map(on.store.revoke, [*store.leases.by_id]))
            else:
                await asyncio.sleep(29)
            await until(lambda: not store.leases.by_id, "the leases end")
        assert (len(store), store.revision) == (len(KEYS), revision + sum(map(bool, keys_per_lease)))


@pytest.mark.parametrize("is_physical", [False, True])
@virtual
async def test_the_loop_runs_while_deleted_keys_are_freed(is_physical):
    async with served() as on:
        await on.store.execute(Delete(**ALL))
        compact = pb.CompactionRequest(revision=await on.store.put(b"a", b""), physical=is_physical)
        async with slow_disk(on.node):
            await on.etcd.call("/etcdserverpb.KV/Compact", compact.SerializeToString(), 30.0)
            await asyncio.sleep(0 if is_physical else 40)
            assert on.node.state_machine.versions.stored == 1


@virtual
async def test_kept_values_are_charged_although_the_disk_is_too_slow_to_look_them_up():
    async with served() as on:
        store, keeping = on.node.state_machine, [encode_command(Put(key, None)) for key in KEYS]
        await on.store.transaction([], [Put(KEYS[-1], bytes(100_000))])
        async with slow_disk(on.node, reads_min=1):
            store.screen(keeping)
            assert store._replog_copied_bytes > 100_000 + 119 * len(NEW)
            await asyncio.sleep(0.1)
            store.screen(keeping[:1])
            assert store._replog_copied_bytes == len(encode_put(KEYS[0], NEW))


@virtual
async def test_a_large_value_is_not_charged_to_other_keys_that_keep_theirs():
    async with served() as on:
        store = on.node.state_machine
        await on.store.put(b"large", bytes(100_000))
        async with slow_disk(on.node, reads_min=1):
            store.screen([encode_command(Put(key, None)) for key in (b"large", *KEYS)])
            assert store._replog_copied_bytes < 200_000


@virtual
async def test_kept_values_are_charged_exactly_after_a_few_slow_lookups():
    async with served() as on:
        store, keys = on.node.state_machine, KEYS[:8]
        await on.store.put_many([(key, b"") for key in keys])
        async with slow_disk(on.node, reads_min=1):
            store.screen([encode_command(Put(key, None)) for key in keys])
            assert store._replog_copied_bytes == sum(len(encode_put(key, b"")) for key in keys)


@virtual
async def test_gets_are_batched_only_while_they_are_fast():
    async with served() as on:
        store, requests = on.node.state_machine, [*map(encode_get, KEYS)]
        assert store.queries_at_once(requests) > 1
        async with slow_disk(on.node):
            await gets(on)
        assert store.queries_at_once(requests) == 1


@virtual
async def test_an_etcd_watch_continues_if_a_snapshot_replaces_the_state_between_its_steps():
    async with served() as on, slow_disk(on.node, reads_min=10):
        store, get, reads = on.node.state_machine, RocksDatabase.get, count()
        body, versions = io.BytesIO(body_of(store.snapshot())), store.versions

        def get_and_restore(self, key):
            if next(reads) == 10:
                asyncio.get_running_loop().call_soon(store.restore, body)
            return get(self, key)

        with patch.object(RocksDatabase, "get", get_and_restore):
            await an_etcd_watch_of_the_past(on)
        assert store.versions is not versions
