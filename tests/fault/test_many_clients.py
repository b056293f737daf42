"""A thousand clients at once cost nobody an election, and none of them is sent away."""

from __future__ import annotations

import asyncio
import itertools
import random
import re
import ssl
import urllib.request
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from replog import ReplogClient
from replog.client import AdminClient
from replog.config import CertificateFiles
from replog.kv import commands
from replog.kv.client import KeyValueClient
from replog.server.local import LocalCluster
from tests.fault.test_kills import wait_applied_everywhere

CLIENTS = 1_000
REQUEST = b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\n"


async def term_and_leader(address: str, tls: CertificateFiles | None) -> tuple[int, str]:
    async with AdminClient(address, tls=tls) as admin:
        status = await admin.status()
        return int(status["term"]), str(status["leader"])


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    """Three nodes that speak TLS."""
    made = LocalCluster.create(str(tmp_path / "cluster"), 3, secure=True)
    try:
        for node_id in made.nodes:
            made.start(node_id)
        yield made
    finally:
        made.stop_all()


@pytest.fixture
def files(cluster: LocalCluster) -> CertificateFiles:
    """A client's."""
    assert cluster.certificate_files is not None
    return cluster.certificate_files


@pytest.fixture
def context(files: CertificateFiles) -> ssl.SSLContext:
    made = ssl.create_default_context(cafile=files.authority)
    made.check_hostname = False
    made.load_cert_chain(files.certificate, files.key)
    return made


@pytest.mark.long
async def test_a_thousand_clients_with_tls_come_back_at_once_and_nobody_is_elected(
    cluster: LocalCluster, files: CertificateFiles, context: ssl.SSLContext
) -> None:
    addresses = cluster.addresses

    async def come_back(number: int) -> None:
        host, _, port = addresses[number % 3].rpartition(":")
        jitter = random.Random(number)
        for attempt in itertools.count():
            try:
                reader, writer = await asyncio.open_connection(host, int(port), ssl=context)
                writer.write(REQUEST)
                assert await reader.readuntil(b"ok\n")
            except (ConnectionError, asyncio.IncompleteReadError):
                # This process was too slow for its handshake. Without backoff it would stay so.
                await asyncio.sleep(jitter.uniform(0, min(120, 15 * 2**attempt)))
                continue
            writer.close()
            with suppress(OSError):  # a TLS shutdown that outlives the loop would leak its socket
                await writer.wait_closed()
            return

    async with ReplogClient(addresses, tls=files, timeout=60.0) as client:
        await client.propose(commands.encode_put(b"key", b"before"))
        await wait_applied_everywhere(cluster)  # the first node knows the leader
        await cluster.disconnect()
        before = await term_and_leader(addresses[0], files)
        for _ in range(2):
            await asyncio.gather(*(come_back(number) for number in range(CLIENTS)))
            await client.propose(commands.encode_put(b"key", b"behind"))

        assert await term_and_leader(addresses[0], files) == before


def refused_as_busy(address: str, context: ssl.SSLContext) -> int:
    """Requests and connections that the node had no room for."""
    with urllib.request.urlopen(f"https://{address}/metrics", timeout=20, context=context) as answer:
        lines = answer.read().decode()
    found = re.findall(r"^replog_(?:requests_refused_for_quota|connections_shed)_total (\d+)", lines, re.MULTILINE)
    assert len(found) == 2
    return sum(map(int, found))


@pytest.mark.long
@pytest.mark.exhaustive
async def test_a_thousand_ordinary_clients_are_never_told_that_a_node_is_busy(
    cluster: LocalCluster, files: CertificateFiles, context: ssl.SSLContext
) -> None:
    async def write_and_read(number: int) -> None:
        key = b"key of %d" % number
        # The timeout only ends a hang. On a loaded machine, the handshakes alone take minutes.
        async with KeyValueClient(ReplogClient(cluster.addresses, tls=files, timeout=800.0)) as client:
            for turn in range(10):
                await client.put(key, b"%d" % turn)
                assert await client.get_value(key) == b"%d" % turn

    await asyncio.gather(*(write_and_read(number) for number in range(CLIENTS)))

    for address in cluster.addresses:
        assert await asyncio.to_thread(refused_as_busy, address, context) == 0
