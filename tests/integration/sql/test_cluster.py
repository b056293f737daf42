"""The SQL service on several nodes."""

import sqlite3
import time
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from replog import ClusterConfig, NodeConfig
from replog.blocking import Node
from replog.restore import plan_restore, restore_node
from replog.security.identity import ClientRole
from replog.server.local_files import free_ports
from replog.sqlite import SQLService, dbapi
from replog.transport.transport import PeerTransport
from tests.integration.sql.conftest import column, sql_node
from tests.support.certificates import Authority
from tests.support.founding import stop_waiting

SHORT_LOG = {"snapshots_retained": 1, "trailing_entries": 0, "segment_bytes_max": 4096}
SLOW = "SELECT printf('%s', v) FROM t"
"""It runs on a separate connection, after a checkpoint."""


@pytest.mark.long
def test_a_new_cluster_works_without_a_member_which_later_installs_a_snapshot(tmp_path, monkeypatch):
    members = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(free_ports(3), 1)}
    first, second, late = (
        sql_node(tmp_path / name, members=members, bind_address=address, **SHORT_LOG)
        for name, address in members.items()
    )
    restored, restore = [], SQLService.restore
    monkeypatch.setattr(SQLService, "restore", lambda self, source: restored.append(restore(self, source)))
    with first, second, ExitStack() as stack:
        for node in (first, second):
            stop_waiting(node._inner)
        db = stack.enter_context(closing(dbapi.connect([members["n1"], members["n2"]], tls="")))
        db.executescript("CREATE TABLE t (v); INSERT INTO t VALUES ('committed')")
        db.executescript(f"DELETE FROM t WHERE v = {'1' * 5000};" * 3)  # fills segments of the log
        assert column(db, SLOW) == ["committed"]
        db.execute("INSERT INTO t VALUES ('open')")
        first.take_snapshot()
        second.take_snapshot()
        with late, closing(dbapi.connect(late, isolation_level=None)) as local:
            assert column(local, SLOW) == ["committed"]
            assert restored
            db.commit()
            assert column(local, SLOW) == ["committed", "open"]


@pytest.mark.long
@pytest.mark.parametrize("conflicts", [False, True])
def test_a_partitioned_leader_serves_no_stale_read_and_loses_no_update(conflicts, tmp_path, monkeypatch):
    members = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(free_ports(3), 1)}
    isolated, send = set(), PeerTransport.send

    def send_within_partition(self, messages):
        send(self, [each for each in messages if isolated.isdisjoint([each.target, self.identity.node_id])])

    monkeypatch.setattr(PeerTransport, "send", send_within_partition)
    with ExitStack() as stack:
        nodes = {
            name: stack.enter_context(sql_node(tmp_path / name, members=members, bind_address=address))
            for name, address in members.items()
        }
        dbapi.connect(nodes["n1"]).executescript("CREATE TABLE t (id, v); INSERT INTO t VALUES (1, 0), (2, 0)")
        while not (leaders := [name for name, node in nodes.items() if node.is_leader]):
            time.sleep(0.01)
        writer, reader = dbapi.connect(nodes[leaders[0]]), dbapi.connect(nodes[leaders[0]], isolation_level=None)
        assert column(writer, "UPDATE t SET v = v + 1 WHERE id = 1 RETURNING v") == [1]

        isolated.add(leaders[0])
        with dbapi.connect(nodes[min(nodes.keys() - isolated)]) as majority:
            majority.execute("UPDATE t SET v = v + 10 WHERE id = ?", [1 if conflicts else 2])
        reader._channel.timeout = 0.3
        for sql in ("SELECT v FROM t", SLOW, "BEGIN IMMEDIATE"):
            with pytest.raises(sqlite3.OperationalError):
                reader.execute(sql)
        isolated.clear()

        with pytest.raises(dbapi.SerializationError) if conflicts else ExitStack():
            writer.commit()
        for node in nodes.values():
            assert column(dbapi.connect(node)) == ([10, 0] if conflicts else [1, 10])


