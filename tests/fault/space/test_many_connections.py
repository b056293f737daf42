"""No number of connections takes a node beyond its memory limit, or shuts out a modest client."""

import asyncio
import os
import shutil
import subprocess
import sys
from contextlib import asynccontextmanager, closing, suppress
from functools import partial
from urllib.request import ProxyHandler, build_opener

import pytest

from replog import ReplogClient
from replog.config import MIB
from replog.kv import KeyValueClient
from replog.server.local_files import free_ports
from tests.fault.space import floods

pytestmark = [
    pytest.mark.long,
    pytest.mark.fault,
    pytest.mark.skipif(shutil.which("prlimit") is None, reason="needs prlimit and /proc"),
]

LIMIT_BYTES = 256 * MIB
DATA_BYTES_MAX = 384 * MIB
"""The kernel also counts what is mapped and not resident, such as the stacks of threads."""


async def get(port, path):
    def read():
        with build_opener(ProxyHandler({})).open(f"http://127.0.0.1:{port}{path}", timeout=20) as response:
            return response.read()

    return await asyncio.to_thread(read)


@asynccontextmanager
async def limited_node(directory, *machine):
    """Yields the node's port and its service's. The peak of its memory is checked at the end."""
    port, service_port = free_ports(2)
    settings = {
        "REPLOG_NODE_ID": "n1",
        "REPLOG_DATA_DIR": str(directory / "data"),
        "REPLOG_BIND_ADDRESS": f"127.0.0.1:{port}",
        "REPLOG_INITIAL_MEMBERS": f"n1=127.0.0.1:{port}",
        "REPLOG_MEMORY_LIMIT_BYTES": str(LIMIT_BYTES),
    } | ({"REPLOG_SERVICE_BIND_ADDRESS": f"127.0.0.1:{service_port}"} if machine else {})
    shutil.copy(floods.__file__, directory)
    process = await asyncio.create_subprocess_exec(
        *("prlimit", f"--data={DATA_BYTES_MAX}"),
        *(sys.executable, "-m", "replog_program", "serve", *machine, "--insecure"),
        cwd=directory,
        env=os.environ | settings,
        stdout=subprocess.DEVNULL,
    )
    try:
        async with asyncio.timeout(60):
            while process.returncode is None:
                with suppress(OSError):
                    await get(port, "/readyz")
                    break
                await asyncio.sleep(0.1)
        yield port, service_port
        assert floods.peak_bytes(process.pid) < LIMIT_BYTES
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()


@pytest.mark.parametrize(
    ("requests", "connections", "reads"),
    [
        pytest.param(floods.port_requests(10, 1000), 300, True, id="small queries"),
        pytest.param(floods.port_requests(10, 1000, b"propose"), 300, True, id="small commands"),
        pytest.param(floods.port_requests(MIB, 200), 100, True, id="large values"),
        pytest.param(floods.port_requests(MIB, 200), 300, False, id="unread values"),
        pytest.param(floods.port_requests(1, 300) + floods.port_requests(MIB, 500), 20, False, id="small, then large"),
        pytest.param(floods.port_requests(1, 1) + floods.port_requests(MIB, 1), 400, False, id="one large each"),
        pytest.param(floods.port_requests(MIB // 4, 1000, b"propose"), 100, False, id="unread results"),
    ],
)
async def test_the_port_of_a_service(requests, connections, reads, tmp_path):
    async with limited_node(tmp_path, "floods:Sizes") as (_, port):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)

        async def modest():
            writer.write(b"query 3\npropose 2\n")
            assert await reader.readline() + await reader.readline() == b"xxx\nxx\n"

        with closing(writer):
            closed = await floods.flood(port, requests, connections, modest, reads=reads)
        assert not (reads and closed)


async def test_http_routes(tmp_path):
    async with limited_node(tmp_path, "floods:Sizes") as (port, _):
        modest = partial(get, port, "/v1/sizes/3")
        await floods.flood(port, floods.http_requests(4 * MIB, 20), 150, modest, reads=False)


@pytest.mark.parametrize(
    ("requests", "connections", "reads"),
    [
        pytest.param(floods.native_requests(10, 1000), 300, True, id="small queries"),
        pytest.param(floods.native_requests(MIB, 100), 300, False, id="unread values"),
        pytest.param(floods.native_requests(600_000, 500, 4), 20, False, id="unread batches"),
        pytest.param(floods.native_small_then_large(2 * MIB), 20, False, id="small, then large"),
    ],
)
async def test_the_native_protocol(requests, connections, reads, tmp_path):
    async with limited_node(tmp_path, "floods:Sizes") as (port, _), ReplogClient([f"127.0.0.1:{port}"]) as client:

        async def modest():
            assert (await client.query(b"3"), await client.propose(b"2")) == (b"xxx", b"xx")

        await floods.flood(port, requests, connections, modest, reads=reads)


@pytest.mark.parametrize(
    "requests",
    [floods.grpc_requests(MIB, 50), floods.gateway_requests(MIB // 10, 4000)],
    ids=["gRPC", "JSON gateway"],
)
async def test_the_etcd_api(requests, tmp_path):
    async with limited_node(tmp_path) as (port, _), ReplogClient([f"127.0.0.1:{port}"]) as native:
        client = KeyValueClient(native)
        for size in (MIB, MIB // 10):
            await client.put(b"%d" % size, bytes(size))
        await floods.flood(port, requests, 300, partial(client.put, b"key", b"value"), reads=False)
