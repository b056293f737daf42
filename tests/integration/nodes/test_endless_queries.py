"""A marked query that never returns ends at its deadline, with an error that shows where."""

from __future__ import annotations

import asyncio
import logging
import re
import sys
import threading
import time
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial

import pytest

import replog
from replog import ClusterConfig, Node, NodeConfig, ReplogClient
from replog.errors import DeadlineExceeded
from replog.node.driver import watchdog
from replog.objects import waiters
from replog.server.local_files import free_ports
from replog.service import query_deadline
from replog.service.query_deadline import SIGNAL, QueryOverdue, run_query
from replog.sqlite import SQLiteStateMachine
from replog.system.stacks import stack_of
from tests.integration.served_node import until

IN_SPIN = r"interrupted after .* in spin \(test_endless_queries.py:\d+\), called from "
runs = []
released = threading.Event()


def spin(seconds=20.0):
    runs.append(seconds)
    ends = time.monotonic() + seconds
    while time.monotonic() < ends:
        with suppress(Exception):
            sum(range(100))
    return 1


class Shop(replog.Replicated):
    @replog.command
    def order(self) -> None:
        pass

    @replog.query
    @replog.interruptible
    def report(self, seconds: float = 20.0) -> int:
        return spin(seconds)

    @replog.query
    @replog.interruptible
    def sleep(self) -> None:
        released.wait(20)

    @replog.query
    @replog.interruptible
    def match(self) -> None:
        re.match(r"(a+)+$", "a" * 28 + "b")


class Table(SQLiteStateMachine):
    schema = "CREATE TABLE t (x)"

    def execute(self, db, entry):
        db.execute("INSERT INTO t VALUES (1)")
        return b""

    @replog.interruptible
    def read(self, db, request):
        if request == b"spin":
            spin()
        elif request == b"block":
            runs.append(request)
            released.wait(30)
        return b"%d" % len(list(db.execute("SELECT x FROM t")))


@pytest.fixture(autouse=True)
def quick_watchdog(monkeypatch):
    monkeypatch.setattr(watchdog, "_POLL_SECONDS", 0.02)
    monkeypatch.setattr(watchdog, "_REPLY_SECONDS", 10.0)  # so that callers can have generous timeouts
    runs.clear()
    released.clear()


@asynccontextmanager
async def serving(directory, make, count=1):
    members = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(free_ports(count))}
    cluster = ClusterConfig(initial_members=members, tick_ms=2 if count == 1 else 20)
    async with AsyncExitStack() as stack:
        nodes = []
        for name, address in members.items():
            config = NodeConfig(
                node_id=name, data_dir=str(directory / name), bind_address=address, preallocate=False, insecure=True
            )
            nodes.append(await stack.enter_async_context(Node(cluster, config, make())))
        stack.callback(released.set)
        yield nodes, await stack.enter_async_context(ReplogClient([*members.values()], tls=""))


@pytest.mark.parametrize("caller", ["client", "linearizable", "stale", "with index"])
async def test_an_endless_query_runs_once_and_its_error_shows_where_it_was(tmp_path, caller):
    shop = Shop()
    async with serving(tmp_path, lambda: shop) as ([node], client):
        await client.call(shop.order)
        access = (client if caller == "client" else node).options(
            timeout=10, consistency="stale" if caller == "stale" else "linearizable"
        )
        with pytest.raises(DeadlineExceeded, match=f"the query Shop.report .*{IN_SPIN}Shop.report"):
            await (access.read_with_index if caller == "with index" else access.read)(shop.report)

        await client.call(shop.order)
        assert len(runs) == 1
        await until(lambda: "Shop.report" in str(node.status().application_failures))


async def test_a_batch_of_endless_queries_blocks_the_node_only_once(tmp_path):
    async with serving(tmp_path, Shop) as (_, client):
        errors = await asyncio.gather(*(client.read(Shop().report) for _ in range(3)), return_exceptions=True)
        assert ([*map(type, errors)], len(runs)) == ([DeadlineExceeded] * 3, 1)


async def test_a_long_query_is_answered_for_as_long_as_its_caller_waits(tmp_path):
    shop = Shop()
    async with serving(tmp_path, lambda: shop) as ([node], client):
        assert await client.options(timeout=60).read(shop.report, 0.4) == 1
        assert await node.read(shop.report, 0.4) == 1


async def test_a_wait_for_an_endless_query_fails(tmp_path, monkeypatch):
    monkeypatch.setattr(waiters, "_CONDITION_SECONDS_MAX", 0.0)
    async with serving(tmp_path, Shop) as (_, client):
        with pytest.raises(TimeoutError, match=IN_SPIN):
            await client.wait_for(60, Shop().report)
        assert len(runs) == 1


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no such signal")
@pytest.mark.parametrize("name", ["sleep", "match"])
async def test_a_served_query_is_interrupted_inside_a_c_function(tmp_path, name):
    SIGNAL.install()
    try:
        async with serving(tmp_path, Shop) as (_, client):
            with pytest.raises(DeadlineExceeded, match=rf"interrupted after \d\.\d s in Shop.{name} .*`timeout`"):
                await client.read(getattr(Shop(), name))
    finally:
        SIGNAL.uninstall()


