"""A compiled statement can take a hundred times its text, and the cache counts only statements."""

import sqlite3

import pytest

from replog.config import MIB
from replog.sqlite.memory import heap_functions
from replog.sqlite.service import commands, machine
from replog.system.memory import MemoryMeter
from tests.integration.sql.conftest import column
from tests.unit.sqlite.test_memory import needs_heap_limit

pytestmark = needs_heap_limit


@pytest.fixture(autouse=True)
def small_container(monkeypatch):
    monkeypatch.setattr(MemoryMeter, "available_bytes", lambda _: 8 * MIB)
    monkeypatch.setattr(MemoryMeter, "release", lambda *_, **__: None)
    monkeypatch.setattr(commands, "_CACHED_SQL_BYTES", 1 << 32)  # no seed empties the cache
    monkeypatch.setattr(machine, "QUICK_SECONDS", 60)


def run_lists(db, verb, statements):
    for count in range(2000, 2000 + statements):
        db.execute(f"{verb} FROM t WHERE id IN ({','.join('?' * count)})", [0] * count)


@pytest.mark.parametrize("verb", ["DELETE", "SELECT *"])
def test_distinct_statements_do_not_fill_the_memory(auto, verb):
    used = heap_functions()[0]
    before = used()
    run_lists(auto, verb, 30)
    assert used() - before < 6 * MIB


def test_a_transaction_whose_statements_would_fill_it_is_refused_before_its_commit(auto):
    auto.execute("BEGIN")
    with pytest.raises(sqlite3.OperationalError, match="out of memory"):
        run_lists(auto, "DELETE", 150)
    auto.rollback()
    auto.execute("INSERT INTO t (v) VALUES (1)")
    assert column(auto) == [1]
