"""A change of the schema that loses rows, or lets stored values go stale, is logged."""

import sqlite3

import pytest

from replog.cluster_version import NEWEST_VERSION
from replog.errors import LocalFailure
from replog.sqlite.schema_warnings import SchemaWarnings
from tests.unit.sqlite.test_containment import Sql, opened
from tests.unit.sqlite.test_sqlite_machine import checkpoint, rows, run


@pytest.fixture
def machine(tmp_path):
    with opened(tmp_path, NEWEST_VERSION) as machine:
        yield machine


@pytest.mark.parametrize(
    ("sql", "subject"),
    [
        ("CREATE INDEX recent ON t (x) WHERE x > date('now', '-1 day')", "index recent"),
        ("CREATE INDEX age ON t (julianday() - x)", "index age"),
        ("CREATE TABLE u (a CHECK (a > date('NOW')))", "table u"),
        ("ALTER TABLE t ADD age AS (julianday('now') - x)", "table t"),
    ],
)
def test_a_definition_that_goes_stale_is_logged_once(machine, caplog, sql, subject):
    assert run(machine, f"python:db.set_clock(0); db.execute({sql!r})") == b"ok"
    run(machine, "CREATE TABLE other (a)")
    (message,) = caplog.messages
    assert f"the {subject} uses 'now'" in message


def test_a_schema_that_goes_stale_is_logged_at_each_start(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(Sql, "schema", "CREATE TABLE t (x CHECK (x > date('now')))")
    for starts in (1, 2):
        with opened(tmp_path) as machine:
            checkpoint(machine)()
        assert caplog.text.count("the table t uses 'now'") == starts


@pytest.mark.parametrize(
    "sql",
    [
        "CREATE TABLE u (a DEFAULT (date('now')) CHECK (a != 'now'), b DEFAULT (date()), c AS (date(a)))",
        "CREATE TABLE u AS WITH c AS (SELECT date('now')) SELECT * FROM c",
        "CREATE VIEW v AS WITH c AS (SELECT date('now')) SELECT * FROM c",
        "CREATE TRIGGER g AFTER INSERT ON t BEGIN UPDATE t SET x = date('now'); END",
    ],
)
def test_other_uses_of_the_clock_are_not_logged(machine, caplog, sql):
    run(machine, f"python:db.set_clock(0); db.execute({sql!r})")
    assert not caplog.messages


FAMILY = """
    CREATE TABLE Parent (id INTEGER PRIMARY KEY); CREATE TABLE Child (id REFERENCES PARENT ON DELETE {});
    INSERT INTO parent VALUES (1), (2); INSERT INTO child VALUES (1)
"""
REBUILD = """
    CREATE TABLE new (id INTEGER PRIMARY KEY); INSERT INTO new SELECT * FROM parent;
    DROP TABLE "Parent"; ALTER TABLE new RENAME TO parent
"""


@pytest.mark.parametrize(("action", "left"), [("CASCADE", "[]"), ("SET NULL", "[(None,)]")])
@pytest.mark.parametrize("sql", [REBUILD, "ALTER TABLE parent RENAME TO old; DROP TABLE old"])
def test_a_drop_that_changes_child_rows_is_logged(machine, caplog, action, left, sql):
    run(machine, FAMILY.format(action))
    assert run(machine, sql) == b"ok"
    run(machine, "CREATE TABLE other (a)")
    assert rows(machine, "SELECT * FROM child") == left
    (message,) = caplog.messages
    assert "ON DELETE actions of Child" in message


@pytest.mark.parametrize(
    "sql",
    [
        f"PRAGMA foreign_keys = OFF; {REBUILD}; PRAGMA foreign_keys = ON",
        f"DELETE FROM child; {REBUILD}",
        "DELETE FROM parent; DROP TABLE parent",
        f"DROP TABLE parent; DROP TABLE child; {FAMILY.format('CASCADE')}",
        "CREATE VIRTUAL TABLE f USING fts5(a); INSERT INTO f VALUES (1); DROP TABLE t; DROP TABLE f",
    ],
)
def test_a_harmless_drop_is_not_logged(machine, caplog, sql):
    run(machine, FAMILY.format("CASCADE"))
    run(machine, sql)
    assert not caplog.messages


def test_a_drop_that_is_rolled_back_is_not_logged(machine, caplog):
    run(machine, FAMILY.format("CASCADE"))
    with pytest.raises(sqlite3.OperationalError):
        run(machine, f"{REBUILD}; SELECT missing")
    run(machine, "CREATE TABLE other (a)")
    assert not caplog.messages


def test_a_start_fails_if_the_search_has_lost_the_transaction(tmp_path, monkeypatch):
    def fail(_self, _dropped, connection):
        connection.rollback()  # as SQLite does after an I/O error, even in a SELECT
        raise sqlite3.OperationalError("disk I/O error")

    monkeypatch.setattr(SchemaWarnings, "report", fail)
    with pytest.raises(LocalFailure, match="disk I/O error"), opened(tmp_path):
        pass


def test_an_unchanged_definition_is_parsed_once(machine, monkeypatch):
    parsed = []
    monkeypatch.setattr("replog.sqlite.schema_warnings.goes_stale", parsed.append)
    for name in "abc":
        run(machine, f"CREATE TABLE {name} (x DEFAULT (date('now')))")
    assert [each.name for each in parsed] == ["a", "b", "c"]
