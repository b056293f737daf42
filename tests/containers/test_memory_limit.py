"""A node finds the limit of its container, and refuses requests before the kernel kills it."""

import asyncio
import os
from contextlib import contextmanager, suppress

import pytest

from replog import DiskFull, OutcomeUnknown, ReplogClient
from replog.config import KIB, MIB
from replog.kv import Delete, KeyValueClient
from replog.server.local import free_ports
from tests.containers.compose import wait_for
from tests.containers.images import run
from tests.fault.space.test_limits import accepted

pytestmark = [
    pytest.mark.containers,
    pytest.mark.exhaustive,
    pytest.mark.timeout(900),
    pytest.mark.usefixtures("built"),
]
LIMIT_BYTES = 384 * MIB


@contextmanager
def limited_node(limit_bytes=LIMIT_BYTES, **settings):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    settings |= {"node_id": "n1", "initial_members": f"n1={address}", "advertise_address": address}
    container = run(
        *("docker", "run", "--detach", f"--publish={address}:7000"),
        *(f"--memory={limit_bytes}", f"--memory-swap={limit_bytes}"),
        *(f"--env=REPLOG_{name.upper()}={value}" for name, value in settings.items()),
        *("replog-node", "serve", "--insecure", "--insecure-anywhere"),
    ).strip()
    try:
        wait_for(lambda: run("docker", "exec", container, "python3", "/opt/replog/healthcheck.py"))
        yield address
        events = "cd /sys/fs/cgroup; cat memory.events 2>/dev/null || cat memory/memory.oom_control"
        assert "oom_kill 0" in run("docker", "exec", container, "sh", "-c", events).splitlines()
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
