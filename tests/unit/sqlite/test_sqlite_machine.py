"""`SQLiteStateMachine` without a node: what it refuses, rolls back and reports."""

import io
import sqlite3
import threading
from contextlib import closing, suppress
from types import SimpleNamespace

import pytest

from replog import Entry, LocalFailure, StateCorrupt
from replog.cluster_version import VERSION_4, VERSION_5
from replog.errors import ApplicationOutdated, QueryFailed
from replog.sqlite import RefusedSQL, SQLiteStateMachine
from tests.docs.test_doc_samples import sample


class Scripts(SQLiteStateMachine):
    schema = """
        CREATE TABLE t (x UNIQUE);
        CREATE TABLE stamped (x, at DEFAULT CURRENT_TIMESTAMP);
        CREATE TABLE triggered (x);
        CREATE TRIGGER dice AFTER INSERT ON triggered BEGIN INSERT INTO t VALUES (random()); END;
        CREATE VIEW today AS SELECT date('now') AS day
    """
    query_seconds_max = 60
    gate = None

    def execute(self, db, entry):
        if self.gate is not None:
            assert self.gate.wait(60)
        with suppress(LocalFailure):  # it must stop the node all the same
            db.executescript(entry.payload.decode())
        return b"ok"

    def read(self, db, request):
        return repr(db.execute(request.decode())).encode()


@pytest.fixture
def machine(tmp_path):
    with closing(Scripts()) as opened:
        assert opened.open(str(tmp_path)) is None
        yield opened


def run(machine, sql):
    return machine.apply(Entry(1, 1, 0, sql.encode(), 0))


def rows(machine, sql="SELECT x FROM t"):
    return machine.query(sql.encode()).decode()


def checkpoint(machine):
    return machine.checkpoint(SimpleNamespace(index=1, encode=lambda: b"record"))


@pytest.mark.parametrize(
    ("sql", "reason"),
    [
        ("SELECT RANDOM()", "random"),
        ("SELECT randomblob(4)", "randomblob"),
        ("SELECT datetime()", "local clock"),
        ("SELECT strftime('%s')", "local clock"),
        ("SELECT julianday('N' || 'ow')", "local clock"),
        ("SELECT date(x'6e6f77')", "local clock"),
        ("SELECT time('subsec')", "local clock"),
        ("SELECT datetime(0, 'unixepoch', 'localtime')", "time zone"),
        ("SELECT CURRENT_DATE", "current_date"),
        ("INSERT INTO stamped (x) VALUES (1)", "current_timestamp"),
        ("INSERT INTO triggered VALUES (1)", "random"),
        ("SELECT day FROM today", "local clock"),
        ("SELECT last_insert_rowid()", "RETURNING"),
        ("SELECT total_changes()", "restart"),
        ("SELECT sqlite_version()", "sqlite_version"),
        ("ATTACH ':memory:' AS other", "ATTACH"),
        ("COMMIT", "transaction control"),
        ("RELEASE command", "transaction control"),
        ("ROLLBACK", "ROLLBACK"),
        ("INSERT OR /* */ rollback INTO t VALUES (1)", "ROLLBACK"),
        ("CREATE TABLE u (x UNIQUE ON CONFLICT ROLLBACK)", "ROLLBACK"),
        ("CREATE TRIGGER r AFTER INSERT ON t BEGIN SELECT RAISE(ROLLBACK, 'no'); END", "ROLLBACK"),
        ("CREATE TABLE u (x REFERENCES t (x) DEFERRABLE INITIALLY DEFERRED)", "deferred"),
        ("CREATE TEMP TABLE u (x)", "temporary"),
        ("CREATE TABLE temp.u (x)", "temporary"),
        ("CREATE TRIGGER temp.u AFTER INSERT ON t BEGIN DELETE FROM t; END", "temporary"),
        ("SELECT * FROM pragma_quick_check('t')", "PRAGMA"),
        ("PRAGMA foreign_keys = OFF", "PRAGMA"),
        ("PRAGMA data_version", "PRAGMA"),
        ("SELECT * FROM pragma_page_count", "PRAGMA"),
        ("VACUUM", "VACUUM"),
        ("ANALYZE", "ANALYZE"),
        ("SELECT * FROM _replog_checkpoint", "_replog_checkpoint"),
        ("DROP TABLE _replog_checkpoint", "_replog_checkpoint"),
    ],
)
def test_sql_that_could_diverge_is_refused_and_its_command_is_rolled_back(machine, sql, reason):
    run(machine, "INSERT INTO t VALUES (1)")
    for _ in range(2):  # the second time the statement may be cached
        with pytest.raises(RefusedSQL, match=reason):
            run(machine, f"INSERT INTO t VALUES (2); {sql}")
    assert rows(machine) == "[(1,)]"


