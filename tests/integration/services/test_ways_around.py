"""Ways around certificates, roles and the audit log: each of them is closed."""

from __future__ import annotations

import asyncio
import json
import logging
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest

from replog.client import AdminClient
from replog.client.admin import add_learner, add_voter, remove
from replog.config import CertificateFiles
from replog.errors import PeerRefused
from replog.kv.commands import Command
from replog.net import certificates, listener
from replog.net.certificates import Certificates
from replog.net.dial import CertificateRejected, connect
from replog.net.slots import ConnectionSlot
from replog.rpc.etcd import api_pb2 as pb
from replog.rpc.methods import PEER_PROTOCOL
from replog.security import authority as signing
from replog.security.identity import ClientRole
from tests.integration.cluster_of_nodes import nodes, until
from tests.integration.door import frames_to
from tests.integration.etcd.etcd_caller import Refusal, etcd_nodes
from tests.support.certificates import Authority, revoke
from tests.unit.net.served_site import serving


@pytest.fixture
def authority(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Authority:
    monkeypatch.setattr(certificates, "RELOAD_SECONDS", 0.0)
    return Authority(tmp_path)


@pytest.fixture(autouse=True)
def audited(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "replog.audit")


def actions(caplog: pytest.LogCaptureFixture, kind: str) -> list[str]:
    lines = [json.loads(record.getMessage()) for record in caplog.records if record.name == "replog.audit"]
    return [line["action"] for line in lines if line["kind"] == kind]


@asynccontextmanager
async def asked(
    port: int, what: str, header: str = "Accept: */*", body: str = "", files: CertificateFiles | None = None
) -> AsyncIterator[tuple[int, asyncio.StreamReader]]:
    """The status of the answer, and the rest of it."""
    context = Certificates(files).for_client() if files is not None else None
    reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
    try:
        head = f"{what} HTTP/1.1\r\nHost: localhost\r\n{header}\r\nContent-Length: {len(body)}\r\n\r\n"
        writer.write((head + body).encode())
        yield int((await reader.readline()).split()[1]), reader
    finally:
        writer.transport.abort()


@pytest.mark.parametrize("has_tls", [False, True])
async def test_a_web_page_cannot_have_the_browser_write(authority: Authority, has_tls: bool) -> None:
    files = authority.client("anna") if has_tls else None
    async with etcd_nodes(authority=authority if has_tls else None) as (cluster, _):
        for header, expected in (("Origin: null", 403), ("Origin: http://localhost", 403), ("Accept: */*", 200)):
            async with asked(cluster.ports[0], "POST /v3/kv/put", header, '{"key":"eA=="}', files) as (status, _):
                assert status == expected


async def test_version_and_health_need_a_certificate_on_this_machine_too(authority: Authority) -> None:
    async with etcd_nodes(authority=authority) as (cluster, _):
        for files, expected in ((None, 403), (authority.client("anna", ClientRole.READER), 200)):
            for page in ("/version", "/health"):
                async with asked(cluster.ports[0], f"GET {page}", files=files) as (status, _):
                    assert status == expected


async def test_a_handshake_that_is_held_back_does_not_outlive_its_authority(
    authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    own, incoming, outgoing = Certificates(authority.node("n1")), ssl.MemoryBIO(), ssl.MemoryBIO()
    thief = Certificates(authority.client("eve")).for_client().wrap_bio(incoming, outgoing, server_hostname="replog")
    async with serving(own) as site:
        reader, writer = await asyncio.open_connection("127.0.0.1", site.port)
        while True:
            with suppress(ssl.SSLWantReadError):
                thief.do_handshake()
                break
            writer.write(outgoing.read())
            incoming.write(await reader.read(65_536))
        for _ in range(3):
            assert list(authority.rotate())
        own.poll()

        writer.write(outgoing.read())
        await until(lambda: '"connect"' in caplog.text)
        writer.close()

    assert not actions(caplog, "session")


async def test_nor_does_one_that_the_called_end_holds_back(authority: Authority) -> None:
    stolen, own = Certificates(authority.node("n1")), Certificates(authority.client("anna"))

    def meanwhile(*_: object) -> None:
        for _step in range(3):
            assert list(authority.rotate())
        own.poll()

    stolen.for_server().sni_callback = meanwhile
    async with serving(stolen) as site:
        with pytest.raises(CertificateRejected, match="no longer trusted"):
            (await connect(site.address, own)).abort()


@pytest.mark.parametrize("is_stolen", [True, False])
async def test_only_a_stolen_key_gets_no_time_for_what_is_under_way(authority: Authority, is_stolen: bool) -> None:
    node, files = authority.node("n1"), authority.client("eve")
    own = Certificates(node)
    async with serving(own) as site, asked(site.port, "GET /", files=files):
        slot: ConnectionSlot = next(iter(site.slots))
        slot.drain = lambda: None  # as with a stream that goes on
        if is_stolen:
            revoke(files, known_to=node)
        for _ in range(3):
            assert list(authority.rotate())

        own.poll()
        site.listener.poll()

        assert slot.transport.is_closing() == is_stolen


async def test_a_client_with_the_name_of_nodes_passes_for_none(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(signing, "CERTIFIED_NAME", "other")  # as an authority that is not replog's
    made = signing.Authority.create(str(tmp_path / "authority"))
    files = made.certify_client(str(tmp_path / "db"), "db", ClientRole.READER, hosts=["replog"])

    async with serving(Certificates(files)) as site:
        with pytest.raises(CertificateRejected, match="that of the client db"):
            (await connect(site.address, Certificates(files))).abort()


async def test_an_operators_client_asks_no_node_that_was_revoked(authority: Authority) -> None:
    files = authority.client("anna")
    revoke(authority.client("eve"), known_to=files)
    async with nodes(1, authority=authority) as cluster:
        node = cluster.nodes["n1"]
        async with AdminClient(node.bound_address, tls=files) as admin:
            await admin.status()

            revoke(CertificateFiles.in_directory(str(node.config.certificates)), known_to=files)

            with pytest.raises(PeerRefused, match="revoked"):
                await admin.status()


@pytest.mark.long
async def test_a_removed_node_loses_its_watch_and_raft_decides_about_its_own_connection(
    authority: Authority, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listener, "GRACE_SECONDS", 0.0)
    files, watch = authority.node("n2"), '{"create_request":{"key":"eA=="}}'
    async with (
        etcd_nodes(authority=authority) as (cluster, _),
        AdminClient(cluster.nodes["n1"].bound_address, tls=authority.client("anna")) as admin,
    ):
        await admin.change_membership([add_learner("n2", "127.0.0.1:1")])
        async with (
            frames_to(admin.address, PEER_PROTOCOL, Certificates(files)),
            asked(cluster.ports[0], "POST /v3/watch", body=watch, files=files) as (status, rest),
        ):
            assert status == 200

            await admin.change_membership([remove("n2")])

            with suppress(ConnectionResetError):
                await asyncio.wait_for(rest.read(), 10)
            assert actions(caplog, "refusal").count("stay connected") == 1


async def test_a_call_that_the_operator_gives_up_leaves_a_trace(caplog: pytest.LogCaptureFixture) -> None:
    async with nodes(1) as cluster, AdminClient(cluster.nodes["n1"].bound_address) as admin:
        call = asyncio.create_task(admin.change_membership([add_voter("evil", "127.0.0.1:1")], force=True))
        await until(lambda: "evil" in cluster.nodes["n1"].status().membership.nodes)
        call.cancel()

    assert actions(caplog, "admin") == ["/replog.admin.v1.Admin/ChangeMembership"]


async def test_so_does_one_of_etcds_api(caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch) -> None:
    is_proposed = asyncio.Event()

    async def never_answered(_command: Command) -> None:
        is_proposed.set()
        await asyncio.Event().wait()

    async with etcd_nodes() as (_, caller):
        monkeypatch.setattr(caller(0).api, "execute", never_answered)
        call = asyncio.create_task(caller(0).compact(1))
        await is_proposed.wait()
        call.cancel()

    assert actions(caplog, "admin") == ["KV/Compact"]


async def test_what_etcds_users_are_refused_leaves_a_trace(caplog: pytest.LogCaptureFixture) -> None:
    async with etcd_nodes() as (_, caller):
        etcd = caller(0)
        for method, request in (
            ("UserAdd", pb.AuthUserAddRequest(name="root", password="right")),
            ("RoleAdd", pb.AuthRoleAddRequest(name="root")),
            ("UserGrantRole", pb.AuthUserGrantRoleRequest(user="root", role="root")),
            ("AuthEnable", pb.AuthEnableRequest()),
        ):
            await etcd.call(f"Auth/{method}", request, pb.AuthResponse)

        with pytest.raises(Refusal):
            await etcd.put(b"k", b"v")
        with pytest.raises(Refusal):
            await etcd.call("Auth/Authenticate", pb.AuthenticateRequest(name="root"), pb.AuthenticateResponse)
        assert (await etcd.watch().create(b"k")).canceled
        await etcd.channel.unary_stream("/etcdserverpb.Maintenance/Snapshot")(b"").code()

    assert actions(caplog, "refusal") == ["KV/Put", "Auth/Authenticate", "Watch/Watch", "Maintenance/Snapshot"]
