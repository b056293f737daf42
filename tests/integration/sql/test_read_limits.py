"""The node ends a read that never returns.

It does so for a driver that has no timeout, after `sql_read_seconds_max`, and when it stops. A read
takes another path inside a transaction that has written, which holds the cluster's write lock, so
the limits are tested on both paths.
"""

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
from tests.integration.sql.conftest import ENDLESS, column, sql_node, states, wait_until

pytestmark = pytest.mark.long
with_and_without_lock = pytest.mark.parametrize("has_lock", [True, False], ids=["under the lock", "alone"])


def set_read_limit(node, seconds):
    """Change `sql_read_seconds_max` of a running node. 0 removes the limit."""
    node.state_machine._dispatcher._worker._read_seconds_max = seconds


def read_endlessly(connection, has_lock, cause):
    """Commit a transaction whose read fails with `cause`. With `has_lock`, it first inserts 1."""
    with connection:
        if has_lock:
            connection.execute("INSERT INTO other VALUES (1)")
        with pytest.raises(sqlite3.OperationalError, match=cause):
            connection.execute(ENDLESS)


@with_and_without_lock
def test_the_nodes_setting_ends_a_read_and_keeps_its_transaction(has_lock, tmp_path):
    environment = {
        "REPLOG_NODE_ID": "n1",
        "REPLOG_DATA_DIR": str(tmp_path),
        "REPLOG_INSECURE": "1",
        "REPLOG_APP": "sql",
        "REPLOG_SQL_READ_SECONDS_MAX": "0.5",
    }
    make_machine = partial(configured_machine, load(None, environment).process)
    with sql_node(tmp_path / "n1", make_machine) as node, closing(dbapi.connect(node)) as db:
        db.executescript("CREATE TABLE other (v)")

        read_endlessly(db, has_lock, "sql_read_seconds_max")

        set_read_limit(node, 0)  # on a busy machine, the next read could exceed the limit too
        assert column(db, "SELECT v FROM other") == ([1] if has_lock else [])


@pytest.mark.parametrize("sql", [ENDLESS, f"INSERT INTO other {ENDLESS}"], ids=["read", "write"])
def test_a_runaway_statement_under_the_lock_does_not_hold_up_a_stop(sql, node, auto, connect):
    db, service = connect(timeout=5), node.state_machine

    def has_been_running_for_a_while():
        job = service._dispatcher.speculator.running
        return job and time.monotonic() - job.running_since > 0.2

    db.execute("INSERT INTO other VALUES (1)")  # takes the lock
    with ThreadPoolExecutor() as threads:
        threads.submit(db.execute, sql)
        wait_until(has_been_running_for_a_while)
        try:
            threads.submit(node.stop).result(timeout=30)
        finally:  # after a failure, the pool would wait for the statement for ever
            service._replog_interrupt()
            db.interrupt()


def test_the_time_between_fetches_does_not_count(node, auto):
    """An application may take hours over a large result. Only the node's own work is limited."""
    limit_seconds = 1000
    set_read_limit(node, limit_seconds)
    endless_rows = auto.execute(ENDLESS.replace("count(*)", "zeroblob(10000)"))
    wait_until(lambda: states(node) == ["paused"])  # the node waits for the next fetch
    jobs = node.state_machine._dispatcher._jobs.by_query.copy()  # the node's thread changes the original
    (read,) = [each for each in jobs.values() if each.is_streaming]

    assert not read.is_overdue(now=time.monotonic() + 2 * limit_seconds)
    endless_rows.close()


def test_nodes_with_different_limits_have_the_same_code():
    """The limit changes no state, so an operator can change it on one node at a time."""
    assert identify_code(SQLService(read_seconds_max=5), "") == identify_code(SQLService(), "")
