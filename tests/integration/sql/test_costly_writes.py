"""A write that would stall or fill all nodes ends on the leader, and never reaches the log."""

import itertools
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext
from types import SimpleNamespace

import pytest

from replog.sqlite import protocol, space
from replog.sqlite.dbapi.channel import statement_of
from replog.sqlite.protocol import SQLStep, Status, StepKind
from replog.sqlite.service import (
    commands,
    cost,
    gate,
    inline,
    jobs,
    lock,
    machine,
    speculation,
    writers,
)
from tests.integration.sql.conftest import AMPLE_SECONDS, column

INSERT = "INSERT INTO t (v) VALUES (?)"
TAKES_HOURS = "INSERT INTO t (v) SELECT sum(length(hex(zeroblob(1e6 + a.v + b.v)))) FROM other a, other b"
"""Within the limit of steps."""
INSERT_U = "INSERT INTO u (v) VALUES (1)"
TRIGGER = "(v); CREATE TRIGGER g AFTER INSERT ON u BEGIN {}; END"


@pytest.fixture
def statements_run(auto, monkeypatch):
    """A statement with a dry run appears twice, as the leader is made to discard its rehearsal."""
    monkeypatch.setattr(speculation.Speculation, "keep", lambda self, *_: self.end())
    monkeypatch.setattr(speculation, "_LONG_WRITE_SECONDS", AMPLE_SECONDS)
    statements, run = [], commands.run
    monkeypatch.setattr(commands, "run", lambda db, statement: statements.append(statement) or run(db, statement))
    return statements


@pytest.fixture
def has_started(auto, monkeypatch):
    auto.executemany("INSERT INTO other VALUES (?)", zip(range(3000)))
    started, run = threading.Event(), commands.run
    monkeypatch.setattr(commands, "run", lambda db, statement: started.set() or run(db, statement))
    return started


@pytest.mark.parametrize(
    ("sql", "runs"),
    [
        ("INSERT INTO t (v) VALUES (:large || ' FROM ')", 1),
        ("INSERT INTO t (v) VALUES (randomblob(16)) ON CONFLICT DO UPDATE SET v = 1", 1),
        ("UPDATE t SET v = v + 1 WHERE id IN (1, 2)", 1),
        ("DELETE /* all */\nFROM t", 1),
        ("INSERT INTO t (v) SELECT * from other", 2),
        ("INSERT INTO t (v) VALUES (zeroblob(10000))", 2),
        ("INSERT INTO t (v) VALUES (printf ('%9d', 1))", 2),
        ("UPDATE t SET v = 1", 2),
        ("UPDATE t SET v = :large WHERE id > 0", 2),
        ("DELETE FROM t WHERE v IN other", 2),
        ("CREATE TABLE copy AS SELECT * FROM t", 2),
    ],
)
def test_only_a_costly_write_has_a_dry_run(sql, runs, auto, statements_run):
    auto.execute(sql, {"large": "x" * 20_000} if ":large" in sql else ())
    assert len(statements_run) == runs


