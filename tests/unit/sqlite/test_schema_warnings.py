"""A change of the schema that loses rows, or lets stored values go stale, is logged."""

import pytest

from replog.cluster_version import NEWEST_VERSION
from tests.unit.sqlite.test_containment import Sql, opened
from tests.unit.sqlite.test_sqlite_machine import checkpoint, run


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
