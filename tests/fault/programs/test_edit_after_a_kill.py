"""A developer kills the nodes, edits a command, and gets going with the one advised command."""

import asyncio
import re
import shlex
import sys
from contextlib import asynccontextmanager

import pytest

from replog.cli.main import run
from tests.fault.operations.test_code_rollout import SHOP, release

pytestmark = [pytest.mark.fault, pytest.mark.long]


async def start_with_a_typo(cluster, directory):
    """Log a call that fails with a `NameError`, and return the replicated object."""
    exec(SHOP, scope := {"__name__": __name__})
    shop, cluster.command = scope["Shop"](), (*release(directory / "old", "cnets"), *cluster.command)
    cluster.start_all()
    await cluster.wait_serving()
    async with asyncio.timeout(60):
        while not all(each and each["code_version_in_force"] for each in (await cluster.statuses()).values()):
            await asyncio.sleep(0.05)
    async with cluster.client() as client:
        with pytest.raises(Exception, match="cnets"):
            await client.options(timeout=60).call(shop.order, 1)
    return shop


@asynccontextmanager
async def running(command):
    process = await asyncio.create_subprocess_exec(
        *command, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT
    )
    try:
        yield process
    finally:
        if process.returncode is None:
            process.terminate()
        await process.communicate()


async def advised_command(process):
    async with asyncio.timeout(60):
        async for line in process.stdout:
            if found := re.search(r"`replog (accept [^`]+)`", line.decode()):
                return shlex.split(found[1])
    raise AssertionError("the program has ended without advice")


@pytest.mark.parametrize(("program", "count"), [("serve", 1), ("up", 1), ("up", 3)])
async def test_the_advised_command_ends_the_refusal(program, count, make_cluster, tmp_path):
    cluster = make_cluster(count=count, process={"app": "shop:Shop"})
    shop = await start_with_a_typo(cluster, tmp_path)
    for name in cluster.nodes:
        cluster.kill(name)
    options = {
        "serve": ["--insecure", "--config", cluster.node("n1").config_path],
        "up": ["--insecure", "--nodes", str(count), "--dir", str(cluster.directory)],
    }[program]
    command = (*release(tmp_path / "new", "180"), sys.executable, "-m", "replog_program", program, *options)

    async def check_serves():
        async with cluster.client() as client:
            assert await client.options(timeout=60).read(shop.all) == {1: 180}

    async with running(command) as process:
        advice = await advised_command(process)
        if count == 1:
            assert await process.wait()
        assert await asyncio.to_thread(run, advice) == 0
        if count > 1:
            await check_serves()
    async with running(command):
        await check_serves()