@pytest.mark.parametrize(
    ("schema", "sql", "runs"),
    [
        ("(v, id DEFAULT (lower(hex(randomblob(16)))), at DEFAULT CURRENT_TIMESTAMP)", INSERT_U, 1),
        ("(v CHECK (v LIKE '%' AND length(trim(v))), at DEFAULT (strftime('%s', 'now')))", INSERT_U, 1),
        ("(v, t REFERENCES t ON DELETE CASCADE)", "DELETE FROM t WHERE v = 1", 1),
        ('(v, t REFERENCES "t" ON DELETE CASCADE)', "DELETE FROM t WHERE v > 1", 2),
        (TRIGGER.format("INSERT INTO other VALUES (new.v)"), INSERT_U, 1),
        (TRIGGER.format("DELETE FROM other WHERE v = new.v"), INSERT_U + ", (1)" * 40, 2),
        (TRIGGER.format("DELETE FROM t WHERE v > new.v"), INSERT_U, 1),
        ("(v)", "UPDATE u SET v = v || ',' || 2 WHERE v LIKE 'a%'", 1),
        ("(v)", "UPDATE u SET v = json_set(v, '$.a', 1) WHERE json_extract(v, '$.b') = 1", 1),
        ("(v)", "UPDATE u SET v = v || '' || v WHERE rowid = 1", 2),
        ("(v)", 'INSERT INTO u VALUES ("zeroblob"(1e5))', 2),
        ("(v)", f"INSERT INTO u VALUES ({'hex(' * 12}1{')' * 12})", 2),
        ("(v)", "CREATE INDEX i ON u (v)", 2),
        ("(v, w DEFAULT (zeroblob(100000)))", INSERT_U, 2),
        ("(v, w AS (zeroblob(v)))", INSERT_U, 2),
        ("(v); CREATE INDEX i ON u (replace(v, 1, v))", INSERT_U, 2),
        (TRIGGER.format("INSERT INTO other SELECT v FROM t"), INSERT_U, 2),
        ("(v); CREATE VIRTUAL TABLE f USING fts5(v, content=u)", "INSERT INTO f (v) VALUES ('a')", 1),
        ("(v); CREATE VIRTUAL TABLE f USING fts5(v, content=u)", "INSERT INTO f (f) VALUES ('REBUILD')", 2),
    ],
    ids=lambda value: str(value)[:50],
)
def test_the_leader_finds_the_cost_in_the_schema(schema, sql, runs, auto, statements_run):
    auto.executescript(f"CREATE TABLE u {schema}")
    statements_run.clear()
    auto.execute(sql)
    assert len(statements_run) == runs


BLOG = """
    CREATE TABLE users (id INTEGER PRIMARY KEY, name UNIQUE, v);
    CREATE TABLE posts (id INTEGER PRIMARY KEY, user REFERENCES users {}, v);
"""
COMMENTS = "CREATE TABLE comments (post REFERENCES posts ON DELETE CASCADE);"
COUNTS = "CREATE TRIGGER counts AFTER {} ON posts BEGIN UPDATE other SET v = (SELECT count(*) FROM posts); END;"
TOUCHES = "CREATE TRIGGER touches AFTER UPDATE ON users BEGIN UPDATE posts SET v = 1 WHERE {} = new.id; END;"
SCANS = "CREATE TRIGGER scans AFTER UPDATE ON posts BEGIN DELETE FROM other WHERE v = new.v; END;"
DELETE_USER, UPDATE_USER = "DELETE FROM users WHERE id = 1", "UPDATE users SET v = 1 WHERE id = 1"


@pytest.mark.parametrize(
    ("action", "further", "sql", "is_cheap"),
    [
        ("ON DELETE CASCADE", "", DELETE_USER, True),
        ("ON DELETE CASCADE", COMMENTS, DELETE_USER, False),
        ("ON DELETE CASCADE", COMMENTS, "REPLACE INTO users (id) VALUES (1)", False),
        ("ON DELETE CASCADE", COMMENTS, "UPDATE users SET v = 1 WHERE id > 1", True),
        ("ON DELETE CASCADE", COMMENTS, "INSERT INTO users (id) VALUES (1)", True),
        ("ON DELETE CASCADE", COUNTS.format("DELETE"), DELETE_USER, False),
        ("ON DELETE SET NULL", COUNTS.format("UPDATE"), DELETE_USER, False),
        ("ON DELETE SET NULL", COMMENTS, DELETE_USER, True),
        ("", COMMENTS + COUNTS.format("DELETE"), DELETE_USER, True),
        (", reply REFERENCES posts ON DELETE CASCADE", "", "DELETE FROM posts WHERE id = 1", False),
        ("ON UPDATE CASCADE", "", "UPDATE users SET id = id + 1000 WHERE v", False),
        ("(name)", "", 'UPDATE users SET v = 1, "name" = lower(name) WHERE v', False),
        ("(name)", "", "UPDATE users SET name = 1 WHERE id = 1", True),
        ("", TOUCHES.format("user"), UPDATE_USER, True),
        ("", TOUCHES.format("user") + SCANS, UPDATE_USER, False),
        ("", TOUCHES.format("id") + SCANS, UPDATE_USER, True),
    ],
    ids=lambda value: str(value)[:30],
)
def test_a_scan_that_may_repeat_for_each_dependent_row_is_costly(action, further, sql, is_cheap):
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.executescript(f"CREATE TABLE other (v); {BLOG.format(action)} {further}")
        assert cost.allowance(cost.shape_of(sql), connection).covers(0, [b""], lambda: AMPLE) is is_cheap


