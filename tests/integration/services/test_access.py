"""Who may do what, over every protocol; nobody else changes anything, or learns anything."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from cryptography import x509

from replog import ReplogClient, history
from replog.client import AdminClient
from replog.client.admin import add_voter, remove
from replog.cluster_version import NEWEST_VERSION
from replog.config import CertificateFiles
from replog.errors import PeerRefused, PermissionDenied, ReplogError
from replog.net.certificates import Certificates
from replog.net.dial import ConnectFailed
from replog.net.streams import StreamBroken
from replog.node.node import Node
from replog.replica.claims import Claim
from replog.rpc import raft_pb2 as pb
from replog.rpc.methods import CLIENT_PROTOCOL, CLOCK_PROTOCOL, PEER_PROTOCOL, PROTOCOL_VERSION
from replog.security.identity import ClientRole
from tests.integration.cluster_of_nodes import nodes
from tests.integration.door import frames_to
from tests.integration.services.transport_nodes import Endpoint, reply, running, until
from tests.support.certificates import EXPIRED, Authority


@pytest.fixture(scope="session")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("certificates"))


@asynccontextmanager
async def unharmed(authority: Authority) -> AsyncIterator[Node]:
    """A node that is the same afterwards, and works."""
    async with nodes(1, authority=authority) as cluster:
        node = cluster.nodes["n1"]
        await node.propose(b"before")
        yield node
        assert node.status().term < 10
        assert node.status().membership.nodes == ("n1",)
        assert await node.query(b"last") == b"before"
        assert (await node.propose(b"after")).endswith(b":after")


async def sent_as_peer(node: Node, files: CertificateFiles | None, source: str) -> str:
    """Raft's worst messages, from who shows `files` and says that it is `source`: the answer."""
    hello = pb.Hello(
        version=PROTOCOL_VERSION,
        cluster_id=node.cluster.cluster_id,
        fingerprint=node.cluster.fingerprint(),
        source=source,
        target="n1",
        incarnation=1,
        claim=history.encode(Claim(node=source, incarnation=1, version_max=NEWEST_VERSION)),
    )
    worst = pb.Message(term=2**63 - 1, heartbeat=pb.Heartbeat(committed_index=2**62))
    chunk = pb.SnapshotChunk(meta=pb.SnapshotMeta(index=2**62, term=1), done=True)
    messages = [worst, pb.Message(term=2**63 - 1, snapshot_chunk=chunk)]
    try:
        certificates = Certificates(files) if files is not None else None
        async with frames_to(node.bound_address, PEER_PROTOCOL, certificates) as call:
            await call.write(pb.Envelope(hello=hello).SerializeToString())
            await call.write(pb.Envelope(messages=messages).SerializeToString())
            notice = pb.Notice.FromString(await call.read() or b"")
            assert not notice.HasField("accepted")
            return f"{notice.refused.field}: {notice.refused.expected}"
    except (ConnectFailed, StreamBroken) as refused:
        return str(refused)


async def test_only_members_send_messages_of_raft(authority: Authority, tmp_path: Path) -> None:
    strangers = Authority(tmp_path, "other")
    n9 = authority.node("n9")
    async with unharmed(authority) as node:
        for who, files, source, answer in (
            ("no certificate", None, "n2", "server requires a client certificate"),
            ("another authority's", strangers.node("n2"), "n2", "belongs to another cluster"),
            ("an expired one", authority.node("n2", days=EXPIRED), "n2", "expired"),
            ("a client's", authority.client("eve"), "n2", "a node certificate is required"),
            ("another node's", n9, "n2", "source: n9, as in the certificate"),
            ("its own, but it is no member", n9, "n9", "source: a member of the cluster"),
            ("this node's own", authority.node("n1"), "n1", "source: an id other than this node's"),
        ):
            assert answer in await sent_as_peer(node, files, source), who


@pytest.mark.long
async def test_only_operators_change_the_cluster(authority: Authority, tmp_path: Path) -> None:
    refused: tuple[tuple[str, CertificateFiles | str, type[ReplogError]], ...] = (
        ("no certificate", "", PeerRefused),
        ("another authority's", Authority(tmp_path, "other").client("eve"), PeerRefused),
        ("an expired one", authority.client("anna", days=EXPIRED), PeerRefused),
        ("a reader's", authority.client("eve", ClientRole.READER), PermissionDenied),
        ("a writer's", authority.client("eve", ClientRole.WRITER), PermissionDenied),
        ("that of a node that is no member", authority.node("n9"), PermissionDenied),
    )
    async with unharmed(authority) as node:
        for who, files, error in refused:
            async with AdminClient(node.bound_address, tls=files) as admin:
                for call in (
                    admin.change_membership([add_voter("evil", "127.0.0.1:1"), remove("n1")], force=True),
                    admin.replace("n1", "evil", "127.0.0.1:1", force=True),
                    admin.transfer_leadership(),
                    admin.take_snapshot(),
                ):
                    try:
                        await call
                    except error:
                        continue
                    pytest.fail(who)


async def test_an_impostor_of_another_node_gets_no_messages(authority: Authority) -> None:
    a = Endpoint("a", certificates=Certificates(authority.node("a")))
    eve = Endpoint("b", certificates=Certificates(authority.node("eve")))
    async with running(a, eve):
        a.transport.set_peers({"b": eve.address})
        await until(lambda: a.transport.peer_error("b"))

        assert (
            "expected the certificate of node b, but the peer presented that of the node eve"
            in a.transport.peer_error("b")
        )


