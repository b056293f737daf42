"""Every service meets one list of expectations, embedded or served, at the leader or a follower.

The expectations share a cluster, since starting one takes longer than all of them. The last one
stops the node.
"""

import asyncio
import itertools
import json
import logging
import ssl
from contextlib import AsyncExitStack, suppress
from pathlib import Path

import pytest

from replog import ClusterConfig, Node, NodeConfig, ReplogClient
from replog.client import AdminClient
from replog.errors import PermissionDenied, ProposalTooLarge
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
        self.address, self.options = address, {"tls": files, "follow_leader": False, "timeout": 60}
        self.client = ReplogClient([address], **self.options)
        self.certificates = Certificates(files, listens=False)

    async def http(self, method, path, body=b"", headers=()):
        return await fetch(self.address, self.certificates, method, path, headers, body, 60)


class Scene:
    def __init__(self, subject, nodes, node, callers, caplog, monkeypatch):
        self.subject, self.nodes, self.node, self.caplog, self.monkeypatch = subject, nodes, node, caplog, monkeypatch
        self.reader, self.writer, self.admin = callers
        self.leader = next(each for each in nodes if each.is_leader)

    def audited(self, kind):
        """The audit records of `kind` since the last call."""
        records = [json.loads(each.getMessage()) for each in self.caplog.records if each.name == "replog.audit"]
        self.caplog.clear()
        return [each for each in records if each["kind"] == kind]


async def a_reader_reads_but_cannot_write(scene, subject):
    await subject.write(scene.writer, "first")
    assert await subject.has(scene.reader, "first")

    with pytest.raises(subject.denied, match="role writer"):
        await subject.write(scene.reader, "refused")
    assert {each["user"] for each in scene.audited("refusal")} == {"reader"}
    if subject.http_write:
        assert (await scene.writer.http(*subject.http_write("second")))[0] == 200
        assert await subject.has(scene.reader, "second")
        assert (await scene.reader.http(*subject.http_read("second")))[0] == 200
        assert (await scene.reader.http(*subject.http_write("refused")))[0] == 403
        assert (await scene.admin.http(*subject.http_write("refused"), [("origin", "null")]))[0] == 403
        assert [each["user"] for each in scene.audited("refusal")] == ["reader", "admin"]
    assert not await subject.has(scene.reader, "refused")


async def an_admin_command_needs_an_admin_and_is_audited(scene, subject):
    if not subject.admin_command:
        return
    for caller in (scene.reader, scene.writer):
        with pytest.raises(PermissionDenied, match="role admin"):
            await caller.client.propose(subject.admin_command)
    assert [each["user"] for each in scene.audited("refusal")] == ["reader", "writer"]

    await scene.admin.client.propose(subject.admin_command)
    done = {(each["node"], each["user"], each["target"]) for each in scene.audited("admin") if each["result"] == "done"}
    assert done == {(each.config.node_id, "admin", subject.admin_target) for each in (scene.node, scene.leader)}


async def requests_and_state_have_metrics(scene, subject):
    page = (await scene.reader.http("GET", "/metrics"))[1].decode()
    assert 'replog_requests_total{api="native",operation="propose"}' in page
    assert not subject.http_write or any(f'replog_requests_total{{api="{api}"' in page for api in ("http", "etcd"))
    assert not subject.metric or f"\n{subject.metric} " in page


async def trouble_is_a_warning_while_it_lasts(scene, subject):
    def gauge():
        return scene.leader.registry.get_sample_value("replog_warnings", {"kind": subject.warning})

    assert not scene.leader.status().warnings
    if subject.warning:
        scene.monkeypatch.setattr(activity, "LONG_LOCK_SECONDS", 0)
        async with subject.trouble(scene.admin):
            await until(lambda: gauge() == 1)
            async with AdminClient(scene.leader.bound_address, tls=scene.reader.options["tls"]) as operator:
                assert (await operator.status())["warnings"].keys() == {subject.warning}
        await until(lambda: gauge() == 0)


async def an_oversized_write_fails_alone(scene, subject):
    with pytest.raises(ProposalTooLarge):
        await scene.writer.client.propose(bytes(scene.node.cluster.entry_bytes_max + 1))
    with pytest.raises(subject.too_large):
        await subject.write(scene.writer, "large", "x" * 2 * scene.node.cluster.entry_bytes_max)
    assert not await subject.has(scene.reader, "large")
    await subject.write(scene.writer, "small")


async def a_full_disk_refuses_only_growth(scene, subject):
    def are_low():
        return {each.registry.get_sample_value("replog_disk_low") for each in scene.nodes}

    with scene.monkeypatch.context() as patch:
        patch.setattr(type(OS_FILE_SYSTEM), "space", lambda *_: (8 << 20, 1 << 30))
        await until(lambda: are_low() == {1})
        with pytest.raises(subject.disk_full, match=r"(?i)disk|space"):
            await subject.write(scene.writer, "growth")
        assert not subject.http_write or (await scene.writer.http(*subject.http_write("growth")))[0] in (429, 507)
        assert not await subject.has(scene.reader, "growth")
        await subject.delete(scene.writer, "first")
    await until(lambda: are_low() == {0})
    for _ in range(100):  # the leader learns of its followers' space with their next messages
        with suppress(subject.disk_full):
            await subject.write(scene.writer, "growth")
            break
        await asyncio.sleep(0.1)
    assert await subject.has(scene.reader, "growth")
    assert not await subject.has(scene.reader, "first")


