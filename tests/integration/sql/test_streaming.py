"""The rows of a large result are produced as they are fetched."""

import asyncio
import os
import sqlite3
from contextlib import closing, nullcontext

import pytest

from replog.cluster_version import VERSION_14
from replog.sqlite import dbapi
from replog.sqlite.dbapi import results
from replog.sqlite.memory import Measurement
from replog.sqlite.service import (
    read_jobs,
    readers,
    snapshots,
    streams,
)
from tests.integration.sql.conftest import AMPLE_SECONDS, column, states, wait_until

pytestmark = pytest.mark.long
ROWS = """WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {})
    SELECT i, (SELECT v FROM t WHERE id = i), zeroblob(100000) FROM n"""
ENDLESS_ROWS, LARGE, NUMBERS = ROWS.format(-1), ROWS.format(100), [*range(1, 101)]


@pytest.fixture(autouse=True)
def early_pause(node, auto, monkeypatch):
    monkeypatch.setattr(streams, "PAGES_AHEAD", 1)
    monkeypatch.setattr(snapshots, "_CHECKPOINT_SECONDS_MAX", AMPLE_SECONDS)
    wait_until(lambda: node.state_machine._cluster_version >= VERSION_14)


def numbers(rows):
    return [row[0] for row in rows]


@pytest.mark.parametrize("is_embedded", [False, True])
def test_an_endless_result_pauses_and_ends_with_its_cursor(is_embedded, node):
    with closing(dbapi.connect(node if is_embedded else node.bound_address, tls="")) as db:
        cursor = db.execute(ENDLESS_ROWS)
        assert (cursor.rowcount, db.total_changes, cursor.description[0][0]) == (-1, 0, "i")
        assert numbers(cursor.fetchmany(100)) == NUMBERS
        wait_until(lambda: states(node) == ["paused"])
        del cursor
        wait_until(lambda: not states(node) and not node.state_machine._dispatcher.results.spools.idle(0))


def test_a_paused_read_ends_when_its_client_dies(node, auto, monkeypatch):
    monkeypatch.setattr(results, "_KEEPALIVE_SECONDS", AMPLE_SECONDS)
    with closing(auto.execute(ENDLESS_ROWS)):
        monkeypatch.setattr(streams, "_SILENT_SECONDS_MAX", 0)
        wait_until(lambda: not states(node))


def test_an_interrupt_and_the_timeout_end_a_fetch(auto):
    cursor = auto.execute(ENDLESS_ROWS)
    auto.interrupt()
    with pytest.raises(sqlite3.OperationalError, match="interrupted"):
        cursor.fetchmany(100)
    auto.statement_timeout = 2
    with pytest.raises(sqlite3.OperationalError, match="statement_timeout"):
        sum(1 for _ in auto.execute(ENDLESS_ROWS))


def test_an_error_in_a_later_row_fails_the_fetch(auto):
    cursor = auto.execute(f"{LARGE} WHERE i < 90 OR json('{{' || i)")
    with pytest.raises(sqlite3.OperationalError, match="malformed JSON"):
        cursor.fetchall()


@pytest.mark.parametrize(
    ("changed", "fetched", "closes", "conflicts"),
    [
        (1, 1, True, True),
        (99, 1, True, False),
        (40, 40, True, True),
        (99, 100, True, True),
        (200, 100, True, False),
        (99, 1, False, True),
        (200, 1, False, False),
    ],
)
def test_a_write_checks_all_rows_that_its_transaction_can_see(changed, fetched, closes, conflicts, auto, connect):
    db = connect()
    cursor = db.execute(LARGE)
    cursor.fetchmany(fetched)
    if closes:
        cursor.close()
    auto.execute("INSERT INTO t VALUES (?, 'new')", [changed])
    if conflicts:
        with pytest.raises(dbapi.SerializationError):
            db.execute("INSERT INTO other VALUES (1)")
    else:
        db.execute("INSERT INTO other VALUES (1)")
        db.commit()
        assert closes or numbers(cursor) == NUMBERS[fetched:]


