"""Slow loops, large rows and profilers meet no limit of the service."""

import time
from types import SimpleNamespace

import pytest

from replog.sqlite.dbapi import results
from replog.sqlite.service import read_jobs, spools, streams
from tests.integration.sql.conftest import AMPLE_SECONDS, column


@pytest.mark.long
@pytest.mark.parametrize("count", [30, 150], ids=["complete", "paused"])
def test_a_cursor_outlives_any_pause_between_fetches(count, auto, monkeypatch):
    now = [time.monotonic()]
    for module in (spools, streams):
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: now[0]))
    monkeypatch.setattr(results, "_KEEPALIVE_SECONDS", 0.001)
    send, ends_at = auto._channel.query_on_loop, now[0] + 3 * spools.IDLE_SECONDS_MAX

    async def send_ten_seconds_later(*arguments):
        now[0] += 10
        return await send(*arguments)

    monkeypatch.setattr(auto._channel, "query_on_loop", send_ten_seconds_later)
    auto.executemany("INSERT INTO other VALUES (?)", [[number] for number in range(count)])
    rows = auto.execute("SELECT v, zeroblob(100000) FROM other")
    auto.execute("DELETE FROM other")  # the driver cannot run the query again
    while now[0] < ends_at:
        assert column(auto) == []
    assert [row[0] for row in rows] == [*range(count)]


@pytest.mark.parametrize("level", [None, "DEFERRED", "IMMEDIATE"])
def test_explain_accepts_any_statement_and_runs_none(level, auto, connect):
    auto.execute("INSERT INTO t (v) VALUES ('a')")
    writes = ["UPDATE t SET v = 2", "DELETE FROM t", "INSERT INTO t (v) VALUES (3)", "DROP TABLE t", "ANALYZE"]
    others = ["ALTER TABLE t RENAME TO u", "CREATE TEMP TABLE t (v)", "ROLLBACK", "ATTACH '' AS a", "VACUUM"]
    with connect(isolation_level=level) as db:
        assert "SEARCH" in db.execute("EXPLAIN QUERY PLAN UPDATE t SET v = 1 WHERE id = ?", [1]).fetchone()[3]
        for sql in (*writes, *others, "PRAGMA case_sensitive_like = ON", "PRAGMA query_only = ON"):
            assert db.execute(f"/* why */ explain {sql}").fetchall()
        db.execute("INSERT INTO t (v) SELECT 'b' FROM t WHERE v LIKE 'A'")
    assert column(auto) == ["a", "b"]


@pytest.mark.parametrize(
    ("source", "needs_checkpoint"),
    [
        ("other ORDER BY lower(v)", False),
        ("other WHERE v LIKE '%a%'", False),
        pytest.param("other WHERE v LIKE substr(v, 1, 9000) || '%'", True, marks=pytest.mark.long),
        pytest.param("searched", True, marks=pytest.mark.long),
    ],
)
def test_a_long_value_needs_a_checkpoint_only_in_a_costly_function(source, needs_checkpoint, node, auto, monkeypatch):
    monkeypatch.setattr(read_jobs, "QUICK_SECONDS", AMPLE_SECONDS)
    auto.execute("CREATE VIEW searched AS SELECT v FROM other WHERE instr(v, v)")
    auto.execute("INSERT INTO other VALUES (?)", [text := "a" * 40_000])
    service = node.state_machine
    assert column(auto, f"SELECT v FROM {source}") == [text]
    assert (service._flushes.flushed == service._flushes.changes) == needs_checkpoint