AMPLE = cost.Resources(10**7, 10**9, 10**9, 10**9)
NOTHING = cost.Resources(10**12, 0, 0, 0)


@pytest.mark.parametrize(
    ("sql", "values", "resources", "runs"),
    [
        ("INSERT INTO u (v) VALUES (?) RETURNING id", ["x" * 5000], NOTHING, 1),
        ("INSERT INTO t (v) VALUES (?), (2)", ["x" * 5000], NOTHING, 1),
        ("UPDATE u SET v = ? WHERE id IN (1, 2) RETURNING id", ["x" * 5000], NOTHING, 1),
        ("UPDATE u SET v = ? WHERE v", [1], AMPLE, 1),
        ("UPDATE u SET v = ? WHERE v", ["x" * 5000], AMPLE, 2),
        ("UPDATE u SET v = ? WHERE v", [1] * 200, AMPLE, 2),
        ("UPDATE u SET v = ? WHERE v", [1], AMPLE._replace(memory_bytes=10**7), 2),
        ("DELETE FROM u WHERE v = ?", [1], AMPLE._replace(temporary_bytes=10**7), 2),
        ("DELETE FROM t WHERE id > ?", [1], AMPLE, 2),
        ("DELETE FROM u WHERE v = ? RETURNING *", [1], AMPLE._replace(memory_bytes=10**8), 2),
        ("UPDATE u SET v = 1 WHERE k = ?", [1], NOTHING, 2),
        ('UPDATE "u" SET v = 1 WHERE "u"."id" = ? AND v IS NULL', [1], NOTHING, 1),
        ("UPDATE u SET v = 1 WHERE id = ? OR v", [1], NOTHING, 2),
        ("DELETE FROM pair WHERE a = ? AND b IN (1, 2)", [1], NOTHING, 1),
        ("DELETE FROM pair WHERE a = ?", [1], NOTHING, 2),
        ("UPDATE u SET v = 1 WHERE k = ? RETURNING id", [1], AMPLE, 1),
        ("UPDATE u SET v = 1 WHERE k = ? RETURNING id", [1], NOTHING, 2),
        ("UPDATE u SET v = 1 WHERE k BETWEEN 0 AND ?", [1], NOTHING, 2),
        ("DELETE FROM u WHERE id = ?", [1], AMPLE, 1),
        ("DELETE FROM u WHERE id = ?", [1], NOTHING, 2),
        ("UPDATE u SET v = ? WHERE k IS NULL", ["x" * 5000], AMPLE, 2),
        ("UPDATE u SET v = 1 WHERE k = ?" + " OR k = 1" * 40, [1], NOTHING, 2),
        (f"UPDATE u SET v = 1 WHERE k IN (?{', abs(1)' * 40})", [1], NOTHING, 2),
        ("DELETE FROM u WHERE v RETURNING ?", ["x" * 5000], AMPLE, 2),
        ("INSERT INTO u (v) VALUES (?)", [1] * 200, NOTHING, 1),
        ("UPDATE u SET v = 1 WHERE id = ?", [1] * 200, AMPLE, 1),
        ("UPDATE u SET v = 1 WHERE id = ?", [1] * 200, NOTHING, 2),
        (f"DELETE FROM u WHERE id IN (?{',1' * 40})", [1], NOTHING, 2),
    ],
)
def test_a_scan_is_cheap_if_the_leader_can_afford_all_rows(
    sql, values, resources, runs, auto, statements_run, monkeypatch
):
    auto.execute("CREATE TABLE u (id INTEGER PRIMARY KEY AUTOINCREMENT, v, t REFERENCES t ON DELETE CASCADE)")
    auto.executescript("ALTER TABLE u ADD k INTEGER REFERENCES u; CREATE INDEX k ON u (k)")
    auto.execute("CREATE TABLE pair (a, b, UNIQUE (a, b))")
    monkeypatch.setattr(gate.WriteGate, "_resources", lambda _: resources)
    statements_run.clear()
    auto.executemany(sql, zip(values))
    assert len(statements_run) == runs


