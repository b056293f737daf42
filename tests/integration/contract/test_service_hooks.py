"""A service starts and stops with its node, and a bug in one of its hooks stays in that service."""

import asyncio
import sys
from contextlib import suppress

import pytest
from prometheus_client import generate_latest
from prometheus_client.core import GaugeMetricFamily

from replog.errors import ConfigError, StateMachineFailed
from replog.server.state_machine import make_machine
from replog.service import Route, Service
from replog.testing import cluster as simulated
from replog.testing import virtual_time
from replog.testing.shell import VirtualCluster
from replog.types import CommandError
from tests.integration.cluster_of_nodes import NodeCluster, nodes, until
from tests.integration.contract.test_contract import Caller
from tests.integration.contract.test_own_services import Lines
from tests.support.certificates import Authority


class Several(Lines):
    def node_services(self, context):
        return [each(context) for each in self.service]


def failures_of(node):
    return {each.hook for each in node.status().application_failures}


def recording(events, name, error=None):
    class Recording(Service):
        async def start(self):
            events.append(f"start {name}")
            if error is not None:
                raise error

        async def run(self):
            events.append(f"run {name}")
            try:
                await asyncio.Event().wait()
            finally:
                events.append(f"cancel {name}")

        async def drain(self):
            events.append(f"drain {name}")

        async def stop(self):
            events.append(f"stop {name}")

    return Recording


@virtual_time
async def test_services_start_in_order_and_stop_in_reverse():
    events = []
    async with VirtualCluster(lambda: Several([recording(events, "a"), recording(events, "b")]), count=1) as cluster:
        await cluster.leader()

    assert [each.split()[0] for each in events[::2]] == ["start", "run", "drain", "cancel", "stop"]
    assert events[:2] + events[-2:] == ["start a", "start b", "stop b", "stop a"]


@pytest.mark.parametrize(
    ("error", "raised", "text"),
    [
        (OSError("no licence"), StateMachineFailed, "Recording.start: OSError: no licence"),
        (SystemExit(0), StateMachineFailed, "Recording.start: SystemExit"),
        (asyncio.CancelledError(), StateMachineFailed, "Recording.start: CancelledError"),
        (ConfigError("url", "x", "a URL"), ConfigError, "url: found 'x'"),
    ],
)
async def test_a_failed_start_fails_the_node_and_stops_the_earlier_services(error, raised, text):
    events = []
    services = [recording(events, "a"), recording(events, "b", error), recording(events, "c")]

    with pytest.raises(raised, match=text):
        await NodeCluster(1, make_machine=lambda: Several(services)).start("n1")

    assert events == ["start a", "start b", "stop a"]


@virtual_time
async def test_a_start_that_never_returns_fails_the_node():
    class Stuck(Service):
        async def start(self):
            await asyncio.Event().wait()

    with pytest.raises(StateMachineFailed, match=r"Stuck\.start: it was cancelled after 30 s"):
        async with VirtualCluster(lambda: Lines(Stuck), count=1):
            pass


@virtual_time
async def test_a_stop_that_never_returns_holds_up_neither_the_node_nor_another_service():
    events = []

    class Stuck(Service):
        async def stop(self):
            await asyncio.Event().wait()

    async with VirtualCluster(lambda: Several([recording(events, "a"), Stuck]), count=1) as cluster:
        await (node := cluster.nodes["n1"]).stop()

    assert (events[-1], failures_of(node)) == ("stop a", {"stop"})


async def test_a_service_holds_back_the_readiness_of_its_node():
    class Warming(Service):
        reason = "the cache is cold"

        def not_ready_reason(self):
            return Warming.reason.strip()

    async with nodes(1, make_machine=lambda: Lines(Warming)) as cluster:
        node = cluster.nodes["n1"]
        assert node.not_ready_reason() == await asyncio.to_thread(node.not_ready_reason) == "Warming: the cache is cold"
        Warming.reason = None
        assert node.not_ready_reason() == "Warming: not_ready_reason has failed; see the node's log"
        Warming.reason = ""
        assert node.not_ready_reason() == ""


@virtual_time
async def test_namesakes_of_a_port_are_left_alone_without_its_mixin():
    class Released(Service):
        default_port = settings = port = "anything"

        def serve(self, *_):
            raise AssertionError

    async with VirtualCluster(lambda: Lines(Released), count=1) as cluster:
        node = cluster.nodes[await cluster.leader()]
        await until(lambda: not node.not_ready_reason())

    assert not failures_of(node)


