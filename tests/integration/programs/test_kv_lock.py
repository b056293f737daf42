"""The program of `replog kv lock` does not run on without the lock."""

from __future__ import annotations

import asyncio
import signal
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from replog.kv.commands import Revoke
from replog.kv.etcd.api import EtcdApi
from tests.integration.etcd.etcd_caller import etcd_nodes

pytestmark = [pytest.mark.long, pytest.mark.slow]


@asynccontextmanager
async def holding(trap: str, ttl: int, rest: str = "echo; read line") -> AsyncIterator[tuple[Process, EtcdApi]]:
    async with etcd_nodes() as (cluster, caller):
        command = ["kv", "lock", "--endpoints", f"127.0.0.1:{cluster.ports[0]}", "--ttl", str(ttl), "l"]
        command += ["sh", "-c", f"trap {trap}; {rest}"]
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-m", "replog_program", *command, stdin=PIPE, stdout=PIPE
        )
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            assert await process.stdout.readline()
            yield process, caller(0).api
            await asyncio.wait_for(process.stdout.read(), 10)  # until both have ended
        finally:
            process.stdin.close()
            await process.wait()


async def test_the_program_gets_the_signal_that_would_end_replog() -> None:
    async with holding("'exit 7' TERM", ttl=60) as (process, api):
        process.send_signal(signal.SIGTERM)

    assert (process.returncode, len(api.store)) == (7, 0)


@pytest.mark.parametrize("is_interrupted", [False, True])
async def test_a_program_that_will_not_end_is_killed_when_the_lock_is_lost(is_interrupted: bool) -> None:
    async with holding("'' TERM", ttl=2) as (process, api):
        if is_interrupted:
            process.send_signal(signal.SIGINT)
        (lease,) = api.store.leases.by_id
        await api.execute(Revoke(lease))

    assert process.returncode


@pytest.mark.parametrize("child_trap", ["'' TERM", "'exit 0' TERM"])
async def test_the_children_of_a_script_end_when_the_lock_is_lost(child_trap: str) -> None:
    """`holding` fails while any of them has the output open."""
    async with holding("- TERM", ttl=2, rest=f"(trap {child_trap}; echo; cat; true); true") as (process, api):
        (lease,) = api.store.leases.by_id
        await api.execute(Revoke(lease))

    assert process.returncode


@pytest.mark.parametrize("trap", ["'' TERM", "- TERM"])
async def test_the_program_and_its_children_end_when_replog_is_killed(trap: str) -> None:
    async with holding(trap, ttl=2, rest="(echo; cat; true); true") as (process, _):
        await asyncio.sleep(0.5)  # `sh` can print before replog has learned its id
        process.kill()

    assert process.returncode == -signal.SIGKILL