@pytest.fixture
def orders(auto, monkeypatch):
    """A table in a seemingly large database. The machine's load does not affect the estimate."""
    auto.executescript("""
        CREATE TABLE u (id INTEGER PRIMARY KEY, shop, v); CREATE INDEX shop ON u (shop);
        WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 50000)
        INSERT INTO u SELECT i, min(i, 10), 'a' FROM n;
        UPDATE u SET v = hex(zeroblob(20000)) WHERE id = 5
    """)
    monkeypatch.setattr(gate.WriteGate, "_resources", lambda _: cost.Resources(10**8, 10**12, 10**12, 10**12))
    monkeypatch.setattr(inline, "_SLOW_SECONDS", AMPLE_SECONDS)
    monkeypatch.setattr(inline, "_SEARCH_SECONDS_MAX", AMPLE_SECONDS)


SEARCHES = [
    ("UPDATE u SET v = ? WHERE id BETWEEN ? AND ?", ["b", 11, 20], 10, True),
    ("UPDATE u SET v = ? WHERE id BETWEEN ? AND ?", ["b", 11, 5010], 5000, False),
    ('UPDATE OR IGNORE main."u" AS x SET v = ?2, shop = ?1 WHERE (x.shop = ?1); -- one', [3, "b"], 1, True),
    ("UPDATE u SET v = :v || 'where ?' WHERE shop = $shop RETURNING id", {"v": "b", "shop": 3}, 1, True),
    ("UPDATE u SET v = (SELECT ? WHERE 1) WHERE shop = ?", ["b", 10], 49991, False),
    ("DELETE FROM u WHERE shop = 10 AND v = ?", ["none"], 0, False),
    ("DELETE FROM u WHERE id > 49990 AND lower(v) LIKE ?", ["%c%"], 0, True),
    ("DELETE FROM u WHERE id < 10 AND v LIKE ?", ["%c%"], 0, False),
    ("DELETE FROM u WHERE id > 49990 AND v LIKE ?", ["%" + "b" * 1000], 0, False),
    ("DELETE FROM t", [], 0, True),
]


def runs_of(sql, values, rows, db, statements_run):
    """The fewest runs of some tries. The first has to be examined, and the thread may be busy."""
    counts = []
    for _ in range(5):
        statements_run.clear()
        assert db.execute(sql, values).rowcount == rows
        counts.append(len(statements_run))
    return min(counts)


@pytest.mark.long
@pytest.mark.usefixtures("orders")
def test_a_write_with_a_timeout_has_a_dry_run_unless_its_search_is_short(connect, statements_run):
    db = connect(isolation_level=None, statement_timeout=AMPLE_SECONDS)
    assert [runs_of(*each[:3], db, statements_run) == 1 for each in SEARCHES] == [each[3] for each in SEARCHES]


@pytest.mark.long
@pytest.mark.usefixtures("orders")
def test_without_a_timeout_a_search_needs_no_dry_run(auto, statements_run):
    assert {runs_of(*each[:3], auto, statements_run) for each in SEARCHES} == {1}


@pytest.mark.long
@pytest.mark.usefixtures("orders")
def test_a_write_with_a_timeout_commits_although_each_proposal_meets_a_busy_thread(node, connect, monkeypatch):
    db, proposals, screen = connect(isolation_level=None, statement_timeout=AMPLE_SECONDS), [], writers.Writers.screen
    sql, values, rows, _ = SEARCHES[0]
    db.execute(sql, values)

    def while_busy(self, payloads):
        proposals.extend(payloads)
        with node.state_machine._replog_mutex if len(proposals) < 20 else nullcontext():
            return screen(self, payloads)

    monkeypatch.setattr(writers.Writers, "screen", while_busy)
    assert db.execute(sql, values).rowcount == rows
    assert len(proposals) < 10