@pytest.mark.parametrize(
    "sql",
    [
        "INSERT INTO t VALUES ('or rollback; random() now')",
        "INSERT INTO t VALUES (datetime(86400, 'unixepoch', '+1 day'))",
        "INSERT INTO stamped VALUES (1, 2)",
        "CREATE INDEX days ON t (date(x)); INSERT INTO t VALUES ('2020-01-01')",
        "CREATE TABLE u (a); ALTER TABLE u ADD COLUMN b; PRAGMA table_info(u); ALTER TABLE u RENAME TO v; DROP TABLE v",
        "INSERT INTO stamped VALUES (1, 2); ALTER TABLE stamped ADD COLUMN y DEFAULT 1 CHECK (y > 0)",
        "CREATE VIRTUAL TABLE f USING fts5(a); INSERT INTO f VALUES ('x'); SELECT * FROM f('x') -- done",
    ],
)
def test_deterministic_sql_is_accepted_and_survives_a_snapshot(machine, sql):
    assert run(machine, sql) == b"ok"
    before, sink = machine._replog_digest_rows(), io.BytesIO()
    checkpoint(machine)()
    writer = machine.snapshot()
    run(machine, "INSERT INTO t VALUES ('later')")
    checkpoint(machine)()
    writer.write(sink)
    machine.restore(io.BytesIO(sink.getvalue()))
    assert machine._replog_digest_rows() == before


def test_a_failing_command_is_rolled_back_alone(machine):
    commands = [b"INSERT INTO t VALUES (1)", b"INSERT OR FAIL INTO t VALUES (2), (1)", b"INSERT INTO t VALUES (3)"]
    first, failed, last = machine.apply_batch(1, 1, 0, commands)
    assert (first, failed.kind, last) == (b"ok", "IntegrityError", b"ok")
    assert rows(machine) == "[(1,), (3,)]"


def test_a_row_that_cannot_be_decoded_fails_only_its_command(machine):
    commands = [b"INSERT INTO t VALUES (CAST(x'ff' AS TEXT)) RETURNING x", b"INSERT INTO t VALUES (1)"]
    failed, last = machine.apply_batch(1, 1, 0, commands)
    assert (failed.kind, last, rows(machine)) == ("OperationalError", b"ok", "[(1,)]")


def test_a_failed_query_does_not_change_the_results_of_commands(machine):
    run(machine, "INSERT INTO t VALUES (CAST(x'ff' AS TEXT))")
    with pytest.raises(sqlite3.OperationalError) as kept:  # its traceback refers to the cursor
        rows(machine)
    assert run(machine, "DROP TABLE stamped") == b"ok"
    checkpoint(machine)()
    assert kept.match("UTF-8")


