"""Real processes fill real filesystems, or their memory, and recover by deleting data.

`REPLOG_SPACE_MATRIX=1` runs every combination instead of a sample.
"""

import asyncio
import os
import re
import shutil
import subprocess
import sys
from contextlib import asynccontextmanager, suppress
from itertools import product
from pathlib import Path
from random import Random

import pytest

from replog import DiskFull, OutcomeUnknown
from replog.backup import Catalog
from replog.client import AdminClient
from replog.config import KIB, MIB
from replog.kv import Delete, KeyValueClient, Range
from replog.kv.commands import encode_put
from replog.server.local import SERVE
from tests import ROOT

pytestmark = [
    pytest.mark.long,
    pytest.mark.fault,
    pytest.mark.platform,
    pytest.mark.skipif(sys.platform != "linux", reason="needs mount namespaces and /proc"),
]

DISK_BYTES = 32 * MIB
MEMORY_BYTES = 160 * MIB
SMALL, LARGE = 100, 100_000
ENGINES = ("memory", "disk")


def cases(machines, *sample, counts=(1, 3)):
    is_whole = os.environ.get("REPLOG_SPACE_MATRIX")
    chosen = list(product(machines, counts, (SMALL, LARGE))) if is_whole else sample
    return pytest.mark.parametrize(("machine", "count", "value_bytes"), chosen)


async def accepted(call, *arguments):
    async with asyncio.timeout(60):
        while True:
            with suppress(DiskFull):
                return await call(*arguments)
            await asyncio.sleep(0.1)


