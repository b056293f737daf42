"""Each kind of state machine is upgraded from the latest release, under old and new clients."""

import asyncio
import subprocess
import sys
from contextlib import ExitStack

import pytest

from replog.cluster_version import NEWEST_VERSION
from tests.compat.releases import RELEASES
from tests.fault.conftest import FAST
from tests.fault.operations import each_kind
from tests.fault.operations.test_rolling_upgrade import lead, old_program, restart, versions

pytestmark = pytest.mark.long

WRITER = f"import asyncio, sys, {each_kind.__name__} as here; asyncio.run(here.write(*sys.argv[1:]))"


@pytest.mark.parametrize("kind", each_kind.KINDS)
async def test_no_call_fails_and_each_write_is_applied_once(kind, make_cluster, tmp_path):
    cluster = make_cluster(process=each_kind.KINDS[kind][0], cluster={**FAST, "state_digest_entries": 64})
    new, old = cluster.command, (*old_program(RELEASES[-1], tmp_path), "serve")
    programs = {"old": old_program(RELEASES[-1], tmp_path, WRITER), "new": (sys.executable, "-c", WRITER)}
    cluster.command = old
    cluster.start_all()
    await cluster.wait_serving()
    writers = []

    async def check_through(leader):
        await lead(cluster, leader)
        for writer in writers:
            writer.stdin.write(b"\n")
            assert await asyncio.to_thread(writer.stdout.readline) == b"intact\n"

    with ExitStack() as stack:
        for name, program in programs.items():
            command = [*program, kind, name, *cluster.addresses]
            writer = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
            writers.append(stack.enter_context(writer))
            stack.callback(writer.kill)
        await check_through("n1")

        # The first node leads old ones, and is rolled back before the upgrade proper.
        for name, command in [("n1", new), ("n1", old), ("n1", new), ("n2", new), ("n3", new)]:
            await restart(cluster, name, command)
            await check_through(name)
        async with asyncio.timeout(60):
            while await versions(cluster) != {NEWEST_VERSION}:
                await asyncio.sleep(0.05)
        await check_through("n2")
        assert await versions(cluster, "divergences") == {0}

        cluster.kill("n1")  # this node then replays its log across the rise of the cluster version
        cluster.start("n1")
        await cluster.wait_serving("n1")
        await check_through("n1")
        assert await versions(cluster, "divergences") == {0}
