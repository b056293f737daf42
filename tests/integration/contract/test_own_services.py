"""A user's service is held to its client's rights, and its mistakes do not harm the node."""

import asyncio
import json
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from replog import AppliesInSteps, BytesSnapshot, ClusterConfig, Node, NodeConfig, ScreensCommands, StateMachine
from replog.errors import CommandFailed, NodeStopped, PermissionDenied, StateMachineFailed
from replog.kv import EtcdApi, KeyValueStore
from replog.kv.commands import Compact, encode_command
from replog.service import ClientRole, Route, Service
from replog.testing import StateMachineFault, virtual_time
from replog.testing import cluster as simulated
from replog.testing.shell import VirtualCluster
from tests.integration.cluster_of_nodes import NodeCluster, nodes, running
from tests.integration.contract.test_contract import Caller
from tests.support.certificates import Authority


class Lines(StateMachine):
    def __init__(self, service=Service):
        self.lines, self.service = [], service

    def node_services(self, context):
        self.context = context
        return [self.service(context)]

    def apply(self, entry):
        if entry.payload == b"refused":
            raise ValueError("no")
        self.lines.append(entry.payload)
        return b"%d" % len(self.lines)

    def query(self, request):
        assert request != b"wrong"
        return b"%d" % len(self.lines)

    def snapshot(self):
        return BytesSnapshot(b" ".join(self.lines))

    def restore(self, source):
        self.lines = source.read().split()


class Careless(Service):
    """Every route claims to be for readers."""

    def routes(self):
        return {
            "x": lambda it: Route(
                operation="x", role="reader", run=getattr(self, it.segments[0]), methods=it.method.lower()
            )
        }

    def command_role(self, command):
        return {b"a": ClientRole.WRITER, b"refused": "writer", b"wipe": "admin", b"forgotten": None}[command]

    def describe_command(self, command):
        return "propose", ""  # a writer's action has this name too

    def query_role(self, request):
        return ClientRole.ADMIN if request == b"secret" else ClientRole.READER

    async def propose(self, request):
        return [int(await request.propose(each)) for each in request.body.split()]

    async def branch(self, request):
        return await request.propose(b"wipe" if await request.query(b"") == b"2" else b"a")

    async def twice(self, request):
        return [int(await request.propose(b"a", content=b"")) for _ in range(2)]

    async def text(self, request):
        yield f"data: {request.headers.get('X-Name')}\n\n"

    async def get(self, request):
        return await request.propose(b"a")

    async def query(self, request):
        return await request.query(request.body)

    async def half(self, request):
        await request.propose(b"a")
        return await request.query(b"", "stale", 1e-9)

    async def stream(self, request):
        yield {"user": request.user}
        raise KeyError("a password")


@asynccontextmanager
async def careless(directory):
    authority = Authority(directory)
    async with (
        nodes(1, authority=authority, make_machine=lambda: Lines(Careless)) as cluster,
        AsyncExitStack() as stack,
    ):
        node = cluster.nodes["n1"]
        roles = (ClientRole.READER, ClientRole.WRITER, ClientRole.ADMIN)
        callers = [Caller(node.bound_address, authority.client(role.value, role)) for role in roles]
        for caller in callers:
            await stack.enter_async_context(caller.client)
        yield node, *callers


async def test_no_route_or_batch_exceeds_the_rights_of_its_client(tmp_path):
    async with careless(tmp_path) as (node, reader, writer, admin):
        assert (await reader.http("POST", "/v1/x/propose", b"a"))[0] == 403
        for command in (b"wipe", b"forgotten", b"unknown"):
            assert (await writer.http("POST", "/v1/x/propose", command))[0] == 403
            with pytest.raises(PermissionDenied):
                await writer.client.propose_many([b"a"] * 20 + [command])
        assert (await admin.http("GET", "/v1/x/get"))[0] == 500
        assert node.state_machine.lines == []

        assert await admin.http("POST", "/v1/x/propose", b"wipe") == (200, b"[1]\n")
        assert (await writer.http("POST", "/v1/x/query", b"secret"))[0] == 403
        for read in (writer.client.query, writer.client.long_poll, lambda _: writer.client.follow(0)):
            with pytest.raises(PermissionDenied):
                await read(b"secret")
        assert await admin.client.query(b"secret") == await reader.client.query(b"open") == b"1"


