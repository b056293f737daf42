"""Every service meets one list of expectations, embedded or served, at the leader or a follower.

A *subject* (`subjects.py`) says how to write, read and delete a key in one service. An
*expectation* is a function in `EXPECTATIONS` that checks one behaviour through any subject. A
`Scene` is the running cluster with its clients.

The expectations of one test run in order on one cluster, since starting a cluster takes longer than
all of them. Each uses keys of its own, and only the last one stops the node.
"""

import asyncio
import itertools
import json
import logging
import ssl
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path

import pytest

from replog import ClusterConfig, Node, NodeConfig, ReplogClient
from replog.client import AdminClient
from replog.errors import PermissionDenied, ProposalTooLarge, WrongService
from replog.filesystem import OS_FILE_SYSTEM
from replog.kv import EtcdOptions
from replog.net.certificates import Certificates
from replog.net.dial import ConnectFailed, fetch
from replog.node.handlers.proposals import SessionProposals
from replog.security.identity import ClientRole
from replog.server.config_file import Configuration, ProcessConfig
from replog.server.local_files import free_ports
from replog.server.process import make_node
from replog.server.state_machine import make_machine
from replog.sqlite.service import activity
from tests import ROOT
from tests.integration.cluster_of_nodes import settled, until
from tests.integration.contract import subjects
from tests.support.certificates import Authority

pytestmark = pytest.mark.long


class Caller:
    """A user with one role, who talks to one node only."""

    def __init__(self, address, files):
        self.address = address
        self.options = {"tls": files, "follow_leader": False, "timeout": 60}
        self.client = ReplogClient([address], **self.options)
        self.certificates = Certificates(files, listens=False)

    async def http(self, method, path, body=b"", headers=()):
        return await fetch(self.address, self.certificates, method, path, headers, body, 60)

    async def status_of(self, method, path, body=b"", headers=()):
        status, _ = await self.http(method, path, body, headers)
        return status

    @asynccontextmanager
    async def stream(self, path):
        """Open a stream of server-sent events, and yield its reader."""
        files = self.options["tls"]
        context = ssl.create_default_context(cafile=files.authority)
        context.load_cert_chain(files.certificate, files.key)
        reader, writer = await asyncio.open_connection(*self.address.split(":"), ssl=context)
        try:
            writer.write(f"GET {path} HTTP/1.1\r\nHost: n\r\n\r\n".encode())
            assert b" 200 " in await reader.readline()
            yield reader
        finally:
            writer.transport.abort()

    async def erase_deleted(self):
        async with AdminClient(self.address, tls=self.options["tls"], timeout=60) as operator:
            await operator.erase_deleted()


class Scene:
    """A cluster of three nodes. `node` is the one under test, to which all three callers talk."""

    def __init__(self, nodes, node, callers, caplog, monkeypatch):
        self.nodes, self.node = nodes, node
        self.leader = next(each for each in nodes if each.is_leader)
        self.reader, self.writer, self.admin = callers
        self.caplog, self.monkeypatch = caplog, monkeypatch

    def audited(self, kind):
        """Return the audit records of `kind`, and forget all records that were logged so far."""
        records = [json.loads(each.getMessage()) for each in self.caplog.records if each.name == "replog.audit"]
        self.caplog.clear()
        return [each for each in records if each["kind"] == kind]

    def refused_users(self):
        return [each["user"] for each in self.audited("refusal")]


async def a_reader_reads_but_cannot_write(scene, subject):
    await subject.write(scene.writer, "first")
    assert await subject.has(scene.reader, "first")

    with pytest.raises(subject.denied, match="role writer"):
        await subject.write(scene.reader, "refused")
    assert set(scene.refused_users()) == {"reader"}
    assert not await subject.has(scene.reader, "refused")


async def http_has_the_same_roles_and_refuses_web_pages(scene, subject):
    if not subject.http_write:
        return  # the service has no HTTP routes
    assert await scene.writer.status_of(*subject.http_write("second")) == 200
    assert await subject.has(scene.reader, "second")
    assert await scene.reader.status_of(*subject.http_read("second")) == 200

    assert await scene.reader.status_of(*subject.http_write("refused")) == 403
    # A browser adds this header when a web page makes it post with the user's certificate.
    assert await scene.admin.status_of(*subject.http_write("refused"), [("origin", "null")]) == 403
    assert scene.refused_users() == ["reader", "admin"]
    assert not await subject.has(scene.reader, "refused")


async def the_most_privileged_command_needs_its_role(scene, subject):
    if subject.admin_command:
        await an_admin_command_needs_an_admin_and_is_audited(scene, subject)
    else:
        await a_writer_may_destroy_data_and_is_not_audited(scene, subject)


