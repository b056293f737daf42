"""The DB-API driver, against a real node."""

import datetime
import enum
import random
import sqlite3
import threading
import time
import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from replog.errors import CommandFailed, OutcomeUnknown
from replog.kv import KeyValueStore
from replog.security.identity import ClientRole
from replog.sqlite import RefusedSQL, dbapi, protocol
from replog.sqlite.dbapi import SerializationError
from replog.sqlite.dbapi.channel import statement_of
from replog.sqlite.protocol import SQLStep, Status, StepKind
from replog.sqlite.service import (
    commands,
    jobs,
    lock,
    machine,
    read_jobs,
    reads,
    speculation,
    spools,
)
from replog.statemachine.digests import finish
from tests.integration.sql.conftest import column, sql_node
from tests.support.certificates import Authority

INSERT = "INSERT INTO t (v) VALUES (?)"
COUNT = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {}) "
LARGE = COUNT.format(300) + "SELECT i, zeroblob(10000), (SELECT count(*) FROM t) FROM n"


@pytest.fixture
def no_lock(monkeypatch):
    """Writers overtake each other, as they can in a failover."""
    monkeypatch.setattr(lock.WriteLock, "acquire", lambda *_, **__: True)


def service(node):
    return node._inner.state_machine


def outcome(connection, sql, parameters):
    try:
        cursor = connection.execute(sql, parameters)
    except sqlite3.Error as error:
        return type(error), str(error), connection.in_transaction
    rows = cursor.fetchall()
    rowid = cursor.lastrowid if sql.startswith("INSERT") else None
    return rows, cursor.description, cursor.rowcount, rowid, connection.in_transaction


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
def test_random_statements_behave_as_in_sqlite3(seed, node, auto, connect, no_lock):
    rng, other = random.Random(seed), connect(isolation_level=None)
    choices = [
        *["INSERT INTO t (v) VALUES (:n)", "SELECT * FROM t ORDER BY id", "SAVEPOINT a", 'savepoint "B";'] * 2,
        *["UPDATE t SET v = v + 1 WHERE id = :n RETURNING v AS new", "DELETE FROM t WHERE v < :n / 3", "SELEC"],
        *["BEGIN", "RELEASE a", "/* c */ RELEASE SAVEPOINT b", "ROLLBACK TO a", "ROLLBACK TO SAVEPOINT [b]"],
        *["CREATE TABLE u (x)", "DROP TABLE u", "SELECT count(*) FROM u", "-- nothing", "SELECT 1; SELECT 2"],
    ]
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as local:
        local.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, v UNIQUE)")
        committed = []
        for _ in range(200):
            sql = rng.choice(choices + ["COMMIT", "COMMIT", "ROLLBACK"] * local.in_transaction)
            parameters = {"n": rng.randrange(12)}
            assert outcome(auto, sql, parameters) == outcome(local, sql, parameters), sql
            committed = committed if local.in_transaction else column(local)
            match rng.randrange(12):
                case 0:
                    other.execute("INSERT INTO other VALUES (1)")
                case 1:
                    node.take_snapshot()
                case 2 | 3:
                    assert column(other) == committed


async def test_habits_of_sqlite3_programs_work(auto, connect):
    """Calls on an event loop, and BEGIN after a read."""
    with connect() as db:
        column(db)
        db.execute("BEGIN IMMEDIATE")
        db.execute(INSERT, [1])
        with pytest.raises(sqlite3.OperationalError, match="within a transaction"):
            db.execute("BEGIN")
    assert column(auto) == [1]


def test_values_and_rows(auto):
    values = [None, -(2**63), 1.5, float("inf"), "é\0'", b"\0\xff"]
    assert auto.execute("SELECT ?, ?, ?, ?, ?, ?", values).fetchone() == tuple(values)
    adapted = [True, enum.StrEnum("E", "a").a, bytearray(b"x"), datetime.date(2020, 1, 2)]
    assert auto.execute("SELECT ?, ?, ?, ?", adapted).fetchmany(5) == [(1, "a", b"x", "2020-01-02")]
    with pytest.raises(sqlite3.ProgrammingError, match="'list' is not supported"):
        auto.execute("SELECT ?", [[]])
    with pytest.raises(OverflowError):
        auto.execute("SELECT ?", [2**63])
    with pytest.raises(sqlite3.DataError, match="too large"):
        auto.execute(INSERT, [bytes(9 << 20)])
    auto.row_factory = sqlite3.Row
    assert dict(auto.execute('SELECT 1 AS "a""b"').fetchone()) == {'a"b': 1}
    auto.close()
    with pytest.raises(sqlite3.ProgrammingError, match="closed"):
        auto.execute("SELECT 1")


