"""A transaction keeps the write lock when the leader changes."""

import gc
import threading
import time
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

from replog.blocking import ReplogClient
from replog.client import ReplogClient as AsyncClient
from replog.errors import Unavailable
from replog.server.local_files import free_ports
from replog.sqlite import dbapi, protocol
from replog.sqlite.dbapi import idle as idle_module
from replog.sqlite.dbapi import renewal, results
from replog.sqlite.dbapi.channel import statement_of
from replog.sqlite.service import dispatcher, handover, snapshots
from tests.integration.sql.conftest import AMPLE_SECONDS, column, sql_node, wait_until

INSERT = "INSERT INTO t (v) VALUES (?)"


class Cluster:
    def __init__(self, stack, directory):
        self.members = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(free_ports(3), 1)}
        self.stack, self.directory, self.nodes = stack, directory, {}
        for name in self.members:
            self.start(name)
        self.connect(isolation_level=None).executescript(
            "CREATE TABLE t (id INTEGER PRIMARY KEY, v); INSERT INTO t (v) VALUES ('first')"
        )

    def start(self, name):
        # With shorter ticks a busy machine has further elections, of which no idle client learns.
        node = sql_node(self.directory / name, members=self.members, tick_ms=100, bind_address=self.members[name])
        self.nodes[name] = self.stack.enter_context(node)

    def connect(self, *, isolation_level="READ COMMITTED"):
        addresses = [*self.members.values()]
        return self.stack.enter_context(closing(dbapi.connect(addresses, tls="", isolation_level=isolation_level)))

    def leader(self, other_than=None):
        while not (leaders := [name for name, node in self.nodes.items() if name != other_than and node.is_leader]):
            time.sleep(0.01)
        return leaders[0]

    def stop_leader(self):
        for node in self.nodes.values():
            node.read_barrier()
        self.nodes.pop(self.leader()).stop()


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    monkeypatch.setattr(handover, "RESUME_SECONDS", AMPLE_SECONDS)
    for module in (handover, protocol):
        monkeypatch.setattr(module, "CANDIDATE_SECONDS", AMPLE_SECONDS)
    with ExitStack() as stack:
        yield Cluster(stack, tmp_path)


def begin_rival(cluster, db, monkeypatch):
    """Insert a row in another thread. Returns once that has ended, or has been held back twice."""
    has_tried, request, refusals = threading.Event(), db._channel._request, []

    def counted(*arguments):
        reply = request(*arguments)
        refusals.extend([reply] * (reply.status in (protocol.Status.RUNNING, protocol.Status.LOCKED)))
        if len(refusals) > 1:
            has_tried.set()
        return reply

    def write():
        with db:
            db.execute(INSERT, ["rival"])

    monkeypatch.setattr(db._channel, "_request", counted)
    future = cluster.stack.enter_context(ThreadPoolExecutor(1)).submit(write)
    future.add_done_callback(lambda _: has_tried.set())
    has_tried.wait()
    return future


@pytest.mark.long
@pytest.mark.parametrize(
    ("level", "further"),
    [("READ COMMITTED", []), ("READ COMMITTED", ["next"]), (None, []), (None, ["x" * 600_000] * 2)],
)
def test_an_interrupted_transaction_resumes_before_other_writes(level, further, cluster, monkeypatch):
    old, new = cluster.connect(), cluster.connect(isolation_level=level)
    assert old.execute(INSERT, ["old"]).lastrowid == 2
    cluster.stop_leader()
    rival = begin_rival(cluster, new, monkeypatch)
    for value in further:
        old.execute(INSERT, [value])
    old.commit()
    rival.result()
    assert column(new) == ["first", "old", *further, "rival"]


