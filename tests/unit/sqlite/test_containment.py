"""Operations against classes of errors: a bad request fails alone, a bad file stops the node."""

import io
import sqlite3
import time
from concurrent.futures import wait
from contextlib import closing, suppress
from random import Random
from threading import Event

import pytest

from replog import DiskFull, Entry, LocalFailure, StateCorrupt
from replog.cluster_version import VERSION_5, VERSION_6
from replog.errors import QueryFailed
from replog.sqlite import SQLiteStateMachine, budget, engine, failures, files, transaction
from replog.statemachine.digests import finish
from tests.unit.sqlite.test_sqlite_machine import LAST, checkpoint, rows, run

ENDLESS = "WITH RECURSIVE r (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r)"
SEARCH = "SELECT text FROM search('hello') ORDER BY rank"
STALE_INDEX = """
    CREATE TABLE notes (id INTEGER PRIMARY KEY, text);
    CREATE VIRTUAL TABLE search USING fts5(text, content=notes, content_rowid=id);
    INSERT INTO notes VALUES (1, 'old'), (2, 'hello there');
    INSERT INTO search (rowid, text) VALUES (2, 'hello there');
    INSERT INTO search (search, rowid, text) VALUES ('delete', 1, 'old')
"""


class Sql(SQLiteStateMachine):
    schema = "CREATE TABLE t (x UNIQUE)"
    query_seconds_max = 300
    query_bytes_max = 1 << 20
    limits_recursion = True
    calls = 0

    def execute(self, db, entry):
        self.calls += 1
        sql = entry.payload.decode()
        if sql.startswith("python:"):
            exec(sql.removeprefix("python:"), {"db": db, "suppress": suppress, "self": self})
        else:
            db.executescript(sql)
        return b"ok"

    def read(self, db, request):
        return repr(db.execute(request.decode())).encode()


def shrink_limits(monkeypatch):
    monkeypatch.setattr(transaction, "STEPS_MAX", 25_000)
    monkeypatch.setattr(engine, "TICK_STEPS", 500)
    monkeypatch.setattr(budget, "_ERROR_MAX", 6_000)
    monkeypatch.setattr(engine, "RESULT_BYTES_MAX", 1 << 20)
    monkeypatch.setattr(failures, "_WRITE_RATE_MAX", 0)  # a late sample changes nothing


def opened(directory, version=VERSION_6):
    directory.mkdir(exist_ok=True)
    machine = Sql()
    machine.open(str(directory))
    machine.set_cluster_version(version)
    return closing(machine)


@pytest.fixture
def machine(tmp_path, monkeypatch):
    shrink_limits(monkeypatch)
    with opened(tmp_path) as machine:
        yield machine


def count_to(number):
    return f"WITH RECURSIVE r (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r LIMIT {number}) SELECT count(*) FROM r"


def snapshot_of(machine):
    checkpoint(machine)()
    machine.snapshot().write(copy := io.BytesIO())
    return io.BytesIO(copy.getvalue())


def fail_next_statement(machine, code):
    """As SQLite does on a full or failing disk: it rolls back the whole transaction."""

    def fail(*_):
        machine._file.engine.internally(lambda connection: connection.execute("ROLLBACK"))
        error = MemoryError() if code is None else sqlite3.OperationalError("planted")
        error.sqlite_errorcode = code or 0
        raise error

    db = machine._file.engine
    db.execute = lambda sql, parameters=(): db.run(fail, sql, parameters)


BAD_COMMANDS = {
    "stale index": (SEARCH, "malformed"),
    "endless read": (f"{ENDLESS} SELECT count(*) FROM r", "SQL steps"),
    "endless write": (f"INSERT INTO t {ENDLESS} SELECT -n FROM r", "SQL steps"),
    "caught": (f"python:with suppress(Exception): db.execute('UPDATE t SET x = ({count_to(-1)})')", "SQL steps"),
    "endless loop": ("python:while True: db.execute('SELECT 1')", "SQL steps"),
    "endless parameters": ("python:db.executemany('DELETE FROM t', iter(tuple, None))", "SQL steps"),
    "huge result": (f"SELECT zeroblob(100000) FROM json_each('{[0] * 99}')", "result exceeds"),
    "last rowid": (
        f"CREATE TABLE search_log (id INTEGER PRIMARY KEY AUTOINCREMENT); INSERT INTO search_log VALUES ({LAST}), (NULL)",
        "rowid",
    ),
    "failing flush": ("DROP TABLE search_idx; INSERT INTO search (rowid, text) VALUES (3, 'new')", ""),
}
BASES = {
    "new": lambda machine: None,
    "checkpoint": lambda machine: checkpoint(machine)(),
    "restored": lambda machine: machine.restore(snapshot_of(machine)),
}