def test_a_commit_stores_the_time_and_random_values_that_the_transaction_saw(auto, connect):
    auto.execute("CREATE TABLE d (a DEFAULT CURRENT_TIMESTAMP, b DEFAULT (random()), c DEFAULT (julianday('now')))")
    with connect() as db:
        seen = [db.execute("INSERT INTO d DEFAULT VALUES RETURNING *").fetchone() for _ in range(2)]
    assert auto.execute("SELECT * FROM d").fetchall() == seen
    assert seen[0][1] != seen[1][1]


def test_write_skew_is_a_conflict_that_fails_the_whole_transaction(auto, connect):
    first, second = connect(), connect()
    assert column(first) == column(second) == []
    with first:
        first.execute(INSERT, [1])
    for call in (lambda: second.execute(INSERT, [2]), lambda: second.execute("SELECT 1"), second.commit):
        with pytest.raises(SerializationError):
            call()
    second.rollback()
    assert column(second) == [1]


def test_an_overtaken_commit_fails_if_a_result_has_changed(auto, connect, no_lock):
    db = connect()
    assert db.execute(INSERT, ["mine"]).lastrowid == 1
    auto.execute(INSERT, ["theirs"])
    with pytest.raises(SerializationError):
        db.commit()
    assert column(auto) == ["theirs"]


def test_writers_wait_for_a_transaction_until_it_is_abandoned(auto, connect, monkeypatch):
    monkeypatch.setattr(lock, "IDLE_SECONDS_MAX", 1000)
    monkeypatch.setattr(jobs, "_HOLD_SECONDS", 0.01)
    connect().execute(INSERT, ["abandoned"]).connection._channel.renewal.stop()
    for level in (None, "DEFERRED"):
        impatient = connect(isolation_level=level)
        impatient._channel.deadline = lambda: time.monotonic() + 0.05
        with pytest.raises(sqlite3.OperationalError, match="database is locked"):
            impatient.execute(INSERT, [1])
    assert column(auto) == []
    monkeypatch.setattr(lock, "IDLE_SECONDS_MAX", 0.05)
    auto.execute(INSERT, [2])
    assert column(auto) == [2]


@pytest.mark.long
def test_immediate_transactions_and_single_writes_take_turns(auto, connect, monkeypatch):
    monkeypatch.setattr(lock, "IDLE_SECONDS_MAX", 1000)
    monkeypatch.setattr(lock, "_SHARED_SECONDS_MAX", 1000)
    auto.execute(INSERT, [0])

    def count(db):
        for _ in range(15):
            with db:
                db.execute(f"UPDATE t SET v = {column(db)[0] if db.isolation_level else 'v'} + 1")

    with ThreadPoolExecutor(6) as pool:
        list(pool.map(count, [connect(isolation_level=level) for level in ["IMMEDIATE", None] * 3]))
    assert column(auto) == [90]


@pytest.mark.long
def test_reads_digests_and_new_writers_do_not_make_a_long_transaction_quadratic(node, auto, connect, monkeypatch):
    monkeypatch.setattr(speculation, "CHEAP_SECONDS", -1)
    monkeypatch.setattr(lock, "IDLE_SECONDS_MAX", 1000)
    runs, run = [], commands.run
    monkeypatch.setattr(commands, "run", lambda db, statement: runs.append(1) or run(db, statement))
    with connect() as db:
        for number in range(50):
            db.execute(INSERT, [number])
            assert column(auto) == []
            auto._channel._propose(protocol.Hello())
            finish(service(node)._replog_digest(number))
    assert 100 <= len(runs) < 400


@pytest.mark.long
@pytest.mark.parametrize("level", [None, "DEFERRED"])
def test_a_write_in_many_parts_is_atomic(level, auto, connect):
    rows = [[b"%d" % number + bytes(300_000)] for number in range(8)]
    with connect(isolation_level=level) as db:
        with pytest.raises(sqlite3.IntegrityError) as caught:
            db.executemany(INSERT, [*rows, rows[0]])
        assert caught.value.sqlite_errorname == "SQLITE_CONSTRAINT_UNIQUE"
        assert db.executemany(INSERT, iter(rows)).rowcount == 8
        assert db.executemany(INSERT, []).rowcount == 0
    assert column(auto) == [value for (value,) in rows]
    assert column(auto, "SELECT count(*) FROM _replog_sql_parts") == [0]


