"""A service's own port has the node's security and limits, and keeps each connection's order."""

import asyncio
import importlib
import json
import logging
import socket
import ssl
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace

import pytest

from replog import ClusterConfig, Node, NodeConfig
from replog.errors import ConfigError, PortTaken, ReplogError
from replog.net import certificates
from replog.node.reads import Reads
from replog.security.pem import read_certificates
from replog.security.trust import add_revoked, key_mark
from replog.server.local_files import free_ports
from replog.service import ClientRole, HasPort, Service
from replog.testing import virtual_time
from replog.testing.shell import VirtualCluster
from tests.integration.cluster_of_nodes import NodeCluster, nodes, until
from tests.integration.contract.test_own_services import Lines
from tests.integration.contract.test_service_hooks import Several, failures_of, recording
from tests.support.certificates import Authority


class Talk(Service, HasPort):
    """Greets the client, and answers each line with a line."""

    default_port = 22001

    def command_role(self, command):
        return ClientRole.ADMIN if command.startswith(b"wipe") else ClientRole.WRITER

    def query_role(self, request):
        return ClientRole.ADMIN if request == b"secret" else ClientRole.READER

    async def serve(self, connection):
        await connection.send(f"hello {connection.user}\n".encode())
        while True:
            verb, _, rest = (await connection.read_until(b"\n")).partition(b" ")
            match verb:
                case b"direct":  # this call does not go through the task of a reply
                    await connection.send(line(connection.propose(rest)))
                case b"future":
                    await connection.send(connection.propose(rest))
                case b"withdrawn":
                    connection.propose(rest).cancel()
                    await connection.send(b"withdrawn\n")
                case b"bytes":
                    await connection.send(b"x" * int(rest))
                case b"skip":
                    await connection.send(b"%d\n" % len(await connection.read(int(rest))))
                case b"exit":
                    raise SystemExit
                case b"stubborn":
                    await connection.send(b"ok\n")
                    for _ in range(2):
                        with suppress(asyncio.CancelledError):
                            await asyncio.Event().wait()
                    return
                case _:
                    await connection.send(self.answer(connection, verb.decode(), rest))

    async def answer(self, connection, verb, rest):
        if verb == "leak":
            raise {b"exit": SystemExit, b"cancel": asyncio.CancelledError}[rest]
        if verb == "large":
            return b"x" * int(rest)
        if verb == "never":
            await asyncio.Event().wait()
        return await line(getattr(connection, verb)(rest)) if verb != "text" else "text"


async def line(call):
    try:
        return await call + b"\n"
    except ReplogError as error:
        return type(error).__name__.encode() + b"\n"


class Client:
    def __init__(self, reader, writer):
        self.reader, self.writer = reader, writer

    def write(self, *lines):
        self.writer.write("".join(f"{each}\n" for each in lines).encode())

    async def ask(self, *lines):
        self.write(*lines)
        return [(await self.reader.readline()).decode().strip() for _ in lines]

    async def rest(self):
        data = b""
        with suppress(ConnectionError):
            while part := await self.reader.read(65_536):
                data += part
        return data


@asynccontextmanager
async def connected(node, files=None, *, greeting=None, is_anonymous=False):
    options = {}
    if files is not None:
        options = {"ssl": ssl.create_default_context(cafile=files.authority), "server_hostname": "replog"}
        if not is_anonymous:
            options["ssl"].load_cert_chain(files.certificate, files.key)
    host, _, port = node._endpoints.bound_service_address.rpartition(":")
    client = Client(*await asyncio.open_connection(host, int(port), **options))
    try:
        if greeting is not False:
            assert (await client.reader.readline()).startswith(f"hello {greeting or ''}".encode())
        yield client
    finally:
        client.writer.transport.abort()


def talking(size=1, authority=None):
    return nodes(size, authority=authority, make_machine=lambda: Lines(Talk), service_bind_address="127.0.0.1:0")


def audited(caplog, kind):
    records = (json.loads(each.message) for each in caplog.records if each.name == "replog.audit")
    return [each for each in records if each["kind"] == kind]


