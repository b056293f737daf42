"""The digest of a database depends on its contents alone, and has a bounded cost."""

import sqlite3
from contextlib import closing
from itertools import count

import pytest

from replog.cluster_version import NEWEST_VERSION
from replog.sqlite.digest import digest

ROWS = "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 5000)"
RTREE = "CREATE VIRTUAL TABLE t USING rtree(id, low, high)"


def parts(script, sweeps=(0,), clock=float):
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.executescript(script)
        digests = [digest(connection, sweep, clock, NEWEST_VERSION) for sweep in sweeps]
        assert all(each.all_parts for each in digests), "a statement has failed"
        return {name: value for each in digests for name, value in each.parts.items()}


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("CREATE TABLE t (a, b)", "create table t(a,\n b) -- reformatted"),
        ("CREATE TABLE t (a, b)", "CREATE TABLE x (c); CREATE TABLE t (a); ALTER TABLE t ADD b; DROP TABLE x"),
        (
            "CREATE TABLE t (a PRIMARY KEY DESC, b) WITHOUT ROWID; INSERT INTO t VALUES (1, 1), (2, 2)",
            "CREATE TABLE t (a PRIMARY KEY DESC, b) WITHOUT ROWID; INSERT INTO t VALUES (2, 2), (1, 1)",
        ),
        (
            "CREATE VIRTUAL TABLE t USING fts5(a); INSERT INTO t VALUES ('x'); INSERT INTO t VALUES ('y')",
            "CREATE VIRTUAL TABLE t USING fts5(a); INSERT INTO t VALUES ('x'), ('y')",
        ),
        (
            "CREATE VIRTUAL TABLE t USING fts4(a); INSERT INTO t VALUES ('x'); INSERT INTO t VALUES ('y')",
            "CREATE VIRTUAL TABLE t USING fts4(a); INSERT INTO t VALUES ('x'), ('y')",
        ),
        (
            f"{RTREE}; {ROWS} INSERT INTO t SELECT i, i % 97, 100 FROM n",
            f"{RTREE}; {ROWS} INSERT INTO t SELECT i, i % 97, 100 FROM n ORDER BY i DESC",
        ),
    ],
)
def test_the_layout_does_not_count(one, other):
    assert parts(one) == parts(other)


@pytest.mark.parametrize(
    ("setup", "change"),
    [
        ("CREATE TABLE t (a)", "ALTER TABLE t ADD b"),
        ("CREATE TABLE t (a CHECK (a > 0))", "DROP TABLE t; CREATE TABLE t (a CHECK (a >= 0))"),
        ("CREATE TABLE t (a DEFAULT 'x')", "DROP TABLE t; CREATE TABLE t (a DEFAULT 'X')"),
        ("CREATE TABLE t (a)", "CREATE INDEX i ON t (a)"),
        ("CREATE TABLE t (a); INSERT INTO t VALUES (1)", "UPDATE t SET a = 2"),
        ("""CREATE TABLE "a""b" ("order"); INSERT INTO "a""b" VALUES (1)""", """UPDATE "a""b" SET "order" = 2"""),
        ("CREATE TABLE t (a); INSERT INTO t VALUES (CAST(x'ff' AS TEXT))", "UPDATE t SET a = CAST(x'fe' AS TEXT)"),
        ("CREATE TABLE t (a); INSERT INTO t VALUES ('{'); ALTER TABLE t ADD b AS (json(a))", "DELETE FROM t"),
        ("CREATE TABLE t (a PRIMARY KEY, b) WITHOUT ROWID; INSERT INTO t VALUES (1, 1)", "UPDATE t SET b = 2"),
        ("CREATE VIRTUAL TABLE t USING fts5(a); INSERT INTO t VALUES ('x')", "UPDATE t SET a = 'y'"),
        ("CREATE VIRTUAL TABLE t USING fts5(a)", "INSERT INTO t (t, rank) VALUES ('rank', 'bm25(2.0)')"),
        ("", "PRAGMA user_version = 1"),
        ("CREATE TABLE t (a INTEGER PRIMARY KEY AUTOINCREMENT)", "INSERT INTO t VALUES (9); DELETE FROM t"),
        ("CREATE TABLE t (rowid); INSERT INTO t VALUES (1)", "UPDATE t SET oid = 2"),
        ("CREATE TABLE t (a); INSERT INTO t VALUES ('x')", "UPDATE t SET a = CAST(a AS BLOB)"),
        (f"{RTREE}; INSERT INTO t VALUES (1, 2, 3)", "UPDATE t SET high = 4"),
        *(
            (f"CREATE VIRTUAL TABLE t USING {module}; CREATE TABLE {name} (a)", f"INSERT INTO {name} VALUES (1)")
            for module, name in [
                ("fts5(a)", "t_stat"),
                ("fts5(a, columnsize=0)", "t_docsize"),
                ("fts4(a)", "t_data"),
                ("fts4(a, matchinfo=fts3)", "t_docsize"),
                ("rtree(id, low, high)", "t_config"),
            ]
        ),
    ],
)
def test_the_contents_count(setup, change):
    one, other = parts(setup), parts(f"{setup}; {change}")
    assert any(one[name] != other[name] for name in one.keys() & other.keys())


def test_sweeps_cover_a_database_that_one_digest_has_no_time_for():
    script = (
        f"CREATE TABLE t (a); CREATE TABLE u (a); {ROWS} INSERT INTO t SELECT i FROM n; INSERT INTO u SELECT * FROM t"
    )
    whole, slow = parts(script), count(step=0.006).__next__
    assert len(parts(script, clock=slow)) < len(whole) / 4
    assert parts(script, range(20), slow) == whole