async def test_each_command_of_a_repeated_request_is_applied_once(tmp_path):
    async with careless(tmp_path) as (_, _, writer, admin):
        key = [("idempotency-key", "k")]
        for path in ("/v1/x/propose", "/v1/x/propose?timeout=20"):
            assert await writer.http("POST", path, b"a a", key) == (200, b"[1,2]\n")
        assert (await writer.http("POST", "/v1/x/propose", b"a", key))[0] == 422
        assert [(await admin.http("POST", "/v1/x/branch", b"", key))[0] for _ in range(2)] == [200, 422]
        assert await admin.http("POST", "/v1/x/twice", b"", [("idempotency-key", "new")]) == (200, b"[4,5]\n")


@pytest.mark.long
async def test_a_failing_route_has_a_truthful_status(tmp_path, monkeypatch):
    async with careless(tmp_path) as (node, _, writer, _):
        status, body = await writer.http("POST", "/v1/x/propose", b"refused")
        assert (status, json.loads(body)["error"]["type"]) == (409, "ValueError")
        assert (await writer.http("POST", "/v1/x/query", b"wrong"))[0] == 409
        assert (await writer.http("POST", "/v1/x/missing"))[0] == 500
        assert (await writer.http("POST", "/v1/x/query/%ff"))[0] == 404
        monkeypatch.setattr(node._group.reads, "staleness_seconds", lambda: 9.0)
        assert (await writer.http("POST", "/v1/x/half"))[0] == 504

        _, body = await writer.http("GET", "/v1/x/stream")
        assert b'data: {"user":"writer"}\n\n' in body
        assert b"event: error" in body
        assert b"password" not in body
        assert {each.hook: each.count for each in node.status().application_failures}["route"] == 2


@pytest.mark.long
@virtual_time
async def test_background_work_is_restarted_and_a_drain_can_still_propose():
    class Flaky(Service):
        attempts = 0

        def conditions(self):
            raise RuntimeError

        async def run(self):
            self.attempts += 1
            assert self.attempts > 2
            await self.context.propose(b"ran")

        async def drain(self):
            await self.context.propose(b"drained")
            await asyncio.Event().wait()

    async with VirtualCluster(lambda: Lines(Flaky)) as cluster:
        leader = cluster.nodes[await cluster.leader()]
        other = next(each for each in cluster.nodes.values() if each is not leader).state_machine
        assert await other.context.wait_until(lambda: len(other.lines) == 3)
        assert not await other.context.wait_until(bool, timeout=3)
        waiting = asyncio.create_task(leader.state_machine.context.wait_until(bool))

        await asyncio.wait_for(leader.stop(), 12)

        assert other.lines == [b"ran"] * 3 + [b"drained"]
        assert isinstance(waiting.exception(), NodeStopped)
        assert {each.hook for each in leader.status().application_failures} == {"run", "conditions", "drain"}


def test_a_mistake_that_would_drop_the_roles_is_refused(tmp_path):
    methods = dict.fromkeys(["apply", "snapshot", "restore"]) | {"node_services": lambda _, it: [Service(it)]}
    config = NodeConfig(node_id="n1", data_dir=str(tmp_path), bind_address="127.0.0.1:0")

    with pytest.raises(TypeError, match="super"):
        Node(
            ClusterConfig(cluster_id="test"), config, type("Own", (KeyValueStore,), {**methods, "__module__": "app"})()
        )


@virtual_time
async def test_screening_replaces_commands_and_refuses_those_for_which_it_fails():
    class Screened(Lines, ScreensCommands):
        def screen(self, payloads):
            table = {b"a": b"A", b"long": b"refused", b"text": "text", b"huge": bytes(9 << 20)}
            return [table[each] for each in payloads if each != b"dropped"]

    async with VirtualCluster(Screened) as cluster, cluster.client() as client:
        with pytest.raises(CommandFailed):
            await client.propose(b"long")
        for command, reason in [
            (b"raises", "KeyError"),
            (b"dropped", "one bytes"),
            (b"text", "one bytes"),
            (b"huge", "above"),
        ]:
            with pytest.raises(StateMachineFailed, match=reason):
                await client.propose_many([b"a", command])
        await client.propose(b"a")
        for node in cluster.nodes.values():
            await node.read_barrier()
            assert node.state_machine.lines == [b"A"]


