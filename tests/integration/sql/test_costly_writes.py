"""A write that would stall or fill all nodes ends on the leader, and never reaches the log."""

import itertools
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from replog.sqlite import protocol, space
from replog.sqlite.dbapi.channel import statement_of
from replog.sqlite.protocol import SQLStep, Status, StepKind
from replog.sqlite.service import commands, lock, machine, speculation
from tests.integration.sql.conftest import column

INSERT = "INSERT INTO t (v) VALUES (?)"
TAKES_HOURS = "INSERT INTO t (v) SELECT sum(length(hex(zeroblob(1e6 + a.v + b.v)))) FROM other a, other b"
"""Within the limit of steps."""


@pytest.fixture
def has_started(auto, monkeypatch):
    auto.executemany("INSERT INTO other VALUES (?)", zip(range(3000)))
    started, run = threading.Event(), commands.run
    monkeypatch.setattr(commands, "run", lambda db, statement: started.set() or run(db, statement))
    return started


@pytest.mark.parametrize(
    ("sql", "runs"),
    [
        ("INSERT INTO t (v) VALUES (:large || ' FROM ')", 1),
        ("INSERT INTO t (v) VALUES (randomblob(16)) ON CONFLICT DO UPDATE SET v = 1", 1),
        ("UPDATE t SET v = v + 1 WHERE id IN (1, 2)", 1),
        ("DELETE /* all */\nFROM t", 1),
        ("INSERT INTO t (v) SELECT * from other", 2),
        ("INSERT INTO t (v) VALUES (zeroblob(10000))", 2),
        ("INSERT INTO t (v) VALUES (printf ('%9d', 1))", 2),
        ("UPDATE t SET v = 1", 2),
        ("UPDATE t SET v = :large WHERE id > 0", 2),
        ("DELETE FROM t WHERE v IN other", 2),
        ("CREATE TABLE copy AS SELECT * FROM t", 2),
    ],
)
def test_only_a_costly_write_has_a_dry_run(sql, runs, auto, monkeypatch):
    queries, query = [], auto._channel.query
    monkeypatch.setattr(auto._channel, "query", lambda each, **options: queries.append(each) or query(each, **options))
    auto.execute(sql, {"large": "x" * 20_000} if ":large" in sql else ())
    assert 1 + len(queries) == runs


def test_a_dry_run_changes_no_result_and_releases_the_lock(auto, connect, monkeypatch):
    monkeypatch.setattr(lock, "IDLE_SECONDS_MAX", 1000)
    sql = "INSERT INTO t (v) SELECT count(*) + ? FROM t"
    with ThreadPoolExecutor(4) as pool:
        cursors = pool.map(lambda db: db.execute(sql, [0]), [connect(isolation_level=None) for _ in range(8)])
        assert sorted(cursor.lastrowid for cursor in cursors) == [*range(1, 9)]
    with pytest.raises(sqlite3.IntegrityError):
        connect(isolation_level=None).execute(sql, [-1])
    assert auto.executemany(sql, [[0], [0]]).rowcount == 2
    assert column(auto) == [*range(10)]


@pytest.mark.long
def test_a_single_statement_ends_at_its_timeout(auto, connect, has_started):
    impatient = connect(isolation_level=None)
    impatient.execute(INSERT, [1])
    impatient._channel.deadline = lambda: 0
    with pytest.raises(sqlite3.OperationalError, match="timed out"):
        impatient.execute(TAKES_HOURS)
    auto.execute(INSERT, [2])
    assert column(auto) == [1, 2]


def test_a_statement_ends_when_its_client_has_gone(auto, connect, has_started, monkeypatch):
    query = protocol.Speculate(100, [SQLStep(StepKind.WRITE, statement_of(TAKES_HOURS, [[]]))], None)
    assert auto._channel._query(query, "linearizable", 30).status is Status.RUNNING
    assert has_started.wait(60)
    monkeypatch.setattr(machine, "_ABANDONED_WRITE_SECONDS", 0, raising=False)
    monkeypatch.setattr(lock, "IDLE_SECONDS_MAX", 0)
    connect(isolation_level=None).execute(INSERT, [1])
    assert column(auto) == [1]


def test_a_statement_ends_before_the_disk_is_full(auto, connect, has_started, monkeypatch):
    with connect() as db:
        db.execute(INSERT, [1])
        with monkeypatch.context() as patch:
            polls = itertools.count(1)
            patch.setattr(machine, "free_bytes_in", lambda _: 10**9 // next(polls))
            with pytest.raises(sqlite3.OperationalError, match="disk is full"):
                db.execute(TAKES_HOURS)
        db.execute(INSERT, [2])
    assert column(auto) == [1, 2]


@pytest.mark.parametrize("level", [None, "DEFERRED"])
def test_a_write_that_no_checkpoint_could_store_is_refused(level, auto, connect, monkeypatch):
    monkeypatch.setattr(space, "shutil", SimpleNamespace(disk_usage=lambda _: SimpleNamespace(free=10**7)))
    with connect(isolation_level=level) as db:
        db.execute("INSERT INTO other VALUES (zeroblob(2e6))")
        with pytest.raises(sqlite3.OperationalError, match="disk is full"):
            db.execute("INSERT INTO other VALUES (zeroblob(6e6))")
    assert column(auto, "SELECT length(v) FROM other") == [2e6]


def test_the_first_part_of_executemany_may_use_the_steps_of_later_ones(auto, monkeypatch):
    monkeypatch.setattr(speculation, "STEPS_MAX", 10_000)
    sql, row = "INSERT INTO other VALUES (instr(?, 'x'))", ["x" * 600_000]
    with pytest.raises(sqlite3.OperationalError, match="SQL steps"):
        auto.executemany(sql, [row])
    assert auto.executemany(sql, [row] * 3).rowcount == 3
    assert column(auto, "SELECT v FROM other") == [1, 1, 1]
