"""Disks that fill up: writes are refused, the rest keeps working, and the cluster recovers."""

from __future__ import annotations

import asyncio

import pytest

import replog
from replog import DiskFull
from replog.config import KIB, MIB
from replog.kv import EtcdApi, KeyValueClient, KeyValueStore
from replog.kv.commands import Delete
from replog.kv.etcd.errors import NO_SPACE, refused
from replog.objects import Queue
from replog.rpc.etcd import api_pb2 as pb
from replog.testing.shell import VirtualCluster
from replog.testing.shell.cluster import PORT
from tests.simulation.disks.support import cluster_of, repairs, until, virtual, whole
from tests.simulation.end_to_end.grpc_client import GrpcClient

VALUE = b"x" * (8 * KIB)


def small(cluster, *names):
    for name in names or cluster.names:
        cluster.disks[name].free_bytes = MIB
    return cluster


async def fill(write):
    """Write until that is refused for longer than compaction takes. Returns the count."""
    count = refusals = 0
    while refusals < 4:
        assert count < 1000, "writes were never refused"
        try:
            await write(count)
        except DiskFull:
            refusals += 1
            await asyncio.sleep(0.5)
        else:
            count, refusals = count + 1, 0
    return count


async def accepted(write):
    for _ in range(10):
        try:
            return await write()
        except DiskFull:
            await asyncio.sleep(0.5)
    raise AssertionError("writes were never accepted again")


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize("remedy", ["delete", "add space"])
@virtual
async def test_full_disks_refuse_writes_and_recover_also_after_a_restart(count, remedy):
    async with small(cluster_of(KeyValueStore, count)) as cluster, KeyValueClient(cluster.client()) as store:
        written = await fill(lambda number: store.put(b"k%03d" % number, VALUE))
        assert written * len(VALUE) > MIB // 3
        for name in cluster.names:
            cluster.kill(name)
        await cluster.start()
        await whole(cluster)
        with pytest.raises(DiskFull, match=r"not enough.* disk space on n") as refusal:
            await store.put(b"more", VALUE)
        error = refused(refusal.value, has_leader=True)
        assert (error.status, error.text) == NO_SPACE
        assert await store.get_value(b"k000") == VALUE
        assert any("nearly full" in node.status().disk_low for node in cluster.nodes.values())
        if remedy == "delete":
            await store.execute(Delete(b"k%03d" % (written // 2), b"l"))
            await store.compact(await store.delete(b"k001"))
        else:
            for disk in cluster.disks.values():
                disk.free_bytes += MIB
        await accepted(lambda: store.put(b"more", VALUE))
        await until(lambda: not any(node.status().disk_low for node in cluster.nodes.values()), "no disk is low")
        assert await store.get_value(b"k000") == VALUE


@virtual
async def test_a_node_that_waits_for_space_can_be_stopped():
    async with cluster_of(count=1) as cluster:
        await whole(cluster)
        disk = cluster.disks["n1"]
        disk.space, disk.free_bytes = lambda _: None, 0
        pending = cluster.nodes["n1"].submit(b"a=1")
        await asyncio.sleep(0.1)
        async with asyncio.timeout(5):
            await cluster.stop()
        with pytest.raises(replog.OutcomeUnknown):
            await pending


class Files(replog.Replicated):
    def __init__(self) -> None:
        self.contents: list[bytes] = []

    @replog.command
    def add(self, content: bytes) -> None:
        self.contents.append(content)

    @replog.command(frees_space=True)
    def clear(self) -> None:
        self.contents.clear()


@virtual
async def test_a_replicated_object_says_which_commands_free_space():
    files = Files()
    async with small(cluster_of(lambda: files, count=1)) as cluster:
        await whole(cluster)
        node = cluster.nodes["n1"]
        await fill(lambda _: node.call(files.add, VALUE))
        await node.call(files.clear)
        await accepted(lambda: node.call(files.add, VALUE))


@virtual
async def test_delayed_jobs_that_fill_the_disk_can_be_cancelled():
    queue = Queue[bytes]()
    async with small(cluster_of(lambda: queue, count=1)) as cluster:
        await whole(cluster)
        node = cluster.nodes["n1"]
        await fill(lambda _: node.call(queue.put_later, VALUE, 86_400_000))
        for number in [*queue.jobs]:
            assert await node.call(queue.cancel_delayed, number)
        await accepted(lambda: node.call(queue.put, VALUE))


@virtual
async def test_a_small_state_is_compacted_early_and_never_fills_a_small_disk():
    async with small(cluster_of(count=1)) as cluster:
        await whole(cluster)
        for _ in range(400):
            await cluster.nodes["n1"].propose(b"k=" + VALUE)
            await asyncio.sleep(0.01)
        assert not repairs(cluster.nodes["n1"])


@pytest.mark.parametrize("role", ["leader", "follower"])
@virtual
async def test_one_full_disk_does_not_stop_the_cluster(role):
    async with cluster_of() as cluster, cluster.client() as client:
        victim = (await whole(cluster))[role == "follower"]
        small(cluster, victim)
        for number in range(200):
            await client.propose(b"k%d=%s" % (number, VALUE))
            await asyncio.sleep(0.01)
        node = cluster.nodes[victim]
        assert not node.is_leader
        assert node.failure is None
        assert not node.status().disk_stalls
        assert repairs(node)["disk_low"]
        assert node.status().disk_free_bytes < 64 * KIB
        assert node.status().disk_headroom_bytes == 0
        cluster.disks[victim].free_bytes = None
        await whole(cluster)
        assert len(node.state_machine.pairs) == 200


@virtual
async def test_a_leader_with_space_refuses_writes_that_no_quorum_could_store():
    async with cluster_of() as cluster:
        leader, *followers = await whole(cluster)
        node = small(cluster, *followers).nodes[leader]
        await fill(lambda number: node.propose(b"k%d=%s" % (number, VALUE), timeout=5))
        put, delete = await asyncio.gather(node.submit(b"a=1"), node.submit(b"-k"), return_exceptions=True)
        assert isinstance(put, DiskFull)
        assert ", ".join(followers) in str(put)
        assert delete == b"ok"
        await accepted(lambda: node.propose(b"a=1"))


@virtual
async def test_the_reserve_pays_for_an_election_and_deletions_when_another_program_takes_the_rest():
    async with small(cluster_of()) as cluster, cluster.client() as client:
        for number in range(30):
            await client.propose(b"k%d=%s" % (number, VALUE))
        await whole(cluster)
        for name in cluster.names:
            cluster.kill(name)
            cluster.disks[name].free_bytes = 0
        await cluster.start()
        await whole(cluster)
        with pytest.raises(DiskFull):
            await client.propose(b"a=1")
        assert await client.query(b"k0") == VALUE
        await client.propose(b"-k")
        await accepted(lambda: client.propose(b"a=1"))


@pytest.mark.parametrize("sync_mode", ["inline", "thread"])
@virtual
async def test_a_write_that_fails_without_warning_waits_for_space(sync_mode):
    """As under a quota, which the filesystem does not report as a lack of free space."""
    async with cluster_of(count=1, sync_mode=sync_mode) as cluster:
        await whole(cluster)
        node, disk = cluster.nodes["n1"], cluster.disks["n1"]
        disk.space = lambda _: None
        await node.propose(b"a=1")
        disk.free_bytes = 10
        pending = node.submit(b"b=1")
        await asyncio.sleep(3)
        assert "no space left" in node.status().disk_low
        assert "disk full" in node.not_ready_reason()
        assert await node.query(b"a", "stale") == b"1"
        assert isinstance((await asyncio.gather(pending, return_exceptions=True))[0], Exception)
        disk.free_bytes = None
        await whole(cluster)
        await node.propose(b"c=1")
        assert repairs(node) == {"disk_full": 1}
        cluster.kill("n1", power=True)
        await cluster.start()
        await whole(cluster)
        assert cluster.nodes["n1"].state_machine.pairs == {"a": "1", "b": "1", "c": "1"}


@virtual
async def test_a_small_state_starts_and_grows_in_the_last_space_of_a_large_disk():
    cluster = cluster_of(KeyValueStore, 1, segment_bytes_max=64 * MIB, disk_reserve_bytes=16 * MIB, preallocate=False)
    disk = cluster.disks["n1"]
    disk.free_bytes = 20 * MIB
    disk.space = lambda _: (disk.free_bytes, 200_000 * MIB)
    async with cluster, KeyValueClient(cluster.client()) as store:
        await whole(cluster)
        for number in range(20):
            await store.put(b"k%03d" % number, VALUE)
        assert not cluster.nodes["n1"].status().disk_low


@virtual
async def test_etcd_lists_a_low_disk_as_an_alarm_until_there_is_space():
    async with small(VirtualCluster(KeyValueStore, count=1, services=EtcdApi)) as cluster:
        await whole(cluster)
        client = GrpcClient(["n1"], PORT)

        async def alarms(free_bytes):
            cluster.disks["n1"].space = lambda _: (free_bytes, 2 * MIB)
            await asyncio.sleep(1)
            response = pb.AlarmResponse.FromString(await client.call("/etcdserverpb.Maintenance/Alarm", b"", 30.0))
            return [(each.memberID == response.header.member_id, each.alarm) for each in response.alarms]

        assert await alarms(0) == [(True, pb.NOSPACE)]
        assert await alarms(MIB) == []
        await client.close()