async def a_planned_stop_ends_streams_and_leaves_no_write_in_doubt(scene, subject):
    for limit in ("node._SERVICE_CALLS_SECONDS_MAX", "operations._WRITES_SECONDS_MAX"):
        scene.monkeypatch.setattr(f"replog.node.{limit}", 20)  # a busy machine may need over a second
    statuses, keys = {}, (f"stop{number}" for number in itertools.count())
    files = scene.writer.options["tls"]
    survivor = Caller(next(each for each in scene.nodes if each is not scene.node).bound_address, files)

    async def write_until_stopped():
        while not stopping.done():
            key = next(keys)
            if not subject.http_write:
                await subject.write(survivor, key)
                statuses[key] = 200
                continue
            try:
                statuses[key] = (await scene.writer.http(*subject.http_write(key)))[0]
            except ConnectFailed:
                statuses[key] = 503
                return

    async def stop():
        await until(lambda: len(statuses) >= 8)
        await scene.node.stop()

    async with survivor.client, AsyncExitStack() as stack:
        if subject.http_stream:
            context = ssl.create_default_context(cafile=files.authority)
            context.load_cert_chain(files.certificate, files.key)
            events, sent = await asyncio.open_connection(*scene.writer.address.split(":"), ssl=context)
            stack.callback(sent.transport.abort)
            sent.write(f"GET {subject.http_stream} HTTP/1.1\r\nHost: n\r\n\r\n".encode())
            assert b" 200 " in await events.readline()
            await subject.write(survivor, "pushed")
            await events.readuntil(b"pushed")
        stopping = asyncio.create_task(stop())
        await asyncio.gather(stopping, *(write_until_stopped() for _ in range(4)))

        assert not subject.http_stream or b"event: error" in await events.read()
        assert {*statuses.values()} <= {200, 503}
        assert {key: await subject.has(survivor, key) for key in statuses} == {
            key: status == 200 for key, status in statuses.items()
        }


EXPECTATIONS = [
    a_reader_reads_but_cannot_write,
    an_admin_command_needs_an_admin_and_is_audited,
    requests_and_state_have_metrics,
    trouble_is_a_warning_while_it_lasts,
    an_oversized_write_fails_alone,
    a_full_disk_refuses_only_growth,
    a_planned_stop_ends_streams_and_leaves_no_write_in_doubt,
]


@pytest.fixture(autouse=True)
def followers_forward(monkeypatch):
    """A client would otherwise be redirected, and write at the leader itself."""
    begin = SessionProposals.begin

    def forwarding(self, request_id, propose):
        propose.hand_on |= not self._group.owner.replica.core.is_leader and self._stream.caller.identity.kind != "node"
        begin(self, request_id, propose)

    monkeypatch.setattr(SessionProposals, "begin", forwarding)


@pytest.mark.parametrize("at", ["leader", "follower"])
@pytest.mark.parametrize("hosting", ["embedded", "served"])
@pytest.mark.parametrize("name", ["KeyValue", "SQL", "Events", "Objects", "Tutorial"])
async def test_the_service_meets_the_contract(name, hosting, at, tmp_path, caplog, monkeypatch):
    caplog.set_level(logging.INFO, "replog.audit")
    monkeypatch.syspath_prepend(ROOT / "examples" / "lmdb_store")
    subject = subjects.Etcd() if (name, hosting) == ("KeyValue", "served") else getattr(subjects, name)()
    authority = Authority(tmp_path)
    members = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(free_ports(3))}
    cluster = ClusterConfig(initial_members=members, tick_ms=2 * ClusterConfig().tick_ms)  # no election may intervene

    def new_node(node_id):
        certificates = str(Path(authority.node(node_id).certificate).parent)
        config = NodeConfig(
            node_id=node_id, data_dir=str(tmp_path / node_id), bind_address=members[node_id], certificates=certificates
        )
        if hosting == "embedded":
            return Node(cluster, config, make_machine(subject.app))
        process = ProcessConfig(app=subject.app)
        return make_node(Configuration(cluster=cluster, node=config, process=process, etcd=EtcdOptions()))

    async with AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(new_node(each)) for each in members]
        await settled(*nodes)
        node = next(each for each in nodes if each.is_leader == (at == "leader"))
        callers = [Caller(node.bound_address, authority.client(role.value, role)) for role in ClientRole]
        for caller in callers:
            await stack.enter_async_context(caller.client)
        scene = Scene(subject, nodes, node, callers, caplog, monkeypatch)
        await subject.prepare(scene.admin)

        for expectation in EXPECTATIONS:
            await expectation(scene, subject)
            assert [each.status().application_failures for each in nodes] == [()] * 3, expectation.__name__