@pytest.mark.parametrize("columns", ["id, low, high", "id, low, high, +name"])
def test_a_query_may_be_the_first_to_use_a_spatial_index_after_a_restart(machine, tmp_path, columns):
    run(machine, f"CREATE VIRTUAL TABLE r USING rtree({columns}); INSERT INTO r (id, low, high) VALUES (1, 2, 3)")
    checkpoint(machine)()
    machine.close()
    machine.open(str(tmp_path))
    assert rows(machine, "SELECT id FROM r") == "[(1,)]"
    run(machine, "INSERT INTO r (id, low, high) VALUES (2, 2, 3)")
    assert rows(machine, "SELECT id FROM r ORDER BY id") == "[(1,), (2,)]"


@pytest.mark.parametrize("sql", ["DELETE FROM a_node", "REPLACE INTO a_node VALUES (1)", "DROP TABLE a_node"])
def test_a_query_cannot_write_to_a_table_that_is_named_like_part_of_an_index(machine, sql):
    run(machine, "CREATE TABLE a_node (x)")
    with pytest.raises(RefusedSQL, match="a write in a query"):
        rows(machine, sql)


def test_a_snapshot_that_finds_no_space_does_not_stop_the_node(machine, monkeypatch):
    def on_full_disk(path, connect=sqlite3.connect):
        connection = connect(path)
        connection.execute("PRAGMA max_page_count = 1")
        return connection

    checkpoint(machine)()
    writer = machine.snapshot()
    rows(machine)
    monkeypatch.setattr(sqlite3, "connect", on_full_disk)
    with pytest.raises(sqlite3.OperationalError, match="full"):
        writer.write(io.BytesIO())
    assert run(machine, "INSERT INTO t VALUES (1)") == b"ok"


def test_a_query_may_read_the_clock_but_not_write(machine):
    assert rows(machine, "SELECT date('now') = CURRENT_DATE OR 1, typeof(random())") == "[(1, 'integer')]"
    run(machine, "DELETE FROM t")
    with pytest.raises(RefusedSQL, match="a write in a query"):
        rows(machine, "DELETE FROM t;")


def test_an_endless_query_is_interrupted_and_loses_no_command(machine):
    run(machine, "INSERT INTO t VALUES (1)")
    machine.query_seconds_max = 0.01
    with pytest.raises(QueryFailed, match="query_seconds_max"):
        rows(machine, "WITH RECURSIVE r (n) AS (SELECT 1 UNION ALL SELECT n FROM r) SELECT count(*) FROM r")
    machine.query_seconds_max = 60
    assert rows(machine) == "[(1,)]"


def test_a_slow_command_pauses_and_stays_out_of_a_checkpoint(machine, tmp_path):
    run(machine, "INSERT INTO t VALUES (1)")
    machine.gate = threading.Event()
    assert machine.apply_in_steps(2, 1, 0, [b"INSERT INTO t VALUES (2)"], lambda: True) == []
    flush = checkpoint(machine)
    machine.gate.set()
    flush()
    assert machine.apply_in_steps(2, 1, 0, [b"INSERT INTO t VALUES (2)"], lambda: False) == [b"ok"]
    assert rows(machine) == "[(1,), (2,)]"
    machine.close()
    assert machine.open(str(tmp_path)) == b"record"
    assert rows(machine) == "[(1,)]"


LAST = 2**63 - 1


