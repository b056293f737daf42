"""Nodes, clients and locks in programs with threads."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import replace
from http.client import HTTPConnection
from typing import TypeVar

import pytest
from msgspec import msgpack

import replog
from replog import blocking
from replog.errors import LeaseLost
from replog.kv import EtcdApi, KeyValueStore
from replog.objects import Counter, Queue
from replog.storage.interface import Storage
from replog.testing import encode_call
from replog.testing.disks.memory_storage import MemoryStorage
from replog.validation.arguments import WrongArgument
from tests.integration.cluster_of_nodes import NodeCluster
from tests.unit.objects.test_versions import NewShop, Shop

pytestmark = pytest.mark.xdist_group("blocking")

_N = TypeVar("_N", blocking.Node, replog.ThreadedNode)


class Slow(replog.Replicated):
    """Its command waits until it is let go."""

    entered, go = threading.Event(), threading.Event()

    def __init__(self) -> None:
        self.count = 0

    @replog.command
    def step(self) -> int:
        self.entered.set()
        self.go.wait(20)
        self.count += 1
        return self.count

    @replog.command
    def call_the_node(self) -> None:
        running[0].call(Counter().inc)


running: list[blocking.Node] = []


def node_of(cluster: NodeCluster, name: str, kind: type[_N], objects=None) -> _N:
    """One node of a cluster, with a disk in memory."""

    def open_storage(of_cluster: replog.ClusterConfig, config: replog.NodeConfig) -> Storage:
        return MemoryStorage.open(cluster.disks[name], of_cluster, config)

    objects = objects or [Counter(), Queue[str](), Slow()]
    return kind(cluster.cluster, cluster.config(name), objects, open_storage=open_storage)


@pytest.fixture(scope="module")
def node() -> Iterator[blocking.Node]:
    """One for all tests that leave it as it is."""
    with node_of(NodeCluster(1), "n1", blocking.Node) as node:
        yield node


def until(condition: Callable[[], object]) -> None:
    while not condition():
        time.sleep(0.005)


@pytest.mark.long
def test_many_threads_share_a_node_and_a_client_and_each_call_counts_once(node: blocking.Node) -> None:
    counter = Counter()
    node.call(counter.set, 0)
    with blocking.ReplogClient([node.bound_address]) as client, ThreadPoolExecutor(16) as threads:
        users: list[blocking.Node | blocking.ReplogClient] = [node, client]
        results = list(threads.map(lambda number: users[number % 2].call(counter.inc), range(300)))

        assert sorted(results) == list(range(1, 301))
        assert client.read(counter.get) == node.read(counter.get) == 300


def test_an_error_names_the_line_of_the_caller_and_that_of_the_mistake(node: blocking.Node) -> None:
    with pytest.raises(OverflowError, match="a counter goes from") as raised:
        node.call(Counter().add, 2**63 - 1 - node.call(Counter().inc) + 1)
    files = [frame.filename for frame in traceback.extract_tb(raised.value.__traceback__)]
    assert files[0] == __file__
    assert files[-1].endswith("objects/caller.py")
    with pytest.raises(WrongArgument, match="command: found str, allowed: bytes"):
        node.propose("text")  # type: ignore[arg-type]


def test_before_its_start_and_after_its_end_a_node_says_so() -> None:
    node = node_of(NodeCluster(1), "n1", blocking.Node)
    with pytest.raises(replog.NodeStopped, match="n1 has not been started; use `with`"):
        node.call(Counter().inc)
    node.stop()
    with node:
        node.call(Counter().inc)
    node.stop()
    assert node.status().applied_index > 0
    # A new thread gets the number of one that has ended, as the node's own.
    with ThreadPoolExecutor(1) as threads, pytest.raises(replog.NodeStopped, match="n1 has stopped"):
        threads.submit(node.call, Counter().inc).result()
    with pytest.raises(RuntimeError, match="started only once"):
        node.start()


def test_a_start_that_fails_leaves_no_thread() -> None:
    cluster = NodeCluster(1)
    with node_of(cluster, "n1", blocking.Node):
        before = set(threading.enumerate())
        with pytest.raises(replog.ReplogError), node_of(cluster, "n1", blocking.Node):
            pass
        assert set(threading.enumerate()) <= before


def test_a_caller_is_freed_at_its_deadline_also_while_a_command_holds_the_node(node: blocking.Node) -> None:
    Slow.entered.clear()
    Slow.go.clear()
    with ThreadPoolExecutor(1) as threads:
        node.call(Counter().inc)
        held = threads.submit(node.call, Slow().step)
        try:
            assert Slow.entered.wait(20)
            with pytest.raises(replog.OutcomeUnknown, match=r"no answer within 0\.050 s"):
                node.options(timeout=0.05).call(Counter().inc)
            with pytest.raises(replog.errors.DeadlineExceeded):
                node.options(timeout=0.05).read(Counter().get)
            assert not held.done()
        finally:
            Slow.go.set()
        assert held.result(10) == 1


def test_ctrl_c_ends_the_wait_for_a_lock_and_gives_up_its_place(node: blocking.Node) -> None:
    with node.lock("report", identifier="ann"), ThreadPoolExecutor(1) as threads:
        lock = node.lock("report", identifier="bob")

        def interrupt() -> None:
            try:
                until(lambda: lock.contenders() == ["ann", "bob"])
            finally:
                signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)

        before = signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell may have switched it off
        interrupted = threads.submit(interrupt)
        with pytest.raises(KeyboardInterrupt):
            lock.acquire()
        signal.signal(signal.SIGINT, before)
        interrupted.result()

        until(lambda: lock.contenders() == ["ann"])
        assert node.call(Counter().inc) > 0


def test_a_node_in_a_thread_serves_the_etcd_api(tmp_path) -> None:
    nodes = NodeCluster(1)
    config = replace(nodes.config("n1"), data_dir=str(tmp_path))
    with blocking.Node(nodes.cluster, config, KeyValueStore(), services=EtcdApi) as node:
        until(lambda: not node.not_ready_reason())
        with closing(HTTPConnection(node.bound_address)) as connection:
            connection.request("POST", "/v3/kv/put", json.dumps({"key": "YQ==", "value": "Yg=="}))
            header = json.load(connection.getresponse())["header"]

        assert (header["revision"], int(header["raft_term"])) == ("2", node.term)
        began = node.cluster_time()
        until(lambda: node.cluster_time() > began)


def test_one_thread_at_a_time_holds_a_lock_and_its_tokens_grow(node: blocking.Node) -> None:
    tokens: list[int] = []
    inside: list[int] = []
    shared = node.lock("report")

    def work(number: int) -> None:
        with shared if number % 2 else node.lock("report") as lease:
            inside.append(lease.token)
            assert len(inside) == 1
            lease.check()
            tokens.append(inside.pop())
        assert not lease
        assert lease.lost.wait(5)

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(work, range(12)))

        assert tokens == sorted(tokens)
        assert len(set(tokens)) == 12
        with node.lock("report"), pytest.raises(TimeoutError):
            node.lock("report", timeout=0).acquire()
        with shared:
            assert node.lock("report").acquire(blocking=False) is None
            with pytest.raises(RuntimeError, match="already holds the lock"):
                shared.acquire()
            assert shared.acquire(blocking=False) is None
    assert shared.acquire()
    with ThreadPoolExecutor(1) as threads:  # a new thread: one that has competed would get a warning
        threads.submit(shared.release).result()
    assert not shared.is_acquired
    for error in (type(None), TimeoutError):  # a thread does not inherit the lock of one that has ended
        with ThreadPoolExecutor(1) as threads:
            assert type(threads.submit(shared.acquire, timeout=0).exception()) is error
    shared.release()


def test_a_block_that_has_lost_its_lock_learns_that_and_ends_with_an_error() -> None:
    with node_of(NodeCluster(1), "n1", blocking.Node) as node:
        lock = node.lock("report")
        with pytest.raises(LeaseLost, match="'report'"), lock as lease:
            _lose(node, lease)


def test_a_block_that_ends_before_the_renewal_of_a_dropped_hold_raises() -> None:
    with node_of(NodeCluster(1), "n1", blocking.Node) as node:
        lock = node.lock("report", ttl=600)
        with pytest.raises(LeaseLost), lock:
            node.call(lock._inner._locks.leave, "report", next(iter(lock._inner._holds._held))._owner)


def _lose(node: blocking.Node, lease: blocking.Lease) -> None:
    assert lease.remaining > 1
    node.stop()
    assert lease.lost.wait(5)
    assert not lease
    with pytest.raises(LeaseLost):
        lease.check()


def test_a_job_is_done_when_its_block_ends_and_given_out_again_when_it_raises(node: blocking.Node) -> None:
    queue = Queue[str]()
    node.call(queue.put, "mail")
    with pytest.raises(ZeroDivisionError), node.job(queue) as job:
        assert 1 / (job.attempt - 1) > 0
    with node.job(queue) as job:
        assert job.attempt == 2
    with pytest.raises(TimeoutError), node.job(queue, timeout=0):
        pass
    assert node.read(queue.qsize) == 0


def test_threads_that_share_one_object_get_a_job_each(node: blocking.Node) -> None:
    queue = Queue[str]()
    node.call(queue.put_all, ["one", "two", "three"])
    jobs, together = node.job(queue), threading.Barrier(3)

    def work(_: int) -> str:
        with jobs as job:
            together.wait(10)
            return job.item

    with ThreadPoolExecutor(3) as threads:
        assert sorted(threads.map(work, range(3))) == ["one", "three", "two"]
    assert node.read(queue.qsize) == 0


def test_all_threads_pass_a_barrier_together(node: blocking.Node) -> None:
    with ThreadPoolExecutor(3) as threads:
        barrier = node.barrier("upgrade")
        assert barrier.create()
        waiting = threads.submit(barrier.wait)
        assert not barrier.wait(0.01)
        assert barrier.remove()
        assert waiting.result(10)

        def part(number: int) -> int:
            with node.double_barrier("import", 3):
                return number

        assert list(threads.map(part, range(3))) == [0, 1, 2]


async def test_on_an_event_loop_every_call_is_refused_as_it_would_stop_the_loop() -> None:
    client = blocking.ReplogClient(["127.0.0.1:1"])
    with pytest.raises(RuntimeError, match=r"called on an event loop, .* Use replog\.ThreadedNode"):
        client.propose(b"x")
    await asyncio.to_thread(client.close)


def test_a_command_that_calls_its_own_node_gets_an_error_and_does_not_hang(node: blocking.Node) -> None:
    running[:] = [node]
    with pytest.raises(RuntimeError, match="in its own thread, which would deadlock"):
        node.call(Slow().call_the_node)
    running.clear()


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning")
def test_after_a_fork_the_child_is_told_what_to_do_and_a_new_client_works_there(node: blocking.Node) -> None:
    unused = blocking.ReplogClient(["127.0.0.1:1"], timeout=0.01)
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        signal.alarm(20)
        said = ""
        for user in (node, unused):
            try:
                user.propose(b"x")
            except Exception as error:  # noqa: BLE001 - the parent looks at it
                said += f"{type(error).__name__}: {error}\n"
        os.write(writer, said.encode())
        os._exit(0)
    os.waitpid(child, 0)
    first, second = os.read(reader, 4096).decode().splitlines()
    os.close(reader)
    os.close(writer)

    assert first.startswith("RuntimeError: n1 was started before this process was forked")
    assert "post_fork" in first
    assert second.startswith(("Unavailable", "DeadlineExceeded"))
    assert node.call(Counter().inc) > 0


def test_a_node_that_nobody_can_reach_any_more_warns_and_stops() -> None:
    node = node_of(NodeCluster(1), "n1", blocking.Node)
    node.start()
    thread = [each for each in threading.enumerate() if each.name == "replog-n1"][-1]

    kept = [node]
    del node
    with pytest.warns(ResourceWarning, match="blocking.Node n1 running> was not closed"):
        kept.clear()
    thread.join(10)

    assert not thread.is_alive()


async def test_a_node_in_a_thread_serves_every_event_loop_of_its_process() -> None:
    counter = Counter()
    async with node_of(NodeCluster(1), "n1", replog.ThreadedNode) as node:

        async def use() -> None:
            await asyncio.gather(*(node.call(counter.inc) for _ in range(100)))
            with pytest.raises(OverflowError):
                await node.call(counter.add, 2**63 - 1)

        await asyncio.gather(use(), asyncio.to_thread(asyncio.run, use()))
        assert await node.read(counter.get) == 200

        async with node.lock("report", identifier="ann"):
            waiting = asyncio.create_task(node.lock("report", identifier="bob").acquire())
            while await node.lock("report").contenders() != ["ann", "bob"]:
                await asyncio.sleep(0)
            waiting.cancel()
            await asyncio.wait([waiting])
            assert await node.lock("report").contenders() == ["ann"]
    with pytest.raises(replog.NodeStopped, match="n1 has stopped"):
        await node.call(counter.inc)


@pytest.mark.long
def test_a_handler_that_blocks_costs_neither_leadership_nor_the_time_of_others() -> None:
    """The longest election timeout is 1.5 s here, and the handler blocks for at least 3 s."""
    cluster, counter = NodeCluster(3), Counter()
    # Each node has a thread of its own, which a busy machine may starve while the others tick.
    cluster.cluster = replace(cluster.cluster, election_timeout_ticks_min=100, election_timeout_ticks_max=150)

    async def application() -> None:
        async with node_of(cluster, "n1", replog.ThreadedNode) as leader:
            assert await leader.call(counter.inc) == 1
            while not leader.is_leader:
                await asyncio.gather(*(asyncio.to_thread(hand_to_n1, node) for node in (n2, n3) if node.is_leader))
                await asyncio.sleep(0.01)
            term = (await leader.status()).term

            with ThreadPoolExecutor(1) as other:
                other.submit(keep_calling, n2, 3.0).result()  # the handler, which blocks until all are served

            assert leader.is_leader
            assert (await leader.status()).term == term

    with node_of(cluster, "n2", blocking.Node) as n2, node_of(cluster, "n3", blocking.Node) as n3:
        asyncio.run(application())


def hand_to_n1(node: blocking.Node) -> None:
    with suppress(replog.ReplogError):  # it is asked again
        node.transfer_leadership("n1", timeout=5)


def keep_calling(node: blocking.Node, seconds: float) -> None:
    ends = time.monotonic() + seconds
    while time.monotonic() < ends:
        node.call(Counter().inc)


def test_threads_follow_the_log_from_a_node_and_from_a_client(node: blocking.Node) -> None:
    counter = Counter()
    with blocking.ReplogClient([node.bound_address]) as client:
        followed = [node.changes(), client.changes(counter)]
        _, index = client.read_with_index(counter.get)
        node.call(counter.add, 7)
        followed.append(node.changes(counter, since=index))

        assert [str(next(changes)) for changes in followed] == ["Counter.add(value=7)"] * 3
        assert all(index < changes.index <= node.applied_index for changes in followed)


async def test_a_node_in_a_thread_is_followed_from_another_loop() -> None:
    async with node_of(NodeCluster(1), "n1", replog.ThreadedNode) as node:
        changes = node.changes()
        await node.call(Counter().add, 7)

        assert str(await anext(changes)) == "Counter.add(value=7)"
        waiting = asyncio.create_task(anext(changes))
        await asyncio.sleep(0)
    with pytest.raises(replog.NodeStopped):
        await waiting


def test_one_thread_submits_many_commands_and_they_are_applied_in_order(node: blocking.Node) -> None:
    counter, increment = Counter(), encode_call(Counter().inc)
    with blocking.ReplogClient([node.bound_address]) as client:
        for user in (node, client):
            user.call(counter.set, 0)
            futures = [user.submit(increment) for _ in range(100)]
            assert not futures[-1].cancel()

            assert [future.result(20) for future in futures] == [msgpack.encode(n) for n in range(1, 101)]
            assert isinstance(user.submit("text").exception(20), WrongArgument)
    assert isinstance(client.submit(increment).exception(20), replog.errors.ClientClosed)


async def test_a_node_in_a_thread_accepts_submitted_commands() -> None:
    async with node_of(NodeCluster(1), "n1", replog.ThreadedNode) as node:
        await node.call(Counter().set, 0)
        futures = [node.submit(encode_call(Counter().inc)) for _ in range(100)]

        assert await asyncio.gather(*futures) == [msgpack.encode(n) for n in range(1, 101)]
    with pytest.raises(replog.NodeStopped):
        await node.submit(b"late")


def test_a_timeout_holds_while_the_loop_is_stalled_however_it_is_passed(node: blocking.Node) -> None:
    Slow.entered.clear()
    Slow.go.clear()
    node.call(Counter().inc)
    stalled = node.submit(encode_call(Slow().step))
    try:
        assert Slow.entered.wait(20)
        with pytest.raises(replog.OutcomeUnknown):
            node.propose(encode_call(Counter().inc), timeout=0.01)
        with pytest.raises(replog.errors.DeadlineExceeded):
            node.query(encode_call(Counter().get), "linearizable", None, 0.01)
    finally:
        Slow.go.set()
    stalled.result(20)


@pytest.mark.long
async def test_an_upgraded_node_in_a_thread_calls_with_the_signature_that_all_members_know() -> None:
    cluster, old, new = NodeCluster(3), Shop(), replog.named("Shop", NewShop())
    async with (
        node_of(cluster, "n1", replog.ThreadedNode, old) as outdated,
        node_of(cluster, "n2", replog.ThreadedNode, Shop()),
    ):
        async with node_of(cluster, "n3", replog.ThreadedNode, Shop()):  # a first leader's code is in force
            assert await outdated.call(old.sell, "tea", 2) == 2
        async with node_of(cluster, "n3", replog.ThreadedNode, new) as upgraded:
            assert await upgraded.call(new.sell, "tea", 1) == 3
            with pytest.raises(replog.UpgradePending):
                await upgraded.call(new.sell, "tea", 1, "cheap")


async def test_a_double_barrier_does_not_wait_for_another_event_loop() -> None:
    async def abandon_leaving() -> None:
        barrier = node.double_barrier("import", 1, ttl=1)
        await barrier.enter()
        Slow.go.clear()
        await asyncio.wait([node.submit(encode_call(Slow().step))], timeout=0.01)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(barrier.leave(), 0.01)

    async with node_of(NodeCluster(1), "n1", replog.ThreadedNode) as node:
        other = asyncio.Runner(loop_factory=asyncio.new_event_loop)
        try:
            await asyncio.to_thread(other.run, abandon_leaving())
            Slow.go.set()
            async with asyncio.timeout(5), node.double_barrier("import", 1):
                pass
        finally:
            await asyncio.to_thread(other.close)


async def test_a_node_in_a_thread_releases_a_lock_only_after_its_timed_out_entry(monkeypatch) -> None:
    async def forward_late(command: bytes, *, timeout: float | None = None) -> bytes:
        async def forward() -> bytes:
            await reachable.wait()
            return await node.propose(command)

        monkeypatch.undo()
        forwarded.append(asyncio.create_task(forward()))
        if not (await asyncio.wait(forwarded, timeout=timeout))[0]:
            raise replog.OutcomeUnknown("timed out")
        return forwarded[0].result()

    reachable, forwarded = asyncio.Event(), []
    async with node_of(NodeCluster(1), "n1", replog.ThreadedNode) as node:
        await node.call(Counter().inc)
        monkeypatch.setattr(node, "propose", forward_late)
        with pytest.raises(TimeoutError):
            await node.lock("report", ttl=60, timeout=0.01).acquire()
        await node.call(Counter().inc)  # a premature release commits meanwhile
        reachable.set()
        await forwarded[0]
        async with node.lock("report", timeout=5):
            pass