@pytest.mark.long
@pytest.mark.parametrize("condition", ["rowid > 0", "shop = 1"])
@pytest.mark.parametrize(
    "change", ["DELETE FROM other WHERE v LIKE ? AND", "UPDATE other SET v = v LIKE ? WHERE"], ids=["search", "change"]
)
def test_a_slow_write_ends_at_its_statement_timeout(change, condition, auto, connect):
    auto.executescript("ALTER TABLE other ADD shop DEFAULT 1; CREATE INDEX shop ON other (shop)")
    db, sql = connect(isolation_level=None, statement_timeout=AMPLE_SECONDS), f"{change} {condition}"
    db.execute(sql, ["y"])
    auto.executemany("INSERT INTO other (v) VALUES (?)", [["x" * 4000]] * 1000)
    db.statement_timeout = 0.3
    with pytest.raises(sqlite3.OperationalError, match="statement_timeout"):
        db.execute(sql, [f"%{'x' * 1000}y%"])
    auto.execute(INSERT, [1])
    assert column(auto, "SELECT sum(length(v)) FROM other") == [1000 * 4000]


def test_the_errors_of_an_older_msgspec_do_not_stop_the_leader(auto, monkeypatch):
    class DecodeError(Exception):
        """Before version 0.21 it is no `ValueError`."""

    def decode(_):
        raise DecodeError

    monkeypatch.setattr(gate, "DecodeError", DecodeError)
    monkeypatch.setattr(gate, "_WRITES", SimpleNamespace(decode=decode))
    assert auto._channel._propose(protocol.Hello()).status is Status.LOCKED


def test_an_upload_that_could_not_be_discarded_is_refused(auto, monkeypatch):
    monkeypatch.setattr(gate, "free_bytes_in", lambda _: 2 << 20)
    with pytest.raises(sqlite3.OperationalError, match="temporary directory"):
        auto.executemany("INSERT INTO other VALUES (?)", [[bytes(600_000)]] * 5)
    auto.executemany("INSERT INTO other VALUES (?)", [[bytes(600_000)]] * 3)
    assert column(auto, "SELECT count(*) FROM other UNION ALL SELECT count(*) FROM _replog_sql_parts") == [3, 0]


@pytest.mark.parametrize("is_refused", [True, False], ids=["a full disk", "another command"])
def test_a_deferred_write_that_is_given_up_releases_the_lock(is_refused, tmp_path, monkeypatch):
    monkeypatch.setattr(lock, "IDLE_SECONDS_MAX", 1000)
    write, hello = (
        protocol.pack(bytes(16), each)
        for each in (protocol.RunStatements([statement_of("CREATE TABLE t (v)", [[]])]), protocol.Hello())
    )
    with closing(machine.SQLService()) as service:
        service.open(str(tmp_path))
        service.apply_batch(1, 1, 0, service.screen([write]))
        assert service._dispatcher.writers.lock.is_contended
        assert not service.frees_space(write) if is_refused else service.screen([hello])
        assert not service._dispatcher.writers.lock.is_contended


def test_a_known_shape_is_logged_immediately_until_the_schema_changes(auto, connect, statements_run, monkeypatch):
    for value in (1, 2):
        auto.execute(INSERT, [value])
    with monkeypatch.context() as patch:
        patch.setattr(auto._channel, "query", None)
        auto.execute("INSERT INTO t (v)  VALUES ('it''s')")
    with connect() as db:
        db.execute("CREATE TRIGGER copy AFTER INSERT ON t BEGIN INSERT INTO other SELECT v FROM t; END")
    statements_run.clear()
    assert auto.execute(INSERT + " ", [4]).lastrowid == 4
    assert auto.execute(INSERT, [5]).lastrowid == 5
    assert (len(statements_run), column(auto, "SELECT count(*) FROM other")) == (4, [9])