@pytest.mark.long
def test_a_transaction_may_outgrow_the_cache_and_the_threshold_for_checkpoints(auto, connect):
    with connect() as db:
        for _ in range(100):
            db.execute("INSERT INTO other VALUES (?)", [bytes(1 << 20)])
    assert column(auto, "SELECT count(*) FROM other") == [100]


@pytest.mark.parametrize("quick_seconds", [0, 100])
@pytest.mark.parametrize("level", [None, "IMMEDIATE"])
def test_a_large_result_comes_in_pages_from_one_state(level, quick_seconds, node, auto, connect, monkeypatch):
    monkeypatch.setattr(read_jobs, "QUICK_SECONDS", quick_seconds)
    db = connect(isolation_level=level)
    db.execute(INSERT, [1])
    cursor = db.execute(LARGE)
    db.execute(LARGE).close()
    db.execute(INSERT, [2])
    assert service(node)._dispatcher.results.spools.idle(0)
    assert [(number, count) for number, _, count in cursor] == [(number, 1) for number in range(1, 301)]
    assert not service(node)._dispatcher.results.spools.idle(0)


def test_a_lost_result_never_seems_complete(auto, monkeypatch):
    monkeypatch.setattr(spools, "_SPOOLS_MAX", 1)
    first = auto.execute(LARGE)
    auto.execute(INSERT, [1])
    second = auto.execute(LARGE)
    for message in ("run the query again", "closed cursor"):
        with pytest.raises(sqlite3.Error, match=message):
            first.fetchall()
    assert len(second.fetchall()) == 300


def test_results_do_not_fill_the_disk(auto, monkeypatch):
    monkeypatch.setattr(spools, "free_bytes", lambda _: 4 << 20)
    with pytest.raises(sqlite3.OperationalError, match="free space"):
        auto.execute(LARGE).fetchall()


def test_commands_do_not_wait_for_an_endless_read(auto, connect, monkeypatch):
    started, running, run = threading.Event(), [], reads.SlowRead.run
    monkeypatch.setattr(reads.SlowRead, "run", lambda self: running.append(self) or started.set() or run(self))
    with ThreadPoolExecutor() as pool:
        endless = pool.submit(column, connect(), COUNT.format(-1) + "SELECT count(*) FROM n")
        started.wait()
        auto.execute(INSERT, [1])
        assert column(auto) == [1]
        assert not endless.done()
        running[0].cancel("the test is over")
        assert "the test is over" in str(endless.exception())


def test_costly_functions_of_long_values_leave_the_thread_of_commands(auto, monkeypatch):
    monkeypatch.setattr(read_jobs, "QUICK_SECONDS", 100)
    moved, run = [], reads.SlowRead.run
    monkeypatch.setattr(reads.SlowRead, "run", lambda self: moved.append(1) or run(self))
    auto.execute(INSERT, ["x" * 50_000])
    assert (column(auto, "SELECT id FROM t NOT INDEXED"), moved) == ([1], [])
    for value in ("v", "randomblob(50000)", "hex(zeroblob(25000))", "printf('%50000d', 1)", ":v"):
        assert auto.execute(f"SELECT length({value}) FROM t WHERE trim(id)", {"v": "x" * 50_000}).fetchone() == (
            50_000,
        )
    assert len(moved) == 5
    auto.execute("CREATE VIEW padded AS SELECT printf('%50000d', 1) AS v")
    moved.clear()  # the driver has read the schema
    assert (column(auto, "SELECT length(v) FROM padded"), moved) == ([50_000], [1])


def test_an_endless_write_fails_alone(auto, connect, monkeypatch):
    monkeypatch.setattr(speculation.Budget, "must_stop", property(lambda self: self.is_limited and self.steps > 1e6))
    monkeypatch.setattr(speculation.Budget, "is_kept", property(lambda self: not self.must_stop))
    monkeypatch.setattr(speculation.Budget, "is_exceeded", lambda self, _: self.is_exact)
    with connect() as db:
        db.execute(INSERT, [1])
        with pytest.raises(sqlite3.OperationalError, match="endless recursion"):
            db.execute(COUNT.format(-1) + "INSERT INTO other SELECT count(*) FROM n")
        db.execute(INSERT, [2])
    assert column(auto) == [1, 2]