async def an_admin_command_needs_an_admin_and_is_audited(scene, subject):
    for caller in (scene.reader, scene.writer):
        with pytest.raises(PermissionDenied, match="role admin"):
            await caller.client.propose(subject.admin_command)
    assert scene.refused_users() == ["reader", "writer"]

    await scene.admin.client.propose(subject.admin_command)

    # A follower and the leader to which it has forwarded the command both record it.
    done = {(each["node"], each["user"], each["target"]) for each in scene.audited("admin") if each["result"] == "done"}
    assert done == {(each.config.node_id, "admin", subject.admin_target) for each in (scene.node, scene.leader)}


async def a_writer_may_destroy_data_and_is_not_audited(scene, subject):
    """The objects and the event log have no admin commands: the writer role allows all of them."""
    await subject.write(scene.writer, "doomed")
    with pytest.raises(subject.denied, match="role writer"):
        await subject.destroy(scene.reader, "doomed")
    assert scene.refused_users() == ["reader"]
    assert await subject.has(scene.reader, "doomed")

    await subject.destroy(scene.writer, "doomed")

    assert not await subject.has(scene.reader, "doomed")
    assert scene.audited("admin") == []


async def erasure_needs_an_admin_and_is_audited(scene, subject):
    """Erasure is a call of the admin API and no command, so every node checks the role for it."""
    for caller in (scene.reader, scene.writer):
        with pytest.raises(PermissionDenied, match="role admin"):
            await caller.erase_deleted()
    assert scene.refused_users() == ["reader", "writer"]

    if subject.can_erase:
        await scene.admin.erase_deleted()
    else:
        with pytest.raises(WrongService, match=r"^nothing was erased.*allowed: the event log"):
            await scene.admin.erase_deleted()

    last_record = [each for each in scene.audited("admin") if each["user"] == "admin"][-1]
    assert ("records are erased" if subject.can_erase else "allowed: the event log") in last_record["result"]


async def requests_and_state_have_metrics(scene, subject):
    _, body = await scene.reader.http("GET", "/metrics")
    page = body.decode()

    assert 'replog_requests_total{api="native",operation="propose"}' in page
    if subject.http_write:
        assert 'replog_requests_total{api="http"' in page or 'replog_requests_total{api="etcd"' in page
    if subject.metric:
        assert f"\n{subject.metric} " in page


async def trouble_is_a_warning_while_it_lasts(scene, subject):
    def gauge():
        return scene.leader.registry.get_sample_value("replog_warnings", {"kind": subject.warning})

    assert not scene.leader.status().warnings
    if not subject.warning:
        return  # the service has no warning of its own
    scene.monkeypatch.setattr(activity, "LONG_LOCK_SECONDS", 0)  # SQL warns of a held lock at once
    async with subject.trouble(scene.admin):
        await until(lambda: gauge() == 1)
        async with AdminClient(scene.leader.bound_address, tls=scene.reader.options["tls"]) as operator:
            assert (await operator.status())["warnings"].keys() == {subject.warning}
    await until(lambda: gauge() == 0)


async def an_oversized_write_fails_alone(scene, subject):
    limit = scene.node.cluster.entry_bytes_max
    with pytest.raises(ProposalTooLarge):
        await scene.writer.client.propose(bytes(limit + 1))
    with pytest.raises(subject.too_large):
        await subject.write(scene.writer, "large", "x" * 2 * limit)

    assert not await subject.has(scene.reader, "large")
    await subject.write(scene.writer, "small")


async def a_full_disk_refuses_only_growth(scene, subject):
    def disk_low_gauges():
        return {each.registry.get_sample_value("replog_disk_low") for each in scene.nodes}

    await subject.write(scene.writer, "old")
    with scene.monkeypatch.context() as patch:
        free_bytes, total_bytes = 8 << 20, 1 << 30
        patch.setattr(type(OS_FILE_SYSTEM), "space", lambda *_: (free_bytes, total_bytes))
        await until(lambda: disk_low_gauges() == {1})

        with pytest.raises(subject.disk_full, match=r"(?i)disk|space"):
            await subject.write(scene.writer, "growth")
        if subject.http_write:  # etcd's API answers 429, and the others 507
            assert await scene.writer.status_of(*subject.http_write("growth")) in (429, 507)
        assert not await subject.has(scene.reader, "growth")
        await subject.delete(scene.writer, "old")

    await until(lambda: disk_low_gauges() == {0})
    for _ in range(100):  # the leader learns of its followers' space with their next messages
        with suppress(subject.disk_full):
            await subject.write(scene.writer, "growth")
            break
        await asyncio.sleep(0.1)
    assert await subject.has(scene.reader, "growth")
    assert not await subject.has(scene.reader, "old")