def test_the_cursors_of_a_transaction_share_its_snapshot(auto, connect):
    db = connect(isolation_level="SERIALIZABLE")
    assert column(db) == []
    auto.execute("INSERT INTO t VALUES (99, 'new')")
    db.execute(ENDLESS_ROWS).close()
    outer = db.execute(LARGE)
    assert column(db) == []
    assert [row[1] for row in outer] == [None] * 100


def test_a_result_that_a_write_overtakes_returns_to_its_snapshot(node, auto, connect, monkeypatch):
    db, read = connect(isolation_level="SERIALIZABLE"), readers.IsolatedRead._read

    def overtaken(self):
        auto.execute("INSERT INTO t VALUES (1, 'new')")
        node.take_snapshot()
        return read(self)

    monkeypatch.setattr(read_jobs, "QUICK_SECONDS", AMPLE_SECONDS)
    assert column(db) == []
    monkeypatch.setattr(readers.IsolatedRead, "_read", overtaken)
    assert db.execute(ENDLESS_ROWS).fetchone()[1] is None


def test_a_paused_read_does_not_let_the_wal_grow(node, auto, monkeypatch):
    cursor = auto.execute(LARGE)
    monkeypatch.setattr(readers, "_PAUSED_WAL_BYTES_MAX", -1)
    wait_until(lambda: not states(node))
    assert numbers(cursor) == NUMBERS


def lose_results(node):
    spools = node.state_machine._dispatcher.results.spools
    for name in spools.idle(0):
        spools.delete(name)


def lose_snapshot(db):
    """The node does not know the new name, as after a failover."""
    if db.in_transaction and db._transaction._snapshot:
        db._transaction._snapshot = os.urandom(16)


@pytest.mark.parametrize("is_partial", [True, False])
@pytest.mark.parametrize(
    ("reader", "table", "changed", "continues"),
    [
        ("single", "other", 1, True),
        ("single", "t", 99, True),
        ("single", "t", 25, False),
        ("writer", "other", 1, True),
        ("writer", "t", 99, False),
        ("transaction", "", 0, True),
        ("transaction", "other", 1, True),
        ("transaction", "t", 99, True),
        ("transaction", "t", 25, False),
    ],
)
def test_a_lost_result_continues_only_as_the_result_of_one_state(
    is_partial, reader, table, changed, continues, node, auto, connect, monkeypatch
):
    monkeypatch.setattr(readers.IsolatedRead, "_may_stream", lambda *_: is_partial)
    db = auto if reader == "writer" else connect(isolation_level="SERIALIZABLE" if reader == "transaction" else None)
    cursor = db.execute(LARGE)
    first = cursor.fetchmany(30)
    if table:
        auto.execute(f"INSERT INTO {table} (rowid, v) VALUES (?, 'new')", [changed])
    lose_results(node)
    lose_snapshot(db)
    if continues:
        first += cursor.fetchmany(30)
        lose_results(node)
        assert first + cursor.fetchall() == auto.execute(LARGE).fetchall()
    else:
        with pytest.raises(sqlite3.OperationalError, match="run the query again"):
            cursor.fetchall()


@pytest.fixture(params=["streamed", "spooled"])
def lost(request, node, auto, connect, monkeypatch):
    """A connection whose snapshot and result are lost after a write of another one."""
    monkeypatch.setattr(readers.IsolatedRead, "_may_stream", lambda *_: request.param == "streamed")
    db = connect(isolation_level="SERIALIZABLE")

    def lose(write):
        auto.execute(write)
        lose_results(node)
        lose_snapshot(db)

    return db, lose


def test_a_transaction_continues_in_the_snapshot_in_which_its_cursor_has(lost, auto):
    db, lose = lost
    cursor = db.execute(LARGE)
    lose("INSERT INTO t VALUES (99, 'new')")
    assert cursor.fetchall()[98][1] == "new"
    auto.execute("DELETE FROM t")
    assert column(db) == ["new"]


