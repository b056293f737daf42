"""A node finds the limit of its container, and refuses requests before the kernel kills it."""

import asyncio
import os
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress

import pytest

from replog import DiskFull, OutcomeUnknown, ReplogClient
from replog.config import KIB, MIB
from replog.kv import Delete, KeyValueClient
from replog.server.local import free_ports
from replog.sqlite import dbapi
from tests.containers.compose import wait_for
from tests.containers.images import run
from tests.fault.space.test_limits import accepted
from tests.fault.space.test_sql_memory import READS, WRITES

pytestmark = [
    pytest.mark.containers,
    pytest.mark.exhaustive,
    pytest.mark.timeout(900),
    pytest.mark.usefixtures("built"),
]
LIMIT_BYTES = 384 * MIB


@contextmanager
def limited_node(**settings):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    settings |= {"node_id": "n1", "initial_members": f"n1={address}", "advertise_address": address}
    container = run(
        *("docker", "run", "--detach", f"--publish={address}:7000"),
        *(f"--memory={LIMIT_BYTES}", f"--memory-swap={LIMIT_BYTES}"),
        *(f"--env=REPLOG_{name.upper()}={value}" for name, value in settings.items()),
        *("replog-node", "serve", "--insecure", "--insecure-anywhere"),
    ).strip()
    try:
        wait_for(lambda: run("docker", "exec", container, "python3", "/opt/replog/healthcheck.py"))
        yield address
    finally:
        state = run("docker", "inspect", "--format={{.State.Status}} {{.State.ExitCode}}", container)
        run("docker", "rm", "--force", "--volumes", container)
        assert state.split() == ["running", "0"]


async def write_more_than_fits(store, value_bytes):
    for batch in range(LIMIT_BYTES // MIB // 4):
        keys = [b"k%d/%d" % (batch, number) for number in range(4 * MIB // value_bytes)]
        await store.put_many([(key, os.urandom(value_bytes)) for key in keys])


@pytest.mark.parametrize("value_bytes", [KIB, MIB])
async def test_the_memory_engine_refuses_writes_and_resumes_after_a_deletion(value_bytes):
    with limited_node() as address:
        async with KeyValueClient(ReplogClient([address], tls="", timeout=60)) as store:
            with pytest.raises((DiskFull, OutcomeUnknown), match="not enough memory"):
                await write_more_than_fits(store, value_bytes)
            await store.compact((await store.execute(Delete(b"k", b"l"))).revision)
            await accepted(store.put, b"after", bytes(MIB))


async def test_the_disk_engine_holds_more_than_the_limit():
    with limited_node(storage="disk") as address:
        async with KeyValueClient(ReplogClient([address], tls="", timeout=60)) as store:
            await write_more_than_fits(store, 16 * KIB)
            assert sum([len(item.value) async for item in store.scan(b"k")]) == LIMIT_BYTES


def test_sql_that_needs_too_much_memory_fails_alone():
    def execute(sql):
        with closing(dbapi.connect(address, tls="", isolation_level=None, timeout=120)) as db:
            return db.execute(sql, {"large": bytes(5_000_000)} if ":large" in sql else ()).fetchall()

    with limited_node(app="sql") as address, ThreadPoolExecutor(8) as pool:
        execute("CREATE TABLE t AS SELECT zeroblob(5e6) AS v")
        execute("CREATE TABLE padded (v DEFAULT (hex(zeroblob(3e8))))")
        for future in [pool.submit(execute, sql) for sql in (READS | WRITES).values()]:
            with pytest.raises(sqlite3.OperationalError, match="out of memory"):
                future.result()
        assert execute("SELECT length(v) FROM t") == [(5_000_000,)]


async def test_a_burst_of_writes_that_is_larger_than_the_limit_is_refused_in_part():
    async def write():
        async with KeyValueClient(ReplogClient([address], tls="", timeout=120)) as store:
            await store.get(b"k")
            await connected.wait()
            with suppress(DiskFull, OutcomeUnknown):
                return await store.put(b"k", value)

    value, connected = os.urandom(MIB), asyncio.Barrier(400)
    with limited_node() as address:
        assert any(await asyncio.gather(*(write() for _ in range(connected.parties))))