@pytest.mark.parametrize("base", BASES)
@pytest.mark.parametrize("bad", BAD_COMMANDS)
def test_a_bad_command_fails_alone(machine, base, bad):
    sql, message = BAD_COMMANDS[bad]
    run(machine, STALE_INDEX)
    BASES[base](machine)
    run(machine, "INSERT INTO t VALUES (1)")

    commands = [b"INSERT INTO t VALUES (2)", sql.encode(), b"INSERT INTO t VALUES (3)"]
    before, failed, after = machine.apply_batch(2, 1, 0, commands)

    assert (before, after) == (b"ok", b"ok")
    assert message in failed.message
    machine.restore(snapshot_of(machine))
    assert rows(machine) == "[(1,), (2,), (3,)]"


@pytest.mark.parametrize("base", BASES)
@pytest.mark.parametrize(
    "bad",
    [SEARCH, f"{ENDLESS} SELECT n FROM r", sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR, sqlite3.SQLITE_CANTOPEN, None],
)
def test_a_bad_query_fails_alone(machine, base, bad):
    run(machine, STALE_INDEX)
    BASES[base](machine)
    for number in (1, 2):
        run(machine, f"INSERT INTO t VALUES ({number})")
        if not isinstance(bad, str):
            fail_next_statement(machine, bad)
        with pytest.raises((sqlite3.Error, MemoryError)):
            rows(machine, str(bad))

    machine.restore(snapshot_of(machine))
    assert rows(machine) == "[(1,), (2,)]"


@pytest.mark.parametrize("code", [sqlite3.SQLITE_IOERR, sqlite3.SQLITE_CANTOPEN, None])
def test_an_error_that_peers_may_not_get_is_no_result_of_a_command(machine, code):
    fail_next_statement(machine, code)
    with pytest.raises(LocalFailure, match="entry 1") as caught:
        run(machine, "INSERT INTO t VALUES (1)")
    assert not isinstance(caught.value, StateCorrupt)


def test_a_command_succeeds_after_one_bad_read(machine):
    fail_next_statement(machine, sqlite3.SQLITE_CORRUPT)
    run(machine, "INSERT INTO t VALUES (1)")
    assert rows(machine) == "[(1,)]"


@pytest.mark.parametrize(
    "operation",
    [
        lambda machine: run(machine, "INSERT INTO t VALUES (1)"),
        lambda machine: rows(machine, "SELECT * FROM t WHERE x = 1"),
        lambda machine: finish(machine._replog_digest(0)),
        snapshot_of,
    ],
)
def test_real_corruption_is_confirmed(tmp_path, operation):
    with opened(tmp_path) as machine:
        run(machine, "INSERT INTO t VALUES ('needle')")
        checkpoint(machine)()
    path = tmp_path / files.FILE_NAME
    content = path.read_bytes()
    path.write_bytes(content[:-8192] + b"\xff" * 8192)

    with opened(tmp_path) as machine, pytest.raises(StateCorrupt):
        operation(machine)


def test_a_batch_with_an_aborted_command_stays_out_of_a_checkpoint_and_aborts_once(machine, tmp_path):
    run(machine, "INSERT INTO t VALUES (1)")
    machine.aborts = 0
    batch = [b"INSERT INTO t VALUES (2)", f"python:self.aborts += 1; db.execute('{count_to(-1)}')".encode()]
    machine._begin([Entry(index, 1, 0, payload, 0) for index, payload in enumerate(batch, 2)])
    checkpoint(machine)()

    assert machine.apply_batch(2, 1, 0, batch)[1].kind == "OperationalError"
    assert (rows(machine), machine.aborts) == ("[(1,), (2,)]", 1)
    machine.close()
    machine.open(str(tmp_path))
    assert rows(machine) == "[(1,)]"


def test_a_redo_never_continues_from_another_outcome_or_file(tmp_path):
    with opened(tmp_path / "outcome") as machine:
        run(machine, "python:assert self.calls == 1")
        fail_next_statement(machine, sqlite3.SQLITE_FULL)
        with pytest.raises(LocalFailure, match="another outcome"):
            rows(machine)
    with opened(tmp_path / "file") as machine:
        checkpoint(machine)()
        (tmp_path / "file" / files.FILE_NAME).unlink()
        fail_next_statement(machine, sqlite3.SQLITE_ABORT)
        with pytest.raises(LocalFailure, match="removed or replaced"):
            run(machine, "SELECT 1")


@pytest.mark.long
def test_the_limit_is_the_same_whatever_a_node_has_cached(machine):
    def passes(number):
        with suppress(sqlite3.OperationalError):
            return bool(run(machine, f"python:db.execute('{count_to('?')}', [{number}])"))
        return False

    low, high = 1, 25_000
    while high - low > 1:
        middle = (low + high) // 2
        low, high = (middle, high) if passes(middle) else (low, middle)
    for warm_up in range(1, 30, 3):
        checkpoint(machine)()
        assert [passes(each) for each in (warm_up, low, warm_up, high)] == [True, True, True, False]


