"""Every hook against every unusual class of exception: the operation fails, and the node works."""

import asyncio
from dataclasses import dataclass

import pytest

from replog import CommandFailed, StateMachine
from replog.errors import StateMachineFailed
from replog.node.backup.exporter import Exporter
from replog.replica.applied_commands import AppliedCommands
from tests.integration.cluster_of_nodes import nodes


@dataclass(frozen=True)
class Frozen(Exception):
    code: int = 1


class Empty(Exception):
    def __len__(self):
        return 0


class Ambiguous(Exception):
    def __bool__(self):
        raise ValueError("the truth value is ambiguous")


class Proxy(Exception):
    def __getattr__(self, name):
        raise KeyError(name)


class OwnCause(Exception):
    def __init__(self):
        self.__cause__ = self


class Faulty(StateMachine):
    hook, error, depth, raised = "", None, 0, 0

    def enter(self, hook, depth=0):
        if hook != self.hook:
            return
        if depth < self.depth:
            self.enter(hook, depth + 1)
        self.raised += 1
        raise self.error()

    def apply(self, entry):
        self.enter("apply")
        return b"applied"

    def apply_batch(self, first_index, term, time, payloads):
        self.enter("apply_batch")
        return super().apply_batch(first_index, term, time, payloads)

    def query(self, request):
        self.enter("query")
        return b"read"

    def query_batch(self, requests):
        self.enter("query_batch")
        return super().query_batch(requests)

    def advance(self, time):
        self.enter("advance")

    def wakes_at(self):
        self.enter("wakes_at")

    def snapshot(self):
        self.enter("snapshot")
        return self

    def write(self, sink):
        self.enter("write")

    def restore(self, source):
        pass


async def provoke(node, machine):
    name = machine.error.__name__
    if machine.hook.startswith("apply"):
        assert [each.kind for each in await node.propose_many([b"", b""])] == [name] * 2
        with pytest.raises(CommandFailed, match=name):
            await node.propose(b"")
    elif machine.hook.startswith("query"):
        with pytest.raises(Exception) as failed:  # noqa: PT011 - its own class, or `QueryFailed`
            await node.query(b"")
        assert name in f"{failed.typename} {failed.value}"
    elif machine.hook in ("snapshot", "write"):
        with pytest.raises(StateMachineFailed, match=name):
            await node.take_snapshot(timeout=30)
    while not machine.raised:
        await node.propose(b"")


@pytest.mark.parametrize("depth", [0, 250])
@pytest.mark.parametrize("error", [Frozen, Empty, Ambiguous, Proxy, OwnCause, StopIteration, asyncio.CancelledError])
async def test_no_exception_of_a_hook_stops_the_node_or_its_snapshots(error, depth):
    async with nodes(1, make_machine=Faulty) as cluster:
        node = await cluster.leader()
        machine = node.state_machine
        for hook in ("apply", "apply_batch", "query", "query_batch", "advance", "wakes_at", "snapshot", "write"):
            machine.hook, machine.error, machine.depth, machine.raised = hook, error, depth, 0
            await provoke(node, machine)
            machine.hook = ""

            assert (await node.propose(b""), await node.query(b"")) == (b"applied", b"read"), hook
        assert (await node.take_snapshot(timeout=30)).index == node.applied_index


async def test_a_bug_in_a_reader_of_the_log_fails_only_that_reader(tmp_path, monkeypatch):
    monkeypatch.setattr(Exporter, "_manifest", lambda *_: 1 / 0)
    monkeypatch.setattr(AppliedCommands, "recent", lambda *_: None)
    monkeypatch.setattr(AppliedCommands, "read", lambda *_: 1 / 0)
    async with nodes(1, make_machine=Faulty) as cluster:
        node = await cluster.leader()
        await node.propose(b"")
        with pytest.raises(ZeroDivisionError):
            await node.create_backup(tmp_path / "backup.rbk")
        with pytest.raises(ZeroDivisionError):
            await node.follow(0)

        assert await node.propose(b"") == b"applied"