async def test_a_node_that_was_removed_is_not_listened_to_any_more(authority: Authority) -> None:
    members = {"a": 1}
    a = Endpoint("a", certificates=Certificates(authority.node("a")))
    b = Endpoint("b", certificates=Certificates(authority.node("b")), expected_incarnation=members.get)
    async with running(a, b):
        a.transport.set_peers({"b": b.address})
        a.transport.send([reply("a", "b", 1)])
        await until(lambda: b.received)
        members.clear()
        a.transport.send([reply("a", "b", 2)])
        await until(lambda: a.transport.peer_error("b"))

        assert b.received == [reply("a", "b", 1)]


@pytest.mark.parametrize("protocol", [CLIENT_PROTOCOL, CLOCK_PROTOCOL])
async def test_only_clients_and_members_get_a_session(authority: Authority, tmp_path: Path, protocol: str) -> None:
    async with unharmed(authority) as node:
        for files in (
            None,
            Authority(tmp_path, "other").client("eve"),
            authority.client("anna", days=EXPIRED),
            authority.node("n9"),
        ):
            with pytest.raises(ConnectFailed):
                async with frames_to(node.bound_address, protocol, Certificates(files) if files else None):
                    pass


async def test_a_monitor_learns_at_once_that_its_role_is_too_weak(authority: Authority) -> None:
    files = authority.client("prometheus", ClientRole.MONITOR)
    async with unharmed(authority) as node, ReplogClient([node.bound_address], tls=files, timeout=3) as monitor:
        with pytest.raises(PermissionDenied, match="needs the role reader"):
            await monitor.query(b"last")
        with pytest.raises(PermissionDenied, match="needs the role writer"):
            await monitor.propose(b"by a monitor")


async def test_a_reader_reads_and_a_writer_writes(authority: Authority) -> None:
    async with unharmed(authority) as node:
        async with ReplogClient([node.bound_address], tls=authority.client("eve", ClientRole.READER)) as reader:
            assert await reader.query(b"last") == b"before"
            with pytest.raises(
                PermissionDenied, match="needs the role writer, and the certificate has the role reader"
            ):
                await reader.propose(b"by a reader")
        async with AdminClient(node.bound_address, tls=authority.client("eve", ClientRole.READER)) as admin:
            assert (await admin.status())["node_id"] == "n1"
        async with ReplogClient([node.bound_address], tls=authority.client("bob", ClientRole.WRITER)) as writer:
            assert (await writer.propose(b"before")).endswith(b":before")


@pytest.mark.long
async def test_a_follower_hands_on_to_the_leader_with_its_own_certificate(authority: Authority) -> None:
    async with nodes(3, authority=authority) as cluster:
        assert (await cluster.followers()[0].propose(b"one")).endswith(b":one")


@pytest.mark.long
async def test_a_follower_forwards_admin_calls_only_for_admins_and_audits_the_caller(
    authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "replog.audit")
    async with nodes(3, authority=authority) as cluster:
        follower = cluster.followers()[0]
        name, writer = follower.config.node_id, authority.client("eve", ClientRole.WRITER)
        async with AdminClient(follower.bound_address, tls=writer, forward=True) as admin:
            with pytest.raises(PermissionDenied):
                await admin.change_membership([remove(name)])
        assert name in follower.status().membership.members

        async with AdminClient(follower.bound_address, tls=authority.client("anna"), forward=True) as admin:
            assert len(await admin._replog_other_statuses()) == 2
            assert await admin.change_membership([remove(name)]) == f"{name} is removed"

    lines = [json.loads(record.getMessage()) for record in caplog.records if record.name == "replog.audit"]
    changes = [
        (line["node"] == name, line["user"], line.get("forwarded_by")) for line in lines if line["kind"] == "admin"
    ]
    assert changes == [(False, "anna", name), (True, "anna", None)]


async def test_each_admin_call_refusal_and_session_leaves_a_line(
    authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "replog.audit")
    files = authority.client("anna")
    serial = f"{x509.load_pem_x509_certificate(Path(files.certificate).read_bytes()).serial_number:X}"
    async with unharmed(authority) as node:
        async with AdminClient(node.bound_address, tls=files) as admin:
            await admin.take_snapshot()
        async with AdminClient(node.bound_address, tls=authority.client("eve", ClientRole.READER)) as admin:
            with pytest.raises(PermissionDenied):
                await admin.take_snapshot()
        for rubbish in (b"GET / HTTP/1.1\r\nno header\r\n\r\n", b"\x16\x03\x01\x00\x05rubbish"):
            reader, writer = await asyncio.open_connection(*node.bound_address.split(":"))
            writer.write(rubbish)
            await reader.read()
            writer.close()

    lines = [json.loads(record.getMessage()) for record in caplog.records if record.name == "replog.audit"]
    told = [(line["kind"], line["user"], line["role"], line["action"].rpartition("/")[2]) for line in lines]
    assert told == [
        ("session", "anna", "admin", "connect"),
        ("admin", "anna", "admin", "SnapshotTake"),
        ("session", "eve", "reader", "connect"),
        ("refusal", "eve", "reader", "SnapshotTake"),
        ("refusal", None, None, "1.1"),
        ("refusal", None, None, "connect"),
    ]
    assert lines[1]["serial"].lstrip("0") == serial
    assert lines[1]["result"].startswith("snapshot of index ")
    assert lines[1]["address"].startswith("127.0.0.1:")
    assert "admin" in lines[3]["result"]