def test_the_limit_grows_with_the_database_and_on_request(machine):
    with pytest.raises(sqlite3.OperationalError, match="limit of 25,000"):
        run(machine, count_to(20_000))
    with pytest.raises(sqlite3.ProgrammingError, match="first statement"):
        run(machine, "python:db.execute('SELECT 1'); db.allow_steps(10**9)")
    run(machine, "python:db.allow_steps(10**9); db.executemany('INSERT INTO t VALUES (?)', zip(range(5000)))")
    run(machine, "UPDATE t SET x = -x; CREATE INDEX twice ON t (2 * x)")
    assert rows(machine, "SELECT min(x) FROM t") == "[(-4999,)]"
    with pytest.raises(sqlite3.OperationalError, match="limit of 1,275,000"):
        run(machine, count_to(-1))


def test_commands_of_earlier_cluster_versions_have_no_limits(machine):
    machine.set_cluster_version(VERSION_5)
    run(machine, f"INSERT INTO t {count_to(20_000)}; {ENDLESS} SELECT zeroblob(100000) FROM r LIMIT 50")
    machine.set_cluster_version(VERSION_6)
    with pytest.raises(sqlite3.OperationalError, match="SQL steps"):
        run(machine, count_to(20_000))
    assert rows(machine) == "[(20000,)]"


def test_the_commands_kept_for_a_redo_are_bounded(machine):
    for _ in range(32):
        assert not machine.needs_checkpoint()
        run(machine, "python:#" + "x" * 2**20)
    assert machine.needs_checkpoint()
    checkpoint(machine)()
    assert not machine.needs_checkpoint()


INDEXES = {
    "fts5(a)": ("data idx content docsize config", "'a b'", "a MATCH 'a' ORDER BY rank"),
    "fts4(a)": ("segments segdir content docsize stat", "'a b'", "a MATCH 'a' AND matchinfo(v, 'nal')"),
    "rtree(id, a, b)": ("node parent rowid", "NULL, 1, 2", "a > 0"),
}


@pytest.mark.parametrize("module", INDEXES)
@pytest.mark.parametrize("seed", range(8))
def test_no_misuse_of_an_index_stops_the_node(machine, tmp_path, module, seed):
    tables, values, condition = INDEXES[module]
    random, insert, search = Random(seed), f"INSERT INTO v VALUES ({values})", f"SELECT * FROM v WHERE {condition}"
    run(machine, f"CREATE VIRTUAL TABLE v USING {module}; {insert}")
    for number in range(12):
        table = f"v_{random.choice(tables.split())}"
        choices = [f"DELETE FROM {table}", f"DROP TABLE {table}", insert, insert, search, "DELETE FROM v"]
        with suppress(sqlite3.Error):
            run(machine, ";".join(random.sample(choices, random.randint(1, 2))))
        with suppress(sqlite3.Error):
            rows(machine, search)
        run(machine, f"INSERT INTO t VALUES ({number})")
        finish(machine._replog_digest(number))
        BASES[random.choice(["new", "new", *BASES])](machine)
    assert rows(machine, "SELECT count(*) FROM t") == "[(12,)]"


@pytest.mark.parametrize(
    "commands",
    [
        # The quoted name is a string until the column exists, so the index goes stale.
        [
            'CREATE TABLE u (a); INSERT INTO u VALUES (1); CREATE INDEX i ON u ("b")',
            "ALTER TABLE u ADD b",
            "DELETE FROM u WHERE a",
        ],
        ["CREATE TABLE u (a CHECK (a OR randomblob()))"],
        [
            "CREATE TABLE u (a REFERENCES _replog_checkpoint)",
            'ALTER TABLE t ADD y REFERENCES "_REPLOG_checkpoint" (record)',
        ],
        ["CREATE VIEW pragma_index_info AS SELECT 1; CREATE VIEW pragma_table_xinfo AS SELECT 1"],
        ["\ufeffCREATE TABLE u (a INTEGER PRIMARY KEY AUTOINCREMENT)", f"INSERT INTO u VALUES ({LAST}), (NULL)"],
    ],
)
def test_no_schema_makes_a_healthy_file_unusable(machine, commands):
    run(machine, STALE_INDEX)
    for sql in commands:
        with suppress(sqlite3.Error):
            run(machine, sql)
        checkpoint(machine)()
    with pytest.raises(sqlite3.DatabaseError, match="malformed"):
        rows(machine, SEARCH)
    machine.restore(snapshot_of(machine))
    assert rows(machine, "SELECT count(*) FROM notes") == "[(2,)]"


