"""The reads of a transaction see one version of the database."""

import gc
import math
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from replog.blocking import ReplogClient
from replog.sqlite import dbapi
from replog.sqlite.dbapi import keepalive, transaction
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
        writer, reader = (dbapi.connect(node, isolation_level=level) for level in (None, "DEFERRED"))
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
def silence(service, monkeypatch):
    """A function that lets a minute pass on the node, in steps that a keepalive can bridge."""
    subject, clock = service._dispatcher.reads.snapshots, SimpleNamespace(monotonic=lambda: now)
    now = 1.0
    monkeypatch.setattr(snapshots, "time", clock)
    monkeypatch.setattr(keepalive, "INTERVAL_SECONDS", 0.01)

    def pass_a_minute(*, awaits_keepalives=False):
        nonlocal now
        for _ in range(6):
            now += 10
            if awaits_keepalives:
                wait_until(lambda: all(each.heard_at == clock.monotonic() for each in [*subject._by_owner.values()]))

    return pass_a_minute


@pytest.mark.parametrize("fate", ["killed", "dropped"])
def test_the_snapshot_of_a_client_that_has_gone_ends(fate, node, service, auto, silence, monkeypatch):
    monkeypatch.setattr(snapshots, "SECONDS_MAX", math.inf)
    with ReplogClient([node.bound_address], tls="") as client:
        db = dbapi.connect(client)
        assert column(db) == []
        auto.execute(INSERT, [1])
        assert [each.is_pinned for each in service._dispatcher.reads.snapshots._by_owner.values()] == [True]
        if fate == "killed":
            client.close()
        else:
            del db
            gc.collect()
        wait_until(lambda: silence() or not service._dispatcher.reads.snapshots._by_owner)


def test_an_idle_client_keeps_its_snapshot(auto, connect, silence):
    db = connect()
    for value in (1, 2):
        with db:
            seen = column(db)
            auto.execute(INSERT, [value])
            silence(awaits_keepalives=True)
            assert column(db) == seen
        wait_until(lambda: not db._channel.snapshot_keepalive._is_running)


def test_an_earlier_driver_keeps_its_snapshot_without_keepalives(tmp_path, monkeypatch):
    now = 1
    monkeypatch.setattr(snapshots, "time", SimpleNamespace(monotonic=lambda: now))
    subject = snapshots.Snapshots(tmp_path)
    subject.use(b"earlier", b"name")
    subject.use(b"current", b"name", has_keepalives=True)
    now = 60
    subject.expire(snapshots.SECONDS_MAX)
    assert (subject.has(b"earlier", b"name"), subject.has(b"current", b"name")) == (True, False)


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


@pytest.mark.parametrize(("begins", "warnings"), [(False, 1), (True, 0)])
def test_an_implicit_transaction_that_reads_outdated_data_warns_once(
    begins, warnings, auto, connect, monkeypatch, caplog
):
    monkeypatch.setattr(transaction, "_OUTDATED_SECONDS", 0, raising=False)
    db = connect()
    assert column(db) == column(db) == column(db)
    assert "outdated" not in caplog.text
    for value in range(2):
        db.rollback()
        if begins:
            db.execute("BEGIN")
        seen = column(db)
        auto.execute(INSERT, [value])
        assert column(db) == column(db) == seen
    assert caplog.text.count("READ COMMITTED") == warnings
