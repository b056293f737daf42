"""A slow statement can be bounded and ended, and delays nobody but its caller."""

import asyncio
import os
import sqlite3
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine

from replog.cluster_version import VERSION_14
from replog.sqlite import SQLService, protocol
from replog.sqlite.dbapi.channel import statement_of
from replog.sqlite.service import (
    jobs,
    lanes,
    lock,
    readers,
    speculation,
)
from tests.integration.sql.conftest import AMPLE_SECONDS, ENDLESS, column, states, wait_until

pytestmark = pytest.mark.long
INSERT = "INSERT INTO t (v) VALUES (?)"


@pytest.fixture(autouse=True)
def no_statement_is_abandoned(monkeypatch):
    monkeypatch.setattr(jobs, "_ABANDONED_SECONDS", 10 * AMPLE_SECONDS)


def time_out(db, sql):
    db.statement_timeout = 0.3
    with pytest.raises(sqlite3.OperationalError, match="statement_timeout") as caught:
        db.execute(sql).fetchall()
    assert caught.value.sqlite_errorname == "SQLITE_INTERRUPT"
    db.statement_timeout = None


@pytest.mark.parametrize("level", [None, "DEFERRED", "IMMEDIATE"])
@pytest.mark.parametrize("sql", [ENDLESS, f"INSERT INTO t (v) {ENDLESS}"], ids=["read", "write"])
def test_a_timeout_ends_the_statement_and_keeps_the_earlier_ones(level, sql, node, auto, connect):
    with connect(isolation_level=level) as db:
        db.execute(INSERT, [1])
        time_out(db, sql)
        db.execute(INSERT, [2])
    wait_until(lambda: not states(node))
    assert column(auto) == [1, 2]


def test_a_timeout_keeps_the_snapshot(auto, connect):
    db = connect(isolation_level="SERIALIZABLE")
    assert column(db) == []
    auto.execute(INSERT, [1])
    time_out(db, ENDLESS)
    assert column(db) == []


def test_a_timeout_includes_the_wait_for_the_lock(auto, connect):
    with connect() as holder:
        holder.execute(INSERT, [1])
        time_out(auto, "INSERT INTO t (v) VALUES (2)")
    assert column(auto) == [1]


def test_a_timeout_spares_the_commit(auto, connect):
    db = connect()
    db.execute(INSERT, [1])
    db._transaction._after, db.statement_timeout = None, 1e-9
    db.execute("COMMIT")
    assert column(auto) == [1]
    with pytest.raises(ValueError, match="statement_timeout"):
        connect(statement_timeout=-1)


def test_a_read_under_the_lock_has_no_fixed_limit(request, monkeypatch):
    monkeypatch.setattr(SQLService, "query_seconds_max", 0)
    assert column(request.getfixturevalue("connect")(isolation_level="IMMEDIATE"), "SELECT 1") == [1]


@pytest.mark.parametrize("level", ["SERIALIZABLE", "IMMEDIATE"])
async def test_a_cancelled_task_and_a_timeout_end_the_statement_of_an_async_engine(level, node):
    engine = create_async_engine(f"sqlite+replog://{node.bound_address}?isolation_level={level}&statement_timeout=900")
    async with engine.connect() as db:
        driver = (await db.get_raw_connection()).driver_connection
        assert driver.statement_timeout == 900
        task = asyncio.ensure_future(driver.execute(ENDLESS))
        await asyncio.to_thread(wait_until, lambda: states(node) == ["running"])
        task.cancel()
        await asyncio.to_thread(wait_until, lambda: not states(node))
        driver.statement_timeout = 0.1
        with pytest.raises(sa.exc.OperationalError, match="statement_timeout"):
            await db.exec_driver_sql(ENDLESS)
    await engine.dispose()


