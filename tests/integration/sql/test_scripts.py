"""Ordinary scripts and migrations have the results that they have in SQLite."""

import sqlite3
from contextlib import closing

import pytest

from replog.sqlite import RefusedSQL
from tests.integration.sql.conftest import column

FAMILY = """
    CREATE TABLE a (id INTEGER PRIMARY KEY); CREATE TABLE b (id INTEGER PRIMARY KEY);
    CREATE TABLE ab (a REFERENCES a ON DELETE CASCADE, b REFERENCES b ON DELETE CASCADE);
"""
REBUILD = """
    CREATE TABLE a (x); INSERT INTO a VALUES (1); CREATE VIEW v AS SELECT x FROM a; CREATE TABLE log (x);
    CREATE TRIGGER w INSTEAD OF INSERT ON v BEGIN INSERT INTO a (x) VALUES (new.x); END;
    PRAGMA legacy_alter_table = ON; {}; CREATE TABLE new (x, y); INSERT INTO new (x) SELECT x FROM a;
    DROP TABLE a; ALTER TABLE new RENAME TO a; {}; INSERT INTO v VALUES (2); INSERT INTO log SELECT x FROM v;
"""
SCRIPTS = {
    "children first": f"{FAMILY} INSERT INTO ab VALUES (1, 2); INSERT INTO a VALUES (1); INSERT INTO b VALUES (2);",
    "parents dropped first": f"{FAMILY} BEGIN; DROP TABLE a; DROP TABLE b; DROP TABLE ab; COMMIT;",
    "last rowid": f"""{FAMILY} BEGIN; INSERT INTO a VALUES (7); INSERT INTO b VALUES (last_insert_rowid() + 1);
        UPDATE a SET id = LAST_INSERT_ROWID (); COMMIT; INSERT INTO ab VALUES (last_insert_rowid(), NULL);""",
    "rebuild in a transaction": REBUILD.format("BEGIN", "COMMIT"),
    "rebuild in single statements": REBUILD.format("", ""),
}


def contents(db):
    objects = db.execute("SELECT type, name, sql FROM sqlite_master WHERE name NOT GLOB '_replog*' ORDER BY 2")
    return [(sql, kind == "table" and db.execute(f"SELECT * FROM {name}").fetchall()) for kind, name, sql in objects]


@pytest.mark.parametrize("name", SCRIPTS)
def test_a_script_has_the_same_effect_as_in_sqlite(name, connect):
    with closing(sqlite3.connect(":memory:")) as local:
        for db in (local, connect()):
            db.executescript(f"PRAGMA foreign_keys = OFF; {SCRIPTS[name]}")
        assert contents(connect()) == contents(local)


def test_an_error_has_its_statement_and_line(auto):
    with pytest.raises(sqlite3.OperationalError) as caught:
        auto.executescript("SELECT\n1;\n/* a\nbanner */\nDROP TABLE main.missing; DROP TABLE t")
    assert caught.value.__notes__ == ["in line 5: DROP TABLE main.missing;"]
    assert column(auto) == []


def test_a_script_that_leaves_an_orphan_fails(auto):
    with pytest.raises(sqlite3.IntegrityError) as caught:
        auto.executescript(f"PRAGMA foreign_keys = OFF; {FAMILY} INSERT INTO ab VALUES (1, NULL)")
    assert "INSERT INTO ab" in caught.value.__notes__[0]
    assert (auto.in_transaction, column(auto, "SELECT a FROM ab")) == (False, [])


def test_last_insert_rowid_belongs_to_the_connection_and_is_never_guessed(auto, connect):
    auto.execute("INSERT INTO t VALUES (5, 'last_insert_rowid()')")
    cursor = auto.execute("SELECT last_insert_rowid(), v FROM t")
    assert (cursor.description[0][0], cursor.fetchone()) == ("last_insert_rowid()", (5, "last_insert_rowid()"))
    assert column(connect(), "SELECT last_insert_rowid()") == [0]
    with pytest.raises(RefusedSQL):
        auto.execute("INSERT INTO other VALUES (1), (last_insert_rowid())")
    auto.executemany("INSERT INTO other VALUES (?)", [[1], [2]])
    with pytest.raises(RefusedSQL):
        auto.execute("SELECT last_insert_rowid()")


def test_a_legacy_rename_does_not_redirect_foreign_keys(auto):
    auto.executescript(f"{FAMILY} PRAGMA foreign_keys = OFF; PRAGMA legacy_alter_table = ON")
    with pytest.raises(sqlite3.NotSupportedError, match="foreign key of ab"):
        auto.execute("ALTER TABLE a RENAME TO old")
    assert not auto.in_transaction