@pytest.mark.parametrize("level", ["DEFERRED", "SERIALIZABLE"])
@pytest.mark.parametrize(("write", "conflicts"), [("DELETE FROM t", True), ("INSERT INTO other VALUES (1)", False)])
def test_a_write_checks_the_rows_that_a_cursor_has_seen_after_it_continued(write, conflicts, level, lost, auto):
    db, lose = lost
    db.isolation_level = level
    cursor = db.execute(LARGE)
    lose("INSERT INTO t VALUES (99, 'new')")
    cursor.fetchall()
    auto.execute(write)
    with pytest.raises(dbapi.SerializationError) if conflicts else nullcontext():
        db.execute("INSERT INTO other VALUES (2)")
        db.commit()
    assert (2 in column(auto, "SELECT v FROM other")) != conflicts


def test_a_cursor_shows_no_newer_rows_if_an_earlier_result_of_its_transaction_has_changed(lost):
    db, lose = lost
    assert column(db) == []
    cursor = db.execute(LARGE)
    lose("INSERT INTO t VALUES (99, 'new')")
    with pytest.raises(sqlite3.OperationalError, match="run the query again"):
        cursor.fetchall()


@pytest.mark.parametrize("statement", ["SELECT 1", "INSERT INTO other VALUES (1)"])
def test_a_transaction_whose_cursor_could_not_continue_conflicts(statement, lost):
    db, lose = lost
    cursor = db.execute(LARGE)
    lose("INSERT INTO t VALUES (1, 'new')")
    with pytest.raises(sqlite3.OperationalError, match="run the query again"):
        cursor.fetchall()
    with pytest.raises(dbapi.SerializationError):
        db.execute(statement)


@pytest.mark.parametrize("level", ["DEFERRED", "SERIALIZABLE"])
@pytest.mark.parametrize(
    "meanwhile", ["SELECT 1", LARGE, "INSERT INTO other VALUES (2)", "INSERT INTO t VALUES (99, 'own')", "COMMIT"]
)
def test_a_lost_cursor_continues_after_another_statement_of_its_connection(meanwhile, level, lost):
    db, lose = lost
    db.isolation_level = level
    cursor = db.execute(LARGE)
    first = cursor.fetchmany(30)
    lose("INSERT INTO other VALUES (1)")
    db.execute(meanwhile).fetchall()
    assert [row[:2] for row in first + cursor.fetchall()] == [(number, None) for number in NUMBERS]
    db.commit()


def test_a_cursor_continues_in_a_snapshot_that_has_outlived_its_result(node, auto, connect):
    cursor = connect(isolation_level="SERIALIZABLE").execute(LARGE)
    auto.execute("INSERT INTO t VALUES (1, 'new'), (99, 'newer')")
    lose_results(node)
    assert [row[1] for row in cursor] == [None] * 100


def test_two_lost_cursors_of_a_transaction_continue(lost):
    db, lose = lost
    cursors = db.execute(LARGE), db.execute(LARGE)
    lose("INSERT INTO other VALUES (1)")
    assert [(left[0], right[0]) for left, right in zip(*cursors, strict=True)] == [(each, each) for each in NUMBERS]


def test_a_cursor_that_outlives_its_transaction_never_shows_what_its_loop_has_committed(lost):
    db, lose = lost
    cursor = db.execute(LARGE)
    db.execute("INSERT INTO t VALUES (99, 'own')")
    db.commit()
    lose("INSERT INTO other VALUES (1)")
    with pytest.raises(sqlite3.OperationalError, match="run the query again"):
        cursor.fetchall()