@pytest.mark.parametrize("rows", [[[1]], [["x" * 600_000]] * 3 + [[1]]], ids=["single", "in a later part"])
def test_a_costly_trigger_ends_on_the_leader(rows, auto, connect, has_started, monkeypatch):
    auto.executescript(f"CREATE TABLE u {TRIGGER.format(TAKES_HOURS + ' WHERE new.v = 1')}")
    with monkeypatch.context() as patch:
        polls = itertools.count(1)
        patch.setattr(jobs, "free_bytes_in", lambda _: 10**9 // next(polls))
        with pytest.raises(sqlite3.OperationalError, match="disk is full"):
            auto.executemany("INSERT INTO u VALUES (?)", rows)
    connect(isolation_level=None).execute(INSERT, [1])
    assert (column(auto), column(auto, "SELECT v FROM u")) == ([1], [])


def test_a_client_that_only_proposes_gets_its_dry_run(auto, statements_run):
    write = protocol.RunStatements([statement_of("INSERT INTO t (v) SELECT count(*) FROM t, other", [[]])])
    assert any(auto._channel._propose(write).status is Status.DONE for _ in range(10_000))
    assert (len(statements_run), column(auto)) == (2, [0])


def test_a_dry_run_changes_no_result_and_releases_the_lock(auto, connect, monkeypatch):
    monkeypatch.setattr(lock, "IDLE_SECONDS_MAX", 1000)
    sql = "INSERT INTO t (v) SELECT count(*) + ? FROM t"
    with ThreadPoolExecutor(4) as pool:
        cursors = pool.map(lambda db: db.execute(sql, [0]), [connect(isolation_level=None) for _ in range(8)])
        assert sorted(cursor.lastrowid for cursor in cursors) == [*range(1, 9)]
    with pytest.raises(sqlite3.IntegrityError):
        connect(isolation_level=None).execute(sql, [-1])
    assert auto.executemany(sql, [[0], [0]]).rowcount == 2
    assert column(auto) == [*range(10)]


@pytest.mark.long
def test_a_single_statement_ends_at_its_timeout(auto, connect, has_started):
    impatient = connect(isolation_level=None)
    impatient.execute(INSERT, [1])
    impatient._channel._propose(protocol.Hello())
    impatient._channel.deadline = lambda: 0
    with pytest.raises(sqlite3.OperationalError, match="timed out"):
        impatient.execute(TAKES_HOURS)
    auto.execute(INSERT, [2])
    assert column(auto) == [1, 2]


def test_a_statement_ends_when_its_client_has_gone(auto, connect, has_started, monkeypatch):
    query = protocol.Speculate(100, [SQLStep(StepKind.WRITE, statement_of(TAKES_HOURS, [[]]))], None)
    auto._channel._propose(protocol.Hello())
    assert auto._channel._query(query, "linearizable", 30).status is Status.RUNNING
    assert has_started.wait(60)
    monkeypatch.setattr(jobs, "_ABANDONED_WRITE_SECONDS", 0, raising=False)
    monkeypatch.setattr(lock, "IDLE_SECONDS_MAX", 0)
    connect(isolation_level=None).execute(INSERT, [1])
    assert column(auto) == [1]


def test_a_statement_ends_before_the_disk_is_full(auto, connect, has_started, monkeypatch):
    with connect() as db:
        db.execute(INSERT, [1])
        with monkeypatch.context() as patch:
            polls = itertools.count(1)
            patch.setattr(jobs, "free_bytes_in", lambda _: 10**9 // next(polls))
            with pytest.raises(sqlite3.OperationalError, match="disk is full"):
                db.execute(TAKES_HOURS)
        db.execute(INSERT, [2])
    assert column(auto) == [1, 2]


@pytest.mark.parametrize("level", [None, "DEFERRED"])
def test_a_write_that_no_checkpoint_could_store_is_refused(level, auto, connect, monkeypatch):
    monkeypatch.setattr(space, "free_bytes", lambda _: 10**7)
    with connect(isolation_level=level) as db:
        db.execute("INSERT INTO other VALUES (zeroblob(2e6))")
        with pytest.raises(sqlite3.OperationalError, match="disk is full"):
            db.execute("INSERT INTO other VALUES (zeroblob(6e6))")
    assert column(auto, "SELECT length(v) FROM other") == [2e6]


def test_the_first_part_of_executemany_may_use_the_steps_of_later_ones(auto, monkeypatch):
    monkeypatch.setattr(speculation, "STEPS_MAX", 10_000)
    sql, row = "INSERT INTO other VALUES (instr(?, 'x'))", ["x" * 600_000]
    with pytest.raises(sqlite3.OperationalError, match="SQL steps"):
        auto.executemany(sql, [row])
    assert auto.executemany(sql, [row] * 3).rowcount == 3
    assert column(auto, "SELECT v FROM other") == [1, 1, 1]