@virtual_time
async def test_a_command_in_steps_is_applied_once():
    class Stepping(Lines, AppliesInSteps):
        steps = 0

        def command_steps(self, entry):
            for _ in range(5 if entry.payload == b"long" else 0):
                self.steps += 1
                asyncio.get_running_loop().block(0.01)
                yield
            return self.apply(entry)

    async with VirtualCluster(Stepping) as cluster:
        node = cluster.nodes[await cluster.leader()]
        *results, failure = await node.propose_many([b"long", b"b", b"refused"])
        assert (results, failure.kind) == ([b"1", b"2"], "ValueError")
        assert (node.state_machine.lines, node.state_machine.steps) == ([b"long", b"b"], 5)


class GuardedStore(KeyValueStore):
    def node_services(self, context):
        return [*super().node_services(context), Careless(context)]

    def screen(self, payloads):
        return super().screen(payloads)


async def test_a_subclass_of_the_store_keeps_its_roles_in_the_api_of_etcd(tmp_path):
    cluster = NodeCluster(1, make_machine=GuardedStore)
    cluster.authority, cluster.services = Authority(tmp_path), EtcdApi
    async with running(cluster):
        for role, status in ((ClientRole.WRITER, 403), (ClientRole.ADMIN, 200)):
            caller = Caller(cluster.nodes["n1"].bound_address, cluster.authority.client("u", role))
            for path in ("/v3/kv/put", "/v3beta/kv/range"):
                assert (await caller.http("POST", path, b'{"key": "aw=="}'))[0] == status


def test_the_roles_apply_from_a_later_mixin_and_through_a_forwarding_wrapper(tmp_path):
    def services(*mixins, **methods):
        machine = type("Own", (StateMachine, *mixins), dict.fromkeys(["apply", "snapshot", "restore"]) | methods)()
        config = NodeConfig(node_id="n1", data_dir=str(tmp_path), bind_address="127.0.0.1:0")
        return Node(ClusterConfig(cluster_id="test"), config, machine)._group.services

    assert services(__getattr__=lambda _, name: getattr(Lines(Careless), name)).roles.for_admins([b"wipe"])
    assert services(type("Mixin", (), {"node_services": lambda _, context: [Careless(context)]})).roles.for_admins(
        [b"wipe"]
    )
    assert services(__getattr__=lambda _, name: getattr(object(), name)).find(Careless) is None
    store = KeyValueStore()
    assert services(__getattr__=lambda _, name: getattr(store, name)).roles.for_admins([encode_command(Compact(1))])


@virtual_time
async def test_careless_background_work_holds_up_neither_a_scrape_nor_a_stop():
    class Stubborn(Service):
        refusals = -1

        def metrics(self):
            return [object()]

        async def run(self):
            if Stubborn.refusals < 0:
                Stubborn.refusals = 0
                raise asyncio.CancelledError  # as from a child task
            while Stubborn.refusals < 1000:
                try:
                    await self.context.query(b"")
                    await self.context.wait_until(bool)
                except NodeStopped:
                    Stubborn.refusals += 1

    async with VirtualCluster(lambda: Lines(Stubborn), count=1) as cluster:
        await asyncio.sleep(5)
        assert cluster.nodes["n1"].registry.get_sample_value("replog_term")
        await cluster.nodes["n1"].stop()
    assert 0 < Stubborn.refusals < 1000


def test_a_test_cluster_calls_routes_with_a_role_and_reports_their_failures():
    with pytest.raises(StateMachineFault, match="missing"), simulated(lambda: Lines(Careless)) as cluster:  # noqa: PT012
        assert cluster.http("POST", "/v1/x/propose", b"wipe", role="writer")[0] == 403
        assert cluster.http("POST", "/v1/x/propose", b"wipe") == (200, b"[1]\n")
        assert cluster.http("GET", "/v1/x/text", headers={"x-name": "ann"}) == (200, b"data: ann\n\n")
        assert cluster.http("POST", "/v1/x/missing")[0] == 500


def test_a_read_of_a_route_outlasts_the_loss_of_the_leader():
    with simulated(lambda: Lines(Careless)) as cluster:
        cluster.propose(b"a")
        cluster.advance(1)
        cluster.cut(leader := cluster.leader())
        follower = min(cluster.nodes.keys() - {leader})
        assert cluster.http("POST", "/v1/x/query", node=follower) == (200, b"1\n")