def test_foreign_keys_hold_at_a_commit_and_drop_table_never_cascades(auto, connect):
    auto.execute("CREATE TABLE child (t REFERENCES t ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED)")
    with pytest.raises(sqlite3.IntegrityError), connect() as db:
        db.execute("INSERT INTO child VALUES (1)")
    auto.executescript("BEGIN; INSERT INTO child VALUES (1); INSERT INTO t VALUES (1, 1); COMMIT")
    with pytest.raises(sqlite3.IntegrityError):
        auto.execute("DROP TABLE t")
    auto.executescript("""
        PRAGMA foreign_keys = OFF; BEGIN; CREATE TABLE new (id INTEGER PRIMARY KEY); INSERT INTO new SELECT id FROM t;
        DROP TABLE t; ALTER TABLE new RENAME TO t; PRAGMA foreign_key_check; COMMIT""")
    auto.executescript("DELETE FROM t; INSERT INTO t VALUES (1)")
    assert column(auto, "SELECT * FROM child") == [1]
    auto.executescript("PRAGMA foreign_keys = ON; PRAGMA journal_mode = WAL; DELETE FROM t")
    assert column(auto, "SELECT * FROM child") == []


def test_unsupported_sql_is_refused(node, auto, connect):
    for sql in ("VACUUM", "ATTACH ':memory:' AS m", "CREATE TEMP TABLE x (y)", "DELETE FROM '_Replog_sql_version'"):
        for db in (auto, connect()):
            with pytest.raises(RefusedSQL), db:
                db.execute(sql)
    with pytest.raises(CommandFailed, match="format 1"):
        node.propose(b"SELECT 1")


def test_a_commit_without_a_response_is_not_an_error_to_retry(auto, monkeypatch):
    def propose(*_, **__):
        raise OutcomeUnknown("timed out")

    monkeypatch.setattr(auto._channel.client, "propose", propose)
    with pytest.raises(dbapi.CommitUnknown) as caught:
        auto.execute(INSERT, [1])
    assert not isinstance(caught.value, sqlite3.OperationalError)


def test_an_embedded_node_keeps_only_commits_across_a_restart(tmp_path):
    with sql_node(tmp_path / "n1") as node:
        db = dbapi.connect(node)
        db.executescript("CREATE TABLE t (id, v); INSERT INTO t VALUES (1, 'kept')")
        db.execute(INSERT, ["open"])
    with pytest.raises(sqlite3.OperationalError):
        column(db)
    with sql_node(tmp_path / "n1") as node, closing(dbapi.connect(node)) as db:
        assert column(db) == ["kept"]
        assert len(db.execute(LARGE).fetchall()) == 300


def test_another_state_machine_is_reported(tmp_path):
    with sql_node(tmp_path / "n1", KeyValueStore) as node:
        for target in (node.bound_address, node):
            with pytest.raises(sqlite3.InterfaceError, match="replog up sql"):
                dbapi.connect(target, tls="")


def test_a_reader_can_neither_write_nor_take_the_lock(tmp_path):
    authority = Authority(tmp_path)
    with sql_node(tmp_path / "n1", certificates=str(Path(authority.node("n1").certificate).parent)) as node:
        writer, reader = (
            dbapi.connect(node.bound_address, isolation_level=None, tls=authority.client("ann", role))
            for role in (ClientRole.WRITER, ClientRole.READER)
        )
        writer.execute("CREATE TABLE t (id, v)")
        for script in ("DROP TABLE t", "BEGIN IMMEDIATE", "BEGIN; DROP TABLE t"):
            with pytest.raises(sqlite3.OperationalError, match="reader"):
                reader.executescript(script)
        assert column(reader) == []
        channel, steps = reader._channel, [SQLStep(StepKind.WRITE, statement_of("DROP TABLE t", [[]]))]
        assert "a write in a query" in channel.query(protocol.Read(100, steps)).error
        channel._secret = writer._channel._name  # which is in the log
        for query in (protocol.Speculate(101, steps, None), protocol.Share(102)):
            assert channel._query(query, "stale", 30).status is Status.UNKNOWN_WRITER
        assert not service(node)._dispatcher.writers.lock.is_contended
        writer.close()
        reader.close()


@pytest.mark.parametrize("level", [None, "DEFERRED"])
def test_a_recursion_over_large_values_has_the_same_limit_in_a_transaction(level, auto, connect):
    sql = """WITH RECURSIVE n(i, v) AS (SELECT 1, length(?) UNION ALL SELECT i + 1, v FROM n LIMIT ?)
        INSERT INTO t (v) SELECT max(i) FROM n"""
    with connect(isolation_level=level) as db:
        db.execute(INSERT, [1])
        db.execute(sql, [bytes(140_000), 8000])  # over half of the limit, so it needs an exact count
        with pytest.raises(sqlite3.OperationalError, match=r"^the recursion is too long.*split the statement$"):
            db.execute(sql, [bytes(140_000), -1])
    assert column(auto) == [1, 8000]


