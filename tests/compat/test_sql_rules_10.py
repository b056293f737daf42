"""The rules that cluster version 10 adds to SQL commands, and shortcuts that change no result."""

import itertools
import sqlite3
from contextlib import closing

import pytest

from replog.cluster_version import VERSION_9, VERSION_10, VERSION_11
from replog.sqlite import Database, SQLService, protocol
from replog.sqlite.protocol import RunStatements, Statement

FAMILY = [
    "CREATE TABLE p (id INTEGER PRIMARY KEY)",
    "CREATE TABLE c (p REFERENCES p ON DELETE CASCADE ON UPDATE CASCADE)",
    "CREATE TABLE tree (id INTEGER PRIMARY KEY, up REFERENCES tree ON DELETE CASCADE)",
]


@pytest.fixture
def service(tmp_path):
    with closing(SQLService()) as service:
        service.open(str(tmp_path))
        yield service


def succeeds(service, version, *statements):
    service.set_cluster_version(version)
    command = RunStatements([Statement(sql, [[]], 0, b"", keys_off=True) for sql in statements])
    (result,) = service.apply_batch(1, 1, 0, [protocol.pack(bytes(16), command)])
    assert isinstance(result, bytes) or "refused" in result.message
    return isinstance(result, bytes)


@pytest.mark.parametrize("version", [VERSION_9, VERSION_10])
@pytest.mark.parametrize(
    ("statements", "is_allowed"),
    [
        (["DELETE FROM c"], True),
        (['/* x */ UPDATE OR IGNORE main."C" SET p = NULL'], True),
        (["DELETE FROM p"], False),
        (["DELETE FROM tree"], False),
        (["CREATE TRIGGER up AFTER DELETE ON c BEGIN DELETE FROM p; END", "DELETE FROM c"], False),
    ],
)
def test_a_child_table_can_be_changed_while_keys_are_off(statements, is_allowed, version, service):
    assert succeeds(service, version, *FAMILY, *statements) == (is_allowed and version == VERSION_10)


@pytest.mark.parametrize("version", [VERSION_9, VERSION_10, VERSION_11])
def test_altered_tables_keep_the_limit_on_rowids(version, service):
    changes = ["ALTER TABLE [C] RENAME TO d", "CREATE TABLE c (x)", "ALTER TABLE d ADD rowid", "ALTER TABLE d ADD y"]
    assert succeeds(service, version, *FAMILY, *changes)
    for table in ("p", "c", "d"):
        assert not succeeds(service, version, f"INSERT INTO {table} (oid) VALUES ({2**63 - 1})")


def test_the_shortcuts_of_date_functions_give_the_results_of_sqlite():
    days = ["2024-02-28", "2023-02-30", "1000-01-01", "2999-12-01", "2024-13-01", "2023-01-31", "2023-04-31"]
    times = ["", " 23:59:59", " 00:00:00.000000", " 23:59:59.9999", " 24:00:00", " 10:00:00+02:00", " 10:00:00\n"]
    times += [
        "T13:14:15",
        " 23:59:59.998999",
        " 07:08:09.5",
        " 07:08:09.",
        " 07:08:09.5Z",
        " 07:08",
        " 07",
        "x07:08:09",
    ]
    times += [" 07:08:0", " 07:08:09Z", " 07:08:09+02", " 00:08:09"]
    values = [
        *map("".join, itertools.product(days, times)),
        None,
        2460000.5,
        17,
        b"2024-01-01",
        "",
        "٣",
        86_399,
        -1,
        2**34 - 1,
    ]
    calls = ["date(?)", "time(?)", "datetime(?)", "datetime(?, '+1 hour')", "julianday(?)", "strftime('%j', ?, 1)"]
    moves = ["", ", '+1 month'", ", '-9000 years'", ", '+8000 years'", ", 'start of year', 'weekday 3'", ", '1.5 days'"]
    formats = [f"strftime('{text}', " for text in ("%Y-%m %W", "%M", "%f", "%s", "%J")]
    starts = [*formats, "date(", "time(", "datetime(", "julianday(", "unixepoch("]
    calls += [f"{start}?{unit}{move})" for start in starts for unit in ("", ", 'unixepoch'") for move in moves]
    with (
        closing(sqlite3.connect(":memory:")) as plain,
        closing(sqlite3.connect(":memory:")) as replaced,
        closing(Database(replaced, "")._engine),
    ):
        for call, value in itertools.product(calls, values):
            arguments = f"SELECT {call}", [value]
            assert replaced.execute(*arguments).fetchall() == plain.execute(*arguments).fetchall(), arguments