async def test_an_endless_query_of_a_sqlite_machine_is_interrupted_and_loses_no_write(tmp_path):
    async with serving(tmp_path, Table) as (_, client):
        await client.propose(b"")
        with pytest.raises(DeadlineExceeded, match=f"{IN_SPIN}Table.read"):
            await client.query(b"spin")
        await client.propose(b"")
        assert (await client.query(b""), len(runs)) == (b"2", 1)


@pytest.mark.long
@pytest.mark.slow
async def test_a_leader_whose_sqlite_query_cannot_be_interrupted_hands_over(tmp_path):
    async with serving(tmp_path, Table, 3) as (nodes, client):
        await client.propose(b"")
        [leader] = [node for node in nodes if node.is_leader]
        query = asyncio.ensure_future(client.query(b"block", timeout=60))
        await until(lambda: runs)

        await client.propose(b"")
        assert not leader.is_leader
        assert await client.query(b"") == b"2"
        assert len(runs) == 1
        released.set()
        assert await query == b"1"


def test_an_interrupt_that_races_with_the_end_of_a_query_never_escapes():
    thread, interval, interrupted = threading.get_ident(), sys.getswitchinterval(), 0

    def interrupt():
        while not released.wait(0.00001):
            if (query := query_deadline.running.get(thread)) is not None and not query.error:
                query.interrupt()

    sys.setswitchinterval(0.000001)
    (other := threading.Thread(target=interrupt)).start()
    try:
        while interrupted < 100:
            try:
                run_query(0, replog.interruptible(spin), 0.00005)
            except QueryOverdue:
                interrupted += 1
    finally:
        released.set()
        other.join()
        sys.setswitchinterval(interval)
    assert thread not in query_deadline.running


def can_be_interrupted(query, has_arrived):
    """Whether `query` is interrupted at the place where it blocks until `released`."""

    def run():
        with suppress(QueryOverdue):
            run_query(0, replog.interruptible(lambda: query()))

    (thread := threading.Thread(target=run)).start()
    try:
        while not has_arrived(thread.ident):
            time.sleep(0.001)
        return query_deadline.running[thread.ident].interrupt()
    finally:
        released.set()


def test_an_interrupt_that_races_with_the_end_of_marked_code_stays_inside_it():
    thread, interval, interrupted, steps = threading.get_ident(), sys.getswitchinterval(), 0, []
    marked = replog.interruptible(spin)

    def query():
        while True:
            marked(0.00002)
            steps.append("begun")
            spin(0.00002)
            steps.pop()

    def interrupt():
        while not released.wait(0.00001):
            if (query := query_deadline.running.get(thread)) is not None and not query.error:
                query.interrupt()

    sys.setswitchinterval(0.000001)
    (other := threading.Thread(target=interrupt)).start()
    try:
        while interrupted < 100:
            with pytest.raises(QueryOverdue):
                run_query(0, query)
            interrupted += 1
    finally:
        released.set()
        other.join()
        sys.setswitchinterval(interval)
    assert steps == []


def test_the_mark_above_a_query_is_refused_instead_of_ignored():
    with pytest.raises(TypeError, match="below @query"):
        replog.interruptible(replog.query(lambda self: 1))


def test_a_query_is_not_interrupted_where_it_would_leak_the_lock_of_a_log_handler():
    handler = logging.Handler()
    with handler.lock:
        assert not can_be_interrupted(
            handler.acquire, lambda thread: stack_of(thread)[0][0].f_code.co_name == "acquire"
        )
    handler.createLock()


squares = {}


def count_squares():
    if not squares:
        for number in range(3):
            squares[number] = number * number
            while not released.wait(0.001):
                pass
    return len(squares)


class CachingObject(replog.Replicated):
    @replog.query
    def count(self) -> int:
        return count_squares()


class CachingTable(Table):
    def read(self, db, request):
        return b"%d" % count_squares()


class CachingMachine(replog.StateMachine):
    def apply(self, entry):
        return b""

    def snapshot(self):
        return replog.BytesSnapshot(b"none")

    def restore(self, source):
        source.read()

    def query(self, request):
        return b"%d" % count_squares()


@pytest.mark.parametrize("make", [CachingObject, CachingTable, CachingMachine])
async def test_an_unmarked_query_finishes_the_cache_that_it_is_filling(tmp_path, monkeypatch, make):
    def warn(template, *arguments):
        if "timed out" in (text := template % arguments):
            runs.append(text)
            released.set()

    squares.clear()
    monkeypatch.setattr(watchdog.logger, "warning", warn)
    async with serving(tmp_path, make) as (_, client):
        ask = partial(client.read, make().count) if make is CachingObject else partial(client.query, b"")
        with suppress(DeadlineExceeded):
            await ask()
        assert int(await ask()) == 3
    [warning] = runs
    assert re.search(
        r"count_squares \(test_endless_queries.py:\d+\).* is not interrupted.*@replog.interruptible", warning
    )


async def test_a_marked_query_of_a_state_machine_is_interrupted(tmp_path):
    class Endless(CachingMachine):
        @replog.interruptible
        def query(self, request):
            return b"%d" % spin()

    async with serving(tmp_path, Endless) as (_, client):
        with pytest.raises(DeadlineExceeded, match=f"{IN_SPIN}.*Endless.query"):
            await client.query(b"")
