"""SQLite's caches of compiled statements and of pages give way when memory is short."""

import sqlite3
import tracemalloc
from contextlib import closing

import pytest

from replog.config import MIB
from replog.sqlite import dbapi
from replog.sqlite.memory import Measurement, heap_functions
from replog.sqlite.service import commands, read_jobs
from replog.system.memory import MemoryMeter
from tests.integration.sql.conftest import column, sql_node
from tests.unit.sqlite.test_memory import needs_heap_limit

pytestmark = needs_heap_limit


@pytest.fixture(autouse=True)
def small_container(monkeypatch):
    monkeypatch.setattr(MemoryMeter, "available_bytes", lambda _: 8 * MIB)
    monkeypatch.setattr(MemoryMeter, "release", lambda *_, **__: None)
    monkeypatch.setattr(commands, "_CACHED_SQL_BYTES", 1 << 32)  # no seed empties the cache
    monkeypatch.setattr(read_jobs, "QUICK_SECONDS", 60)


def run_lists(db, verb, statements):
    for count in range(2000, 2000 + statements):
        db.execute(f"{verb} FROM t WHERE id IN ({','.join('?' * count)})", [0] * count)


@pytest.mark.parametrize("verb", ["DELETE", "SELECT *"])
def test_distinct_statements_do_not_fill_the_memory(auto, verb):
    used = heap_functions()[0]
    before = used()
    run_lists(auto, verb, 30)
    assert used() - before < 6 * MIB


@pytest.mark.long
def test_a_transaction_whose_statements_would_fill_it_is_refused_before_its_commit(auto):
    auto.execute("BEGIN")
    with pytest.raises(sqlite3.OperationalError, match="out of memory"):
        run_lists(auto, "DELETE", 150)
    auto.rollback()
    auto.execute("INSERT INTO t (v) VALUES (1)")
    assert column(auto) == [1]


