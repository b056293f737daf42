"""The reads of a transaction see one version of the database."""

import gc
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from types import SimpleNamespace

import pytest

from replog.blocking import ReplogClient
from replog.node.handlers.session import ServedStream
from replog.sqlite import dbapi
from replog.sqlite.dbapi import transaction
from replog.sqlite.service import (
    commands,
    read_jobs,
    readers,
    snapshots,
)
from tests.integration.sql.conftest import AMPLE_SECONDS, column, sql_node, wait_until

INSERT = "INSERT INTO t (v) VALUES (?)"


@pytest.fixture(autouse=True)
def patient_writes(monkeypatch):
    monkeypatch.setattr(snapshots, "_CHECKPOINT_SECONDS_MAX", AMPLE_SECONDS)


@pytest.fixture
def connect(connect):
    return partial(connect, isolation_level="SERIALIZABLE")


@pytest.fixture
def service(node):
    return node._inner.state_machine


def test_a_read_transaction_keeps_its_version_and_commits(service, auto, connect):
    first, second = connect(), connect()
    assert column(first) == []
    auto.execute(INSERT, [1])
    assert column(second) == [1]
    auto.execute("DROP TABLE t")
    with pytest.raises(sqlite3.OperationalError, match="no such column"):
        first.execute("SELECT missing FROM t")
    assert (column(first), column(second)) == ([], [1])
    first.commit()
    second.rollback()
    wait_until(lambda: not service._dispatcher.reads.snapshots._by_owner)


def overlap(reader, writer, value):
    """Commit a write between two reads of one transaction."""
    with reader:
        seen = column(reader)
        writer.execute(INSERT, [value])
        assert column(reader) == seen


def test_a_write_beside_a_read_transaction_costs_only_a_commit(node, service, auto, connect, monkeypatch):
    monkeypatch.setattr(snapshots, "_REUSE_SECONDS", AMPLE_SECONDS)
    monkeypatch.setattr(read_jobs, "QUICK_SECONDS", AMPLE_SECONDS)
    reader, used, taken = connect(), set(), node.status().snapshot_index
    for value in range(5):
        overlap(reader, auto, value)
        wait_until(
            lambda: (
                not service._dispatcher.reads.snapshots._by_owner and service._dispatcher.reads.snapshots._pool._idle
            )
        )
        used.update(service._dispatcher.reads.snapshots._pool._idle)
    assert (node.status().snapshot_index, len(used)) == (taken, 1)
    assert service._file.wal_bytes > 0
    monkeypatch.setattr(snapshots, "_SMALL_WAL_BYTES", 1)
    overlap(reader, auto, 5)
    assert service._file.wal_bytes == 0


def test_a_reused_connection_sees_the_schema_of_its_snapshot(auto, connect):
    reader = connect()
    overlap(reader, auto, 1)
    auto.execute("ALTER TABLE t ADD w DEFAULT 7")
    assert reader.execute("SELECT * FROM t").fetchall() == [(1, 1, 7)]
    auto.execute("DROP TABLE t")
    assert reader.execute("SELECT * FROM t").fetchall() == [(1, 1, 7)]


def test_the_log_is_compacted_although_every_write_meets_a_read_transaction(tmp_path):
    with sql_node(tmp_path / "n1", snapshot_entries=10) as node:
        writer, reader = (dbapi.connect(node, isolation_level=level) for level in (None, "SERIALIZABLE"))
        writer.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, v)")
        for value in range(30):
            overlap(reader, writer, value)
        wait_until(lambda: node.status().snapshot_index >= 20)


def test_a_transaction_needs_no_checkpoint_for_its_own_write(service, auto, connect):
    flushed = service._flushes.flushed
    with connect() as db:
        db.execute(INSERT, [len(column(db))])
    assert service._flushes.flushed == flushed


