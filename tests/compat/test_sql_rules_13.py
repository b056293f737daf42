"""From cluster version 13 on no key hinders a statement while keys are off, as in SQLite."""

import re
import sqlite3
from contextlib import closing
from random import Random

import pytest

from replog.cluster_version import VERSION_12, VERSION_13
from replog.sqlite import RefusedSQL, hidden_keys
from tests.unit.sqlite.test_containment import opened
from tests.unit.sqlite.test_sqlite_machine import checkpoint, rows, run

OFF = "PRAGMA foreign_keys = OFF"
SCHEMA = """
    CREATE TABLE p (id INTEGER PRIMARY KEY, name);
    CREATE TABLE lost (id INTEGER PRIMARY KEY, v CHECK (v >= 0), up REFERENCES gone, p REFERENCES p ON DELETE CASCADE);
    CREATE TABLE named (name, CONSTRAINT by_name FOREIGN KEY (name) REFERENCES p (name) ON UPDATE SET NULL);
    CREATE TABLE tree (id PRIMARY KEY, up REFERENCES tree ON UPDATE CASCADE ON DELETE CASCADE);
    CREATE TABLE owned (p REFERENCES p ON DELETE CASCADE);
    CREATE TABLE spare (id INTEGER PRIMARY KEY);
    CREATE TABLE twice (a REFERENCES spare ON DELETE CASCADE, b REFERENCES gone);
    CREATE VIRTUAL TABLE words USING fts5(v);
    CREATE TRIGGER noted AFTER INSERT ON owned BEGIN
        INSERT INTO lost (v) VALUES (new.p); INSERT INTO words VALUES (new.p);
    END;
    INSERT INTO tree VALUES (1, NULL), (2, 1); INSERT INTO spare VALUES (1); INSERT INTO p VALUES (1, 'a'), (2, 'a');
"""
HINDERED = [
    "INSERT INTO lost VALUES (1, 1, 1, 1)",
    "INSERT INTO named VALUES ('a'), ('b')",
    "INSERT INTO owned VALUES (1)",
    "UPDATE p SET name = 'c'",
    "DELETE FROM p WHERE id = 1",
    "WITH r (n) AS (SELECT 1 UNION SELECT n + 1 FROM r WHERE n < 3) INSERT INTO lost (v) SELECT n FROM r",
    "UPDATE tree SET id = 7 WHERE id = 1",
    "ALTER TABLE p ADD owner NOT NULL DEFAULT 9 REFERENCES p (id) ON DELETE SET DEFAULT",
    "DROP TABLE spare",
]
STATE = [
    *(f"SELECT * FROM {table}" for table in ("p", "lost", "named", "tree", "owned", "words")),
    "SELECT sql FROM sqlite_master WHERE sql LIKE '%REFERENCES%' OR sql LIKE '%/*%' ORDER BY name",
]
KEYS = [
    "x REFERENCES p",
    'x TEXT CONSTRAINT c references"p"("id")NOT NULL DEFAULT 1',
    "x DEFAULT 1 REFERENCES [p] /* REFERENCES q */ ON DELETE NO ACTION MATCH FULL CHECK (x > 0)",
    "x REFERENCES p ON UPDATE SET DEFAULT NOT DEFERRABLE INITIALLY IMMEDIATE DEFAULT 'REFERENCES q'",
    "x DEFAULT (1) REFERENCES 'p' ON DELETE RESTRICT -- a comment\n DEFERRABLE INITIALLY DEFERRED  ",
    "x DEFAULT 1 REFERENCES p REFERENCES match COLLATE NOCASE",
]


def local_copy():
    local = sqlite3.connect(":memory:", isolation_level=None)
    local.executescript(SCHEMA)
    return local


@pytest.fixture
def local():
    with closing(local_copy()) as local:
        yield local


@pytest.fixture
def machine(tmp_path):
    with opened(tmp_path, VERSION_13) as machine:
        run(machine, f"{OFF}; {SCHEMA}")
        yield machine


def assert_same(machine, local):
    assert [rows(machine, sql) for sql in STATE] == [repr(local.execute(sql).fetchall()) for sql in STATE]


def test_each_hindered_statement_needs_version_13(machine, local):
    for sql in HINDERED:
        machine.set_cluster_version(VERSION_12)
        with pytest.raises(sqlite3.Error, match=r"no such table: main|mismatch|may cause|Cannot add"):
            run(machine, f"{OFF}; {sql}")
        machine.set_cluster_version(VERSION_13)
        before = local.execute(sql)
        run(machine, f"python:db.execute({OFF!r}); self.result = db.execute({sql!r})")
        assert before.rowcount in (-1, machine.result.rowcount)
        assert_same(machine, local)
    checkpoint(machine)()