async def a_planned_stop_ends_streams_and_leaves_no_write_in_doubt(scene, subject):
    """The node stops under four writers. Another node then shows which writes have happened."""
    for limit in ("node._SERVICE_CALLS_SECONDS_MAX", "operations._WRITES_SECONDS_MAX"):
        scene.monkeypatch.setattr(f"replog.node.{limit}", 20)  # a busy machine may need over a second
    other_node = next(each for each in scene.nodes if each is not scene.node)
    survivor = Caller(other_node.bound_address, scene.writer.options["tls"])
    keys = (f"stop{number}" for number in itertools.count())
    was_acknowledged = {}

    async def write_until_stopped():
        while not stopping.done():
            key = next(keys)
            if not subject.http_write:  # a native client would retry at the stopped node
                await subject.write(survivor, key)
                was_acknowledged[key] = True
                continue
            try:
                status = await scene.writer.status_of(*subject.http_write(key))
            except ConnectFailed:  # the node has closed its port
                was_acknowledged[key] = False
                return
            assert status in (200, 503)  # any other status would leave the outcome unknown
            was_acknowledged[key] = status == 200

    async def stop():
        await until(lambda: len(was_acknowledged) >= 8)
        await scene.node.stop()

    async with survivor.client, AsyncExitStack() as stack:
        if subject.http_stream:
            events = await stack.enter_async_context(scene.writer.stream(subject.http_stream))
            await subject.write(survivor, "pushed")
            await events.readuntil(b"pushed")

        stopping = asyncio.create_task(stop())
        await asyncio.gather(stopping, *(write_until_stopped() for _ in range(4)))

        if subject.http_stream:
            assert b"event: error" in await events.read()
        assert {key: await subject.has(survivor, key) for key in was_acknowledged} == was_acknowledged


EXPECTATIONS = [
    a_reader_reads_but_cannot_write,
    http_has_the_same_roles_and_refuses_web_pages,
    the_most_privileged_command_needs_its_role,
    erasure_needs_an_admin_and_is_audited,
    requests_and_state_have_metrics,
    trouble_is_a_warning_while_it_lasts,
    an_oversized_write_fails_alone,
    a_full_disk_refuses_only_growth,
    a_planned_stop_ends_streams_and_leaves_no_write_in_doubt,
]


@pytest.fixture(autouse=True)
def followers_forward(monkeypatch):
    """Make a follower forward its clients' commands. It would otherwise redirect the clients."""
    begin = SessionProposals.begin

    def forwarding(self, request_id, propose):
        is_from_client = self._stream.caller.identity.kind != "node"
        if is_from_client and not self._group.owner.replica.core.is_leader:
            propose.hand_on = True
        begin(self, request_id, propose)

    monkeypatch.setattr(SessionProposals, "begin", forwarding)


@pytest.mark.parametrize("name", ["KeyValue", "SQL", "Events", "Objects", "Tutorial"])
@pytest.mark.parametrize("hosting", ["embedded", "served"])
@pytest.mark.parametrize("at", ["leader", "follower"])
async def test_the_service_meets_the_contract(name, hosting, at, tmp_path, caplog, monkeypatch):
    caplog.set_level(logging.INFO, "replog.audit")
    monkeypatch.syspath_prepend(ROOT / "examples" / "lmdb_store")
    serves_etcd = (name, hosting) == ("KeyValue", "served")
    subject = subjects.Etcd() if serves_etcd else getattr(subjects, name)()
    authority = Authority(tmp_path)
    members = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(free_ports(3))}
    cluster = ClusterConfig(initial_members=members, tick_ms=2 * ClusterConfig().tick_ms)  # no election may intervene

    def new_node(node_id):
        certificates = str(Path(authority.node(node_id).certificate).parent)
        config = NodeConfig(
            node_id=node_id, data_dir=str(tmp_path / node_id), bind_address=members[node_id], certificates=certificates
        )
        config = replace(config, service_bind_address="127.0.0.1:0")
        if hosting == "embedded":
            return Node(cluster, config, make_machine(subject.app))
        process = ProcessConfig(app=subject.app)
        return make_node(Configuration(cluster=cluster, node=config, process=process, etcd=EtcdOptions()))

    async with AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(new_node(each)) for each in members]
        await settled(*nodes)
        node = next(each for each in nodes if each.is_leader == (at == "leader"))
        roles = (ClientRole.READER, ClientRole.WRITER, ClientRole.ADMIN)
        callers = [Caller(node.bound_address, authority.client(role.value, role)) for role in roles]
        for caller in callers:
            await stack.enter_async_context(caller.client)
        scene = Scene(nodes, node, callers, caplog, monkeypatch)
        await subject.prepare(scene.admin)

        for expectation in EXPECTATIONS:
            await expectation(scene, subject)
            assert [each.status().application_failures for each in nodes] == [()] * 3, expectation.__name__
