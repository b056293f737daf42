"""A node with few descriptors, and more connections than that which say nothing."""

from __future__ import annotations

import asyncio
import socket
from contextlib import ExitStack
from typing import Final

import pytest

from replog.client import ReplogClient
from replog.kv.commands import encode_put
from replog.server.local_files import free_ports
from tests.fault.conftest import MakeCluster

DESCRIPTORS: Final = 256
SILENT: Final = 300
"""At each address."""

pytestmark = [pytest.mark.long, pytest.mark.fault, pytest.mark.slow]


async def probe(host: str, port: str) -> bytes:
    reader, writer = await asyncio.open_connection(host, port)
    try:
        writer.write(b"GET /livez HTTP/1.0\r\n\r\n")
        return await reader.read()
    finally:
        writer.close()


@pytest.mark.parametrize("has_peer_address", [False, True])
async def test_the_log_gets_its_next_segments_and_probes_their_answers(
    make_cluster: MakeCluster, *, has_peer_address: bool
) -> None:
    more = {"peer_bind_address": f"127.0.0.1:{free_ports(1)[0]}"} if has_peer_address else {}
    cluster = make_cluster(count=1, node={"segment_bytes_max": 4096, **more})
    cluster.command_prefixes["n1"] = ("sh", "-c", f'ulimit -n {DESCRIPTORS} && exec "$@"', "sh")
    cluster.start_all()
    await cluster.wait_serving()
    addresses = [address.split(":") for address in (cluster.nodes["n1"].address, *more.values())]

    async with ReplogClient([cluster.nodes["n1"].address]) as client:
        await client.propose(encode_put(b"key", b"before"), timeout=30)
        with ExitStack() as silent:
            for host, port in addresses:
                for _ in range(SILENT):
                    silent.enter_context(socket.create_connection((host, int(port))))
            for _ in range(10):
                await client.propose(encode_put(b"key", bytes(3000)), timeout=30)
            for host, port in addresses:
                assert (await probe(host, port)).startswith(b"HTTP/1.1 200")

    assert cluster.is_running("n1")
