"""Drivers and servers of the latest release work with today's."""

import subprocess
import sys

import pytest

from tests import ROOT
from tests.compat.releases import RELEASES, extract, release_id
from tests.integration.sql.conftest import sql_node

PROGRAM = """
import os, sys
from replog.sqlite import dbapi

assert dbapi.__file__.startswith(os.getcwd())
db = dbapi.connect(sys.argv[1], tls="", isolation_level=None)
db.execute("CREATE TABLE t (size, v AS (hex(zeroblob(size))) STORED)")
print(db.execute("INSERT INTO t VALUES (3)").lastrowid, db.execute("INSERT INTO t SELECT 4 FROM t").lastrowid)
try:
    db.execute("INSERT INTO t VALUES (5e7)")
except dbapi.OperationalError as error:
    print(str(error)[:13])
db.execute("DELETE FROM t WHERE size = 3")
print(db.execute("SELECT length(v) FROM t").fetchall())
"""


@pytest.mark.long
@pytest.mark.parametrize("commit", RELEASES[-1:], ids=release_id)
def test_an_old_driver_gets_results_and_refusals(commit, tmp_path, monkeypatch):
    monkeypatch.setattr("replog.system.memory.MemoryMeter.allowed_bytes", lambda _: 0)
    with sql_node(tmp_path / "n1") as node:
        command = [sys.executable, "-c", PROGRAM, node.bound_address]
        output = subprocess.check_output(command, cwd=extract(commit, tmp_path / "old"), text=True, timeout=120)
    assert output == "1 2\nout of memory\n[(8,)]\n"


SERVER = """
import os, sys
from replog import ClusterConfig, NodeConfig
from replog.blocking import Node
from replog.sqlite import SQLService, dbapi

assert dbapi.__file__.startswith(os.getcwd())
cluster = ClusterConfig(cluster_id="sql", initial_members={"n1": "127.0.0.1:1"}, tick_ms=10)
options = {"bind_address": "127.0.0.1:0", "segment_bytes_max": 16 << 20, "preallocate": False}
if "insecure" in NodeConfig.__dataclass_fields__:
    options["insecure"] = True
with Node(cluster, NodeConfig(node_id="n1", data_dir=sys.argv[1], **options), SQLService()) as node:
    print(node.bound_address, flush=True)
    sys.stdin.read()
"""


READER = """
import sys
from replog.sqlite import dbapi

db, other = (dbapi.connect(sys.argv[1], tls="") for _ in range(2))
db.executescript("CREATE TABLE t (v); CREATE TABLE u (v)")
numbers = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ?) SELECT "
rows = db.execute(numbers + "i, zeroblob(100000) FROM n", [150])
other.executescript("INSERT INTO u VALUES (1)")
with db:
    db.execute("INSERT INTO t VALUES (?)", [sum(row[0] for row in rows)])
db.set_progress_handler(lambda: True, 1)
try:
    db.execute(numbers + "count(*) FROM n", [-1])
except dbapi.OperationalError as error:
    print(error, other.execute("SELECT v FROM t").fetchall())
"""


@pytest.mark.long
@pytest.mark.parametrize("is_server_old", [False, True])
def test_large_and_interrupted_reads_work_across_releases(is_server_old, tmp_path):
    assert output_across_releases(READER, is_server_old, tmp_path) == "interrupted [(11325,)]\n"


CANCELLER = """
import sys, time
from replog.sqlite import dbapi

db = dbapi.connect(sys.argv[1], tls="")
db.executescript("CREATE TABLE t (v)")
for sql in ("INSERT INTO t VALUES ('kept')", "SAVEPOINT inner", "INSERT INTO t VALUES ('undone')"):
    db.execute(sql)
while db._channel.renewal._in_flight is None:
    time.sleep(0.05)
db.set_progress_handler(lambda: True, 1)
try:
    db.execute("WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n")
except dbapi.OperationalError as error:
    print(error)
db.set_progress_handler(None, 0)
for sql in ("ROLLBACK TO inner", "COMMIT", "DELETE FROM t", "ROLLBACK"):
    db.execute(sql)
print(db.execute("SELECT v FROM t").fetchall())
"""


@pytest.mark.long
@pytest.mark.parametrize("is_server_old", [False, True])
def test_transactions_work_across_releases(is_server_old, tmp_path):
    assert output_across_releases(CANCELLER, is_server_old, tmp_path) == "interrupted\n[('kept',)]\n"


IMPATIENT = """
import sys
from replog.sqlite import dbapi

db = dbapi.connect(sys.argv[1], tls="", isolation_level=None, statement_timeout=100)
db.executescript("CREATE TABLE t (v); INSERT INTO t VALUES (1), (2), (3)")
print(db.executemany("UPDATE t SET v = -v WHERE rowid = ?", [[1], [2]]).rowcount)
for limit in (-1, 0):
    cursor = db.execute("DELETE FROM t WHERE v < ? RETURNING v", [limit])
    print(cursor.fetchall(), cursor.rowcount)
"""


@pytest.mark.long
@pytest.mark.parametrize("is_server_old", [False, True])
def test_writes_with_a_timeout_work_across_releases(is_server_old, tmp_path):
    assert output_across_releases(IMPATIENT, is_server_old, tmp_path) == "2\n[(-2,)] 1\n[(-1,)] 1\n"


def output_across_releases(program, is_server_old, tmp_path):
    old = extract(RELEASES[-1], tmp_path / "old")
    of_server, of_client = (old, ROOT) if is_server_old else (ROOT, old)
    command, pipe = [sys.executable, "-c", SERVER, tmp_path / "n1"], subprocess.PIPE
    with subprocess.Popen(command, cwd=of_server, stdin=pipe, stdout=pipe, text=True) as server:
        command = [sys.executable, "-c", program, server.stdout.readline().strip()]
        return subprocess.check_output(command, cwd=of_client, text=True, timeout=120)