@pytest.mark.long
def test_a_holder_of_the_lock_that_has_only_read_resumes_before_other_writes(cluster, monkeypatch):
    monkeypatch.setattr(renewal, "_INTERVAL_SECONDS", AMPLE_SECONDS)
    old = cluster.connect()
    old.execute("BEGIN IMMEDIATE")
    assert column(old) == ["first"]
    old._transaction._after = None  # as after a read of another connection, which ends the speculation
    cluster.stop_leader()
    subject = cluster.nodes[cluster.leader()]._inner.state_machine._dispatcher.writers.handover
    claims, admits = [], subject.admits
    monkeypatch.setattr(subject, "admits", lambda name, resumes: claims.append(resumes) or admits(name, resumes=True))
    assert column(old) == ["first"]
    assert claims[0]


@pytest.mark.long
def test_a_client_that_an_election_has_left_at_a_follower_takes_the_lock_of_the_leader(cluster):
    stray = cluster.connect()
    stray.executescript("BEGIN IMMEDIATE; ROLLBACK")
    follower = min(cluster.members.keys() - {cluster.leader()})
    for _ in range(2):  # a first handshake names the leader, but none does so during an election
        stray._channel.client._inner._attempts._tracker.current = cluster.members[follower]
        column(stray)
    assert stray.execute(INSERT, ["stray"]).lastrowid == 2
    leader = cluster.nodes[cluster.leader()]._inner.state_machine
    assert leader._dispatcher.writers.lock.is_held_by(stray._channel._name)
    stray.commit()


@pytest.mark.long
def test_a_rollback_ends_the_wait_of_the_new_leader(cluster, monkeypatch):
    old, new = cluster.connect(), cluster.connect()
    old.execute(INSERT, ["old"])
    cluster.stop_leader()
    rival = begin_rival(cluster, new, monkeypatch)
    monkeypatch.setattr("replog.sqlite.dbapi.channel._CLEANUP_SECONDS", AMPLE_SECONDS)
    old.rollback()
    rival.result()
    assert column(new) == ["first", "rival"]


@pytest.mark.long
def test_idle_and_closed_connections_do_not_delay_the_writes_after_a_failover(cluster):
    idle, closed = cluster.connect(), cluster.connect()
    with ReplogClient([*cluster.members.values()], tls="") as other_process:
        remote = dbapi.connect(other_process)
        for db in (idle, closed, remote) * 5:
            with db:
                db.execute(INSERT, ["before"])
        closed.close()
        cluster.stop_leader()
        service = cluster.nodes[cluster.leader()]._inner.state_machine
        deadline = time.monotonic() + 60
        while service._dispatcher.writers.handover.is_waiting:
            assert time.monotonic() < deadline
            time.sleep(0.01)
        assert cluster.connect(isolation_level=None).execute(INSERT, ["after"]).lastrowid == 17


@pytest.mark.long
def test_the_report_of_idle_connections_leaves_the_lock_with_an_open_transaction(cluster, monkeypatch):
    monkeypatch.setattr(renewal, "_INTERVAL_SECONDS", AMPLE_SECONDS)
    idle, old, new = cluster.connect(), cluster.connect(), cluster.connect()
    for db in (idle, old) * 5:
        with db:
            db.execute("UPDATE t SET v = v WHERE id = 1")
    assert old.execute(INSERT, ["old"]).lastrowid == 2
    cluster.stop_leader()
    subject = cluster.nodes[cluster.leader()]._inner.state_machine._dispatcher.writers.handover
    deadline = time.monotonic() + 60
    while idle._channel._name not in subject._without_lock:
        assert time.monotonic() < deadline
        time.sleep(0.01)
    rival = begin_rival(cluster, new, monkeypatch)
    old.commit()
    rival.result()
    assert column(new) == ["first", "old", "rival"]


