"""From cluster version 17 on, a drop keeps child rows, and the schema must not read the clock."""

import io
import sqlite3

import pytest

from replog.cluster_version import VERSION_16, VERSION_17
from replog.errors import LocalFailure
from replog.sqlite import RefusedSQL
from tests.unit.sqlite.test_containment import Sql, opened
from tests.unit.sqlite.test_sqlite_machine import checkpoint, rows, run

FAMILY = """
    CREATE TABLE Parent (id INTEGER PRIMARY KEY); CREATE TABLE Child (id REFERENCES PARENT ON DELETE {});
    INSERT INTO parent VALUES (1), (2); INSERT INTO child VALUES (1)
"""
REBUILD = """
    CREATE TABLE new (id INTEGER PRIMARY KEY); INSERT INTO new SELECT * FROM parent;
    DROP TABLE IF EXISTS main."Parent"; ALTER TABLE new RENAME TO parent
"""
APPLICATION_ID = slice(68, 72)
CHILDREN = "SELECT * FROM child"


@pytest.fixture
def machine(tmp_path):
    with opened(tmp_path, VERSION_17) as machine:
        yield machine


def at_noon(machine, sql):
    return run(machine, f"python:db.set_clock(43_200); db.executescript({sql!r})")


@pytest.mark.parametrize("action", ["CASCADE", "SET NULL", "NO ACTION", "RESTRICT"])
def test_a_rebuild_keeps_the_children(action, machine):
    run(machine, FAMILY.format(action))
    run(machine, REBUILD)
    assert rows(machine, CHILDREN) == "[(1,)]"


def test_a_rebuild_of_version_16_still_cascades(tmp_path):
    with opened(tmp_path, VERSION_16) as machine:
        run(machine, FAMILY.format("CASCADE") + ";" + REBUILD)
        assert rows(machine, CHILDREN) == "[]"


def test_keys_are_on_again_after_a_drop(machine):
    run(machine, FAMILY.format("CASCADE"))
    with pytest.raises(sqlite3.IntegrityError):
        run(machine, f"{REBUILD}; INSERT INTO child VALUES (7)")
    run(machine, f"{REBUILD}; DELETE FROM parent")
    assert rows(machine, CHILDREN) == "[]"


@pytest.mark.parametrize("sql", ["DROP TABLE parent", "ALTER TABLE parent RENAME TO old; DROP TABLE old"])
@pytest.mark.parametrize("remedy", ["DELETE FROM parent; DROP TABLE parent", "DROP TABLE parent; DROP TABLE child"])
def test_a_drop_that_leaves_orphans_fails_with_its_remedy(sql, remedy, machine):
    run(machine, FAMILY.format("CASCADE"))
    with pytest.raises(sqlite3.IntegrityError, match=r"in table Child; DROP TABLE \w+ runs no ON DELETE.*DELETE FROM"):
        run(machine, sql)
    assert rows(machine, CHILDREN) == "[(1,)]"
    assert run(machine, remedy) == b"ok"


STALE = [
    "CREATE INDEX i ON t (x) WHERE x > date('now', '-1 day'); INSERT INTO t VALUES (1)",
    "INSERT INTO t VALUES (1); CREATE INDEX i ON t (julianday() - x)",
    "CREATE TABLE u (a CHECK (a >= date('NOW'))); INSERT INTO u VALUES (date('now'))",
    "CREATE TABLE u (a, age AS (julianday('now') - a) STORED); INSERT INTO u VALUES (1)",
    "CREATE INDEX i ON t (date(x)); INSERT INTO t VALUES ('now')",
    "CREATE INDEX i ON t (date(ifnull(x, 'now'))); INSERT INTO t VALUES (NULL)",
    "INSERT INTO t VALUES ('now'); CREATE INDEX i ON t (strftime('%Y', x))",
    """CREATE TABLE u (a CHECK (time(a) NOT NULL));
    CREATE TRIGGER g AFTER INSERT ON t BEGIN INSERT INTO u VALUES (new.x); END; INSERT INTO t VALUES ('now')""",
]


@pytest.mark.parametrize("sql", STALE)
def test_the_clock_is_refused_where_sqlite_refuses_it(sql, machine):
    local = sqlite3.connect(":memory:")
    with pytest.raises(sqlite3.OperationalError, match="non-deterministic"):
        local.executescript(f"{Sql.schema}; {sql}")
    local.close()
    with pytest.raises(RefusedSQL, match="non-deterministic use of"):
        at_noon(machine, sql)


@pytest.mark.parametrize("sql", STALE)
def test_version_16_still_accepts_the_clock_there(sql, tmp_path):
    with opened(tmp_path, VERSION_16) as machine:
        assert at_noon(machine, sql) == b"ok"


@pytest.mark.parametrize(
    "sql",
    [
        "CREATE INDEX i ON t (date(x)); INSERT INTO t VALUES (date('now')), (datetime('now')), (CURRENT_TIME)",
        "CREATE INDEX i ON t (date(x)); INSERT INTO t VALUES (CURRENT_DATE)",
        "CREATE TABLE u (a DEFAULT (date('now')) CHECK (a != 'now'), b AS (date(a))); INSERT INTO u DEFAULT VALUES",
        "CREATE TABLE u AS WITH c AS (SELECT date('now')) SELECT * FROM c",
    ],
)
def test_other_uses_of_the_clock_succeed(sql, machine):
    assert at_noon(machine, sql) == b"ok"


def test_a_stale_index_from_version_16_fails_writes_until_it_is_dropped(tmp_path):
    with opened(tmp_path, VERSION_16) as machine:
        at_noon(machine, STALE[0])
        machine.set_cluster_version(VERSION_17)
        with pytest.raises(RefusedSQL, match="replace that definition"):
            run(machine, "python:db.set_clock(0); db.executemany('INSERT INTO t VALUES (?)', [[2], [3]])")
        at_noon(machine, "DROP INDEX i; INSERT INTO t VALUES (2)")
        assert rows(machine) == "[(1,), (2,)]"


def start(directory, version=VERSION_17):
    with opened(directory, version) as machine:
        checkpoint(machine)()
        machine.snapshot().write(snapshot := io.BytesIO())
    return snapshot.getvalue()


def test_an_edited_schema_is_refused_until_it_is_restored(tmp_path, monkeypatch):
    snapshot = start(tmp_path / "old")
    monkeypatch.setattr(Sql, "schema", "CREATE TABLE t (x)")
    edited = Sql()
    with pytest.raises(LocalFailure, match="`schema` is not the one that has built"):
        edited.open(str(tmp_path / "old"))
    edited.close()
    with opened(tmp_path / "new") as machine, pytest.raises(LocalFailure, match="restore its former text"):
        machine.restore(io.BytesIO(snapshot))
    monkeypatch.setattr(Sql, "schema", "-- reformatted\ncreate table t(\n  x UNIQUE\n);")
    assert start(tmp_path / "old")[APPLICATION_ID] == snapshot[APPLICATION_ID]


def test_a_database_of_version_16_adopts_the_schema_of_its_first_checkpoint_at_17(tmp_path):
    assert start(tmp_path, VERSION_16)[APPLICATION_ID] == bytes(4)
    assert start(tmp_path)[APPLICATION_ID].hex() == "38b0aea7"
