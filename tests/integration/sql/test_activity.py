"""Operators see who blocks whom, and end a statement or a transaction."""

import json
import os
import re
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from urllib.request import urlopen

import pytest

from replog.blocking import ReplogClient
from replog.cli.main import run
from replog.errors import PermissionDenied
from replog.security.identity import ClientRole
from replog.sqlite import protocol
from replog.sqlite.service import activity
from tests.integration.sql.conftest import ENDLESS, column, sql_node, states, wait_until
from tests.support.certificates import Authority

INSERT = "INSERT INTO t (v) VALUES (?)"


@pytest.fixture
def sql(node, auto, capsys):
    def call(*arguments, code=0):
        assert run(["sql", "-e", node.bound_address, "--certificates", "", *arguments]) == code
        return capsys.readouterr()[bool(code)]

    return call


def listed(sql):
    return [json.loads(line) for line in sql("--activity", "--json").splitlines()]


@pytest.mark.long
@pytest.mark.parametrize("next_call", ["COMMIT", "SELECT 1"])
def test_an_idle_holder_of_the_lock_is_reported_and_can_be_ended(next_call, sql, node, auto, connect, monkeypatch):
    monkeypatch.setattr(activity, "LONG_LOCK_SECONDS", 0)
    db = connect()
    db.execute(f"{INSERT} -- \x1b[2J", ["secret"])
    with ThreadPoolExecutor() as pool, ExitStack() as stack:
        stack.callback(db.rollback)
        blocked = pool.submit(auto.execute, INSERT, ["waited"])
        wait_until(lambda: states(node) == ["idle", "waiting"])
        holder, waiter = listed(sql)
        assert (holder["holds_lock"], waiter["blocked_by"], waiter["sql"]) == (True, holder["id"], INSERT)
        assert f"process {os.getpid()} " in holder["client"]
        assert not any(text in sql("--activity") for text in ("\x1b", "secret"))
        assert f"--kill {holder['id']}" in node.status().warnings["sql_lock_held"]
        with urlopen(f"http://{node.bound_address}/metrics") as page:
            assert re.search(rb"(?m)^replog_sql_lock_waiters\S* 1", page.read())

        assert "ended the transaction" in sql("--kill", holder["id"])
        blocked.result()
        with pytest.raises(sqlite3.OperationalError, match="operator"):
            db.execute(next_call)
    with db:
        db.execute(INSERT, ["later"])
        assert "may have ended" in sql("--kill", holder["id"], code=1)
    assert (column(auto), node.status().warnings) == (["waited", "later"], {})


@pytest.mark.long
@pytest.mark.parametrize("level", [None, "IMMEDIATE"])
def test_a_running_statement_can_be_ended(level, sql, node, auto, connect):
    db = connect(isolation_level=level)
    with ThreadPoolExecutor() as pool, ExitStack() as stack:
        stack.callback(db.interrupt)
        report = pool.submit(column, db, ENDLESS)
        wait_until(lambda: states(node) == ["running"])
        (row,) = listed(sql)
        assert (row["node"], row["sql"]) == ("n1", ENDLESS)
        sql("--kill", row["id"])
        assert "operator" in str(report.exception())
    auto.execute(INSERT, [1])
    assert "statement_timeout" in sql("--statement-timeout", "0.1", ENDLESS, code=1)


class ResetService:
    """An application's service, which only reserves the command `reset` for admins."""

    refused_for_room = 0
    metrics = service_files = tuple

    def __init__(self, _node):
        self.unary, self.streaming, self.needs, self.requests = {}, {}, {}, {}

    def for_admins(self, commands):
        return "Reset" if b"reset" in commands else ""

    def missing_rights(self, _user, _writes):
        return ""

    def start(self, _audit):
        pass

    async def stop(self):
        pass


def tls_node(directory, authority, services):
    return sql_node(directory, services=services, certificates=str(Path(authority.node("n1").certificate).parent))


@pytest.mark.parametrize("services", [None, ResetService])
def test_only_an_admin_may_end_a_statement(tmp_path, services):
    authority = Authority(tmp_path)
    with tls_node(tmp_path / "n1", authority, services) as node:
        for role in (ClientRole.READER, ClientRole.WRITER, ClientRole.ADMIN):
            with (
                ReplogClient([node.bound_address], tls=authority.client("ann", role)) as client,
                ExitStack() if role is ClientRole.ADMIN else pytest.raises(PermissionDenied, match="Kill"),
            ):
                client.propose(protocol.kill_command("0123456789ab"))


def test_a_service_adds_its_admin_commands_to_those_of_the_state_machine(tmp_path):
    authority = Authority(tmp_path)
    with (
        tls_node(tmp_path / "n1", authority, ResetService) as node,
        ReplogClient([node.bound_address], tls=authority.client("ann", ClientRole.WRITER)) as client,
        pytest.raises(PermissionDenied, match="Kill, Reset: this needs the role admin"),
    ):
        client.propose_many([b"reset", protocol.kill_command("0123456789ab")])