def charges(node):
    shared, slots = node._endpoints._client_service.shared, node._host.listeners[0].slots
    return [each.used for each in (shared.proposals, shared.reads, shared.answers, slots.unfinished, shared.pipelines)]


# -- order ----------------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.parametrize("at", ["leader", "follower"])
async def test_a_pipelined_read_sees_the_earlier_writes_and_no_later_one(at, tmp_path):
    authority = Authority(tmp_path)
    async with talking(3, authority) as cluster:
        node = await cluster.leader() if at == "leader" else cluster.followers()[0]
        requests = ["propose a", "propose wipe", "direct b", "query", "query", "direct wipe", "long_poll"] * 10
        async with connected(node, authority.client("anna")) as client:
            replies = await client.ask(*requests)

        expected = [sum(each.startswith(("propose", "direct")) for each in requests[: at + 1]) for at in range(70)]
        for request, reply, count in zip(requests, replies, expected, strict=True):
            assert int(reply) >= count if request == "long_poll" else int(reply) == count


async def test_pipelined_queries_share_a_confirmation_and_fail_one_by_one(monkeypatch):
    barriers, confirm = [], Reads.read_barrier
    monkeypatch.setattr(Reads, "read_barrier", lambda *arguments: barriers.append(1) or confirm(*arguments))
    monkeypatch.setattr(Lines, "query", lambda _, request: b"%d" % (12 // int(request)))
    async with talking() as cluster, connected(node := cluster.nodes["n1"]) as client:
        limit_memory(node, 2**30)

        assert await client.ask(*["query 3", "query 0"] * 100) == ["4", "QueryFailed"] * 100
        assert len(barriers) < 50


async def test_a_pipeline_is_charged_in_batches_and_needs_no_tasks(monkeypatch):
    async with talking() as cluster, connected(node := cluster.nodes["n1"]) as client:
        quota, sizes, loop, tasks = node._endpoints._client_service.shared.proposals, [], asyncio.get_running_loop(), []
        monkeypatch.setattr(quota, "add", lambda *both, add=quota.add: sizes.append(both[1]) or add(*both))
        monkeypatch.setattr(loop, "create_task", lambda *a, new=loop.create_task, **k: tasks.append(1) or new(*a, **k))
        client.write(*["future a"] * 1000)

        expected = "".join(map(str, range(1, 1001))).encode()
        assert await client.reader.readexactly(len(expected)) == expected
        assert (len(sizes) < 100, len(tasks) < 100) == (True, True)
        await until(lambda: not any(charges(node)))


async def test_the_commands_of_a_batch_are_refused_and_withdrawn_one_by_one():
    async with talking() as cluster, connected(node := cluster.nodes["n1"]) as client:
        assert await client.ask("direct a", "withdrawn b", "direct c") == ["1", "withdrawn", "2"]
        node._endpoints._client_service.shared.proposals.set_limit(10_000)

        assert await client.ask("propose d", "propose " + "e" * 5000, "propose f") == ["3", "Busy", "4"]
        assert node.state_machine.lines == [b"a", b"c", b"d", b"f"]
        await until(lambda: not any(charges(node)))


@pytest.mark.long
async def test_pipelined_commands_are_in_flight_together():
    async with talking(3) as cluster, connected(node := await cluster.leader()) as client:
        writes = node.registry.get_sample_value("replog_persist_duration_seconds_count")

        assert await client.ask(*["propose a"] * 3000) == [str(each + 1) for each in range(3000)]
        assert node.registry.get_sample_value("replog_persist_duration_seconds_count") - writes < 300


@pytest.mark.parametrize("at", ["leader", "follower"])
async def test_the_commands_of_an_admin_keep_their_order_while_the_leader_changes(at, tmp_path):
    """An admin command carries its client's name to the leader, so it is forwarded differently."""
    authority = Authority(tmp_path)
    async with talking(3, authority) as cluster:
        node = await cluster.leader() if at == "leader" else cluster.followers()[0]
        commands = []
        async with connected(node, authority.client("anna")) as client:
            for _ in range(4):
                leader = await cluster.leader()
                transfer = asyncio.create_task(leader.transfer_leadership())
                while not transfer.done():
                    commands += [f"{name}{len(commands)}" for name in ("a", "wipe", "b", "c")]
                    client.write(*(f"propose {each}" for each in commands[-4:]))
                    await asyncio.sleep(0.001)
                await transfer
            replies = [int(await client.reader.readline()) for _ in commands]

        await node.read_barrier()
        assert replies == [*range(1, len(commands) + 1)]
        assert node.state_machine.lines == [each.encode() for each in commands]


# -- security -------------------------------------------------------------------------------------


async def test_a_client_has_the_rights_of_its_certificate_and_is_audited(tmp_path, caplog):
    caplog.set_level(logging.INFO, "replog.audit")
    authority, denied = Authority(tmp_path), "PermissionDenied"
    requests = ["propose a", "propose wipe", "query", "query secret", "long_poll secret"]
    async with talking(3, authority) as cluster:
        node, leader = cluster.followers()[0], await cluster.leader()
        for role, replies in {
            ClientRole.READER: [denied, denied, "0", denied, denied],
            ClientRole.WRITER: ["1", denied, "1", denied, denied],
            ClientRole.ADMIN: ["2", "3", "3", "3", "3"],
        }.items():
            async with connected(node, authority.client(role.value, role), greeting=role.value) as client:
                assert await client.ask(*requests) == replies

    assert {each["user"] for each in audited(caplog, "refusal")} >= {"reader", "writer"}
    assert {(each["node"], each["user"], each["result"]) for each in audited(caplog, "admin")} == {
        (each.config.node_id, "admin", "done") for each in (node, leader)
    }


async def test_the_service_never_sees_a_client_without_a_certificate(tmp_path, caplog):
    caplog.set_level(logging.INFO, "replog.audit")
    authority = Authority(tmp_path)
    async with talking(1, authority) as cluster:
        for files in (None, authority.client("anna")):
            async with connected(cluster.nodes["n1"], files, greeting=False, is_anonymous=True) as client:
                client.write("propose a")
                assert b"hello" not in await client.rest()

        assert cluster.nodes["n1"].state_machine.lines == []
    first, second = (each["result"] for each in audited(caplog, "refusal"))
    assert first.startswith("TLS handshake failed")
    assert second.startswith("a client certificate is required")


async def test_the_port_follows_a_renewal_and_a_revocation(tmp_path, monkeypatch):
    monkeypatch.setattr(certificates, "RELOAD_SECONDS", 0.02)
    authority = Authority(tmp_path)
    eve, bob = authority.client("eve"), authority.client("bob")

    async def certificate_of(node):
        async with connected(node, bob) as client:
            return client.writer.get_extra_info("ssl_object").getpeercert(binary_form=True)

    async with talking(1, authority) as cluster:
        node = cluster.nodes["n1"]
        async with connected(node, eve) as revoked, connected(node, bob) as other:
            former = await certificate_of(node)
            authority.node("n1")
            while await certificate_of(node) == former:
                await asyncio.sleep(0.05)
            mark = key_mark(read_certificates(eve.certificate)[0])
            add_revoked(f"{node.config.certificates}/revoked.txt", {mark: f"{mark}  client eve"})

            assert await revoked.rest() == b""
            assert await other.ask("propose a") == ["1"]
        async with connected(node, eve, greeting=False) as again:
            assert await again.rest() == b""


def test_without_certificates_the_port_stays_on_the_loopback(tmp_path):
    config = NodeConfig(node_id="n1", data_dir=tmp_path, service_bind_address="0.0.0.0:22001", insecure=True)
    with pytest.raises(ConfigError, match=r"service_bind_address.*insecure_anywhere"):
        Node(ClusterConfig(), config, Lines(Talk))
    Node(ClusterConfig(), replace(config, insecure_anywhere=True), Lines(Talk))


# -- limits ---------------------------------------------------------------------------------------


async def test_connections_count_towards_the_limit_of_the_node(monkeypatch):
    monkeypatch.setattr("replog.node.endpoints.slots_allowed", lambda: 2)
    async with talking() as cluster:
        node = cluster.nodes["n1"]
        async with connected(node) as oldest, connected(node) as newer:
            assert len(node._host.listeners[0].slots) == 2
            _, writer = await asyncio.open_connection("127.0.0.1", cluster.ports[0])

            assert await oldest.rest() == b""
            assert await newer.ask("query") == ["0"]
            writer.close()


async def test_a_client_may_write_a_long_pipeline_before_it_reads():
    async with talking() as cluster, connected(node := cluster.nodes["n1"]) as client:
        client.write(*["bytes 1000000"] * 100, "propose a")
        await until(lambda: node.state_machine.lines)


async def test_a_client_that_does_not_read_is_not_read_from(caplog):
    async with talking() as cluster:
        node = cluster.nodes["n1"]
        node._endpoints._client_service.shared.answers.set_limit(2**26)
        async with connected(node) as client:
            client.write(*["bytes 1000000"] * 100, "propose a")
            await until(lambda: charges(node)[2] >= 2**24)
            await node.propose(b"another client is served")
            assert charges(node)[2] < 2**25
            assert len(node.state_machine.lines) == 1

            for _ in range(100):
                await client.reader.readexactly(1_000_000)
            assert await client.reader.readline() == b"2\n"
            client.write(*["bytes 1000000"] * 100, *["propose a", "query"] * 100)
            await until(lambda: charges(node)[2] >= 2**24)
        await until(lambda: not any(charges(node)))
    assert "send shorter pipelines, or raise caller_bytes_max" in caplog.text


async def test_replies_behind_an_unfinished_one_count_as_unsent():
    async with talking() as cluster:
        node = cluster.nodes["n1"]
        async with connected(node) as client:
            client.write("never", *["large 1000000"] * 10)
            await until(lambda: charges(node)[2] == 10_000_000)
            client.write("text", "propose a")
            await node.propose(b"another client is served")
            assert len(node.state_machine.lines) == 1
            await node.stop()
        assert node._endpoints._client_service.shared.answers.used == 0


def limit_memory(node, limit_bytes):
    node._endpoints._client_service.shared.fit_to(limit_bytes)


@pytest.mark.long
@pytest.mark.parametrize("request_line", ["query", "propose a"])
async def test_the_pipelines_of_all_connections_share_one_budget(request_line):
    async with talking() as cluster, AsyncExitStack() as stack:
        limit_memory(node := cluster.nodes["n1"], 2**24)
        clients = [await stack.enter_async_context(connected(node)) for _ in range(20)]
        asking, most_tasks = asyncio.gather(*(each.ask(*[request_line] * 200) for each in clients)), 0
        while not asking.done():
            most_tasks = max(most_tasks, len(asyncio.all_tasks()))
            await asyncio.sleep(0)

        assert all(reply.isdigit() for replies in await asking for reply in replies)
        assert most_tasks < 800
        await until(lambda: not any(charges(node)))


async def test_large_results_after_small_ones_wait_for_their_reader(monkeypatch):
    sizes = []
    monkeypatch.setattr(Lines, "query", lambda _, request: sizes.append(int(request)) or b"x" * int(request))
    async with talking() as cluster, connected(node := cluster.nodes["n1"]) as client, connected(node) as modest:
        limit_memory(node, 2**27)
        await client.ask(*["query 1"] * 50)
        client.write(*["query 1000000"] * 100)
        await until(lambda: charges(node)[2] >= 2**22)
        for _ in range(20):
            assert await modest.ask("query 2", "query 1") == ["xx", "x"]

        assert sizes.count(1_000_000) < 40
        for _ in range(100):
            assert (await client.reader.readexactly(1_000_001)).endswith(b"x\n")


async def test_results_behind_an_unfinished_reply_are_bounded(monkeypatch):
    monkeypatch.setattr(Lines, "query", lambda _, request: b"x" * int(request))
    async with talking() as cluster, connected(node := cluster.nodes["n1"]) as client:
        limit_memory(node, 2**27)
        await client.ask(*["query 1"] * 50)
        client.write("never", *["query 1000000"] * 100)
        await until(lambda: node._endpoints._client_service.refused_for_room)

        # 4 MiB may be ready, three portions on their way there, and eight results may follow.
        assert charges(node)[2] < 4 * 2**20 + (3 * 3 + 8) * 1_000_001


async def test_a_client_that_stops_reading_is_disconnected(monkeypatch):
    monkeypatch.setattr("replog.node.service_port.stream._STALL_SECONDS_MAX", 0.05)
    async with talking() as cluster, connected(node := cluster.nodes["n1"]) as client:
        client.write(*["bytes 1000000"] * 100)
        await until(lambda: node._host.listeners[0].slots.deadlines_missed == 1)


async def test_input_is_bounded_and_may_end_before_its_replies():
    async with talking() as cluster:
        node = cluster.nodes["n1"]
        node._host.listeners[0].slots.connection_bytes_max = 2**21
        for too_much in (b"x" * 70_000, b"skip 9000000\n" + bytes(3_000_000)):
            async with connected(node) as client:
                client.writer.write(too_much)
                assert await client.rest() == b""
        async with connected(node) as client:
            client.writer.write(b"skip 1000000\n" + bytes(1_000_000) + b"propose a\nquery\npropose incomplete")
            client.writer.write_eof()
            assert await client.rest() == b"1000000\n1\n1\n"
        await until(lambda: not any(charges(node)))


# -- failures, the start and the stop -------------------------------------------------------------


@pytest.mark.parametrize("fault", ["exit", "leak exit", "leak cancel", "text"])
async def test_a_fault_ends_one_connection_after_the_earlier_replies(fault):
    async with talking() as cluster:
        node = cluster.nodes["n1"]
        async with connected(node) as other, connected(node) as client:
            client.write("propose a", fault, "query")

            assert await client.rest() == b"1\n"
            assert await other.ask("propose refused", "query wrong", "query") == ["CommandFailed", "QueryFailed", "1"]
        assert failures_of(node) >= {"serve"}


@pytest.mark.parametrize("at", ["leader", "follower"])
async def test_a_stop_answers_exactly_the_requests_that_take_effect(at):
    async with talking(3) as cluster:
        node = await cluster.leader() if at == "leader" else cluster.followers()[0]
        async with connected(node) as client:
            client.write(*(["propose a"] * 99 + ["query"]) * 1000)
            first = await client.reader.readline()
            rest, _ = await asyncio.gather(client.rest(), node.stop())
        replies = [int(each) for each in (first + rest).split()]
        survivor = await cluster.leader(other_than=node.config.node_id)

        assert len(replies) < 100_000
        assert int(await survivor.query(b"")) == replies[-1]
        assert not failures_of(node)


async def test_a_stop_does_not_wait_for_a_connection_that_ignores_it(monkeypatch):
    monkeypatch.setattr("replog.node.service_port.port._DRAIN_SECONDS_MAX", 0.01)
    monkeypatch.setattr("replog.node.service_port.port._CANCEL_SECONDS_MAX", 0.01)
    async with talking() as cluster, connected(node := cluster.nodes["n1"]) as client:
        await client.ask("stubborn")
        await node.stop()

        assert (await client.rest(), failures_of(node)) == (b"", {"serve"})


async def test_a_taken_port_fails_the_start():
    with socket.create_server(("127.0.0.1", port := free_ports(1)[0])):
        declared = type("Declared", (Talk,), {"default_port": port})
        with pytest.raises(PortTaken, match=f"127.0.0.1:{port}.*service_bind_address"):
            await NodeCluster(1, make_machine=lambda: Lines(declared)).start("n1")


@pytest.mark.parametrize(
    ("services", "text"),
    [([Talk, Talk], "only one service"), ([type("Odd", (Talk,), {"default_port": "6379"})], "Odd.default_port")],
)
def test_a_wrong_declaration_is_refused(services, text, tmp_path):
    with pytest.raises(TypeError, match=text):
        Node(ClusterConfig(), NodeConfig(node_id="n1", data_dir=tmp_path, insecure=True), Several(services))


@virtual_time
async def test_each_node_of_a_simulated_cluster_has_the_declared_port():
    async with VirtualCluster(lambda: Lines(Talk)) as cluster:
        for count, node in enumerate(cluster.nodes.values(), 1):
            assert node._endpoints.bound_service_address == f"{node.config.node_id}:22001"
            async with connected(node) as client:
                assert await client.ask("propose a") == [str(count)]


@pytest.mark.parametrize("at", ["leader", "follower"])
@virtual_time
async def test_calls_time_out_together_without_a_quorum_and_the_connection_recovers(at):
    async with VirtualCluster(lambda: Lines(Talk)) as cluster:
        leader, clock = await cluster.leader(), asyncio.get_running_loop().time
        name = leader if at == "leader" else next(each for each in cluster.names if each != leader)
        async with connected(cluster.nodes[name]) as client:
            assert await client.ask("propose a") == ["1"]
            cluster.kill(absent := next(each for each in cluster.names if each != name))
            cluster.kill(other := next(each for each in cluster.names if each not in (name, absent)))
            began = clock()
            async with asyncio.timeout(60):
                replies = await client.ask("propose b", "query", "propose c", "query")
            assert replies[0] == "OutcomeUnknown"
            assert set(replies) <= {"OutcomeUnknown", "DeadlineExceeded", "Unavailable"}
            assert 25 <= clock() - began < 26

            await cluster.start(absent, other)
            await cluster.leader()
            assert (await client.ask("propose d"))[0].isdigit()


def test_the_port_of_the_node_is_refused_for_the_service(tmp_path):
    with pytest.raises(ConfigError, match="another port"):
        NodeConfig(
            node_id="n1",
            data_dir=tmp_path,
            bind_address="127.0.0.1:1",
            service_bind_address="127.0.0.1:1",
            insecure=True,
        )


async def test_the_trial_of_a_restore_leaves_the_resources_to_the_real_node(tmp_path):
    events = []
    with socket.create_server(("127.0.0.1", port := free_ports(1)[0])):
        config = NodeConfig(node_id="n1", data_dir=tmp_path, service_bind_address=f"127.0.0.1:{port}", insecure=True)
        node = Node(
            ClusterConfig(initial_members={"n1": "127.0.0.1:1"}), config, Several([Talk, recording(events, "a")])
        )
        node._group.services.omit_resources()
        async with node:
            await until(lambda: not node.not_ready_reason())

    assert events == []


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_another_name_for_the_address_of_the_node_fails_the_start(loop, tmp_path):
    (port,) = free_ports(1)
    addresses = {"bind_address": f"127.0.0.1:{port}", "service_bind_address": f"localhost:{port}"}

    async def start():
        cluster = ClusterConfig(initial_members={"n1": addresses["bind_address"]})
        async with Node(cluster, NodeConfig(node_id="n1", data_dir=tmp_path, insecure=True, **addresses), Lines(Talk)):
            pass

    with pytest.raises(PortTaken, match=f"localhost:{port}"):
        importlib.import_module(loop).run(start())


@pytest.mark.parametrize("insecure", [False, True])
async def test_a_node_warns_if_its_port_can_serve_nobody(insecure, tmp_path, caplog):
    config = NodeConfig(node_id="n1", data_dir=tmp_path, bind_address="127.0.0.1:0", insecure=insecure)
    async with Node(ClusterConfig(initial_members={"n1": "127.0.0.1:1"}), config, Lines(Talk)):
        warnings = [each for each in caplog.messages if "closes every connection" in each]
    assert len(warnings) == (0 if insecure else 1)
    assert all("`certificates`" in each and "`insecure=True`" in each for each in warnings)
