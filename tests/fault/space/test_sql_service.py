"""The SQL service on three small filesystems."""

import sqlite3
import time
from contextlib import closing

import pytest

from replog import DiskFull
from replog.sqlite import dbapi
from tests.fault.space import test_limits
from tests.integration.sql.conftest import column

pytestmark, small_disks = test_limits.pytestmark, test_limits.small_disks
INSERT = "INSERT INTO t VALUES (?)"


def is_accepted(db, sql, *parameters):
    try:
        db.execute(sql, parameters)
    except (sqlite3.OperationalError, dbapi.CommitUnknown) as error:  # the latter after a handover
        if isinstance(error, sqlite3.OperationalError) and not isinstance(error.__cause__, DiskFull):
            raise
        time.sleep(0.1)
        return False
    return True


@pytest.fixture
async def cluster(make_cluster, small_disks):
    small_disks(cluster := make_cluster(process={"app": "sql"}))
    cluster.start_all()
    await cluster.wait_serving()
    await cluster.disconnect()
    return cluster


async def test_no_write_leaves_the_disks_full(cluster):
    with closing(dbapi.connect(cluster.addresses, tls="", isolation_level=None)) as db:

        def until_accepted(sql, *parameters):
            assert any(is_accepted(db, sql, *parameters) for _ in range(400))

        db.executescript("CREATE TABLE t (v); INSERT INTO t VALUES (1), (2), (3), (4), (5)")
        for size in (160_000, 1_000_000):  # within SQLite's cache, and beyond the disk
            with pytest.raises(sqlite3.OperationalError, match="disk is full"):
                db.execute("INSERT INTO t SELECT zeroblob(?) FROM t, t, t", [size])
            until_accepted("UPDATE t SET v = 0 WHERE v = 1")

        with closing(dbapi.connect(cluster.addresses, tls="")) as abandoned:
            abandoned.execute("INSERT INTO t VALUES (zeroblob(9e6))")
            abandoned._channel.renewal.stop()  # as if its process had died
            until_accepted("UPDATE t SET v = 0 WHERE v = 2")
        assert column(db, "SELECT v FROM t") == [0, 0, 3, 4, 5]

        written = 0
        while any(is_accepted(db, INSERT, bytes(100_000)) for _ in range(12)):
            written += 1
        assert column(db, "SELECT count(*) FROM t")[0] >= 5 + written > 15
        until_accepted("DELETE FROM t WHERE rowid IN (SELECT rowid FROM t WHERE rowid % 8)")
        for _ in range(written // 5):
            until_accepted(INSERT, bytes(100_000))
    assert all(map(cluster.is_running, cluster.nodes))