def test_a_repeated_commit_does_not_report_lost_writes_as_committed(auto, connect):
    auto.execute("CREATE TABLE child (t REFERENCES t DEFERRABLE INITIALLY DEFERRED)")
    db = connect()
    db.execute("INSERT INTO child VALUES (1)")
    for call in (db.commit, db.commit, lambda: db.execute(INSERT, [1])):
        with pytest.raises(sqlite3.IntegrityError):
            call()
    db.rollback()
    with pytest.raises(sqlite3.IntegrityError), db:
        db.execute("INSERT INTO child VALUES (1)")
    assert column(db) == []


@pytest.mark.parametrize("name", ["$a(')", "@€::b(')", ":a(/*)", '#a(")'])
def test_a_quote_in_the_name_of_a_parameter_does_not_hide_a_write_in_a_read(name, auto, monkeypatch):
    monkeypatch.setattr(read_jobs, "QUICK_SECONDS", 100)
    auto.executescript("CREATE TABLE tree_node (v); INSERT INTO tree_node VALUES (1)")
    with pytest.raises(RefusedSQL):
        auto.execute(f"WITH x AS (SELECT {name}) DELETE FROM tree_node -- '\"", {name[1:]: 1})
    assert column(auto, "SELECT * FROM tree_node") == [1]


def test_long_statements_do_not_pile_up_in_caches(tmp_path):
    with closing(machine.SQLService()) as replica:
        replica.open(str(tmp_path))
        replica.set_cluster_version(8)
        statements = [statement_of(f"SELECT {number} WHERE '{'x' * 2**20}'", [[]]) for number in range(12)]
        command = protocol.pack(bytes(16), protocol.RunStatements(statements))
        tracemalloc.start()
        try:
            assert replica.apply_batch(1, 1, 0, [command]) == [protocol.encode(protocol.SQLReply(columns=("11",)))]
            assert tracemalloc.get_traced_memory()[0] < 8 << 20
        finally:
            tracemalloc.stop()


@pytest.mark.parametrize("module", ["fts5", "rtree"])
def test_a_virtual_table_can_be_dropped_after_the_schema_was_reloaded(module, auto):
    """A rollback reloads it on the leader alone."""
    auto.executescript(f"CREATE VIRTUAL TABLE x USING {module} (a, b, c); BEGIN; CREATE TABLE y (a); ROLLBACK")
    auto.execute("DROP TABLE x")
    assert column(auto, "SELECT name FROM sqlite_master WHERE name LIKE 'x%'") == []


@pytest.mark.parametrize("on_leader", ["", "BEGIN; CREATE TABLE y (a); ROLLBACK"])
def test_the_columns_of_a_full_text_index_do_not_depend_on_when_a_node_opened_it(on_leader, auto):
    auto.execute("CREATE VIRTUAL TABLE f USING fts4 (content=other)")
    auto.executescript(f"DROP TABLE other; CREATE TABLE other (v, added); {on_leader}")
    assert auto.execute("INSERT INTO f (docid, added) VALUES (1, 1)").rowcount == 1


@pytest.mark.parametrize(
    ("steps", "warns"),
    [
        ("SAVEPOINT a; INSERT INTO t (v) VALUES (1); RELEASE a", True),
        ("SAVEPOINT a; INSERT INTO t (v) VALUES (1); RELEASE a; COMMIT; INSERT INTO t (v) VALUES (2)", False),
        ("SAVEPOINT a; INSERT INTO t (v) VALUES (1); ROLLBACK TO a; RELEASE a", False),
        ("INSERT INTO t (v) VALUES (1); SAVEPOINT a; RELEASE a", False),
    ],
)
def test_a_rollback_warns_if_sqlite3_would_have_committed_at_a_release(steps, warns, auto, connect, caplog):
    db, local = connect(isolation_level="READ COMMITTED"), sqlite3.connect(":memory:")
    local.execute("CREATE TABLE t (v)")
    for each in (db, local):
        for sql in steps.split("; "):
            if sql == "COMMIT":
                each.commit()  # the statement would fail in sqlite3, which has committed already
            else:
                each.execute(sql)
        each.rollback()
    assert (column(auto) != column(local, "SELECT v FROM t")) == warns == ("call commit()" in caplog.text)
    local.close()


def test_threads_that_share_a_connection_get_their_own_results(auto, connect):
    with connect() as db, ThreadPoolExecutor(4) as pool:
        numbers = [*pool.map(lambda value: db.execute(INSERT, [value]).lastrowid, range(12))]
    assert numbers == column(auto, "SELECT id FROM t ORDER BY v")
