import math
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

from replog.sqlite import SQLiteStateMachine
from replog.sqlite.memory import HEAP, SpareMemory, heap_functions
from replog.sqlite.rows import fetch
from replog.types import Entry

needs_heap_limit = pytest.mark.skipif(not heap_functions(), reason="this Python hides SQLite's functions")


class Meter:
    def __init__(self, allowed=math.inf, available=math.inf):
        self.allowed_bytes, self.available_bytes = lambda: allowed, lambda: available


class AnySQL(SQLiteStateMachine):
    schema = "CREATE TABLE t (v)"

    def execute(self, db, entry):
        return self.read(db, entry.payload)

    def read(self, db, request):
        return b"%d" % len(db.execute(request.decode()))


@pytest.mark.parametrize(("free", "shares"), [(8e9, (4e9, 2e9)), (-1, (32 << 20,) * 2), (math.inf, (math.inf,) * 2)])
def test_concurrent_requests_share_the_free_memory(free, shares):
    memory = SpareMemory(Meter(allowed=free))
    for _ in range(2):
        with memory.share() as first, memory.share() as second:
            assert (first.size_bytes, second.size_bytes) == shares


@needs_heap_limit
def test_a_query_gets_no_memory_that_the_kernel_does_not_have(tmp_path):
    with closing(AnySQL()) as machine:
        machine._replog_meter = Meter(available=40e6)
        machine.open(str(tmp_path))
        assert machine.query(b"SELECT length(hex(zeroblob(2e6)))") == b"1"
        with pytest.raises(MemoryError, match="more than the node can spare"):
            machine.query(b"SELECT length(hex(zeroblob(15e6)))")


@pytest.mark.parametrize(
    "query",
    [
        "SELECT substr(v, 1, 6), v FROM t ORDER BY rowid % 7",
        "SELECT group_concat(substr(v, 1, 6)), v FROM t GROUP BY rowid % 7",
        "SELECT row_number() OVER (ORDER BY rowid % 7), v FROM t",
    ],
)
def test_nodes_with_different_caches_order_ties_alike(query, tmp_path):
    fill = "WITH n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT 8000) INSERT INTO t"
    script, found = [f"{fill} SELECT i || hex(zeroblob(500)) FROM n", f"CREATE TABLE sorted AS {query}"], set()
    for available in (0, math.inf):
        with closing(AnySQL()) as machine:
            machine._replog_meter = Meter(available=available)
            (directory := tmp_path / str(available)).mkdir()
            machine.open(str(directory))
            assert machine.apply_batch(1, 1, 0, [*map(str.encode, script)]) == [b"0", b"0"]
            found.add(machine._replog_digest_rows())
    assert len(found) == 1


@needs_heap_limit
@pytest.mark.parametrize("sql", [b"SELECT length(hex(zeroblob(5e7)))", b"SELECT zeroblob(1e6) FROM t, t, t"])
def test_memory_limits_a_query_but_never_a_command(sql, tmp_path):
    with closing(AnySQL()) as machine:
        machine._replog_meter = Meter(allowed=0)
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


ENCODE_AT_THE_LIMIT = """
from replog.sqlite.service.spools import Spools
from replog.system.memory import limit_growth

rows, outcomes = [(bytes(700_000),)] * 5, set()
for spare in range(0, 8_000_000, 250_000):
    try:
        with limit_growth(spare):
            outcomes.add(len(Spools().collect(rows).rows))
    except MemoryError:
        outcomes.add(0)
assert outcomes == {0, 2}, outcomes
"""


@pytest.mark.skipif(sys.platform != "linux", reason="needs a memory limit")
def test_a_page_that_cannot_be_encoded_does_not_crash_its_process():
    subprocess.run([sys.executable, "-c", ENCODE_AT_THE_LIMIT], check=True, timeout=60)


MEASURE_AFTER_A_STATEMENT = """
from replog.sqlite.memory import SpareMemory
from replog.system.memory import MemoryMeter, resident_bytes

meter, limit = MemoryMeter(0, reads_cgroups=False), resident_bytes() + 120e6
meter.available_bytes = lambda: limit - resident_bytes()
values = [b"v" * 100_000 for _ in range(500)]
del values[:-1]  # the last one keeps the heap from shrinking
with SpareMemory(meter).share() as share:
    assert share.heap_bytes(writes=True) > 80e6, share
"""


@pytest.mark.skipif(sys.platform != "linux", reason="needs the size of a process")
def test_memory_that_an_earlier_statement_has_freed_is_available():
    subprocess.run([sys.executable, "-c", MEASURE_AFTER_A_STATEMENT], check=True, timeout=60)