@pytest.mark.parametrize("kind", [SystemExit, KeyboardInterrupt, asyncio.CancelledError, GeneratorExit])
async def test_no_exception_of_a_hook_reaches_the_node(kind, tmp_path, caplog):
    def fail(*_):
        raise kind

    async def fail_later(*_):
        await asyncio.sleep(0)
        fail()

    async def stream(_):
        yield "first"
        fail()

    class Faulty(Service):
        conditions = metrics = command_role = query_role = continues_read = not_ready_reason = fail
        run = drain = stop = fail_later

        def routes(self):
            return {
                "select": fail,
                "run": lambda _: Route(operation="run", role="reader", run=fail_later),
                "stream": lambda _: Route(operation="stream", role="reader", run=stream),
            }

    authority = Authority(tmp_path)
    async with nodes(1, authority=authority, make_machine=lambda: Lines(Faulty)) as cluster:
        node = cluster.nodes["n1"]
        admin = Caller(node.bound_address, authority.client("anna"))
        assert [(await admin.http("POST", f"/v1/{name}"))[0] for name in ("select", "run")] == [500, 500]
        assert b"event: error" in (await admin.http("POST", "/v1/stream"))[1]
        assert node._group.services.roles.for_admins([b"a"])
        assert node._group.services.roles.for_queries([b"a"]).value == "admin"
        assert not node._group.services.continues_read(b"")
        assert (await admin.http("GET", "/metrics"))[0] == 200

    hooks = {"conditions", "metrics", "command_role", "query_role", "continues_read", "not_ready_reason"}
    assert failures_of(node) == hooks | {"route", "run", "drain", "stop"}
    assert node.failure is None
    assert f"run: {kind.__name__}" in caplog.text


def test_an_exit_during_the_creation_of_services_is_an_error():
    with pytest.raises(StateMachineFailed, match="node_services: SystemExit: 0"):
        asyncio.run(NodeCluster(1, make_machine=lambda: Lines(lambda _: sys.exit(0))).start("n1"))


def labelled(label):
    family = GaugeMetricFamily("mine", "")
    family.add_sample("mine", {"label": label}, 1)
    return family


@pytest.mark.parametrize(
    "family",
    [
        GaugeMetricFamily("mine", "", value="many"),
        labelled(1),
        labelled("\ud800"),
        GaugeMetricFamily("replog_term", "", value=-1),
        GaugeMetricFamily("replog_requests", "", value=-1),
    ],
)
async def test_no_result_of_a_hook_spoils_the_metrics_or_the_status(family, tmp_path):
    class Faulty(Service):
        def metrics(self):
            return [family, GaugeMetricFamily("good", "", value=1)]

        def conditions(self):
            return {"\ud800": "\ud800"}

        def routes(self):
            return {"x": lambda _: Route(operation=7, role="reader", run=lambda _: b"")}

    authority = Authority(tmp_path)
    async with nodes(1, authority=authority, make_machine=lambda: Lines(Faulty)) as cluster:
        node = cluster.nodes["n1"]
        assert (await Caller(node.bound_address, authority.client("anna")).http("POST", "/v1/x"))[0] == 200

        text = generate_latest(node.registry).decode()

        assert "\ngood 1.0" in text
        assert " -1.0" not in text
        assert node.status().to_json().encode()
        assert failures_of(node) == {"metrics"}


@virtual_time
async def test_the_context_proposes_batches_and_long_polls():
    async with VirtualCluster(Lines) as cluster:
        follower = min(cluster.nodes.keys() - {await cluster.leader()})
        context = cluster.nodes[follower].state_machine.context

        first, refused, second = await context.propose_many([b"a", b"refused", b"b"])

        assert (first, type(refused), second) == (b"1", CommandError, b"2")
        assert await context.long_poll(b"") == b"2"


async def test_a_route_that_ignores_its_cancellation_does_not_hold_up_a_stop(tmp_path):
    has_begun, may_end = asyncio.Event(), asyncio.Event()

    async def stubborn(_):
        has_begun.set()
        while not may_end.is_set():
            with suppress(asyncio.CancelledError):
                await may_end.wait()

    class Faulty(Service):
        def routes(self):
            return {"x": lambda _: Route(operation="x", role="reader", run=stubborn)}

    authority = Authority(tmp_path)
    async with nodes(1, authority=authority, make_machine=lambda: Lines(Faulty)) as cluster:
        caller = Caller(cluster.nodes["n1"].bound_address, authority.client("anna"))
        call = asyncio.create_task(caller.http("POST", "/v1/x"))
        await has_begun.wait()
    may_end.set()
    await asyncio.gather(call, return_exceptions=True)


@pytest.mark.parametrize("app", ["kv", "sql", "events"])
def test_no_metric_of_a_built_in_service_is_omitted(app):
    with simulated(lambda: make_machine(app), size=1) as cluster:
        node = cluster.nodes["n1"]
        assert f"replog_{app}_".encode() in generate_latest(node.registry)
        assert not failures_of(node)