@pytest.mark.long
def test_a_planned_stop_lets_readers_finish_while_the_next_leader_writes(cluster, monkeypatch):
    monkeypatch.setattr("replog.node.attachment.lifecycle.DRAIN_SECONDS_MAX", 10 * AMPLE_SECONDS)
    monkeypatch.setattr(snapshots, "_CHECKPOINT_SECONDS_MAX", AMPLE_SECONDS)
    writer, report, old = (
        cluster.connect(isolation_level=None),
        cluster.connect(isolation_level="SERIALIZABLE"),
        cluster.leader(),
    )
    writer.executemany(INSERT, [["row"]] * 149)
    rows = cluster.connect().execute("SELECT id, zeroblob(100000) FROM t")
    assert len(column(report)) == 150
    with ThreadPoolExecutor(1) as pool, closing(rows), closing(report):
        stop = pool.submit(cluster.nodes.pop(old).stop)
        cluster.leader()
        writer.execute("DELETE FROM t")
        assert column(writer) == []
        assert len(rows.fetchall()) == len(column(report)) == 150
        assert not stop.done()


@pytest.mark.long
def test_a_slow_cursor_outlasts_a_planned_stop_although_other_rows_change(cluster, monkeypatch):
    monkeypatch.setattr("replog.node.attachment.lifecycle.DRAIN_SECONDS_MAX", 10 * AMPLE_SECONDS)
    writer, old = cluster.connect(isolation_level=None), cluster.leader()
    writer.executemany(INSERT, [["row"]] * 149)
    opened, fetch = [], results.RemoteResult.rows
    monkeypatch.setattr(results.RemoteResult, "rows", lambda result, page: opened.append(result) or fetch(result, page))
    rows = cluster.connect().execute("SELECT id, zeroblob(100000) FROM t WHERE id <= 150")
    writer.execute(INSERT, ["later"])
    with ThreadPoolExecutor(1) as pool, ExitStack() as stack:
        stack.callback(monkeypatch.setattr, dispatcher.Dispatcher, "drain", lambda *_: False)
        pool.submit(cluster.nodes.pop(old).stop)
        wait_until(lambda: not opened[0]._is_partial)
    assert [row[0] for row in rows] == [*range(1, 151)]


@pytest.mark.long
@pytest.mark.parametrize("has_lock", [False, True])
def test_a_loop_that_writes_keeps_its_cursor_when_the_leader_fails(has_lock, cluster, monkeypatch):
    monkeypatch.setattr(dispatcher.Dispatcher, "drain", lambda *_: False)
    db, seen = cluster.connect(isolation_level=None), []
    db.executemany(INSERT, [["row"]] * 149)
    db.executescript("CREATE TABLE done (id)" + "; BEGIN IMMEDIATE; UPDATE t SET v = 'row'" * has_lock)
    for key, value, _ in db.execute("SELECT id, v, zeroblob(100000) FROM t WHERE id > 0"):
        seen.append((key, value))
        db.execute("INSERT INTO done VALUES (?)", [key])
        if has_lock:
            db.execute("UPDATE t SET v = 'done' WHERE id IN (?1, ?1 + 50)", [key])
        if key == 30:
            cluster.stop_leader()
    db.commit()
    assert seen[1:] == [(key, "row") for key in range(2, 151)]
    assert column(db, "SELECT id FROM done") == [*range(1, 151)]
    assert column(db, "SELECT count(*) FROM t WHERE v = 'done'") == [150 * has_lock]


A, B = bytes(16), bytes([1] * 16)
SINGLE = protocol.RunStatements([statement_of(INSERT, [[1]])])
COMMIT = protocol.RunStatements(SINGLE.statements, "1-0")


def new_leader_after(*commands):
    role = [1, False]
    subject = handover.Handover(lambda: tuple(role))
    subject.observe_role()
    for connection, command in commands:
        subject.on_applied(protocol.pack(connection, command), 1)
    role[:] = 2, True
    return subject


