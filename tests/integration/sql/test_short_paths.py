"""The shortcuts of frequent statements change no result."""

import sqlite3
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from random import Random

import pytest

from replog.cluster_version import NEWEST_VERSION
from replog.errors import LocalFailure
from replog.sqlite import SQLService, protocol
from replog.sqlite.engine import Engine
from replog.sqlite.service import commands, inline, jobs, read_jobs
from replog.sqlite.transaction import OpenTransaction
from tests.integration.sql.conftest import AMPLE_SECONDS, column, states, wait_until
from tests.machinery.mutants.planting import edit, edited


@pytest.mark.parametrize(("ending", "seen"), [("COMMIT", [1]), ("ROLLBACK", [])])
def test_a_waiting_statement_runs_when_the_lock_is_free_without_another_poll(
    ending, seen, node, auto, connect, monkeypatch
):
    monkeypatch.setattr(jobs, "_HOLD_SECONDS", AMPLE_SECONDS)
    monkeypatch.setattr("replog.sqlite.service.handover._ANNOUNCED_SECONDS", AMPLE_SECONDS)
    auto.executescript("BEGIN; INSERT INTO t (v) VALUES (1)")
    waiter = connect(isolation_level="IMMEDIATE")
    with ThreadPoolExecutor() as pool, monkeypatch.context() as patch:
        rows = pool.submit(column, waiter)
        wait_until(lambda: "waiting" in states(node))
        patch.setattr(waiter._channel, "_query", None)
        auto.execute(ending)
        assert rows.result() == seen


def test_a_writer_announces_itself_while_it_waits_for_the_lock(node, auto, connect):
    waiter, handover = connect(), node.state_machine._dispatcher.writers.handover
    waiter.executescript("BEGIN; INSERT INTO other VALUES (1); COMMIT")
    assert not handover.is_announced(waiter._channel._name)
    auto.execute("BEGIN IMMEDIATE")
    with ThreadPoolExecutor() as pool, closing(auto):
        pool.submit(waiter.execute, "BEGIN IMMEDIATE")
        wait_until(lambda: handover.is_announced(waiter._channel._name))


def test_transactions_after_a_schema_change_soon_stop_compiling_their_statements(auto, monkeypatch):
    compiled = []
    monkeypatch.setattr("replog.sqlite.authorizer.Authorizer._objection", lambda *_: compiled.append(1) or "")

    def compiles():
        compiled.clear()
        auto.executescript("BEGIN; INSERT INTO other VALUES (1); COMMIT")
        return bool(compiled)

    assert not all(compiles() for _ in range(300))


@pytest.fixture
def eager(monkeypatch):
    """A statement may run inline from its second use on, however busy the machine is."""
    monkeypatch.setattr(inline, "USES_MIN", 1)
    monkeypatch.setattr(inline, "_SLOW_SECONDS", AMPLE_SECONDS)
    monkeypatch.setattr(read_jobs, "QUICK_SECONDS", AMPLE_SECONDS)


def is_inline():
    return not threading.current_thread().name.startswith("replog-sqlite")


SCHEMA = [
    "CREATE TABLE p (id INTEGER PRIMARY KEY AUTOINCREMENT, v UNIQUE, noise DEFAULT (random()))",
    "CREATE TABLE c (id INTEGER PRIMARY KEY, p REFERENCES p DEFERRABLE INITIALLY DEFERRED)",
]
WRITES = [
    "INSERT INTO p (v) VALUES (?) RETURNING *",
    "INSERT INTO c (p) VALUES (?)",
    "UPDATE p SET v = v + 30 WHERE id = ?",
    "DELETE FROM c WHERE id = ?",
]