class User:
    def __init__(self, cluster, client, machine, value_bytes):
        self.cluster, self.client, self.value_bytes = cluster, client, value_bytes
        self.store = KeyValueClient(client) if machine in ENGINES else None
        self.random = Random(1)
        self.written = self.doubtful = 0

    async def write(self):
        values = [self.random.randbytes(self.value_bytes) for _ in range(max(1, 50 * KIB // self.value_bytes))]
        commands = [encode_put(b"k" + value[:15], value) if self.store else b"+" + value for value in values]
        try:
            await self.client.propose_many(commands, timeout=60)
        except OutcomeUnknown:  # leadership was handed over, and the retry was refused
            self.doubtful += len(values)
        else:
            self.written += len(values)

    async def write_until(self, size_bytes, overhead_bytes=0):
        """This much must fit, however long a compaction takes."""
        while self.written * (self.value_bytes + overhead_bytes) < size_bytes:
            await accepted(self.write)

    async def fill(self):
        """Write until that is refused for a second, which may be temporary. Returns the error."""
        refusals = 0
        while True:
            assert self.written * self.value_bytes < 2 * MEMORY_BYTES, "writes were never refused"
            try:
                await self.write()
            except DiskFull as error:
                if (refusals := refusals + 1) == 12:
                    return error
                await asyncio.sleep(0.1)
            else:
                refusals = 0

    async def delete_most(self):
        """What remains is scattered, so that it leaves no page or file empty."""
        if self.store:
            answer = await self.store.execute(Delete(b"k\x20", b"l"), timeout=60)
            await self.store.compact(answer.revision, timeout=60)
        else:
            await self.client.propose(b"-8", timeout=60)

    async def count(self):
        if self.store:
            return (await self.store.range(Range(key=b"k", end=b"l", limit=1), timeout=60)).result.count
        return int(await self.client.query(b"", timeout=60))

    async def check_count(self):
        assert self.written <= await self.count() <= self.written + self.doubtful

    async def recover(self):
        """Delete, write a fifth as much again, and wait until all nodes have applied that."""
        await self.check_count()
        await accepted(self.delete_most)
        goal = self.written // 5
        self.written = await self.count()
        goal += self.written
        await self.write_until(goal * self.value_bytes)
        await self.check_count()
        await self.until_applied()

    async def until_applied(self):
        index = await self.client.read_barrier(timeout=60)
        async with asyncio.timeout(60):
            while not all(each and each["applied_index"] >= index for each in (await self.cluster.statuses()).values()):
                assert all(map(self.cluster.is_running, self.cluster.nodes))
                await asyncio.sleep(0.1)

    async def back_up(self, directory):
        async with AdminClient(
            self.cluster.node(await self.cluster.wait_leader()).address, timeout=60, tls=""
        ) as admin:
            await accepted(admin.take_snapshot)  # a merge may use the space for a moment
            await accepted(admin.create_backup, str(directory))
        assert not Catalog(str(directory)).verify().defects

    async def restart(self):
        assert all(map(self.cluster.is_running, self.cluster.nodes))
        self.cluster.kill(*self.cluster.nodes)
        self.cluster.start_all()
        await self.cluster.wait_serving()


@pytest.fixture
def cluster_of(make_cluster, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(ROOT))

    def make(machine, count, **node):
        process = {"storage": machine, "storage_cache_bytes": 8 * MIB} if machine in ENGINES else {}
        cluster = make_cluster(count=count, node=node, process=process)
        cluster.command = SERVE if machine in ENGINES else (*SERVE, f"{__package__}.machines:{machine}")
        return cluster

    return make


@asynccontextmanager
async def using(cluster, machine, value_bytes):
    try:
        cluster.start_all()
        await cluster.wait_serving()
        async with cluster.client() as client:
            yield User(cluster, client, machine, value_bytes)
    finally:
        await cluster.disconnect()
        for node in cluster.nodes.values():
            print(*re.findall(r"(?m)^(?!.* INFO ).+", Path(node.log_path).read_text())[-8:], sep="\n")


@pytest.fixture
def small_disks():
    """Gives each node a tmpfs, and returns the paths at which this process sees them."""
    unshare = ["unshare", "--map-root-user", "--mount"]
    if not shutil.which("unshare") or subprocess.run([*unshare, "true"], check=False).returncode:
        pytest.skip("user namespaces are not available")
    with subprocess.Popen([*unshare, "sh", "-c", "echo; cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        holder.stdout.readline()
        inside = ["nsenter", f"--target={holder.pid}", "--user", "--mount", "--preserve-credentials"]

        def mount(cluster):
            for node in cluster.nodes.values():
                Path(node.data_dir).mkdir(exist_ok=True)
                options = f"size={DISK_BYTES},mode=700"
                subprocess.run([*inside, "mount", "-t", "tmpfs", "-o", options, "tmpfs", node.data_dir], check=True)
            cluster.command = (*inside, *cluster.command)
            return [Path(f"/proc/{holder.pid}/root{node.data_dir}") for node in cluster.nodes.values()]

        yield mount


@cases((*ENGINES, "Table"), ("Table", 1, LARGE))
async def test_a_full_cluster_restarts_is_backed_up_and_resumes_after_a_deletion(
    cluster_of, small_disks, tmp_path, machine, count, value_bytes
):
    small_disks(cluster := cluster_of(machine, count))
    async with using(cluster, machine, value_bytes) as user:
        await user.write_until(DISK_BYTES // 20)
        assert "disk space" in str(await user.fill())
        await user.restart()
        await user.fill()
        await user.back_up(tmp_path / "backup")
        await user.recover()


@cases((*ENGINES, "Table"), ("disk", 1, LARGE))
async def test_nodes_survive_another_program_filling_their_disks(cluster_of, small_disks, machine, count, value_bytes):
    disks = small_disks(cluster := cluster_of(machine, count))
    async with using(cluster, machine, value_bytes) as user:
        await user.write_until(4 * MIB, 200)
        await user.until_applied()
        for disk in disks:
            with pytest.raises(OSError, match="No space"):
                (disk / "other").write_bytes(bytes(DISK_BYTES))
        await user.fill()
        await user.restart()
        await user.check_count()
        for disk in disks:
            (disk / "other").unlink()
        await user.recover()


@cases((*ENGINES, "Table"), ("disk", 3, LARGE), counts=[3])
async def test_a_follower_restores_a_snapshot_on_a_full_disk(cluster_of, small_disks, machine, count, value_bytes):
    small_disks(cluster := cluster_of(machine, count))
    async with using(cluster, machine, value_bytes) as user:
        await user.write_until((5 if machine == "Table" else 9) * MIB, 250)
        cluster.stop("n3")
        await user.fill()
        cluster.start("n3")
        await user.until_applied()
        await user.recover()


async def test_a_command_that_finds_the_disk_full_waits_for_space(cluster_of, small_disks):
    small_disks(cluster := cluster_of("Expanding", 1))
    node, inside = cluster.node("n1"), cluster.command[: cluster.command.index(SERVE[0])]
    async with using(cluster, "Expanding", 0) as user, asyncio.timeout(90):
        await user.client.propose(b"1", timeout=60)
        proposal = asyncio.create_task(user.client.propose(b"%d" % (3 * DISK_BYTES), timeout=90))
        while "free some space; retrying" not in Path(node.log_path).read_text():
            assert cluster.is_running("n1")
            await asyncio.sleep(0.1)
        grow = [*inside, "mount", "--options-mode=ignore", "-o", "remount,size=1G", node.data_dir]
        await asyncio.to_thread(subprocess.run, grow, check=True)
        with suppress(OutcomeUnknown):  # a retry was refused meanwhile
            await proposal
        assert await user.count() == 2


def test_a_checkpoint_that_meets_a_full_disk_loses_nothing(cluster_of, small_disks):
    cluster = cluster_of("disk", 1)
    cluster.command = (sys.executable, "-m", f"{__package__}.lost_race", cluster.node("n1").data_dir)
    small_disks(cluster)
    subprocess.run(cluster.command, check=True, timeout=120)


@cases(("memory", "Cycles"), ("memory", 1, 400))
async def test_a_process_stays_within_its_memory_limit(cluster_of, tmp_path, machine, count, value_bytes):
    cluster = cluster_of(machine, count, memory_limit_bytes=MEMORY_BYTES)
    async with using(cluster, machine, value_bytes) as user:
        await user.write_until(MEMORY_BYTES // 10, 200)
        assert "not enough memory" in str(await user.fill())
        await user.back_up(tmp_path / "backup")
        await user.recover()
        for name in cluster.nodes:
            kib = dict(re.findall(r"(\w+):\s+(\d+) kB", Path(f"/proc/{cluster.process(name).pid}/status").read_text()))
            assert (int(kib["VmHWM"]) - int(kib["RssFile"])) * KIB < MEMORY_BYTES
