"""Nodes that speak TLS: to each other, to clients and operators; and what plain text gets."""

from __future__ import annotations

import asyncio
import json
import logging
import os
import ssl
import urllib.error
import urllib.request
from pathlib import Path

import grpc
import grpc.aio
import pytest

from replog import ReplogClient
from replog.client import AdminClient
from replog.errors import ConfigError, ReplogError
from replog.net import certificates
from tests.integration.cluster_of_nodes import free_ports, nodes, until
from tests.support.certificates import Authority


@pytest.mark.long
async def test_a_cluster_speaks_tls_to_peers_clients_and_operators(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    async with nodes(3, authority=authority) as cluster:
        addresses = [node.bound_address for node in cluster.nodes.values()]
        async with ReplogClient(addresses, tls=authority.client("anna")) as client:
            assert (await client.propose(b"one")).endswith(b":one")
        async with AdminClient(addresses[0], tls=authority.client("anna")) as admin:
            assert (await admin.status())["term"] >= 1
        for wrong in (None, Authority(tmp_path, "other").client("anna")):
            async with ReplogClient(addresses, tls=wrong) as client:
                with pytest.raises(ReplogError):
                    await client.propose(b"two", timeout=1.0)


async def test_a_client_that_shows_no_certificate_is_told_where_one_is(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    made = tmp_path / "data" / "certificates" / "client"
    monkeypatch.setenv("REPLOG_DIR", str(tmp_path / "data"))
    async with (
        nodes(1, authority=Authority(tmp_path)) as cluster,
        AdminClient(cluster.nodes["n1"].bound_address, tls="") as admin,
    ):
        with pytest.raises(ReplogError, match="pass one with --certificates DIR"):
            await admin.status()
        made.mkdir(parents=True)
        (made / "tls.crt").touch()
        with pytest.raises(ReplogError, match=f"REPLOG_CERTIFICATES={made}"):
            await admin.status()


async def test_without_a_certificate_of_its_own_a_client_gets_the_probes_alone(tmp_path: Path) -> None:
    """Also over TLS, and whichever protocol it speaks."""
    authority = Authority(tmp_path)
    async with nodes(1, authority=authority) as cluster:
        address = cluster.nodes["n1"].bound_address
        credentials = grpc.ssl_channel_credentials(Path(authority.path).read_bytes())
        options = [("grpc.ssl_target_name_override", "replog")]
        async with grpc.aio.secure_channel(address, credentials, options=options) as channel:
            status = channel.unary_unary("/replog.admin.v1.Admin/Status")  # type: ignore[call-arg]
            with pytest.raises(grpc.aio.AioRpcError, match="certificate") as refused:
                await status(b"")
            assert refused.value.code() == grpc.StatusCode.UNAUTHENTICATED

        context = ssl.create_default_context(cafile=authority.path)
        host, _, port = address.rpartition(":")
        for request, answer in (
            (b"GET /livez HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n", b"200"),
            (b"GET /metrics HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n", b"403"),
            (b"GET / HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: replog-peer\r\n\r\n", b"403"),
        ):
            reader, writer = await asyncio.open_connection(host, int(port), ssl=context, server_hostname="replog")
            writer.write(request)
            assert (await reader.readline()).split()[1] == answer
            writer.close()


@pytest.mark.long
async def test_all_certificates_and_their_authority_are_replaced_under_load_and_no_write_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Each write has a new connection, and nobody is refused one, not even for a moment.

    In the end a node starts anew, and the others believe it.
    """
    caplog.set_level(logging.INFO, "replog.audit")
    monkeypatch.setattr(certificates, "RELOAD_SECONDS", 0.02)
    authority = Authority(tmp_path)
    files, old = authority.client("anna"), Path(authority.path).read_text()
    async with nodes(3, authority=authority) as cluster:
        addresses = [node.bound_address for node in cluster.nodes.values()]
        written = 0

        async def write() -> None:
            nonlocal written
            while True:
                async with ReplogClient(addresses, tls=files) as client:
                    await client.propose(b"x")
                written += 1

        writing = asyncio.create_task(write())
        for _ in range(3):
            for _renewed in authority.rotate():
                goal = written + 5
                await until(lambda goal=goal: written >= goal or writing.done())  # type: ignore[misc]
        follower = cluster.followers()[0]
        await follower.stop()
        again = await cluster.start(follower.config.node_id)
        await until(lambda: again.status().applied_index > follower.status().applied_index or writing.done())

        assert not writing.done()
        writing.cancel()
        assert old not in Path(authority.path).read_text()
    lines = [json.loads(record.getMessage()) for record in caplog.records if record.name == "replog.audit"]
    assert not [line for line in lines if line["kind"] == "refusal" and line["action"] == "connect"]


@pytest.mark.long
async def test_an_operators_client_continues_with_its_new_certificate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """It may watch the cluster for years."""
    monkeypatch.setattr(certificates, "RELOAD_SECONDS", 0.02)
    caplog.set_level(logging.INFO, "replog.audit")
    authority = Authority(tmp_path)
    files = authority.client("anna")
    async with (
        nodes(1, authority=authority) as cluster,
        AdminClient(cluster.nodes["n1"].bound_address, tls=files) as admin,
    ):
        await admin.status()
        for _ in range(3):
            assert list(authority.rotate())
        await until(lambda: "stay connected" in caplog.text)

        assert (await admin.status())["node_id"] == "n1"


async def test_a_node_does_not_start_with_the_certificate_of_another_one(tmp_path: Path) -> None:
    theirs = os.path.dirname(Authority(tmp_path).node("n2").certificate)
    with pytest.raises(ConfigError, match="the certificate of node n1; this one is for node n2"):
        async with nodes(1, certificates=theirs):
            pass


async def test_a_node_with_a_client_certificate_names_the_variable_that_may_have_chosen_it(tmp_path: Path) -> None:
    theirs = os.path.dirname(Authority(tmp_path).client("ops").certificate)
    with pytest.raises(ConfigError, match=r"this one is for client ops .if REPLOG_CERTIFICATES is set"):
        async with nodes(1, certificates=theirs):
            pass


async def test_without_tls_the_probes_answer_and_on_this_machine_the_status_page(tmp_path: Path) -> None:
    async with nodes(1, authority=Authority(tmp_path)) as cluster:
        address = cluster.nodes["n1"].bound_address

        def status(path: str) -> int:
            try:
                with urllib.request.urlopen(f"http://{address}{path}", timeout=60) as answer:
                    return int(answer.status)
            except urllib.error.HTTPError as error:
                with error:
                    return error.code

        assert [await asyncio.to_thread(status, path) for path in ("/livez", "/readyz", "/", "/status")] == [200] * 4
        assert await asyncio.to_thread(status, "/metrics") == 403


async def test_peers_may_have_an_address_of_their_own() -> None:
    peers = f"127.0.0.1:{free_ports(1)[0]}"
    async with nodes(1, peer_bind_address=peers) as cluster:
        node = cluster.nodes["n1"]
        async with ReplogClient([node.bound_address]) as client:
            assert (await client.propose(b"one")).endswith(b":one")
        async with ReplogClient([peers]) as client:
            with pytest.raises(ReplogError, match="serves only peers"):
                await client.propose(b"two", timeout=1.0)


async def test_a_certificate_that_cannot_be_read_is_named_at_the_start(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"nowhere\.pem"):
        async with nodes(
            1,
            tls_certificate=str(tmp_path / "nowhere.pem"),
            tls_key=str(tmp_path / "nowhere.key"),
            tls_ca=str(tmp_path / "ca.pem"),
        ):
            pass