def test_the_statement_of_a_dead_client_ends_with_its_lock(node, auto, monkeypatch):
    auto.executescript("BEGIN IMMEDIATE; ROLLBACK")
    channel, step = auto._channel, protocol.SQLStep(protocol.StepKind.READ, statement_of(ENDLESS, [[]]))
    while node.state_machine._dispatcher.speculator.running is None:
        channel._propose(protocol.Hello())
        channel._query(protocol.Speculate(1000, [step], None), "stale", AMPLE_SECONDS)
    monkeypatch.setattr(jobs, "_ABANDONED_WRITE_SECONDS", 10 * AMPLE_SECONDS)
    monkeypatch.setattr(jobs, "_ABANDONED_SECONDS", 0)
    monkeypatch.setattr(lock, "IDLE_SECONDS_MAX", 0)
    wait_until(lambda: node.state_machine._dispatcher.speculator.running is None)


@pytest.mark.parametrize("processes", [2, 32])
def test_a_short_read_does_not_wait_for_reports(processes, node, auto, connect, monkeypatch):
    monkeypatch.setattr(lanes, "_PROCESSES_MAX", processes)
    auto.execute(INSERT, [large := "x" * 1_100_000])
    with ThreadPoolExecutor(5) as pool, ExitStack() as stack:
        reports = []
        for db in [connect() for _ in range(5)]:
            stack.callback(db.interrupt)
            reports.append(pool.submit(column, db, ENDLESS))
        wait_until(lambda: len(states(node)) == 5)
        assert column(auto) == [large]
        assert not any(each.done() for each in reports)
    wait_until(lambda: not states(node))


def test_a_preempted_read_runs_again(auto, connect, monkeypatch):
    for name, value in [("_PROCESSES_MAX", 2), ("_LONG_SECONDS", 0), ("_PREEMPTION_SECONDS", 0)]:
        monkeypatch.setattr(lanes, name, value)
    sql = ENDLESS.replace("FROM n)", "FROM n LIMIT 2000000)")
    with ThreadPoolExecutor(4) as pool:
        assert [*pool.map(column, [connect() for _ in range(4)], [sql] * 4)] == [[2_000_000]] * 4


@pytest.mark.skipif(sys.platform == "win32", reason="needs process priorities")
def test_a_long_read_has_a_low_priority_that_no_later_read_inherits(node, auto, monkeypatch):
    monkeypatch.setattr(readers, "_NICE_AFTER_SECONDS", 0)
    wait_until(lambda: node.state_machine._cluster_version >= VERSION_14)
    rows = auto.execute(ENDLESS.replace("count(*)", "zeroblob(100000)") + " LIMIT 200")
    (child,) = [
        job.reader._child for job in node.state_machine._dispatcher._jobs.by_query.copy().values() if job.is_streaming
    ]
    wait_until(lambda: os.getpriority(os.PRIO_PROCESS, child.process.pid) == min(os.nice(0) + 10, 19))
    assert len(rows.fetchall()) == 200
    assert child.process.poll() is not None


def test_a_timeout_allows_for_running_the_earlier_statements_again(auto, connect, monkeypatch):
    write = speculation.Speculation._write
    monkeypatch.setattr(speculation.Speculation, "_write", lambda *arguments: time.sleep(3) or write(*arguments))
    db = connect(isolation_level="SERIALIZABLE")
    db.execute(INSERT, [1])
    db._channel.unlock()  # the node drops the transaction's statements, as after a timeout
    db.statement_timeout = 2.5
    assert column(db) == [1]


@pytest.mark.long
@pytest.mark.parametrize("own_statement", [ENDLESS, f"INSERT INTO other {ENDLESS}"], ids=["kept", "rolled back"])
def test_a_read_succeeds_wherever_its_time_as_a_quick_read_ends(own_statement, auto, monkeypatch):
    """The node runs statements of its own for a read, as when it empties its statement cache."""
    auto.execute("INSERT INTO t (v) VALUES ('found')")
    monkeypatch.setattr("replog.sqlite.service.read_jobs.QUICK_SECONDS", 1)
    monkeypatch.setattr(
        "replog.sqlite.service.reads.prepare", lambda db, _: db.internally(lambda own: own.execute(own_statement))
    )
    assert column(auto) == ["found"]