@pytest.mark.parametrize(
    ("table", "reads_max", "conflicts"), [("other", 100, False), ("t", 100, True), ("other", 1, True)]
)
def test_a_lost_snapshot_is_an_error_only_if_a_result_may_have_changed(
    table, reads_max, conflicts, service, auto, connect, monkeypatch
):
    monkeypatch.setattr(transaction, "READS_MAX", reads_max)
    db = connect()
    assert column(db) == column(db) == []
    with monkeypatch.context() as patch:
        patch.setattr(snapshots, "SECONDS_MAX", 0)
        wait_until(lambda: not service._dispatcher.reads.snapshots._by_owner)
    auto.execute(f"INSERT INTO {table} (v) VALUES (1)")
    if conflicts:
        with pytest.raises(dbapi.SerializationError, match="snapshot is gone"):
            column(db, "SELECT v FROM other")
        db.rollback()
    assert column(db, f"SELECT v FROM {table}") == [1]


def test_a_write_waits_for_a_young_snapshot_as_long_as_the_last_checkpoint_took(tmp_path, monkeypatch):
    clock = SimpleNamespace(monotonic=lambda: now)
    monkeypatch.setattr(snapshots, "time", clock)
    monkeypatch.setattr(snapshots.Snapshot, "pin", lambda *_: None)
    subject, outcomes = snapshots.Snapshots(tmp_path), []
    for now, begins, is_flushed in [(1, True, False), (1.05, False, True), (2, True, False), (2.06, False, False)]:
        if begins:
            subject.use(b"owner", b"%f" % now)
        outcomes.append((subject.before_write(is_flushed=is_flushed, wal_bytes=0), subject.need_checkpoint))
    assert outcomes == [(False, True), (True, False), (False, False), (False, True)]


def test_a_forgotten_snapshot_does_not_let_the_wal_grow(service, auto, connect, monkeypatch):
    monkeypatch.setattr(snapshots, "_WAL_BYTES_MAX", 0)
    monkeypatch.setattr(snapshots, "_DRAIN_SECONDS", 0.01)
    forgotten, busy = connect(), connect()
    column(forgotten)
    for number in range(4):
        with busy:
            seen = column(busy)
            auto.execute(INSERT, [number])
            assert column(busy) == seen
        wait_until(lambda: len(service._dispatcher.reads.snapshots._by_owner) < 2)
    assert service._file.wal_bytes == 0
    with pytest.raises(dbapi.SerializationError):
        column(forgotten)


@pytest.fixture
def pass_seconds(monkeypatch):
    """A function that advances the clock of the snapshots, and waits until the node has noticed."""
    now, checked_at, expire = 1.0, set(), snapshots.Snapshots.expire

    def expire_and_note(subject, seconds):
        moment = now
        expire(subject, seconds)
        checked_at.add(moment)

    def advance(seconds):
        nonlocal now
        now += seconds
        wait_until(lambda: now in checked_at)

    monkeypatch.setattr(snapshots, "time", SimpleNamespace(monotonic=lambda: now))
    monkeypatch.setattr(snapshots.Snapshots, "expire", expire_and_note)
    return advance


def test_the_snapshot_of_a_client_that_has_gone_ends_soon(node, service, auto, pass_seconds):
    with ReplogClient([node.bound_address], tls="") as client:
        db = dbapi.connect(client, isolation_level="SERIALIZABLE")
        assert column(db) == []
        auto.execute(INSERT, [1])
        (snapshot,) = (held := service._dispatcher.reads.snapshots._by_owner).values()
    wait_until(lambda: snapshot.link.is_closed)
    pass_seconds(20)
    assert snapshot.is_pinned
    pass_seconds(20)
    assert not held
    assert not snapshot.is_pinned


@pytest.mark.parametrize("is_embedded", [False, True])
def test_the_snapshot_of_a_connection_that_is_dropped_unclosed_ends(is_embedded, node, service, auto, pass_seconds):
    held = service._dispatcher.reads.snapshots._by_owner
    cursor = dbapi.connect(node if is_embedded else node.bound_address, tls="", isolation_level="SERIALIZABLE").execute(
        "SELECT v FROM t"
    )
    auto.execute(INSERT, [1])  # this connection keeps the process's client open
    gc.collect()
    assert [each.is_pinned for each in held.values()] == [True]
    del cursor
    gc.collect()
    wait_until(lambda: not held)