def outcome_of_random_batches(directory):
    chance, results = Random(1), []

    def write(texts, version=""):
        statements = [
            protocol.Statement(sql, [[chance.randrange(30)] * sql.count("?")], 0, chance.randbytes(16)) for sql in texts
        ]
        return protocol.pack(bytes(16), protocol.RunStatements(statements, version))

    directory.mkdir()
    with closing(SQLService()) as service:
        service.open(str(directory))
        service.set_cluster_version(NEWEST_VERSION)
        batch = [write(SCHEMA)]
        for number in range(120):
            results += map(repr, service.apply_batch(len(results) + 1, 1, 0, batch))
            if number % 50 == 49:
                service._submit(service._replog_discard_changes).result()
            version = service._submit(lambda: commands.version_of(service._file.engine)).result()
            results.append(version)
            batch = [
                write(chance.choices(WRITES, k=chance.randint(1, 2)), chance.choice(["", "", version]))
                for _ in range(chance.randint(1, 3))
            ]
        return results, service._replog_digest_rows()


@pytest.mark.usefixtures("eager")
@pytest.mark.parametrize("aborts", [False, True])
def test_a_batch_has_the_same_outcome_inline_and_in_the_thread(aborts, tmp_path, monkeypatch):
    attempts, apply = [], OpenTransaction.apply_together
    monkeypatch.setattr(
        OpenTransaction, "apply_together", lambda *given: attempts.append(apply(*given)) or attempts[-1]
    )
    monkeypatch.setattr(inline.Inline, "is_overdue", lambda _: aborts and is_inline() and len(attempts) % 9 == 8)
    found = outcome_of_random_batches(tmp_path / "inline")
    assert 5 < attempts.count(None) < len(attempts) - 5
    monkeypatch.setattr(inline, "USES_MIN", 0)
    assert outcome_of_random_batches(tmp_path / "thread") == found


@pytest.mark.usefixtures("eager")
def test_a_failure_to_examine_a_statement_fails_nothing(auto, monkeypatch):
    monkeypatch.setattr(inline, "_examine", lambda *_: 1 / 0)
    auto.execute("INSERT INTO t (v) VALUES (1)")
    assert column(auto) == [1]


@pytest.mark.long
@pytest.mark.usefixtures("eager")
@pytest.mark.parametrize("lost", ['db.call("command", finish)', "batch.succeeded.append((entry, crc32(result)))"])
def test_that_comparison_notices_a_faulty_inline_batch(lost, tmp_path):
    expected = outcome_of_random_batches(tmp_path / "right")
    with edited(edit(OpenTransaction.apply_together, lost, "pass")), pytest.raises((AssertionError, LocalFailure)):
        assert outcome_of_random_batches(tmp_path / "wrong") == expected


@pytest.mark.usefixtures("eager")
def test_an_inline_read_sees_neither_uncommitted_rows_nor_rows_after_its_snapshot(auto, connect):
    reader, writer = connect(isolation_level="SERIALIZABLE"), connect()
    assert column(reader) == column(reader) == []
    for value in (1, 2, 3):
        writer.execute("INSERT INTO t (v) VALUES (?)", [value])
        assert (column(writer)[-1], column(auto)) == (value, [])
    writer.commit()
    assert (column(reader), column(auto)) == ([], [1, 2, 3])


@pytest.mark.usefixtures("eager")
def test_a_read_that_may_take_long_stays_off_the_event_loop(node, auto):
    auto.executemany("INSERT INTO t (v) VALUES (?)", [[number] for number in range(3000)])
    catalog, growing = node.state_machine._file.engine.catalog, "SELECT sum(v) FROM t WHERE id <= ?"
    for sql in (growing, "SELECT instr(v, v) FROM t WHERE id = ?", "SELECT (SELECT count(*) FROM t), ?"):
        auto.execute(sql, [1])
    assert catalog.brief_reads == {growing}
    while catalog.brief_reads:
        assert auto.execute(growing, [3000]).fetchall() == [(sum(range(3000)),)]


