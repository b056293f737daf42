"""The rules that cluster version 11 adds to SQL commands. The expected rows are SQLite's own."""

import sqlite3
from contextlib import closing

import pytest

from replog.cluster_version import VERSION_10, VERSION_11
from replog.sqlite import RefusedSQL
from tests.unit.sqlite.test_containment import opened
from tests.unit.sqlite.test_sqlite_machine import LAST, rows, run

FAMILY = """
    CREATE TABLE p (id INTEGER PRIMARY KEY, name UNIQUE, UNIQUE (id, name));
    CREATE TABLE c (id INTEGER PRIMARY KEY, p REFERENCES p ON DELETE CASCADE ON UPDATE CASCADE, touched DEFAULT 0);
    CREATE TABLE pair (c REFERENCES c ON DELETE SET NULL, p, name, FOREIGN KEY (p, name) REFERENCES p (id, name)
        ON DELETE SET DEFAULT ON UPDATE CASCADE);
    CREATE TABLE tree (id INTEGER PRIMARY KEY, up REFERENCES tree ON DELETE CASCADE ON UPDATE CASCADE);
    CREATE TABLE staff (id INTEGER PRIMARY KEY, boss REFERENCES staff ON DELETE SET NULL);
    CREATE TRIGGER touch AFTER UPDATE ON c BEGIN UPDATE c SET touched = touched + 1 WHERE id = new.id; END;
    CREATE VIEW v AS SELECT id FROM p;
    CREATE TRIGGER gone INSTEAD OF DELETE ON v BEGIN DELETE FROM p WHERE id = old.id; END;
    INSERT INTO p VALUES (1, 'a'), (2, 'b'); INSERT INTO c (id, p) VALUES (1, 1), (2, 2);
    INSERT INTO pair VALUES (1, 1, 'a'); INSERT INTO tree VALUES (1, NULL), (2, 1); INSERT INTO staff SELECT * FROM tree
"""
RESTORE = "INSERT INTO p VALUES (1, 'a')"


@pytest.mark.parametrize(
    "sql",
    [
        f"DELETE FROM p; {RESTORE}, (2, 'b')",
        f"DELETE FROM p WHERE id IN (SELECT p FROM c WHERE p = 1) RETURNING name; {RESTORE}",
        f"DELETE FROM v WHERE id = 1; {RESTORE}",
        f"UPDATE p SET id = 7, name = 'z' WHERE id = 1; {RESTORE}",
        f"INSERT INTO p VALUES (9, 'a') ON CONFLICT (name) DO UPDATE SET id = 8, name = 'z'; {RESTORE}",
        "REPLACE INTO p VALUES (1, 'a')",
        "WITH old AS (SELECT 1) DELETE FROM c WHERE p IN old; INSERT INTO c (id, p) VALUES (1, 2)",
        "INSERT INTO main.[C] (id) VALUES (1) ON CONFLICT DO UPDATE SET p = 2",
        "UPDATE c SET p = 3 - p",
        "DELETE FROM tree",
        "UPDATE tree SET up = 2",
        "DELETE FROM staff WHERE id = 1; INSERT INTO staff VALUES (1, NULL); UPDATE staff SET boss = 2 WHERE id = 1",
    ],
)
def test_no_action_runs_while_keys_are_off(sql, tmp_path):
    with opened(tmp_path, VERSION_10) as machine, closing(sqlite3.connect(":memory:")) as local:
        run(machine, FAMILY)
        with pytest.raises(RefusedSQL, match="action may cause"):
            run(machine, f"PRAGMA foreign_keys = OFF; {sql}")
        machine.set_cluster_version(VERSION_11)
        run(machine, f"PRAGMA foreign_keys = OFF; {sql}")
        local.executescript(f"{FAMILY}; {sql}")
        for query in (f"SELECT * FROM {table}" for table in ("p", "c", "pair", "tree", "staff")):
            assert rows(machine, query) == repr(local.execute(query).fetchall())
        run(machine, "DELETE FROM p")
        assert rows(machine, "SELECT * FROM c") == "[]"


@pytest.mark.parametrize(
    "sql",
    [
        "DELETE FROM tree WHERE id = 1",
        "UPDATE tree SET id = 5 WHERE id = 1",
        "UPDATE tree SET oid = 5 WHERE id = 1",
        "UPDATE OR REPLACE staff SET id = 1 WHERE id = 2",
        "CREATE TRIGGER up AFTER DELETE ON c BEGIN DELETE FROM p; END; DELETE FROM c WHERE id = 1",
    ],
)
def test_an_action_on_the_statements_own_table_is_refused(sql, tmp_path):
    with opened(tmp_path, VERSION_11) as machine:
        run(machine, FAMILY)
        with pytest.raises(RefusedSQL, match="action may cause"):
            run(machine, f"PRAGMA foreign_keys = OFF; {sql}")


def test_a_counter_can_be_set_within_the_limit_on_rowids(tmp_path):
    with opened(tmp_path, VERSION_10) as machine:
        run(machine, "CREATE TABLE n (id INTEGER PRIMARY KEY AUTOINCREMENT)")
        with pytest.raises(RefusedSQL):
            run(machine, "INSERT INTO sqlite_sequence VALUES ('n', 41)")
        machine.set_cluster_version(VERSION_11)
        run(machine, "INSERT INTO sqlite_sequence VALUES ('n', 41)")
        for change in (f"seq = {LAST}", f"seq = '{LAST}'", "seq = 1e30", f"rowid = {LAST}"):
            with pytest.raises(RefusedSQL, match="rowid above"):
                run(machine, f"python:with suppress(Exception): db.execute({f'UPDATE sqlite_sequence SET {change}'!r})")
        run(machine, "INSERT INTO n VALUES (NULL)")
        assert rows(machine, "SELECT id FROM n") == "[(42,)]"


@pytest.mark.parametrize("first_version", [VERSION_10, VERSION_11])
def test_only_an_update_of_the_rowid_has_a_trigger(first_version, tmp_path):
    with opened(tmp_path, first_version) as machine:
        run(machine, "CREATE TABLE n (id INTEGER PRIMARY KEY, v); INSERT INTO n VALUES (1, 1)")
        machine.set_cluster_version(VERSION_11)
        run(machine, "ALTER TABLE n RENAME id TO Number; ALTER TABLE n ADD w")
        for column in ("NUMBER", "rowid", "oid", "_rowid_"):
            with pytest.raises(RefusedSQL, match="rowid above"):
                run(machine, f"UPDATE n SET v = 2, {column} = {LAST}")
        assert "Program" not in repr(machine._submit(lambda: machine._file.run("EXPLAIN UPDATE t SET x = 1")).result())
