"""Every call to a node ends: with a result, a refusal, or the word that the outcome is unknown."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from replog import AddVoter, ClusterConfig, Node, NodeConfig, NodeStopped, OutcomeUnknown, ReplogError, UpdateMember
from replog.errors import ConfigError, MembershipRefused, PortTaken, StorageFailed
from replog.storage.changes import Change
from replog.storage.data_directory import DiskStorage
from replog.storage.interface import Storage
from replog.testing.disks.memory_storage import MemoryStorage
from tests.integration.cluster_of_nodes import NodeCluster, nodes
from tests.unit.replica.harness import Register

_CALLS: dict[str, Callable[[Node], Awaitable[Any]]] = {
    "propose": lambda node: node.propose(b"x"),
    "propose with a deadline": lambda node: node.propose(b"x", timeout=60),
    "propose_many": lambda node: node.propose_many([b"x"] * 3),
    "query": lambda node: node.query(b"last"),
    "stale query": lambda node: node.query(b"last", "stale"),
    "read_barrier": lambda node: node.read_barrier(),
    "lease_read": lambda node: node.lease_read(),
    "take_snapshot": lambda node: node.take_snapshot(),
    "change_membership": lambda node: node.change_membership([UpdateMember(node="n1", address="127.0.0.1:1")]),
}


async def _ask_again_and_again(call: Callable[[Node], Awaitable[Any]], node: Node) -> Exception:
    """As programs do that retry: until the node says that it has stopped."""
    while True:
        try:
            await call(node)
        except NodeStopped as error:
            return error
        except ReplogError:
            await asyncio.sleep(0)


class _FailingDisk:
    """A storage that fails from a moment on."""

    fails = False

    def __init__(self, storage: Storage) -> None:
        self._storage = storage

    def persist(self, write: Change) -> None:
        if self.fails:
            raise StorageFailed("the disk is gone")
        self._storage.persist(write)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._storage, name)


@pytest.mark.parametrize("end", ["stop", "failure of the disk", "failure in a turn"])
async def test_who_asks_again_and_again_is_told_when_the_node_ends(end: str, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = NodeCluster(1)
    cluster.wrap = lambda _, storage: _FailingDisk(storage)
    node = await cluster.start("n1")
    try:
        await node.propose(b"first", timeout=5)
        asking = [asyncio.create_task(_ask_again_and_again(call, node)) for call in _CALLS.values() for _ in range(3)]
        for _ in range(20):
            # The askers leave the thread that syncs little time, so the disk may seem to stall.
            with suppress(ReplogError):
                await node.propose(b"meanwhile", timeout=5)

        if end == "stop":
            await node.stop()
        elif end == "failure of the disk":
            monkeypatch.setattr(_FailingDisk, "fails", True)
        else:
            # An invariant that breaks in the middle of a turn, when its requests are taken from the
            # inbox already.
            monkeypatch.setattr("replog.raft.core.RaftCore.propose", _broken)

        done, pending = await asyncio.wait(asking, timeout=10)
        assert not pending, f"{len(pending)} of {len(asking)} callers hang"
        assert {type(task.result()) for task in done} == {NodeStopped}
    finally:
        await cluster.stop()


def _broken(*_: Any, **__: Any) -> None:
    raise AssertionError("a broken invariant")


@pytest.mark.parametrize(
    "call",
    [
        lambda node: node.propose("text"),
        lambda node: node.propose(None),
        lambda node: node.propose(7),
        lambda node: node.propose(b"x", timeout="1"),
        lambda node: node.propose(b"x", timeout=float("nan")),
        lambda node: node.propose_many(b"bytes"),
        lambda node: node.propose_many([b"x", "text"]),
        lambda node: node.propose_many(None),
        lambda node: node.query("last"),
        lambda node: node.query(b"last", "stale", max_age="old"),
        lambda node: node.transfer_leadership(7),
        lambda node: node.change_membership("n2"),
        lambda node: node.change_membership(["n2"]),
        lambda node: node.change_membership([AddVoter(node=7, address="127.0.0.1:1")]),  # type: ignore[arg-type]
        lambda node: node.read_barrier(timeout=-1),
    ],
)
async def test_an_argument_of_a_wrong_type_is_refused_at_the_call(call: Callable[[Any], Awaitable[Any]]) -> None:
    async with nodes(1) as cluster:
        node = await cluster.leader()

        with pytest.raises(TypeError):
            await call(node)

        assert await node.propose(b"after", timeout=5)


async def test_a_member_that_cannot_be_reached_by_its_name_or_address_is_refused() -> None:
    async with nodes(1) as cluster:
        node = await cluster.leader()
        for change, error in (
            (AddVoter(node="n2\nforged", address="127.0.0.1:1"), ConfigError),
            (AddVoter(node="n2", address="nowhere"), ConfigError),
            (AddVoter(node="n2"), MembershipRefused),
        ):
            with pytest.raises(error):
                await node.change_membership([change])


async def test_a_list_of_commands_belongs_to_its_caller_again_as_soon_as_it_was_given() -> None:
    async with nodes() as cluster:
        leader = await cluster.leader()
        commands = [b"a", b"b", b"c"]
        proposing = asyncio.create_task(leader.propose_many(commands))
        await asyncio.sleep(0)
        commands.clear()

        assert len(await proposing) == 3
        assert leader.failure is None


def test_a_node_wants_a_state_machine_and_not_its_class() -> None:
    with pytest.raises(TypeError, match="state_machine"):
        Node(ClusterConfig(), NodeConfig(node_id="n1", data_dir="x"), Register)  # type: ignore[arg-type]


async def test_a_task_that_is_cancelled_with_all_others_leaves_nobody_waiting() -> None:
    async with nodes(1) as cluster:
        node = await cluster.leader()
        me = asyncio.current_task()
        for task in asyncio.all_tasks():
            if task is not me:
                task.cancel()
        await asyncio.sleep(0)

        with pytest.raises((NodeStopped, OutcomeUnknown)):
            await asyncio.wait_for(node.propose(b"x"), 5)
        await asyncio.wait_for(node.stop(), 10)


async def test_a_start_that_is_cancelled_leaves_the_directory_free(tmp_path: Path) -> None:
    cluster = NodeCluster(1)
    config = NodeConfig(node_id="n1", data_dir=tmp_path / "n1", bind_address="127.0.0.1:0")
    is_opening, may_open = asyncio.Event(), threading.Event()
    loop = asyncio.get_running_loop()

    def open_slowly(of_cluster: ClusterConfig, of_node: NodeConfig) -> Storage:
        loop.call_soon_threadsafe(is_opening.set)
        assert may_open.wait(10)
        return DiskStorage.open_for(of_cluster, of_node)

    starting = asyncio.create_task(Node(cluster.cluster, config, Register(), open_storage=open_slowly).start())
    await is_opening.wait()
    starting.cancel()
    may_open.set()
    with pytest.raises(asyncio.CancelledError):
        await starting

    async with Node(cluster.cluster, config, Register()) as node:
        assert await node.propose(b"x", timeout=5)


async def test_a_snapshot_needs_none_of_the_threads_in_which_callers_wait_for_the_node() -> None:
    async with nodes(1) as cluster:
        node = await cluster.leader()
        await node.propose(b"x", timeout=5)
        loop, release = asyncio.get_running_loop(), threading.Event()
        loop.set_default_executor(ThreadPoolExecutor(max_workers=1))
        blocked = loop.run_in_executor(None, release.wait, 20)

        assert await node.take_snapshot(timeout=5)

        release.set()
        await blocked


async def test_on_another_event_loop_every_call_of_a_node_is_refused() -> None:
    """Without this a command would be done and its caller get an error, and others would hang."""
    async with nodes(1) as cluster:
        node = await cluster.leader()
        await node.propose(b"from its own thread", timeout=5)
        before = await node.query(b"last")
        calls: list[Callable[[Node], Awaitable[Any]]] = [
            *_CALLS.values(),
            lambda node: node.submit(b"x"),
            lambda node: anext(node.changes()),
            lambda node: anext(node.changes(since=0)),
            lambda node: node.stop(),
        ]

        async def elsewhere(call: Callable[[Node], Awaitable[Any]]) -> None:
            async with asyncio.timeout(5):
                await call(node)

        for call in calls:
            with pytest.raises(RuntimeError, match=r"n1 was called from another event loop.* replog\.ThreadedNode"):
                await asyncio.to_thread(asyncio.run, elsewhere(call))
        assert await node.query(b"last") == before != b""


async def test_a_forked_child_leaves_the_node_of_its_parent_alone() -> None:
    async with nodes(1) as cluster:
        node = await cluster.leader()
        child = os.fork()
        if not child:
            try:
                asyncio.run(node.stop())
            except RuntimeError as error:
                os._exit("after a fork" in str(error))
            os._exit(2)

        assert os.waitstatus_to_exitcode((await asyncio.to_thread(os.waitpid, child, 0))[1]) == 1
        assert await node.propose(b"x", timeout=5)


async def test_a_node_that_is_stopped_while_it_starts_is_stopped() -> None:
    cluster = NodeCluster(1)
    node = Node(
        cluster.cluster,
        cluster.config("n1"),
        Register(),
        open_storage=lambda *given: MemoryStorage.open(cluster.disks["n1"], *given),
    )
    starting = asyncio.create_task(node.start())
    await asyncio.sleep(0)

    await asyncio.wait_for(node.stop(), 10)

    with pytest.raises(NodeStopped, match="stopped during startup"):
        await starting
    await cluster.start("n1")  # the directory and the port are free
    await cluster.stop()


async def test_nobody_waits_for_a_node_whose_start_has_failed() -> None:
    async with nodes(1) as cluster:
        other = NodeCluster(1)
        other.ports = cluster.ports  # taken
        node = Node(
            other.cluster,
            other.config("n1"),
            Register(),
            open_storage=lambda *given: MemoryStorage.open(other.disks["n1"], *given),
        )
        with pytest.raises(PortTaken):
            await node.start()

        await asyncio.wait_for(node.wait_stopped(), 5)
        for call in _CALLS.values():
            with pytest.raises(NodeStopped):
                await asyncio.wait_for(call(node), 5)


async def test_a_timeout_that_is_refused_has_done_nothing() -> None:
    async with nodes(1) as cluster:
        node = await cluster.leader()
        await node.propose(b"x", timeout=5)

        with pytest.raises(TypeError):
            await node.take_snapshot(timeout="3")  # type: ignore[arg-type]

        await node.propose(b"y", timeout=5)
        assert node.status().snapshot_index == 0
