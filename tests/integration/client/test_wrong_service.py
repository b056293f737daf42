"""A client of one service is refused by the others, but not by machines that build on its own."""

import asyncio
import sqlite3

import pytest

from replog import BytesSnapshot, ReplogClient, StateMachine, blocking
from replog.errors import TryLater, WrongService
from replog.events import EventLog, EventLogService
from replog.kv import KeyValueClient, KeyValueStore, Put, Range
from replog.objects import Counter
from replog.objects.machine import ObjectMachine
from replog.sqlite import SQLService, dbapi
from replog.statemachine import DiskStateMachine
from tests.unit.events.support import embedded_node

pytestmark = pytest.mark.slow


class Own(StateMachine):
    def apply(self, entry):
        return entry.payload

    def snapshot(self):
        return BytesSnapshot(b"")

    def restore(self, source):
        source.read()


class Echo(Own):
    def query(self, request):
        return request


class EmptyMap(Own):
    def query(self, request):
        return b"\x80"


class WriteOnlyStore(Own):
    def __init__(self):
        self.parts = {"store": KeyValueStore()}

    def apply(self, entry):
        return self.parts["store"].apply(entry)


def delegating_to(inner):
    """A class whose instances have no attribute that would reveal `inner`."""
    base = DiskStateMachine if isinstance(inner, DiskStateMachine) else StateMachine
    names = {*base.__abstractmethods__, "query", "set_cluster_version", "advance", "close"}
    return type("Delegating", (base,), {name: staticmethod(getattr(inner, name)) for name in names})


def enter(manager):
    with manager:
        pass


Store, Log = blocking.KeyValueClient, blocking.EventLog
CALLS = {
    "the key-value store": [
        lambda access: Store(access).put(b"k", b"v"),
        lambda access: Store(access).put_many([(b"k", b"v")]),
        lambda access: Store(access).transaction([], [Put(b"k", b"v")]),
        lambda access: Store(access).transaction([], [Range(key=b"k")]),
        lambda access: Store(access).compact(1),
        lambda access: Store(access).get(b"k"),
        lambda access: Store(access).get_value(b"k"),
        lambda access: next(Store(access).watch(b"k", since=1)),
        lambda access: enter(blocking.KeyValueLock(Store(access), b"l")),
    ],
    "the event log": [
        lambda access: Log(access).append("s", b"x"),
        lambda access: Log(access).info(),
        lambda access: list(Log(access).read()),
        lambda access: next(Log(access).subscribe()),
        lambda access: enter(Log(access).consumer("c", "s")),
        lambda access: next(iter(Log(access).consumer("c", "s", shared=True).__enter__())),
    ],
    "replicated objects": [
        lambda access: access.call(Counter().add, 1),
        lambda access: access.read(Counter().get),
        lambda access: access.wait_for(5, Counter().get),
        lambda access: enter(access.lock("l")),
        lambda access: enter(access.read_write_lock("l").read),
        lambda access: access.barrier("b").wait(),
    ],
}
CUSTOM = "a custom StateMachine"
HOSTS = {
    KeyValueStore: "the key-value store",
    EventLogService: "the event log",
    Counter: "replicated objects",
    SQLService: "the SQL service",
    Own: CUSTOM,
    Echo: CUSTOM,
    EmptyMap: CUSTOM,
}


def client_of(node):
    return blocking.ReplogClient([node.bound_address], tls="")


def assert_no_command_was_logged(node):
    application = node._inner._group.started().replica.application
    assert "apply" not in application.failures.by_hook
    assert node.follow(0).commands == []


@pytest.mark.parametrize("machine", HOSTS)
def test_the_clients_of_other_services_are_told_and_send_no_command(machine, tmp_path):
    hosted = HOSTS[machine]
    with embedded_node(tmp_path, machine) as node, client_of(node) as client:
        for wanted in CALLS.keys() - {hosted}:
            for access in [client] if wanted == "the key-value store" else [client, node]:
                for call in CALLS[wanted]:
                    with pytest.raises(WrongService, match=f"does not host {wanted}.*, but {hosted}; use"):
                        call(access)
        for access in [client, node] if machine is not SQLService else []:
            with pytest.raises(sqlite3.InterfaceError, match=f"does not host the SQL service, but {hosted}"):
                dbapi.connect(access)
        assert_no_command_was_logged(node)


@pytest.mark.parametrize(
    ("wanted", "make_class"),
    [
        ("the key-value store", lambda: type("Subclass", (KeyValueStore,), {})),
        ("the key-value store", lambda: WriteOnlyStore),
        ("the key-value store", lambda: delegating_to(KeyValueStore())),
        ("the event log", lambda: type("Subclass", (EventLogService,), {})),
        ("the event log", lambda: delegating_to(EventLogService())),
        ("replicated objects", lambda: delegating_to(ObjectMachine(Counter(), announced=True))),
    ],
)
def test_a_machine_that_builds_on_a_service_serves_its_client(wanted, make_class, tmp_path):
    with embedded_node(tmp_path, make_class()) as node, client_of(node) as client:
        first = CALLS[wanted][0](client)
        assert CALLS[wanted][0](client) == first + 1


def test_a_node_that_names_no_kind_is_not_checked(tmp_path, monkeypatch):
    monkeypatch.setattr("replog.node.peer_view.hosted_kinds", lambda machine: ())
    with embedded_node(tmp_path, WriteOnlyStore) as node, client_of(node) as client:
        assert Store(client).put(b"k", b"v") == 2


async def test_a_client_that_sends_its_commands_elsewhere_needs_no_connection():
    class Offline(ReplogClient):
        async def propose(self, command, *, timeout=None):
            return (7).to_bytes(8, "little")

    async with KeyValueClient(Offline(["127.0.0.1:1"], tls="")) as store:
        assert await store.put(b"k", b"v") == 7


@pytest.mark.parametrize("is_probed", [False, pytest.param(True, marks=pytest.mark.long)])
def test_appends_that_start_around_the_check_keep_their_order(is_probed, tmp_path):
    async def append_all(address):
        async with ReplogClient([address], tls="") as client:
            logs, tasks, after = [EventLog(client), EventLog(client)], [], 0
            abandoned = asyncio.create_task(logs[0].append("s", b"never"))
            while after < 20:
                tasks.append(asyncio.create_task(logs[len(tasks) % 2].append("s", b"", timeout=30 + len(tasks) % 3)))
                # Once there is a connection, an append starts in every iteration of the loop.
                await asyncio.sleep(0.005 if len(tasks) > 1 and client._replog_machine_kinds() is None else 0)
                abandoned.cancel()
                after += any(check._has_passed for check in client._replog_checks.values())
            return await asyncio.gather(*tasks)

    with embedded_node(tmp_path, delegating_to(EventLogService()) if is_probed else EventLogService) as node:
        positions = asyncio.run(append_all(node.bound_address))
    assert positions == list(range(1, len(positions) + 1))


def test_an_unreachable_cluster_is_not_taken_for_another_service(tmp_path):
    with embedded_node(tmp_path, KeyValueStore) as node:
        store = Store(client_of(node))
    with store, pytest.raises(TryLater):
        store.put(b"k", b"v", timeout=0.1)