@pytest.mark.parametrize("reopens", [False, True])
@pytest.mark.parametrize(
    "sql",
    [
        f"INSERT INTO auto (id) VALUES ({LAST})",
        f"INSERT INTO auto (id) VALUES ('{LAST - 1}'), (NULL), (NULL)",
        f"INSERT OR IGNORE INTO auto VALUES ({LAST}, 'taken')",
        f"INSERT INTO auto (x) VALUES ('taken') ON CONFLICT DO UPDATE SET id = {LAST}",
        f"UPDATE auto SET oid = {LAST}",
        f"UPDATE sqlite_sequence SET seq = {LAST}",
        "DROP TRIGGER _replog_INSERT_auto",
        f"INSERT INTO t (rowid) VALUES ({LAST})",
        f"ALTER TABLE auto RENAME TO other; INSERT INTO other (id) VALUES ({LAST})",
        f"ALTER TABLE auto RENAME TO other; CREATE TABLE auto (x); INSERT INTO auto (rowid) VALUES ({LAST})",
        f"ALTER TABLE auto ADD COLUMN _rowid_; INSERT INTO auto (id) VALUES ({LAST})",
        f'CREATE TABLE "a""b" (rowid, _rowid_, oid, id INTEGER PRIMARY KEY); INSERT INTO "a""b" (id) VALUES ({LAST})',
    ],
)
def test_a_command_cannot_exhaust_the_rowids(machine, tmp_path, sql, reopens):
    run(machine, "CREATE TABLE auto (id INTEGER PRIMARY KEY AUTOINCREMENT, x UNIQUE)")
    run(machine, "INSERT INTO auto (x) VALUES ('taken')")
    if reopens:
        checkpoint(machine)()
        machine.close()
        machine.open(str(tmp_path))

    with pytest.raises(sqlite3.Error, match=r"refused .*rowid|cannot add rowid alias"):  # newer SQLite
        run(machine, sql)

    run(machine, "INSERT INTO auto (x) VALUES ('next')")
    assert rows(machine, "SELECT id FROM auto ORDER BY id") == "[(1,), (2,)]"


@pytest.mark.parametrize(
    "sql",
    [
        "CREATE TABLE docs_tags (x); CREATE VIRTUAL TABLE docs USING fts5(a)",
        "CREATE VIRTUAL TABLE docs USING fts5(a); CREATE TABLE docs_tags (x); DROP TABLE docs",
    ],
)
def test_a_restart_does_not_change_which_rowids_are_refused(machine, tmp_path, sql):
    def is_refused():
        with suppress(RefusedSQL):
            run(machine, f"INSERT INTO docs_tags (rowid) VALUES ({LAST}); DELETE FROM docs_tags")
            return False
        return True

    run(machine, sql)
    before = is_refused()
    checkpoint(machine)()
    machine.close()
    machine.open(str(tmp_path))

    assert is_refused() == before


def test_large_numbers_are_refused_only_as_rowids(machine):
    run(machine, f"CREATE TABLE wide (id INTEGER PRIMARY KEY) WITHOUT ROWID; INSERT INTO wide VALUES ({LAST})")
    run(machine, f"CREATE TABLE named (_rowid_, id INT PRIMARY KEY); INSERT INTO named VALUES ({LAST}, {LAST})")
    run(machine, f"INSERT INTO t (rowid, x) VALUES ({LAST - 2**40}, 1), (NULL, 2); UPDATE t SET x = -x")
    run(machine, "DROP TABLE named; ALTER TABLE stamped DROP COLUMN at")

    assert rows(machine, "SELECT x FROM t ORDER BY rowid") == "[(-1,), (-2,)]"


def test_a_full_disk_is_a_local_failure_and_no_checkpoint_follows(machine):
    machine._submit(lambda: machine._file.run("PRAGMA max_page_count = 20")).result()
    with pytest.raises(LocalFailure, match="full"):
        run(machine, "INSERT INTO t VALUES (zeroblob(1000000))")
    with pytest.raises(LocalFailure, match="full"):
        checkpoint(machine)()


@pytest.mark.parametrize("is_snapshot", [False, True])
def test_a_corrupt_page_is_reported_by_a_query_and_never_sent(machine, tmp_path, is_snapshot):
    checkpoint(machine)()
    machine.close()
    path = tmp_path / "state.sqlite3"
    with closing(sqlite3.connect(path)) as db:
        (page,) = db.execute("SELECT rootpage FROM sqlite_master WHERE name = 'stamped'").fetchone()
    with path.open("r+b") as file:
        file.seek((page - 1) * 4096)
        file.write(b"\xff" * 4096)
    machine.open(str(tmp_path))
    checkpoint(machine)()
    if not is_snapshot:
        with pytest.raises(StateCorrupt):
            rows(machine, "SELECT * FROM stamped")
    with pytest.raises(StateCorrupt, match=r"state\.sqlite3"):
        machine.snapshot().write(io.BytesIO()) if is_snapshot else machine.needs_checkpoint()