@pytest.mark.parametrize("seed", range(3))
def test_random_writes_have_the_results_of_sqlite(seed, machine, local):
    random = Random(seed)
    for _ in range(120):
        a, b = random.randrange(5), random.randrange(-1, 5)
        sql = random.choice(
            [
                *(f"REPLACE INTO {table} VALUES ({a}, {b})" for table in ("p", "tree")),
                *(f"DELETE FROM {table} WHERE rowid = {a}" for table in ("p", "lost", "named", "tree", "owned")),
                *(f"INSERT INTO {table} VALUES ({a}), ({b})" for table in ("named", "owned", "lost (v)")),
                *(f"UPDATE {table} SET id = {a} WHERE id = {b}" for table in ("p", "lost", "tree")),
                f"INSERT INTO tree VALUES ({a}, {b}) ON CONFLICT (id) DO UPDATE SET id = id + 5",
                "CREATE TABLE IF NOT EXISTS gone (id INTEGER PRIMARY KEY)",
                "DROP TABLE IF EXISTS gone",
            ]
        )
        try:
            local.execute(sql)
        except sqlite3.IntegrityError as error:
            with pytest.raises(sqlite3.IntegrityError, match=re.escape(str(error))):
                run(machine, f"{OFF}; {sql}")
        else:
            run(machine, f"{OFF}; {sql}")
        assert_same(machine, local)
        if random.random() < 0.1:
            checkpoint(machine)()


@pytest.mark.parametrize(
    "sql",
    [
        *(f"ALTER TABLE p ADD {key};" for key in KEYS),
        *(f"CREATE TABLE odd ({key}, y REFERENCES gone)" for key in KEYS),
        "CREATE TABLE odd (x, y, FOREIGN KEY (x, y) REFERENCES gone (a, b)FOREIGN KEY(x)REFERENCES p UNIQUE (y))",
    ],
)
def test_any_spelling_of_a_key_is_hidden_and_returns_unchanged(sql, machine, local):
    script = f"{sql}; INSERT INTO {'odd' if 'odd' in sql else 'p'} (x) VALUES (5); INSERT INTO lost (v) VALUES (1)"
    local.executescript(script)
    run(machine, f"{OFF}; {script}")
    assert_same(machine, local)


@pytest.mark.parametrize("key", ["p ON DELETE NOTHING", "p (id, name)", "p (", ""])
def test_an_invalid_key_is_never_stored(key, machine, local):
    with pytest.raises(sqlite3.OperationalError):
        run(machine, f"{OFF}; ALTER TABLE p ADD x DEFAULT 1 REFERENCES {key}")
    assert_same(machine, local)


def test_the_keys_hold_again_after_the_statement(machine):
    with pytest.raises(sqlite3.IntegrityError, match="FOREIGN KEY"):
        run(machine, f"{OFF}; {HINDERED[0]}; PRAGMA foreign_keys = ON; INSERT INTO tree VALUES (8, 9)")
    run(machine, f"{OFF}; {HINDERED[0]}; DELETE FROM tree WHERE id = 1")
    assert rows(machine, "SELECT * FROM tree") == "[(2, 1)]"


def test_the_parameters_of_executemany_cannot_change_the_hidden_schema(machine, local):
    parameters = "([len(db.execute(sql))] for sql in ['SELECT 1', 'ALTER TABLE p RENAME TO q'])"
    insert = f"(lambda db: db.executemany('INSERT INTO lost (v) VALUES (?)', {parameters}))(db)"
    with pytest.raises(RefusedSQL, match="executemany"):
        run(machine, f"python:db.execute({OFF!r}); {insert}")
    assert_same(machine, local)


def test_a_statement_that_no_key_hinders_leaves_the_schema_alone(machine, monkeypatch):
    monkeypatch.delattr(hidden_keys.HiddenKeys, "restore")
    run(machine, f"{OFF}; INSERT INTO tree VALUES (3, 9); UPDATE tree SET up = 8; DELETE FROM tree WHERE id < 3")
    assert rows(machine, "SELECT * FROM tree") == "[(3, 8)]"


def test_keys_are_not_hidden_in_the_parameters_of_executemany(machine, local):
    """Reloading the schema would compile the outer statement under the rules for the inner one."""
    run(machine, f"{OFF}; INSERT INTO tree VALUES (3, 2)")
    parameters = f"([1] for _ in 'x' if not db.execute({HINDERED[0]!r}) and db.execute('SELECT 1'))"
    delete = f"(lambda db: db.executemany('DELETE FROM tree WHERE id = ?', {parameters}))(db)"
    with pytest.raises(sqlite3.OperationalError, match="no such table"):
        run(machine, f"python:db.execute({OFF!r}); {delete}")
    assert rows(machine, "SELECT count(*) FROM tree") == "[(3,)]"


def test_the_marks_in_the_hidden_schema_are_the_same_on_every_python(machine):
    run(machine, f"{OFF}; INSERT INTO lost (up) SELECT sql FROM sqlite_master WHERE name = 'owned' -- \U0001fa77")
    assert "/* 49befdd0aa68e99a24527ca0af037cd4 3 */" in rows(machine, "SELECT up FROM lost")


def test_a_table_can_be_dropped_although_an_action_cannot_be_compiled(machine):
    child = "CREATE TABLE c (id REFERENCES q ON DELETE SET NULL)"
    trigger = "CREATE TRIGGER moved AFTER UPDATE ON c BEGIN SELECT missing; END"
    run(machine, f"{OFF}; CREATE TABLE q (id PRIMARY KEY); {child}; {trigger}; DROP TABLE q")
    assert rows(machine, "SELECT name FROM sqlite_master WHERE name IN ('c', 'q')") == "[('c',)]"