@pytest.mark.parametrize(
    ("commands", "waits"),
    [
        ([], False),
        ([(A, protocol.Hello())], True),
        ([(A, protocol.Hello()), (A, COMMIT)] * 3, False),
        ([(A, protocol.Hello()), (A, COMMIT), (A, protocol.Hello())], True),
        ([(A, COMMIT)] * 4, True),
        ([(A, protocol.Hello()), (A, SINGLE)], False),
        ([(A, protocol.Hello()), (A, SINGLE)] * 60, True),
        ([(B, COMMIT)] * 4, False),
    ],
)
def test_a_new_leader_waits_only_if_another_connection_may_have_had_the_lock(commands, waits, monkeypatch):
    monkeypatch.setattr(handover, "RESUME_SECONDS", AMPLE_SECONDS)
    assert new_leader_after(*commands).admits(B, resumes=False) is not waits
    assert new_leader_after(*commands).passes(protocol.pack(B, SINGLE)) is not waits
    monkeypatch.setattr(handover, "RESUME_SECONDS", 0)
    assert new_leader_after(*commands).admits(B, resumes=False)


def test_a_restarted_node_expects_a_connection_whose_earlier_commits_it_has_not_counted(monkeypatch):
    monkeypatch.setattr(handover, "RESUME_SECONDS", AMPLE_SECONDS)
    subject = handover.Handover(lambda: (1, False))
    subject.note_gap()
    subject.on_applied(protocol.pack(A, COMMIT), 1)
    subject.role = lambda: (2, True)
    assert not subject.admits(B, resumes=False)


def test_the_repetition_of_an_earlier_commit_does_not_end_the_wait(monkeypatch):
    monkeypatch.setattr(handover, "RESUME_SECONDS", AMPLE_SECONDS)
    subject = new_leader_after((A, protocol.Hello()), (B, COMMIT))
    assert subject.passes(protocol.pack(B, COMMIT))
    assert not subject.admits(B, resumes=False)
    subject.on_applied(protocol.pack(A, COMMIT), 2)
    assert subject.admits(B, resumes=False)


@pytest.mark.long
def test_an_idle_transaction_claims_the_lock_from_the_new_leader(cluster):
    db = cluster.connect()
    db.execute(INSERT, ["idle"])
    cluster.stop_leader()
    deadline = time.monotonic() + 30
    while not cluster.nodes[cluster.leader()]._inner.state_machine._dispatcher.writers.lock.is_held_by(
        db._channel._name
    ):
        assert time.monotonic() < deadline
        time.sleep(0.01)
    db.commit()
    assert column(db) == ["first", "idle"]


def test_the_client_ends_with_its_last_connection_also_while_the_cluster_is_down(tmp_path, monkeypatch):
    monkeypatch.setattr(idle_module, "_TIMEOUT_SECONDS", AMPLE_SECONDS)
    is_reporting, propose = threading.Event(), AsyncClient.propose
    with sql_node(tmp_path / "n1") as node:
        db = dbapi.connect(node.bound_address, tls="", isolation_level=None)
        db.executescript("BEGIN; CREATE TABLE t (v); COMMIT")
        monkeypatch.setattr(AsyncClient, "propose", lambda *args, **kw: is_reporting.set() or propose(*args, **kw))
    client = weakref.ref(db._channel.client)
    assert is_reporting.wait(AMPLE_SECONDS)

    db.close()
    gc.collect()

    assert client() is None


def test_reports_that_keep_failing_end_although_their_commands_succeed(connect, auto, monkeypatch):
    async def refuse(*_, **__):
        raise Unavailable("no queries")

    db = connect()
    with db:
        db.execute(INSERT, [1])
    subject = db._channel.renewal._idle
    monkeypatch.setattr(protocol, "CANDIDATE_SECONDS", 0.6)
    monkeypatch.setattr(AsyncClient, "query", refuse)
    monkeypatch.setattr(subject, "_current_socket", object)  # as if the leader had changed

    deadline = time.monotonic() + 20
    while subject._has_timer:
        assert time.monotonic() < deadline
        time.sleep(0.01)
