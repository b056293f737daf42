"""The store compacts before it refuses writes, and says so when an alarm makes it refuse them."""

from __future__ import annotations

import asyncio
import json
import logging
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from cluster.chaos.stores.etcd import ChannelFailed
from replog.client.cluster_report import report_of
from replog.config import KIB, MIB
from replog.kv.commands import Alarm, Delete, Keep, encode_command
from replog.kv.disk.store import DiskKeyValueStore
from replog.kv.etcd.api import EtcdApi
from replog.kv.etcd.options import EtcdOptions
from replog.kv.store import KeyValueStore
from replog.node import local_state
from replog.rpc.etcd import api_pb2 as pb
from replog.testing.shell import VirtualCluster
from replog.testing.shell.cluster import PORT
from tests.simulation.disks.support import until, virtual
from tests.simulation.end_to_end.grpc_client import GrpcClient

VALUE = bytes(15 * KIB)


@asynccontextmanager
async def one_node(engine=KeyValueStore, **options):
    """Yields the node, and a function that puts `VALUE` through etcd's API."""
    async with VirtualCluster(engine, count=1, services=lambda it: EtcdApi(it, EtcdOptions(**options))) as cluster:
        name = await cluster.leader()
        client = GrpcClient([name], PORT)

        async def put(key, pause=0.0):
            await client.call("/etcdserverpb.KV/Put", pb.PutRequest(key=key, value=VALUE).SerializeToString(), 5)
            await asyncio.sleep(pause)

        with cluster.machine("client"):
            try:
                yield cluster.nodes[name], put
            finally:
                await client.close()


@pytest.fixture
def small_memory(monkeypatch):
    """A limit of 6 MiB, against which only the versions of `stores` count."""
    stores = []
    meter = SimpleNamespace(
        measure=lambda: (MIB + sum(each.versions.size_bytes for each in stores), 6 * MIB),
        release=lambda collects: None,
    )
    monkeypatch.setattr(local_state, "MemoryMeter", lambda *_, **__: meter)
    return stores


@pytest.mark.parametrize("pause", [0, 0.1], ids=["in a burst", "slowly"])
@virtual
async def test_overwrites_never_exceed_the_quota(pause):
    async with one_node(quota_bytes=150 * KIB) as (node, put):
        for _ in range(40):
            await put(b"key", pause)

        assert not node.status().alarms


@virtual
async def test_a_store_without_automatic_compaction_keeps_its_history():
    async with one_node(quota_bytes=150 * KIB) as (node, put):
        await node.propose(encode_command(Keep(0, 0)))
        with pytest.raises(ChannelFailed, match="database space exceeded"):  # noqa: PT012 - one of them fails
            for _ in range(20):
                await put(b"key", 0.1)

        assert node.state_machine.versions.compacted == 0


@pytest.mark.long
@virtual
async def test_a_store_with_room_keeps_its_history():
    async with one_node() as (node, put):
        for _ in range(160):
            await put(b"key", 0.1)

        assert node.state_machine.versions.compacted == 0


@pytest.mark.long
def test_overwrites_never_fill_the_memory(small_memory):
    @virtual
    async def scenario():
        async with one_node() as (node, put):
            small_memory.append(store := node.state_machine)
            for _ in range(500):
                await put(b"key", 0.02)

            assert store.revision - store.versions.compacted > 10, "it has kept next to no history"

    scenario()


@pytest.mark.long
def test_a_deletion_frees_a_full_memory_without_a_compaction_by_hand(small_memory):
    @virtual
    async def scenario():
        async with one_node() as (node, put):
            small_memory.append(node.state_machine)
            with pytest.raises(ChannelFailed):  # noqa: PT012 - one of them fails
                for number in range(500):
                    await put(b"key%d" % number, 0.02)
            await until(lambda: node.status().memory_low)

            await node.propose(encode_command(Delete(b"key", b"kez")))

            await until(lambda: not node.status().memory_low, "there is room again", 10)
            await put(b"key")

    scenario()


def test_a_brief_lack_of_memory_costs_no_history(small_memory):
    @virtual
    async def scenario():
        async with one_node() as (node, put):
            for _ in range(80):
                await put(b"key")
            small_memory.append(SimpleNamespace(versions=SimpleNamespace(size_bytes=5 * MIB)))  # another program
            await until(lambda: node.status().memory_low)
            await asyncio.sleep(2)

            assert node.state_machine.versions.compacted == 0

    scenario()


@pytest.mark.long
@pytest.mark.usefixtures("small_memory")
@virtual
async def test_the_history_of_the_disk_engine_is_not_limited_by_memory():
    async with one_node(DiskKeyValueStore) as (node, put):
        for _ in range(500):
            await put(b"key", 0.02)

        assert node.state_machine.versions.compacted == 0


def test_an_alarm_shows_in_the_status_the_log_and_the_events(caplog):
    @virtual
    async def scenario():
        async with one_node(quota_bytes=20 * KIB) as (node, put):
            await put(b"a")
            with pytest.raises(ChannelFailed, match="database space exceeded"):
                await put(b"b")
            await asyncio.sleep(1)

            (note,) = report_of({"n1:7000": json.loads(node.status().to_json())}).notes
            assert note.startswith("the alarm NOSPACE is active: ")
            assert note.endswith("`replog alarm disarm`")
            (alarm,) = node.status().alarms
            await node.propose(encode_command(Alarm(alarm.member_id, pb.NOSPACE, False)))
            await asyncio.sleep(1)

            events = json.loads(await node._endpoints._status_page.sample())["events"]
            assert [text for _, text in events[-2:]] == [
                "the alarm NOSPACE is active",
                "the alarm NOSPACE was disarmed",
            ]

    with caplog.at_level(logging.WARNING, "replog"):
        scenario()

    assert sum("the alarm NOSPACE is active" in each.getMessage() for each in caplog.records) == 1
