import math
import sqlite3
from contextlib import closing

import pytest

from replog.sqlite import SQLiteStateMachine
from replog.sqlite.memory import HEAP, SpareMemory, heap_functions
from replog.sqlite.rows import fetch
from replog.types import Entry

needs_heap_limit = pytest.mark.skipif(not heap_functions(), reason="this Python hides SQLite's functions")


class AnySQL(SQLiteStateMachine):
    schema = "CREATE TABLE t (v)"

    def execute(self, db, entry):
        return self.read(db, entry.payload)

    def read(self, db, request):
        return b"%d" % len(db.execute(request.decode()))


@pytest.mark.parametrize(("free", "shares"), [(8e9, (4e9, 2e9)), (-1, (32 << 20,) * 2), (math.inf, (math.inf,) * 2)])
def test_concurrent_requests_share_the_free_memory(free, shares):
    memory = SpareMemory(lambda: free)
    for _ in range(2):
        with memory.share() as first, memory.share() as second:
            assert (first, second) == shares


@needs_heap_limit
@pytest.mark.parametrize("sql", [b"SELECT length(hex(zeroblob(5e7)))", b"SELECT zeroblob(1e6) FROM t, t, t"])
def test_memory_limits_a_query_but_never_a_command(sql, tmp_path):
    with closing(AnySQL()) as machine:
        machine._replog_free_memory = lambda: 0
        machine.open(str(tmp_path))
        machine.set_cluster_version(8)
        machine.apply(Entry(1, 1, 0, b"INSERT INTO t VALUES (1), (2), (3), (4)", 0))
        with pytest.raises(MemoryError, match="more than the node can spare"):
            machine.query(sql)
        assert int(machine.apply(Entry(2, 1, 0, sql, 0))) > 0
        assert machine.query(b"SELECT * FROM t") == b"4"


@pytest.mark.parametrize("value", ["zeroblob(1e6)", "char(128512) || hex(zeroblob(125000))"])
def test_large_rows_after_small_ones_are_noticed_in_time(value):
    sql = f"WITH n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n) SELECT i, iif(i > 600, {value}, 0) FROM n"
    with closing(sqlite3.connect(":memory:")) as db:
        cursor = db.execute(sql)
        with pytest.raises(MemoryError):
            fetch(cursor, math.inf, 32e6)
        assert cursor.fetchone()[0] < 640


@needs_heap_limit
def test_the_applications_own_heap_limit_is_restored():
    with closing(sqlite3.connect(":memory:")) as own:
        own.execute(f"PRAGMA soft_heap_limit = {10**12}")
        with HEAP.limited(1e9), HEAP.limited(2e9):
            assert 2e9 < own.execute("PRAGMA hard_heap_limit").fetchone()[0] < 3e9
        limits = [own.execute(f"PRAGMA {kind}_heap_limit").fetchone()[0] for kind in ("soft", "hard")]
        own.execute("PRAGMA soft_heap_limit = 0")
    assert limits == [10**12, 0]
