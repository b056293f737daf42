"""The node ends a runaway read: for a driver that cannot, on request, and when it stops."""

import sqlite3
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial

import pytest

from replog.node.code_version import identify_code
from replog.server.config_file import load
from replog.server.process import configured_machine
from replog.sqlite import SQLService, dbapi
from replog.sqlite.service import read_limits
from tests.integration.sql.conftest import ENDLESS, column, sql_node, states, wait_until

pytestmark = pytest.mark.long
LOCKS = pytest.mark.parametrize("has_lock", [True, False], ids=["under the lock", "alone"])


@LOCKS
def test_a_driver_without_timeouts_keeps_its_limits(has_lock, auto, connect, monkeypatch):
    monkeypatch.setattr(SQLService, "query_seconds_max", 0.1)
    monkeypatch.setattr(read_limits, "_OLD_DRIVER_SECONDS_MAX", 0.1)
    old, new = connect(), connect()
    old._open().renewal.describe_caller = str

    for db, seconds, cause in ((old, None, "ran longer than 0.1 s"), (new, 1, "exceeded statement_timeout")):
        with db:
            if has_lock:
                db.execute("INSERT INTO other VALUES (1)")
            db.statement_timeout = seconds
            with pytest.raises(sqlite3.OperationalError, match=cause):
                db.execute(ENDLESS)

    assert column(auto, "SELECT v FROM other") == [1, 1] * has_lock


@LOCKS
def test_the_nodes_setting_ends_a_read_and_keeps_its_transaction(has_lock, tmp_path):
    settings = {
        "NODE_ID": "n1",
        "DATA_DIR": str(tmp_path),
        "INSECURE": "1",
        "APP": "sql",
        "SQL_READ_SECONDS_MAX": "0.5",
    }
    process = load(None, {f"REPLOG_{name}": value for name, value in settings.items()}).process
    with sql_node(tmp_path / "n1", partial(configured_machine, process)) as node, closing(dbapi.connect(node)) as db:
        db.executescript("CREATE TABLE t (id INTEGER PRIMARY KEY, v)")
        with db:
            if has_lock:
                db.execute("INSERT INTO t (v) VALUES (1)")
            with pytest.raises(sqlite3.OperationalError, match="sql_read_seconds_max"):
                db.execute(ENDLESS)

        node.state_machine._dispatcher._worker._read_seconds_max = 0
        assert column(db) == [1] * has_lock


@pytest.mark.parametrize("sql", [ENDLESS, f"INSERT INTO other {ENDLESS}"], ids=["read", "write"])
def test_a_runaway_statement_under_the_lock_does_not_hold_up_a_stop(sql, node, auto, connect):
    db, service = connect(timeout=5), node.state_machine
    db.execute("INSERT INTO other VALUES (1)")
    with ThreadPoolExecutor() as threads:
        threads.submit(db.execute, sql)
        wait_until(
            lambda: (job := service._dispatcher.speculator.running) and time.monotonic() - job.running_since > 0.2
        )
        try:
            threads.submit(node.stop).result(30)
        finally:
            service._replog_interrupt()
            db.interrupt()


def test_the_time_between_fetches_does_not_count(node, auto):
    node.state_machine._dispatcher._worker._read_seconds_max = 1000
    rows = auto.execute(ENDLESS.replace("count(*)", "zeroblob(10000)"))
    wait_until(lambda: states(node) == ["paused"])
    (job,) = [each for each in node.state_machine._dispatcher._jobs.by_query.copy().values() if each.is_streaming]

    assert not job.is_overdue(time.monotonic() + 2000)
    rows.close()


def test_nodes_with_different_limits_have_the_same_code():
    assert identify_code(SQLService(read_seconds_max=5), "") == identify_code(SQLService(), "")