@pytest.mark.long
def test_files_that_a_restore_has_outdated_are_discarded_without_a_report_of_corruption(tmp_path):
    cluster = ClusterConfig(initial_members={"n1": "127.0.0.1:1"}, tick_ms=10)
    config = NodeConfig(
        node_id="n1", data_dir=str(tmp_path / "n1"), bind_address="127.0.0.1:0", preallocate=False, insecure=True
    )
    with Node(cluster, config, SQLService()) as node, closing(dbapi.connect(node)) as db:
        db.executescript("CREATE TABLE t (v); INSERT INTO t VALUES ('kept')")
        node.create_backup(tmp_path / "sql.rbk")
        db.executescript("INSERT INTO t VALUES ('undone')")
    restore_node(plan_restore(tmp_path / "sql.rbk"), cluster, config, force=True)

    def start():
        with Node(cluster, config, SQLService()) as node, closing(dbapi.connect(node)) as db:
            assert column(db, SLOW) == ["kept"]
            return [each.kind for each in node.status().repairs]

    assert start() == []
    (tmp_path / "n1/state_machine.invalid").touch()  # as after corruption
    assert start() == ["state_rebuilt"]


@pytest.mark.long
def test_a_transaction_cannot_commit_on_rows_that_a_restore_has_undone(tmp_path):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    cluster = ClusterConfig(initial_members={"n1": address}, tick_ms=10)
    config = NodeConfig(
        node_id="n1", data_dir=str(tmp_path / "n1"), bind_address=address, preallocate=False, insecure=True
    )
    with ExitStack() as stack:
        with Node(cluster, config, SQLService()) as node:
            db = stack.enter_context(closing(dbapi.connect(address)))
            db.executescript("CREATE TABLE t (v); INSERT INTO t VALUES (1)")
            node.create_backup(tmp_path / "sql.rbk")
            db.executescript("UPDATE t SET v = 2; BEGIN")
            db.execute("UPDATE t SET v = ? + 1", column(db, "SELECT v FROM t"))
        restore_node(plan_restore(tmp_path / "sql.rbk"), cluster, config, force=True)

        with Node(cluster, config, SQLService()):
            with pytest.raises(sqlite3.OperationalError):
                db.commit()
            db.rollback()
            assert column(db, "SELECT v FROM t") == [1]


@pytest.mark.long
def test_a_restore_to_a_point_has_whole_transactions_and_none_that_was_open(tmp_path):
    ca, backup = Authority(tmp_path), tmp_path / "sql.rbk"
    with (
        sql_node(tmp_path / "n1", certificates=str(Path(ca.node("n1").certificate).parent)) as node,
        closing(dbapi.connect(node.bound_address, tls=ca.client("ann", ClientRole.WRITER))) as db,
    ):
        db.executescript(
            "CREATE TABLE t (id, v DEFAULT (random() || CURRENT_TIMESTAMP)); INSERT INTO t (id) VALUES (1)"
        )
        before = column(db)
        db.executemany("INSERT INTO t (id) VALUES (length(?))", [[bytes(700_000)]] * 3)  # in three entries
        node.take_snapshot()
        db.commit()
        after, (version,) = column(db), column(db, "SELECT * FROM _replog_sql_version")
        db.executescript("DELETE FROM t; BEGIN; INSERT INTO t VALUES (0, 'open')")
        node.create_backup(backup)

    commit = int(version.partition("-")[0])
    for index, values in ((commit - 1, before), (commit, after), (None, [])):
        cluster = ClusterConfig(cluster_id="new", initial_members={"n1": "127.0.0.1:1"}, tick_ms=10)
        config = NodeConfig(
            node_id="n1",
            data_dir=str(tmp_path / f"at-{index}"),
            bind_address="127.0.0.1:0",
            preallocate=False,
            insecure=True,
        )
        restore_node(plan_restore(backup, to_index=index), cluster, config)
        with Node(cluster, config, SQLService()) as node:
            with dbapi.connect(node) as db:
                db.execute("INSERT INTO t VALUES (0, 'new')")
            assert column(db, SLOW) == [*values, "new"]