@pytest.mark.long
@pytest.mark.parametrize("statements", [1, 6])
def test_the_page_cache_does_not_keep_a_short_node_from_deleting(statements, tmp_path, monkeypatch):
    available = [400 * MIB]
    monkeypatch.setattr(MemoryMeter, "available_bytes", lambda _: available[0])
    monkeypatch.setattr("replog.sqlite.memory.SpareMemory.measured", lambda *_: Measurement(*available * 2))
    with sql_node(tmp_path / "n1") as node, closing(dbapi.connect(node.bound_address, tls="", timeout=120)) as db:
        rows = "WITH n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT 6000) SELECT zeroblob(3000) FROM n"
        db.execute(f"CREATE TABLE t AS {rows}")
        db.commit()
        assert column(db, "SELECT printf('%d', 1)") == ["1"]  # takes a checkpoint
        available[0] = 8 * MIB
        with pytest.raises(sqlite3.OperationalError, match="out of memory"):  # empties the cache
            db.execute("INSERT INTO t VALUES (hex(zeroblob(1e7)))")
        for part in range(1, statements + 1):
            db.execute("DELETE FROM t WHERE rowid <= ?", [6000 * part // statements])
        db.commit()
        available[0] = 400 * MIB
        assert column(db, "SELECT count(*) FROM t") == [0]


def test_a_dry_run_does_not_spill_temporary_tables_that_its_command_would_keep_in_memory(auto):
    auto.executemany("INSERT INTO other VALUES (?)", zip(range(1500)))
    counts = " + ".join(f"count(DISTINCT v || hex(zeroblob(450)) || {each})" for each in range(12))
    with pytest.raises(sqlite3.OperationalError, match="out of memory"):
        auto.execute(f"INSERT INTO t (v) SELECT {counts} FROM other")


@pytest.mark.long
def test_a_read_under_the_lock_reserves_only_what_its_row_can_take(auto, monkeypatch):
    monkeypatch.setattr("replog.sqlite.memory.SpareMemory.measured", lambda *_: Measurement(138 * MIB, 138 * MIB))
    values = ", ".join(["hex(zeroblob(5e5 + random() % 1))"] * 80)
    auto.execute("BEGIN IMMEDIATE")
    auto.execute("INSERT INTO other VALUES (1), (2)")
    assert column(auto, f"SELECT length(max({values})) FROM other") == [1_000_000] * 2
    large = ", ".join(f"printf('%.*c', {each} + iif(v = :v, 3e6, 1), 'a')" for each in range(24))
    for row in (1, 2):
        with pytest.raises(sqlite3.OperationalError, match="out of memory"):
            auto.execute(f"SELECT {large} FROM other", {"v": row})


@pytest.mark.long
@pytest.mark.parametrize(
    "columns",
    [
        ["v FROM t WHERE id = 1"],
        ["v"] * 23 + ["v FROM t WHERE id = 2"],
        [":large"] * 32,
        ["v"] * 31 + ["v FROM other"],
    ],
    ids=["wide text", "many wide texts", "repeated parameter", "repeated column"],
)
def test_a_row_under_the_lock_is_refused_before_python_multiplies_it(columns, auto, monkeypatch):
    def measured(*_):
        return Measurement(*[max(8 * MIB, 64 * MIB - tracemalloc.get_traced_memory()[0])] * 2)

    monkeypatch.setattr("replog.sqlite.memory.SpareMemory.measured", lambda *_: Measurement())
    wide = "printf('%.*c', ?, 'a') || char(128512)"
    auto.executemany(f"INSERT INTO t (id, v) VALUES (?, {wide})", [(1, 14_000_000), (2, 700_000)])
    monkeypatch.setattr("replog.sqlite.memory.SpareMemory.measured", measured)
    auto.execute("BEGIN IMMEDIATE")
    auto.execute("INSERT INTO other VALUES (1), (zeroblob(3e6))")
    parameters = {"large": bytes(3_000_000)} if ":large" in columns else {}
    tracemalloc.start()
    try:
        with pytest.raises(sqlite3.OperationalError, match="out of memory"):
            auto.execute(f"SELECT {', '.join(columns)}", parameters)
        assert tracemalloc.get_traced_memory()[1] < 64 * MIB
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(("padding", "text"), [(0, "UTF-8 column 'v'"), (1_500_000, "UTF-8")])
def test_invalid_text_under_the_lock_fails_only_its_read(padding, text, auto):
    auto.execute("BEGIN IMMEDIATE")
    auto.execute("INSERT INTO other VALUES (CAST(x'ff' AS TEXT))")
    with pytest.raises(sqlite3.OperationalError, match=f"Could not decode to {text}"):
        auto.execute("SELECT v, length(?) FROM other", [bytes(padding)])
    assert column(auto, "SELECT count(*) FROM other") == [1]


@pytest.mark.long
def test_small_reads_under_the_lock_are_not_compiled_again(auto, monkeypatch):
    monkeypatch.setattr("replog.sqlite.engine.compiled", None)
    auto.execute("BEGIN IMMEDIATE")
    auto.executemany("INSERT INTO other VALUES (?)", zip(range(300)))
    assert len(auto.execute("SELECT v, printf('%.*c', 1e4, 'a') FROM other").fetchall()) == 300


def test_rows_under_the_lock_that_fit_are_returned(auto, monkeypatch):
    monkeypatch.setattr("replog.sqlite.memory.SpareMemory.measured", lambda *_: Measurement(64 * MIB, 64 * MIB))
    row, values = ("a" * 2_000_000, *"b" * 19), [b"1", b"2", bytes(2_000_000), b"3"]
    auto.execute("BEGIN IMMEDIATE")
    auto.executemany("INSERT INTO other VALUES (?)", zip(values))
    assert auto.execute(f"VALUES {row}").fetchall() == [row]
    assert [each[1] for each in auto.execute(f"SELECT v, v {', 1' * 20} FROM other")] == values


def test_a_repeated_column_does_not_make_printf_return_null(auto, monkeypatch):
    monkeypatch.setattr("replog.sqlite.memory.SpareMemory.measured", lambda *_: Measurement(64 * MIB, 64 * MIB))
    auto.execute("BEGIN IMMEDIATE")
    auto.execute("INSERT INTO other VALUES (3500000)")
    sql = f"SELECT length(printf('%.*c', v, 'a')) {', v' * 10} FROM other"
    assert column(auto, sql) == [3_500_000]
