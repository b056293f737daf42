"""A cluster is upgraded node by node, under load, and no write fails or is lost."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import tarfile
from pathlib import Path
from typing import Final

import pytest

from cluster.writers import Writers, judge, read_everything
from replog.client.admin import AdminClient
from tests import ROOT
from tests.fault.conftest import MakeCluster

OLD: Final = "df1c4bf953ce"
"""The oldest commit from which one can upgrade. Whoever has to change it breaks this promise.

It holds for the key-value store and for state machines of one's own. Replicated objects were
announced by commands then, which clients could forge, and later versions do not read them.
"""

RUN_OLD: Final = """
import sys
tree = sys.argv.pop(1)
sys.path.insert(0, tree)
import replog
assert replog.__file__.startswith(tree), replog.__file__
from replog.cli.main import main
sys.exit(main())
"""
"""``PYTHONPATH`` would not do: the current directory, with the new code, comes before it."""

pytestmark = pytest.mark.hunt


@pytest.fixture
def old_tree(tmp_path: Path) -> Path:
    """The code as it was."""
    archive = tmp_path / "old.tar"
    made = subprocess.run(
        ["git", "archive", "--output", str(archive), OLD, "replog"], cwd=ROOT, capture_output=True, check=False
    )
    if made.returncode:
        pytest.skip(f"the repository's history is not here: {made.stderr.decode(errors='replace').strip()}")
    with tarfile.open(archive) as files:
        files.extractall(tmp_path / "old", filter="data")
    return tmp_path / "old"


async def test_an_upgrade_node_by_node_costs_no_write(make_cluster: MakeCluster, old_tree: Path) -> None:
    cluster = make_cluster()
    new_command, cluster.command = cluster.command, (sys.executable, "-c", RUN_OLD, str(old_tree), "serve")
    cluster.start_all()
    cluster.command = new_command
    await cluster.wait_serving()
    leader = await cluster.wait_leader()

    async with Writers(cluster.client, clients=2) as writers:
        await writers.wait_acknowledged(100)
        for name in sorted(cluster.nodes, key=lambda name: name == leader):  # the leader comes last
            async with AdminClient(cluster.nodes[name].address) as admin:
                await admin.take_snapshot()  # the new version begins with one of the old
            await asyncio.to_thread(cluster.stop, name)
            cluster.start(name)
            await cluster.wait_serving(name)
            await writers.wait_acknowledged(200)

    record = writers.record
    assert not record.unknown
    for name in cluster.nodes:
        async with asyncio.timeout(20):
            while judge(record, items := await read_everything(cluster.client_of(name))).lost:
                await asyncio.sleep(0.05)  # the node is still catching up
        verdict = judge(record, items)
        assert not verdict.changed + verdict.invented, (name, verdict)
    await cluster.disconnect()
