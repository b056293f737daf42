"""Each statement is planned as on a connection that has just been opened."""

import sqlite3
from contextlib import suppress

import pytest

from replog.cluster_version import VERSION_14
from tests.unit.sqlite.test_containment import opened
from tests.unit.sqlite.test_sqlite_machine import checkpoint, rows, run

ORDERS = """
    CREATE TABLE orders (id INTEGER PRIMARY KEY, day, status, note);
    CREATE INDEX by_day ON orders (day); CREATE INDEX by_status ON orders (status);
    WITH n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 500) INSERT INTO orders SELECT i, 500 - i, 1, '' FROM n
"""
FIRST_FOUND = "SELECT id FROM orders WHERE day BETWEEN 7 AND 8 AND status = 1 LIMIT 1"
BY_STATUS, BY_DAY = 492, 493
"""The result of `FIRST_FOUND` shows which index it has used."""
FAIL = "SELECT * FROM missing"
CHANGES = [
    (f"ANALYZE; {FAIL}", BY_STATUS),
    ("PRAGMA optimize", BY_DAY),
    (f"DELETE FROM sqlite_stat1; {FAIL}", BY_DAY),
    ("DELETE FROM sqlite_stat1", BY_STATUS),
    ('ANALYZE main."orders"', BY_DAY),
    ("DELETE FROM sqlite_stat1", BY_STATUS),
    ("DROP INDEX by_status; ANALYZE; INSERT INTO sqlite_stat1 VALUES ('orders', 'by_status', '500 1')", BY_DAY),
    ("CREATE INDEX by_status ON orders (status)", BY_STATUS),
    ("ANALYZE by_status", BY_DAY),
    ("DROP TABLE sqlite_stat1", BY_STATUS),
]
"""A sequence of commands, each with the plan after it."""


@pytest.fixture
def machine(tmp_path):
    with opened(tmp_path, VERSION_14) as machine:
        run(machine, ORDERS)
        yield machine


def test_the_plan_follows_the_stored_statistics(machine):
    for sql, expected in CHANGES:
        with suppress(sqlite3.OperationalError):
            run(machine, sql)
        assert rows(machine, FIRST_FOUND) == f"[({expected},)]", sql


def test_only_the_tables_of_the_application_get_statistics(machine):
    checkpoint(machine)()
    run(machine, "CREATE VIRTUAL TABLE words USING fts5 (v); INSERT INTO words VALUES ('a'); ANALYZE")
    assert rows(machine, "SELECT idx, stat FROM sqlite_stat1") == "[('by_day', '500 1'), ('by_status', '500 500')]"
    assert rows(machine, "SELECT name FROM sqlite_master WHERE name GLOB 'sqlite_stat*'") == "[('sqlite_stat1',)]"


@pytest.mark.parametrize(
    ("change", "is_due"),
    [
        ("DELETE FROM orders WHERE id > 100", False),
        ("INSERT INTO orders (id) VALUES (1000000)", False),
        ("CREATE INDEX empty ON orders (note) WHERE day < 0", False),
        ("DELETE FROM orders WHERE id > 10", True),
        ("INSERT INTO orders (day) SELECT 1 FROM orders, orders LIMIT 5000", True),
        ("CREATE INDEX by_note ON orders (note)", True),
        ("CREATE TABLE pairs (a PRIMARY KEY) WITHOUT ROWID; INSERT INTO pairs VALUES (1)", True),
    ],
)
def test_optimize_analyzes_only_what_has_changed_much(change, is_due, machine):
    run(machine, f"ANALYZE; {change}")
    assert (rows(machine, "PRAGMA optimize(-1)") != "[]") == is_due
    run(machine, "PRAGMA optimize = 0x10002")
    assert rows(machine, "PRAGMA optimize(-1)") == "[]"
