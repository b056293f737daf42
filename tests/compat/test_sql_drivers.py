"""The drivers of earlier releases know nothing of the leader's dry runs."""

import subprocess
import sys

import pytest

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
@pytest.mark.parametrize("commit", RELEASES[RELEASES.index("0d841e17") :], ids=release_id)
def test_an_old_driver_gets_results_and_refusals(commit, tmp_path, monkeypatch):
    monkeypatch.setattr("replog.system.memory.MemoryMeter.allowed_bytes", lambda _: 0)
    with sql_node(tmp_path / "n1") as node:
        command = [sys.executable, "-c", PROGRAM, node.bound_address]
        output = subprocess.check_output(command, cwd=extract(commit, tmp_path / "old"), text=True, timeout=120)
    assert output == "1 2\nout of memory\n[(8,)]\n"
