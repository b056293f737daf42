"""Real nodes with a replicated object are killed under load, and no call is applied twice."""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

import pytest

from tests.fault.conftest import MakeCluster
from tests.fault.journal import Journal, Writer

pytestmark = [pytest.mark.long, pytest.mark.fault]
_SOME_BYTES = 2_000
"""Of lines that were acknowledged: some hundred."""


async def test_each_acknowledged_call_is_applied_once_and_each_other_one_at_most_once(
    make_cluster: MakeCluster, tmp_path: Path
) -> None:
    """Nodes call in their own processes, which are killed, and clients from this one."""
    cluster = make_cluster(node={"trailing_entries": 100, "snapshot_entries": 1000})
    cluster.command = (sys.executable, "-m", "tests.fault.journal")
    client, threads = Writer(tmp_path / "client"), Writer(tmp_path / "threads")
    noted = [tmp_path / name for name in (*cluster.nodes, "client", "threads")]

    async def until_all_have_written() -> None:
        wanted = {file: size_of(file) + _SOME_BYTES for file in noted}
        for _ in range(6000):
            late = {file.name for file, size in wanted.items() if size_of(file) < size}
            if not late:
                return
            await asyncio.sleep(0.01)
        raise AssertionError(f"no call of these was acknowledged: {late}")

    cluster.start_all()
    async with cluster.client() as asked, asyncio.TaskGroup() as writers:
        writers.create_task(client.write(asked))
        writers.create_task(asyncio.to_thread(threads.write_as_client, cluster.addresses, cluster.cluster_id))
        try:
            await until_all_have_written()
            for _ in range(2):
                leader = await cluster.wait_leader()
                cluster.kill(leader)
                cluster.start(leader)
                await until_all_have_written()
            cluster.kill(*cluster.nodes)
            cluster.start_all()
            await until_all_have_written()
        finally:
            client.is_over.set()
            threads.is_over.set()

    for node in cluster.nodes:
        async with cluster.client_of(node) as one:
            assert await one.read(Journal().twice) == []
            for file in noted:
                acknowledged = file.read_text().splitlines()
                for first in range(0, len(acknowledged), 10_000):
                    assert await one.read(Journal().missing, acknowledged[first : first + 10_000]) == []
    await cluster.disconnect()


def size_of(file: Path) -> int:
    return file.stat().st_size if file.exists() else 0
