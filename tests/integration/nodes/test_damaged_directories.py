"""Each kind of damage to a data directory: what the node says, and the documented way back, typed
as it is said.

The nodes run in this process on the real disk; the commands are processes of their own.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import re
import shlex
import shutil
import urllib.request
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from cluster.chaos.faulty_files import Fault, FaultyFile, FaultyFileSystem
from replog import wal
from replog.errors import ReplogError
from replog.filesystem import OS_FILE_SYSTEM, FileSystem
from replog.node.node import Node
from replog.storage.data_directory import DiskStorage
from replog.storage.quorum_recovery import plan_lost_quorum_recovery
from tests.fault.operations.operating import replog
from tests.integration.cluster_of_nodes import NodeCluster, running, until

pytestmark = pytest.mark.slow


class DiskCluster(NodeCluster):
    """Nodes n1, n2, n3 with their data directories under `root`; small segments, and snapshots on
    demand."""

    def __init__(self, root: Path) -> None:
        super().__init__(
            3, auto_readmit=False, segment_bytes_max=4096, trailing_entries=0, snapshot_entries=0, snapshot_bytes=0
        )
        self.root = root
        self.files: FileSystem = OS_FILE_SYSTEM

    def directory(self, name: str) -> Path:
        return self.root / name

    async def start(self, name: str) -> Node:
        config = replace(self.config(name), data_dir=str(self.directory(name)))
        node = Node(
            self.cluster,
            config,
            self.make_machine(),
            open_storage=lambda of, at: DiskStorage.open_for(of, at, filesystem=self.files),
        )
        await node.start()
        self.nodes[name] = node
        return node

    async def write(self, count: int = 300) -> None:
        """Entries that all nodes have applied."""
        leader = await self.leader()
        await leader.propose_many([b"%0100d" % number for number in range(count)])
        index = leader.status().applied_index
        await until(lambda: all(node.status().applied_index >= index for node in self.nodes.values()))

    @property
    def endpoints(self) -> str:
        return ",".join(self.cluster.initial_members.values())


@asynccontextmanager
async def cluster_in(root: Path) -> AsyncIterator[DiskCluster]:
    cluster = DiskCluster(root)
    async with running(cluster):
        await cluster.write()
        yield cluster


def segments(data: Path) -> list[Path]:
    return sorted((data / "wal").glob("*.wal"))


def flip(file: Path, offset: int) -> None:
    content = bytearray(file.read_bytes())
    content[offset] ^= 1
    file.write_bytes(content)


def lose_the_end(data: Path) -> None:
    for segment in segments(data)[-2:]:
        segment.unlink()


REFUSED: dict[str, tuple[Callable[[Path], None], str]] = {
    "hard state rotted": (lambda data: (data / "hard_state").write_bytes(b"x" * 200), "hard_state: magic is"),
    "hard state lost": (lambda data: (data / "hard_state").unlink(), "hard_state: missing"),
}
REPAIRED: dict[str, tuple[Callable[[Path], None], str]] = {
    "entry rotted": (lambda data: flip(segments(data)[1], 200), "damaged entry"),
    "segment lost": (lambda data: segments(data)[1].unlink(), "the previous segment, .* ends at sequence"),
    "end of the log lost": (lose_the_end, "was durable"),
    "log lost": (lambda data: shutil.rmtree(data / "wal"), "no log found"),
}


async def said_at_start(cluster: DiskCluster, name: str) -> str:
    with pytest.raises(ReplogError) as refused:
        await cluster.start(name)
    return str(refused.value)


@pytest.mark.long
async def test_a_node_that_refuses_its_directory_says_the_way_back_and_that_way_works(tmp_path: Path) -> None:
    async with cluster_in(tmp_path) as cluster:
        await cluster.nodes.pop("n3").stop()
        data, whole = cluster.directory("n3"), tmp_path / "whole"
        data.rename(whole)
        ways = set()
        for damage, expected in REFUSED.values():
            shutil.rmtree(data, ignore_errors=True)
            shutil.copytree(whole, data)
            damage(data)
            said = await said_at_start(cluster, "n3")
            assert re.search(expected, said), said
            ways.add(way_back(said))
        assert len(ways) == 1, "the directory is put aside, so it does not matter what is wrong with it"

        await replog(*shlex.split(ways.pop()))
        await cluster.start("n3")
        done = await replog("member", "readmit", "n3", "-e", cluster.endpoints)
        assert done.out == "n3 is a voter, with its current data directory\n"
        await cluster.write(10)


@pytest.mark.long
async def test_a_node_repairs_its_log_and_says_what_was_wrong(tmp_path: Path) -> None:
    async with cluster_in(tmp_path) as cluster:
        for damage, expected in REPAIRED.values():
            await cluster.nodes.pop("n3").stop()
            damage(cluster.directory("n3"))

            node = await cluster.start("n3")

            await until(lambda node=node: "log_repaired" in node.status().repair_counts)
            assert re.search(expected, node.status().repairs[0].text)
            await cluster.write(1)


@pytest.mark.long
async def test_scrub_repairs_a_running_node_and_the_status_shows_it(tmp_path: Path) -> None:
    async with cluster_in(tmp_path) as cluster:
        segment = segments(cluster.directory("n2"))[1]
        intact = segment.read_bytes()
        flip(segment, 200)

        lines = (await replog("scrub", "-e", cluster.endpoints)).out.splitlines()

        assert ["no corruption" in line for line in lines] == [True, False, True]
        assert segment.read_bytes() == intact
        assert "n2: repaired entry" in " ".join((await replog("status", "-e", cluster.endpoints)).out.split())


@pytest.mark.long
async def test_recover_gives_up_an_entry_that_no_member_has_and_keeps_the_later_bytes(tmp_path: Path) -> None:
    async with cluster_in(tmp_path) as cluster:
        last_index = cluster.nodes["n1"].status().last_index
        await cluster.stop()
        for name in cluster.names:
            flip(segments(cluster.directory(name))[1], 200)
            await cluster.start(name)
        await until(lambda: "no good copy on n2, n3" in cluster.nodes["n1"].status().corruption)
        assert "n1: cannot repair entry" in (await replog("status", "-e", cluster.endpoints, code=1)).out
        await cluster.stop()
        cluster.nodes.clear()
        data = cluster.directory("n1")

        assert plan_lost_quorum_recovery(str(data)).maybe_promised >= last_index
        await replog("recover", str(data), "--yes")

        node = await cluster.start("n1")
        await cluster.write(1)
        assert not node.status().repairs
        assert list((data / "wal").glob("broken-salvage-*"))


def way_back(said: str) -> str:
    """The command that a refusal names."""
    command = re.search(r"`replog (reset [^`]*)`", said)
    assert command, said
    return command[1]


@pytest.mark.long
async def test_what_a_start_repairs_is_in_the_log_the_metrics_and_the_status(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with cluster_in(tmp_path) as cluster:
        for _ in range(2):
            await cluster.write(10)
            await cluster.nodes["n3"].take_snapshot()
        await cluster.nodes.pop("n3").stop()
        data = cluster.directory("n3")
        newest = max((data / "snapshots").glob("*.snap"))
        flip(newest, newest.stat().st_size - 1)
        tear_the_end(data)

        with caplog.at_level(logging.WARNING, "replog"):
            await cluster.start("n3")

        told = " ".join((await replog("status", "-e", cluster.endpoints)).out.split())
        metrics = await asyncio.to_thread(read, f"http://{cluster.nodes['n3'].bound_address}/metrics")
        for repaired, text in (
            ("snapshot_damaged", "checksum of the body"),
            ("log_cut", "bytes of a torn write"),
        ):
            assert f'replog_repairs_total{{kind="{repaired}"}} 1.0' in metrics
            assert len([record for record in caplog.records if text in record.getMessage()]) == 1
            assert text in told
        await cluster.write(10)


@pytest.mark.long
async def test_a_newest_snapshot_that_cannot_be_read_does_not_stop_a_node_that_has_an_older_one(tmp_path: Path) -> None:
    async with cluster_in(tmp_path) as cluster:
        for _ in range(2):
            await cluster.write(10)
            await cluster.nodes["n3"].take_snapshot()
        await cluster.nodes.pop("n3").stop()
        before = {path: path.read_bytes() for path in (cluster.directory("n3") / "snapshots").iterdir()}
        cluster.files = Unreadable(str(max(before)))

        node = await cluster.start("n3")

        await cluster.write(10)
        assert [repair.kind for repair in node.status().repairs] == ["snapshot_unreadable"]
        assert "read failed" in node.status().repairs[0].text
        assert {path: path.read_bytes() for path in before} == before


class Unreadable(FaultyFileSystem):
    """Reading one file gives EIO."""

    def __init__(self, path: str) -> None:
        super().__init__(OS_FILE_SYSTEM)
        self._path = path

    def open(self, path: str, *, writable: bool = False) -> FaultyFile:
        bad = path == self._path
        inner = FaultyFileSystem(
            OS_FILE_SYSTEM, Fault(kind="pread", number=0, error=errno.EIO, sticky=True) if bad else None
        )
        return inner.open(path, writable=writable)  # type: ignore[return-value]  # it makes no other files


def tear_the_end(data: Path) -> None:
    """As a process leaves the log that was killed while it wrote an entry: its length and first
    bytes, and nothing behind."""
    last = wal.inspect(OS_FILE_SYSTEM, str(data / "wal"), wal.WalOptions()).segments[-1]
    with open(last.path, "r+b") as file:
        file.seek(last.end_offset)
        file.write((117).to_bytes(4, "little") + b"begun")


def read(url: str) -> str:
    with urllib.request.urlopen(url, timeout=60) as answer:
        return str(answer.read().decode())
