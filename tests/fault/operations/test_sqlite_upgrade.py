"""The digests of SQLite change with cluster version 7, which is no divergence from release 6."""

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


OLD_CLIENT = """
import asyncio

async def main():
    async with replog.ReplogClient(sys.argv[2:], timeout=60) as client:
        await client.propose(sys.argv[1].encode())

asyncio.run(main())
"""


async def test_an_upgrade_by_crashes_finds_no_divergence(make_cluster, tmp_path):
    cluster = make_cluster(process={"app": f"{digests.__name__}:Scripts"})
    new, cluster.command = cluster.command, (*old_program(FORMAT_6, tmp_path), "serve")
    cluster.start_all()
    await cluster.wait_serving()

    async def until_version(version):
        async with asyncio.timeout(60):
            while await versions(cluster) != {version}:
                await asyncio.sleep(0.05)

    await until_version(6)
    await output_of(*old_program(FORMAT_6, tmp_path, OLD_CLIENT), digests.SCRIPT, *cluster.addresses)
    cluster.command = new
    for names in (list(cluster.nodes), ["n1"]):  # the second start replays across the change
        for name in names:
            cluster.kill(name)
        for name in names:
            cluster.start(name)
        await cluster.wait_serving()
        await until_version(NEWEST_VERSION)
        async with cluster.client() as client:
            await client.propose(b"INSERT INTO docs_stat VALUES (2)")
        for name in cluster.nodes:  # which waits until the node has verified its state
            async with cluster.client_of(name) as client:
                await client.query(b"")

    assert await versions(cluster, "divergences") == {0}
    assert not any("differs" in Path(each.log_path).read_text() for each in cluster.nodes.values())
