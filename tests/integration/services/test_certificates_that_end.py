"""A connection lasts no longer than the right to have it."""

from __future__ import annotations

import asyncio
import json
import ssl
from collections.abc import AsyncIterator
from pathlib import Path

import grpc
import grpc.aio
import pytest

from replog import ReplogClient
from replog.client.cluster_report import report_of
from replog.config import CertificateFiles
from replog.errors import ReplogError
from replog.net import certificates
from replog.security.pem import read_certificates
from replog.security.trust import add_revoked, key_mark
from tests.integration.cluster_of_nodes import NodeCluster, nodes, until
from tests.support.certificates import Authority

SECOND = 1 / 86_400
"""In days."""


@pytest.fixture
def authority(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Authority:
    monkeypatch.setattr(certificates, "RELOAD_SECONDS", 0.02)
    return Authority(tmp_path)


@pytest.fixture
async def cluster(authority: Authority) -> AsyncIterator[NodeCluster]:
    async with nodes(3, authority=authority) as cluster:
        yield cluster


async def served_until_closed(address: str, files: CertificateFiles, path: str, is_open: asyncio.Event) -> None:
    """Ask for `path`, and return when the node has closed the connection."""
    context = ssl.create_default_context(cafile=files.authority)
    context.load_cert_chain(files.certificate, files.key)
    host, _, port = address.rpartition(":")
    reader, writer = await asyncio.open_connection(host, int(port), ssl=context, server_hostname="replog")
    try:
        writer.write(f"GET {path} HTTP/1.1\r\nHost: x\r\n\r\n".encode())
        assert b" 200 " in await reader.readline()
        is_open.set()
        async with asyncio.timeout(10):
            while await reader.read(65_536):
                pass
    except ConnectionResetError:
        pass
    finally:
        writer.close()


@pytest.mark.long
async def test_connections_end_with_their_certificate_and_a_client_that_has_a_new_one_continues(
    cluster: NodeCluster, authority: Authority
) -> None:
    address = cluster.nodes["n1"].bound_address
    files = authority.client("anna", days=2 * SECOND)
    async with ReplogClient([address], tls=files) as client, asyncio.TaskGroup() as group:
        await client.propose(b"one")
        is_open = asyncio.Event()
        idle = group.create_task(served_until_closed(address, files, "/metrics", is_open))
        await is_open.wait()
        authority.client("anna")  # the same files
        await idle

        assert (await client.propose(b"two")).endswith(b":two")


@pytest.mark.long
async def test_a_client_that_has_a_stolen_key_is_revoked_while_connected_and_other_clients_stay(
    cluster: NodeCluster, authority: Authority
) -> None:
    address = cluster.nodes["n1"].bound_address
    stolen = authority.client("eve")
    terms = {node.status().term for node in cluster.nodes.values()}
    async with (
        ReplogClient([address], tls=stolen) as thief,
        ReplogClient([address], tls=authority.client("bob")) as bob,
    ):
        await asyncio.gather(thief.propose(b"one"), bob.propose(b"two"))
        are_open = {node.bound_address: asyncio.Event() for node in cluster.nodes.values()}  # each reads its own file
        watching = asyncio.gather(*(served_until_closed(at, stolen, "/events", each) for at, each in are_open.items()))
        for is_open in are_open.values():
            await is_open.wait()
        mark = key_mark(read_certificates(stolen.certificate)[0])
        for node in cluster.nodes.values():
            add_revoked(f"{node.config.certificates}/revoked.txt", {mark: f"{mark}  client eve"})

        await watching
        with pytest.raises(ReplogError, match="the certificate was revoked"):
            await thief.propose(b"three", timeout=2.0)
        assert (await bob.propose(b"four")).endswith(b":four")
        credentials = grpc.ssl_channel_credentials(
            *(Path(path).read_bytes() for path in (stolen.authority, stolen.key, stolen.certificate))
        )
        options = [("grpc.ssl_target_name_override", "replog")]
        async with grpc.aio.secure_channel(address, credentials, options=options) as channel:
            status = channel.unary_unary("/replog.admin.v1.Admin/Status")  # type: ignore[call-arg]
            with pytest.raises(grpc.aio.AioRpcError, match="the certificate was revoked"):
                await status(b"")
    assert {node.status().term for node in cluster.nodes.values()} == terms


@pytest.mark.long
async def test_a_stolen_node_is_revoked_by_the_others(cluster: NodeCluster) -> None:
    """In both directions: nobody listens to it, and nobody talks to it."""
    follower = cluster.followers()[0]
    stolen = follower.config.certificate_files
    assert stolen is not None
    mark = key_mark(read_certificates(stolen.certificate)[0])
    others = [node for node in cluster.nodes.values() if node is not follower]
    for node in others:
        add_revoked(f"{node.config.certificates}/revoked.txt", {mark: mark})

    await until(lambda: all("revoked" in node.status().peer_errors.get(follower.config.node_id, "") for node in others))


async def test_a_revocation_list_that_cannot_be_read_is_in_the_status(authority: Authority) -> None:
    async with nodes(1, authority=authority) as cluster:
        node = cluster.nodes["n1"]
        Path(f"{node.config.certificates}/revoked.txt").write_text("eve's laptop\n")

        await until(lambda: "line 1" in node.status().revocation_error)

        (note,) = report_of({"n1:1": json.loads(node.status().to_json())}).notes
        assert note.startswith("n1: cannot read the whole revocation list")
