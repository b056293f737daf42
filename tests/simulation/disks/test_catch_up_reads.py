"""A leader whose disk reads slowly, like a volume that is loaded lazily, keeps leading."""

import asyncio
from contextlib import contextmanager
from unittest.mock import patch

import pytest

from replog.testing.disks.memory_files import MemoryFile
from replog.testing.shell.hosts import HOST
from tests.simulation.disks.support import cluster_of, virtual, whole

COMPACTING = {"trailing_entries": 0, "trailing_bytes": 0, "snapshots_retained": 1}
SETTINGS = {"cache_bytes": 1 << 20, "segment_bytes_max": 8 << 20, **COMPACTING}


async def write(node, megabytes):
    for number in range(megabytes // 4):
        await node.propose_many([b"%d=%s" % (number % 2 * 64 + key, b"x" * 65_000) for key in range(64)])


@contextmanager
def slow_reads(name, bytes_per_second):
    loop, pread = asyncio.get_running_loop(), MemoryFile.pread

    def read(file, *where):
        data = pread(file, *where)
        if HOST.get().name == name and asyncio._get_running_loop():
            loop.block(len(data) / bytes_per_second)
        return data

    with patch.object(MemoryFile, "pread", read):
        yield


@pytest.mark.parametrize("source", ["snapshot"])
@virtual
async def test_a_catch_up_causes_no_election(source):
    async with cluster_of(**SETTINGS) as cluster:
        name, late, _ = await whole(cluster)
        leader = cluster.nodes[name]
        await write(leader, 16)  # the send window grows
        cluster.kill(late)
        await write(leader, 24)
        if source == "snapshot":
            await leader.take_snapshot()
        term = leader.status().term
        with slow_reads(name, 5e6):
            await cluster.start(late)
            await whole(cluster)
        assert leader.status().term == term