def test_corruption_that_only_the_exact_run_reaches_is_confirmed(machine, tmp_path):
    run(machine, "CREATE TABLE u (a, b, c); CREATE INDEX i ON u (a); INSERT INTO u VALUES (1, 2, 'needle')")
    run(machine, "python:db.executemany('INSERT INTO t VALUES (?)', zip(range(400)))")
    checkpoint(machine)()
    machine.close()
    with (tmp_path / files.FILE_NAME).open("r+b") as file:
        file.seek(file.read().index(b"needle") // 4096 * 4096)
        file.write(bytes(4096))
    machine.open(str(tmp_path))
    with pytest.raises(StateCorrupt):
        run(machine, f"{count_to(3000)}; SELECT c FROM u")


def test_the_nodes_own_statements_are_not_charged(machine):
    for number in range(40):
        run(machine, f"CREATE TABLE u{number} (a)")
    run(machine, "python:db.execute('CREATE TABLE v (a)'); self.steps = db._engine._budget.steps")
    assert machine.steps < 1000


def test_a_query_of_many_short_statements_meets_its_deadline(machine):
    machine.query_seconds_max = 0
    machine.read = lambda db, _: bytes(len([db.execute(f"SELECT {number}") for number in range(100_000)]))
    with pytest.raises(QueryFailed, match="query_seconds_max"):
        machine.query(b"")


def test_a_query_that_retries_after_each_error_meets_its_deadline(machine):
    def read(db, _):
        machine._deadline = -1
        for _ in range(100):
            with suppress(Exception):
                db.execute("SELECT 1")
        return b"it would have continued forever"

    machine.read = read
    with pytest.raises(QueryFailed, match="query_seconds_max"):
        machine.query(b"")
    del machine.read
    assert rows(machine) == "[]"


def test_a_tick_ends_a_query_whose_steps_are_slow(tmp_path, monkeypatch):
    monkeypatch.setattr(engine, "TICK_STEPS", 2**30)
    with opened(tmp_path) as machine:
        machine.query_seconds_max = 0.02
        (future,) = machine._start_queries([count_to(40_000_000).encode()])
        while not wait([future], 0.01).done:
            machine._replog_run_background_step()
        assert isinstance(future.exception(), QueryFailed)
        assert run(machine, "INSERT INTO t VALUES (1)") == b"ok"


@pytest.mark.parametrize("module", INDEXES)
def test_an_interrupt_ends_with_its_query(machine, module):
    _, values, condition = INDEXES[module]

    def read(db, _):
        db.execute(f"SELECT * FROM v WHERE {condition}")
        machine._deadline = -1
        machine._replog_run_background_step()
        db.execute("SELECT 1")

    run(machine, f"CREATE VIRTUAL TABLE v USING {module}")
    checkpoint(machine)()
    run(machine, f"INSERT INTO v VALUES ({values})")
    machine.read = read
    with pytest.raises(QueryFailed, match="query_seconds_max"):
        machine.query(b"")
    del machine.read
    run(machine, f"INSERT INTO v VALUES ({values})")
    assert rows(machine, "SELECT count(*) FROM v") == "[(2,)]"


def test_a_close_is_no_result_of_a_command(machine):
    def execute(db, _):
        started.set()
        while not machine._is_cancelled():
            time.sleep(0.001)
        with suppress(sqlite3.Error):
            db.execute("INSERT INTO t VALUES (1)")
        return b"refused"

    machine.execute, started = execute, Event()
    assert machine.apply_in_steps(1, 1, 0, [b""], started.is_set) == []
    machine.close()
    with pytest.raises(LocalFailure, match="closed"):
        machine.apply_batch(1, 1, 0, [b""])


@pytest.mark.parametrize(("statement", "failure"), [("COMMIT", DiskFull), ("BEGIN IMMEDIATE", LocalFailure)])
def test_a_full_disk_in_a_checkpoint_neither_loses_nor_repeats_a_command(machine, tmp_path, statement, failure):
    def fail_once(sql, *parameters):
        if sql != statement:
            return original(sql, *parameters)
        del machine._file.run
        error = sqlite3.OperationalError("planted")
        error.sqlite_errorcode = sqlite3.SQLITE_FULL
        raise error

    run(machine, "INSERT INTO t VALUES (1)")
    checkpoint(machine)()
    run(machine, "UPDATE t SET x = x + 1")
    original, machine._file.run = machine._file.run, fail_once
    with pytest.raises(failure):
        checkpoint(machine)()
    if failure is DiskFull:
        checkpoint(machine)()
    machine.close()
    machine.open(str(tmp_path))
    assert rows(machine) == "[(2,)]"