INDIRECT = """
    CREATE TABLE parent (id INTEGER PRIMARY KEY); INSERT INTO parent VALUES (1), (2);
    CREATE TABLE "a""b" (v, parent REFERENCES parent ON DELETE CASCADE);
    CREATE VIEW direct AS SELECT v FROM "a""b"; CREATE VIEW nested AS SELECT v FROM direct;
    CREATE TABLE inbox (v); CREATE TRIGGER forward AFTER INSERT ON inbox BEGIN INSERT INTO nested VALUES (new.v); END;
    CREATE TRIGGER store INSTEAD OF INSERT ON nested BEGIN INSERT INTO "a""b" (v) VALUES (new.v); END
"""


@pytest.mark.parametrize(
    ("source", "write", "continues"),
    [
        ('"a""b"', 'INSERT INTO "A""B" (v) VALUES (1)', False),
        ("nested", 'INSERT INTO "a""b" (v) VALUES (1)', False),
        ("direct", "INSERT INTO inbox VALUES (1)", False),
        ("direct", "DELETE FROM parent WHERE id = 2", False),
        ("nested /* other */", "INSERT INTO other VALUES (1)", True),
    ],
)
def test_a_lost_result_never_shows_the_indirect_writes_of_its_own_loop(source, write, continues, node, auto):
    auto.executescript(INDIRECT)
    auto.executemany('INSERT INTO "a""b" (v, parent) VALUES (?1, 1 + ?1 / 99)', zip(NUMBERS))
    cursor = auto.execute(f"SELECT v, zeroblob(100000) FROM {source}")
    auto.execute(write)
    lose_results(node)
    if continues:
        assert numbers(cursor) == NUMBERS
    else:
        with pytest.raises(sqlite3.OperationalError, match="run the query again"):
            cursor.fetchall()


@pytest.mark.parametrize("kept", [0, 11, 30])
def test_a_lost_result_fails_if_rows_that_were_seen_are_gone(kept, node, auto, connect):
    auto.executemany("INSERT INTO other VALUES (?)", zip(NUMBERS))
    cursor = connect(isolation_level=None).execute("SELECT v, zeroblob(100000) FROM other")
    cursor.fetchmany(40)
    auto.execute("DELETE FROM other WHERE v > ?", [kept])
    lose_results(node)
    with pytest.raises(sqlite3.OperationalError, match="run the query again"):
        cursor.fetchall()


@pytest.mark.parametrize("ending", ["COMMIT", "ROLLBACK"])
def test_a_result_that_is_lost_after_its_transaction_does_not_repeat_the_writes(ending, node, auto):
    auto.executescript("BEGIN IMMEDIATE; INSERT INTO other VALUES (1)")
    cursor = auto.execute(LARGE)
    auto.execute(ending)
    lose_results(node)
    with pytest.raises(sqlite3.OperationalError, match="run the query again"):
        cursor.fetchall()
    assert not states(node)


def test_a_cancelled_fetch_does_not_make_the_result_seem_complete(auto, monkeypatch):
    def cancelled(*_):
        raise asyncio.CancelledError

    cursor = auto.execute(LARGE)
    monkeypatch.setattr(results.RemoteResult, "_fetch", cancelled)
    with pytest.raises(asyncio.CancelledError):
        cursor.fetchall()
    with pytest.raises(sqlite3.ProgrammingError, match="closed cursor"):
        cursor.fetchall()


def test_the_reads_of_outdated_snapshots_take_turns_unless_memory_is_ample(node, auto, connect, monkeypatch):
    monkeypatch.setattr(node.state_machine._replog_memory, "measured", lambda *_: Measurement(400 << 20, 400 << 20))
    connections = [connect(isolation_level="SERIALIZABLE") for _ in range(18)]
    for db in connections:
        column(db)
    auto.execute("INSERT INTO t VALUES (1, 'new')")
    cursors = [db.execute(ROWS.format(40)) for db in connections]
    wait_until(lambda: "running" not in states(node))
    assert len(states(node)) <= 16
    for cursor in cursors:
        assert [row[1] for row in cursor] == [None] * 40
