"""A transaction ends only in a way that its program sees, and an ended one never commits."""

import sqlite3
from contextlib import closing

import pytest

from replog.cluster_version import VERSION_15
from replog.sqlite import dbapi, protocol
from replog.sqlite.dbapi import renewal
from tests.integration.sql.conftest import AMPLE_SECONDS, ENDLESS, column, sql_node, states, wait_until

pytestmark = pytest.mark.long
INSERT = "INSERT INTO t (v) VALUES (?)"


def holder_of_lock(node):
    (holder,) = [each.id for each in node.state_machine._dispatcher.activities() if each.holds_lock]
    return holder


@pytest.mark.parametrize("sql", [ENDLESS, f"INSERT INTO t (v) {ENDLESS}"], ids=["read", "write"])
@pytest.mark.parametrize("cause", ["timeout", "handler"])
def test_a_cancelled_statement_keeps_the_lock_and_the_savepoints(sql, cause, node, auto, connect):
    with connect() as db:
        db.execute(INSERT, ["kept"])
        db.execute("SAVEPOINT inner")
        db.execute(INSERT, ["undone"])
        holder = holder_of_lock(node)
        if cause == "timeout":
            db.statement_timeout = 0.3
        else:
            db.set_progress_handler(lambda: True, 1)
        with pytest.raises(sqlite3.OperationalError, match="interrupted"):
            db.execute(sql)
        db.set_progress_handler(None, 0)
        wait_until(lambda: "running" not in states(node))
        assert holder_of_lock(node) == holder
        db.execute("ROLLBACK TO inner")
    assert column(auto) == ["kept"]


def test_leaving_a_savepoint_does_not_time_out(auto, connect):
    with connect() as db:
        db.execute(INSERT, ["kept"])
        db.execute("SAVEPOINT inner")
        db.execute(INSERT, ["undone"])
        db.statement_timeout = 1e-9
        db.execute("ROLLBACK TO inner")
        db.execute("RELEASE inner")
    assert column(auto) == ["kept"]


@pytest.mark.parametrize("next_call", ["COMMIT", "SELECT 1"])
def test_a_node_that_has_not_seen_a_kill_still_refuses_the_transaction(next_call, tmp_path, monkeypatch):
    monkeypatch.setattr(renewal, "_INTERVAL_SECONDS", AMPLE_SECONDS)  # the client is suspended
    with sql_node(tmp_path / "n1") as node:
        wait_until(lambda: node.status().cluster_version >= VERSION_15)
        db = dbapi.connect(address := node.bound_address, tls="")
        db.executescript("CREATE TABLE t (id INTEGER PRIMARY KEY, v)")
        db.execute(INSERT, ["killed"])
        node.propose(protocol.kill_command(holder_of_lock(node)))
    with sql_node(tmp_path / "n1", bind_address=address), closing(db):
        for sql in (next_call, "COMMIT"):
            with pytest.raises(sqlite3.OperationalError, match="operator"):
                db.execute(sql)
        db.rollback()
        with db:
            db.execute(INSERT, ["later"])
        assert column(db) == ["later"]


def test_an_idle_client_learns_of_a_kill_and_leaves_the_lock_to_others(node, auto, connect):
    db = connect()
    db.execute(INSERT, ["killed"])
    node.propose(protocol.kill_command(holder_of_lock(node)))
    node.state_machine._dispatcher.writers.lock.killed.clear()  # as on a new leader
    wait_until(lambda: db._transaction.has_failed)
    auto.execute(INSERT, ["other"])
    with pytest.raises(sqlite3.OperationalError, match="operator"):
        db.commit()


def test_a_node_stops_directly_after_a_cancellation(tmp_path, monkeypatch):
    monkeypatch.setattr(
        "replog.sqlite.service.speculator.Speculator.supervise", lambda *_, **__: None
    )  # no tick comes in between
    with (
        sql_node(tmp_path / "n1") as node,
        closing(dbapi.connect(node.bound_address, tls="", isolation_level="IMMEDIATE")) as db,
    ):
        db.set_progress_handler(lambda: node.state_machine._dispatcher.speculator.running, 1)
        with pytest.raises(sqlite3.OperationalError, match="interrupted"):
            db.execute(ENDLESS)