@pytest.mark.parametrize(
    "script",
    [
        "CREATE TABLE u (x); INSERT INTO u VALUES (''); ALTER TABLE u ADD y TEXT AS (json_extract(x, '$.a'))",
        "CREATE TABLE u (x); INSERT INTO u VALUES (-1 << 63); ALTER TABLE u ADD y TEXT AS (abs(x))",
        # SQLite 3.44 and later check full-text indexes too.
        "CREATE VIRTUAL TABLE u USING fts5(x); INSERT INTO u VALUES ('a'); UPDATE u_content SET c0 = 'b'",
        "CREATE VIRTUAL TABLE u USING fts4(x, content=t); INSERT INTO t VALUES ('a')",
    ],
)
def test_rows_that_commands_have_written_never_fail_a_snapshot(machine, script):
    run(machine, f"{script}; INSERT INTO t VALUES (7)")
    checkpoint(machine)()

    machine.snapshot().write(copy := io.BytesIO())

    machine.restore(io.BytesIO(copy.getvalue()))
    assert "(7,)" in rows(machine)


def test_the_sample_of_the_guide_works(tmp_path):
    exec(sample("docs/state-machines.md", "class Notes"), names := {})
    with closing(names["Notes"]()) as notes:
        notes.open(str(tmp_path))
        assert [run(notes, text) for text in ("milk", "tea")] == [b"1", b"2"]
        assert notes.query(b"te") == b'[[2, "tea"]]'


class Outdated(Scripts):
    def execute(self, db, entry):
        if entry.payload == b"new":
            db.execute("INSERT INTO t VALUES ('half')")
            raise ApplicationOutdated("this command needs release 2")
        return super().execute(db, entry)


def test_an_outdated_application_stops_before_its_batch_so_that_a_checkpoint_has_none_of_it(tmp_path):
    with closing(Outdated()) as machine:
        machine.open(str(tmp_path))
        machine.set_cluster_version(VERSION_5)
        run(machine, "INSERT INTO t VALUES (1)")
        with pytest.raises(ApplicationOutdated, match="release 2"):
            machine.apply_batch(2, 1, 0, [b"INSERT INTO t VALUES (2)", b"new", b"INSERT INTO t VALUES (3)"])
        checkpoint(machine)()
    with closing(Scripts()) as machine:
        machine.open(str(tmp_path))
        assert rows(machine) == "[(1,)]"


def test_before_cluster_version_5_an_outdated_application_fails_the_command(tmp_path):
    with closing(Outdated()) as machine:
        machine.open(str(tmp_path))
        machine.set_cluster_version(VERSION_4)
        failed, applied = machine.apply_batch(1, 1, 0, [b"new", b"INSERT INTO t VALUES (1)"])

        assert (failed.kind, applied, rows(machine)) == ("ApplicationOutdated", b"ok", "[(1,)]")


PAGES = """
    CREATE VIRTUAL TABLE Pages USING fts5(title, body);
    INSERT INTO pages VALUES ('raft', 'a b c'), ('other', 'raft raft c');
    CREATE TABLE ranks (x);
    CREATE TRIGGER ranked AFTER INSERT ON ranks BEGIN INSERT INTO pages (pages, rank) VALUES ('rank', new.x); END
"""
RANKED = "SELECT title FROM pages('raft') ORDER BY rank"
BY_TITLE = "INSERT INTO pages (pages, rank) VALUES ('rank', 'bm25(10.0, 1.0)')"


