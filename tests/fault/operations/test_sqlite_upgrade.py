"""The digests of SQLite change with cluster version 7, which the real release 6 must not notice."""

import asyncio
import json
from pathlib import Path

import pytest

from replog.cluster_version import NEWEST_VERSION
from tests.compat import test_sqlite_digests as digests
from tests.fault.operations.test_rolling_upgrade import FORMAT_6, old_program, output_of, versions

pytestmark = pytest.mark.long


async def test_the_fixture_is_that_of_the_release(tmp_path):
    program = f"import json, {digests.__name__} as here; print(json.dumps(here.recorded(sys.argv[1], 6)))"
    printed = await output_of(*old_program(FORMAT_6, tmp_path, program), str(tmp_path))
    assert json.loads(printed) == json.loads(digests.FIXTURE.read_text())["6"]


async def test_an_upgrade_by_crashes_finds_no_divergence(make_cluster, tmp_path):
    cluster = make_cluster(process={"app": f"{digests.__name__}:Scripts"})
    new, cluster.command = cluster.command, (*old_program(FORMAT_6, tmp_path), "serve")
    cluster.start_all()
    await cluster.wait_serving()

    async def write_at(version, script):
        async with asyncio.timeout(60):
            while await versions(cluster) != {version}:
                await asyncio.sleep(0.05)
            async with cluster.client() as client:
                await client.propose(script.encode())
            for name in cluster.nodes:  # which waits until the node has verified its state
                async with cluster.client_of(name) as client:
                    await client.query(b"")

    await write_at(6, digests.SCRIPT)
    for step, name in enumerate([*cluster.nodes, "n1"], 1):  # the last replays across the change
        cluster.kill(name)
        cluster.command = new
        cluster.start(name)
        await cluster.wait_serving(name)
        await write_at(6 if step < 3 else NEWEST_VERSION, "INSERT INTO docs_stat VALUES (2)")

    assert await versions(cluster, "divergences") == {0}
    assert not any("differs" in Path(each.log_path).read_text() for each in cluster.nodes.values())