@pytest.mark.parametrize("fate", ["idle", "embedded", "stalled", "reconnected"])
def test_a_live_client_keeps_its_snapshot(fate, node, auto, pass_seconds, monkeypatch):
    sessions, ended, serve = [], [], ServedStream.run

    async def serve_and_note(session):
        sessions.append(session)
        try:
            await serve(session)
        finally:
            ended.append(session)

    def disconnect(error):
        node._loop_thread._loop.call_soon_threadsafe(sessions[0]._stream.frames.abort, error)
        wait_until(lambda: ended)

    monkeypatch.setattr(ServedStream, "run", serve_and_note)
    with ReplogClient([node.bound_address], tls="") as client:
        db = dbapi.connect(node if fate == "embedded" else client, isolation_level="SERIALIZABLE")
        assert column(db) == []
        auto.execute(INSERT, [1])
        if fate == "stalled":
            disconnect(TimeoutError())
        elif fate == "reconnected":
            disconnect(ConnectionResetError())
            pass_seconds(20)
            assert column(db) == []
        pass_seconds(500)
        assert column(db) == []


@pytest.mark.long
def test_a_slow_read_that_a_write_overtakes_returns_to_its_snapshot(node, auto, connect, monkeypatch):
    db, read = connect(), readers.IsolatedRead._read

    def overtaken(self):
        auto.execute(INSERT, [1])
        node.take_snapshot()
        return read(self)

    monkeypatch.setattr(read_jobs, "QUICK_SECONDS", 100)
    assert column(db) == []
    monkeypatch.setattr(readers.IsolatedRead, "_read", overtaken)
    assert column(db, "SELECT printf('%s', v) FROM t") == []


@pytest.mark.long
def test_audits_see_whole_transfers_and_never_fail(auto, connect):
    auto.execute("INSERT INTO other VALUES (100), (100)")
    done = threading.Event()

    def audit(db):
        totals = set()
        while not (totals and done.is_set()):
            with db:
                totals.add(sum(column(db, f"SELECT v FROM other WHERE rowid = {row}")[0] for row in (1, 2)))
        return totals

    with ThreadPoolExecutor() as pool:
        audits = [pool.submit(audit, connect()) for _ in range(3)]
        try:
            for _ in range(60):
                auto.execute("UPDATE other SET v = v + 3 - 2 * rowid WHERE rowid IN (1, 2)")
        finally:
            done.set()
    assert [each.result() for each in audits] == [{200}] * 3


@pytest.mark.long
@pytest.mark.parametrize("level", [None, "DEFERRED"])
def test_reads_go_around_a_long_statement(level, auto, connect, monkeypatch):
    auto.execute(INSERT, [1])  # no checkpoint has it, so the statement must start over
    started, may_end, run = threading.Event(), threading.Event(), commands.run

    def slowly(db, statement):
        while statement.sql.startswith("UPDATE") and not may_end.wait(0.005):
            started.set()
            db.execute("SELECT 1")
        return run(db, statement)

    def update(db):
        with db:
            db.execute("UPDATE t SET v = v + 1")

    monkeypatch.setattr(commands, "run", slowly)
    with ThreadPoolExecutor() as pool:
        writer = pool.submit(update, connect())
        started.wait()
        try:
            assert [column(connect(isolation_level=level)) for _ in range(2)] == [[1], [1]]
        finally:
            may_end.set()
    writer.result()
    assert column(auto) == [2]


@pytest.mark.parametrize(
    ("options", "first"),
    [({}, "BEGIN"), ({}, "SAVEPOINT a"), ({"autocommit": False}, ""), ({"isolation_level": "serializable"}, "")],
)
def test_a_transaction_that_the_program_has_asked_for_keeps_a_snapshot(options, first, auto, connect):
    db = connect(**{"isolation_level": "DEFERRED", **options})
    db.execute(first)
    assert column(db) == []
    auto.execute(INSERT, [1])
    assert column(db) == []


def test_a_default_connection_sees_each_commit_and_its_write_detects_the_conflict(auto, node):
    with closing(dbapi.connect(node.bound_address, tls="")) as db:
        for count in range(3):
            assert column(db) == [*range(count)]
            auto.execute(INSERT, [count])
        with pytest.raises(dbapi.SerializationError), db:
            db.execute(INSERT, [9])
        with db:
            db.execute(INSERT, [len(column(db))])
    assert column(auto) == [0, 1, 2, 3]