class Forgiving(Scripts):
    """Ignores the errors of the statements that begin with `?`."""

    def execute(self, db, entry):
        for sql in entry.payload.decode().split("|"):
            with suppress(*[sqlite3.Error] * sql.startswith("?")):
                db.executescript(sql.removeprefix("?"))
        return b"ok"


@pytest.fixture
def pages(tmp_path):
    """A full-text index after a checkpoint: until then, SQLite reloads it at every rollback."""
    with closing(Forgiving()) as machine:
        machine.open(str(tmp_path))
        machine.set_cluster_version(VERSION_4)
        run(machine, PAGES)
        checkpoint(machine)()
        yield machine


@pytest.mark.parametrize(
    ("commands", "best"),
    [
        ([f"{BY_TITLE}|SELECT misspelt"] * 2, "other"),
        (["INSERT INTO ranks VALUES ('bm25(10.0, 1.0)')|SELECT misspelt"] * 2, "other"),
        ([f"?{BY_TITLE}, ('rank', 'not a function')"] * 2, "other"),
        ([f"{BY_TITLE}|?SELECT misspelt|{RANKED}|SELECT misspelt"], "other"),
        ([f"{BY_TITLE}|?SELECT misspelt", "SELECT misspelt"], "raft"),
        ([f"INSERT INTO pages VALUES ('raft raft', '')|{BY_TITLE}|INSERT INTO pages VALUES ('x', '')"], "raft raft"),
        ([f"{BY_TITLE}|DELETE FROM pages|DROP TABLE ranks|DROP TABLE pages|{PAGES}"], "other"),
        ([RANKED, "INSERT INTO pages_config VALUES ('rank', 'bm25(10.0, 1.0)')"], "raft"),
    ],
)
def test_a_full_text_index_has_the_settings_that_a_restart_would_load(pages, tmp_path, commands, best):
    pages.set_cluster_version(VERSION_5)
    for each in commands:
        with suppress(sqlite3.Error):
            run(pages, each)
    before = rows(pages, RANKED)
    checkpoint(pages)()
    pages.close()
    pages.open(str(tmp_path))

    assert before == rows(pages, RANKED)
    assert before.startswith(f"[({best!r},)")
    assert run(pages, "INSERT INTO pages (pages) VALUES ('integrity-check')") == b"ok"


def test_a_batch_that_runs_again_after_a_checkpoint_does_not_see_its_own_later_settings(pages):
    pages.set_cluster_version(VERSION_5)
    batch = [f"INSERT INTO t {RANKED} LIMIT 1".encode(), BY_TITLE.encode()]
    pages._begin([Entry(index, 1, 0, payload, 0) for index, payload in enumerate(batch, 2)])
    checkpoint(pages)()

    assert pages.apply_batch(2, 1, 0, batch) == [b"ok", b"ok"]
    assert rows(pages) == "[('other',)]"


def test_a_rolled_back_setting_stays_as_in_earlier_releases_until_cluster_version_5(pages):
    with pytest.raises(sqlite3.OperationalError):
        run(pages, f"{BY_TITLE}|SELECT misspelt")
    run(pages, f"INSERT INTO t {RANKED} LIMIT 1")
    pages.set_cluster_version(VERSION_5)
    run(pages, f"INSERT INTO t {RANKED} LIMIT 1")

    assert rows(pages, "SELECT x FROM t ORDER BY rowid") == "[('raft',), ('other',)]"


def test_the_space_needed_includes_commands_that_are_not_measured_yet(machine):
    machine.gate = threading.Event()
    batch = [b"INSERT INTO stamped VALUES ('%s', 0)" % (b"x" * 100_000)]
    machine.apply_in_steps(1, 1, 0, batch, lambda: True)
    in_flight = machine.checkpoint_space_needed()
    machine.gate.set()
    machine.apply_batch(1, 1, 0, batch)
    rows(machine)

    assert in_flight >= 300_000
    assert 300_000 <= machine.checkpoint_space_needed() < 450_000
