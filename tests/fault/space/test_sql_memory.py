"""No SQL takes a node's process beyond its memory limit."""

import re
import sqlite3
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from replog.sqlite import dbapi
from replog.sqlite.memory import heap_functions
from tests.integration.sql.conftest import column

pytestmark = [
    pytest.mark.fault,
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != "linux" or not heap_functions(), reason="needs the limits of Linux and SQLite"),
]
LIMIT_BYTES = 400 << 20


def repeated(value, count=120):
    return ", ".join([value] * count)


READS = {
    "stored values": f"SELECT {repeated('v')} FROM t",
    "computed values": f"SELECT {repeated('zeroblob(5e6)')}",
    "a parameter": f"SELECT {repeated(':large')}",
    "arguments": f"SELECT length(max({repeated('hex(v)')})) FROM t",
    "aggregates": f"SELECT {'+'.join(f'length(max(v || {n}))' for n in range(120))} FROM t",
    "compilation": "SELECT a + a AS a FROM (" * 3
    + f"SELECT max({repeated('a', 80)}) AS a FROM (" * 3
    + "SELECT rowid AS a FROM t))))))",
}
WRITES = {
    "a large value": "INSERT INTO t VALUES (hex(zeroblob(3e8)))",
    "a default": "INSERT INTO padded DEFAULT VALUES",
    "a stored value": f"UPDATE t SET v = {'hex(' * 7}v{')' * 7} WHERE rowid = 1",
    "random bytes": "INSERT INTO t VALUES (randomblob(6e8))",
    "returned rows": f"INSERT INTO t VALUES {repeated('(1)')} RETURNING zeroblob(5e6)",
}


@pytest.fixture
async def cluster(make_cluster):
    cluster = make_cluster(process={"app": "sql"}, node={"memory_limit_bytes": LIMIT_BYTES})
    cluster.start_all()
    await cluster.wait_serving()
    await cluster.disconnect()
    return cluster


def peak_bytes(process):
    return int(re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{process.pid}/status").read_text())[1]) << 10


async def test_reads_that_fit_alone_also_succeed_together(cluster):
    def read(_):
        with closing(dbapi.connect(cluster.addresses, tls="", timeout=120)) as db:
            return column(db, f"SELECT length(max({repeated('hex(zeroblob(5e6 + random() % 1))', 4)}))")

    with ThreadPoolExecutor(4) as pool:
        assert [*pool.map(read, range(4))] == [[10**7]] * 4


@pytest.mark.parametrize("level", [None, "IMMEDIATE"])
async def test_a_statement_that_needs_too_much_memory_fails_alone(cluster, level):
    with closing(dbapi.connect(cluster.addresses, tls="", isolation_level=level, timeout=120)) as db:
        db.executescript("CREATE TABLE t (v); CREATE TABLE done (name); INSERT INTO t VALUES (zeroblob(5e6))")
        db.executescript("CREATE TABLE padded (v DEFAULT (hex(zeroblob(3e8))))")
        for name, sql in (READS | WRITES).items():
            with db:
                db.execute("INSERT INTO done VALUES (?)", [name])
                with pytest.raises(sqlite3.OperationalError, match="out of memory"):
                    db.execute(sql, {"large": bytes(5_000_000)} if ":large" in sql else ())
            assert max(peak_bytes(cluster.process(node)) for node in cluster.nodes) < LIMIT_BYTES, name
        assert column(db, "SELECT name FROM done") == [*READS, *WRITES]
        assert column(db, "SELECT v FROM t") == [bytes(5_000_000)]