@pytest.mark.usefixtures("eager")
@pytest.mark.parametrize("method", ["read_briefly", "execute"])
def test_the_thread_recovers_from_an_inline_statement_that_loses_the_open_transaction(
    method, auto, connect, monkeypatch
):
    original, faults, db, expected = getattr(Engine, method), [], connect(), []

    def fail_once(engine, *arguments):
        if is_inline() and not faults:
            faults.append(engine.internally(lambda own: own.execute("ROLLBACK")))
            raise sqlite3.OperationalError("disk I/O error")
        return original(engine, *arguments)

    monkeypatch.setattr(Engine, method, fail_once)
    while not faults:
        with db:
            db.execute("INSERT INTO t (v) VALUES (?)", [len(expected)])
        expected.append(len(expected))
        assert column(auto) == expected


@pytest.fixture
def service(tmp_path):
    with closing(SQLService()) as service:
        service.open(str(tmp_path))
        service.set_cluster_version(NEWEST_VERSION)
        yield service


def apply_sql(service, index, *texts):
    statements = [protocol.Statement(sql, [[]], 0, bytes(16)) for sql in texts]
    return service.apply_batch(index, 1, 0, [protocol.pack(bytes(16), protocol.RunStatements(statements))])[0]


def read_inline(service, sql):
    service._file.call("query", lambda db: db.read_briefly(sql, (), 2000))


def read_with_interrupt(service, sql):
    def read(db):
        ticks = iter([bool, db.interrupt])
        db._connection.set_progress_handler(lambda: next(ticks, bool)(), 1000)
        with suppress(sqlite3.OperationalError):
            db.execute(sql)
        db.set_tick()

    service._replog_call(read, AMPLE_SECONDS)


@pytest.mark.parametrize("read", [read_inline, read_with_interrupt])
def test_a_read_that_reloads_the_schema_changes_no_plan_of_a_later_command(read, service, tmp_path):
    """With this many indexes, the read is interrupted while SQLite loads the statistics."""
    apply_sql(
        service,
        1,
        "CREATE TABLE t AS SELECT 1 AS v",
        *[f"CREATE INDEX i{number} ON t (v)" for number in range(220)],
        "CREATE TABLE z AS SELECT 0 AS same, rowid AS v, -rowid AS w FROM sqlite_master",
        "CREATE INDEX z1 ON z (v)",
        "CREATE INDEX z2 ON z (same, w)",
        "ANALYZE",
    )
    service._submit(lambda: service._file.commit(b"record")).result()
    service.close()
    service.open(str(tmp_path))
    by_plan = "INSERT INTO t SELECT v FROM z WHERE same = 0 AND v IN (1, 2, 3) LIMIT 1 RETURNING v"
    expected = protocol.REPLIES.decode(apply_sql(service, 2, by_plan)).rows
    apply_sql(service, 3, "DELETE FROM missing")  # after a restart, a rollback unloads the schema
    read(service, "SELECT v FROM z WHERE v = 1")
    assert protocol.REPLIES.decode(apply_sql(service, 4, by_plan)).rows == expected


@pytest.mark.usefixtures("eager")
def test_a_signal_handler_that_exits_during_an_inline_batch_stops_the_node(service, monkeypatch):
    """The node would report the command as failed, although it keeps a part of its changes."""
    apply_sql(service, 1, "CREATE TABLE t (v)")
    apply_sql(service, 2, "INSERT INTO t VALUES (1)")
    monkeypatch.setattr(commands, "finish", lambda *_, **__: sys.exit())
    with pytest.raises(LocalFailure, match="SystemExit"):
        apply_sql(service, 3, "INSERT INTO t VALUES (1)")
    with pytest.raises(LocalFailure):
        service._replog_digest_rows()


@pytest.mark.usefixtures("eager")
def test_writes_that_are_too_slow_for_the_event_loop_never_fail_their_transaction(auto, connect, monkeypatch):
    monkeypatch.setattr(inline.Inline, "is_overdue", lambda _: is_inline())
    with connect() as db:
        for value in range(8):
            db.execute("INSERT INTO t (v) VALUES (?)", [value])
    assert column(auto) == [*range(8)]
