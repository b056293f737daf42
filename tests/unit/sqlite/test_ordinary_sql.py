"""Results, the clock, random numbers and foreign keys under cluster version 6."""

import copy
import json
import sqlite3
from random import Random

import msgspec
import pytest

from replog import Entry
from replog.cluster_version import VERSION_5, VERSION_17
from replog.sqlite import RefusedSQL, Rows
from replog.sqlite.probe import PROBE
from replog.sqlite.rows import SHIFTED_ROWS_MAX, SHIFTS_MAX
from replog.sqlite.script_text import statements_in
from replog.sqlite.statements import split
from tests.unit.sqlite.test_containment import BASES, Sql, opened
from tests.unit.sqlite.test_sqlite_machine import checkpoint, rows, run

DEFERRED = "DEFERRABLE INITIALLY DEFERRED"
FAMILY = """
    CREATE TABLE parent (id INTEGER PRIMARY KEY, boss REFERENCES parent {0});
    CREATE TABLE child (id {1} REFERENCES parent {0});
    INSERT INTO parent VALUES (1, NULL), (2, 1); INSERT INTO child VALUES (1), (2)
"""
REBUILD = """
    PRAGMA foreign_keys = OFF;
    CREATE TABLE new (id INTEGER PRIMARY KEY, boss TEXT REFERENCES parent ON DELETE CASCADE);
    INSERT INTO new SELECT * FROM parent WHERE id <= {};
    DROP TABLE parent; ALTER TABLE new RENAME TO parent;
    PRAGMA foreign_key_check; PRAGMA foreign_keys = ON;
"""


@pytest.fixture
def machine(tmp_path):
    with opened(tmp_path) as machine:
        yield machine


def result_of(machine, sql, before="pass"):
    run(machine, f"python:{before}; self.result = db.execute({sql!r})")
    return machine.result


@pytest.mark.parametrize("base", ["new", "restored"])
@pytest.mark.parametrize(
    ("setup", "sql", "expected"),
    [
        ("", "SELECT x, 1 AS y FROM t WHERE 0", (("x", "y"), -1, None)),
        ("", "WITH c AS (SELECT replace(1, 2, 3) AS 'update') SELECT * FROM c", (("update",), -1, None)),
        ("", "INSERT INTO t VALUES (7), (8) RETURNING x", (("x",), 2, 4)),
        ("", "REPLACE INTO t (rowid) VALUES (2)", ((), 1, 2)),
        ("", "INSERT OR IGNORE INTO t VALUES (1)", ((), 0, None)),
        ("", "INSERT INTO t VALUES (1) ON CONFLICT DO UPDATE SET x = 5", ((), 1, None)),
        ("", "INSERT INTO t VALUES (9) ON CONFLICT DO UPDATE SET x = 5", ((), 1, 3)),
        ("", "WITH c AS (SELECT 7) INSERT INTO t SELECT * FROM c", ((), 1, 3)),
        ("", "WITH c AS (SELECT 7) DELETE FROM t WHERE 0", ((), 0, None)),
        ("CREATE TABLE u (a PRIMARY KEY) WITHOUT ROWID", "INSERT INTO u VALUES (1)", ((), 1, None)),
        ("CREATE VIRTUAL TABLE u USING fts5(a)", "INSERT INTO u VALUES (1)", ((), 1, 1)),
        (
            "CREATE TABLE u (a); CREATE TRIGGER g AFTER UPDATE ON t BEGIN INSERT INTO u VALUES (1); END",
            "WITH c AS (SELECT 7) UPDATE t SET x = -x",
            ((), 2, None),
        ),
    ],
)
def test_a_result_describes_its_own_statement(machine, base, setup, sql, expected):
    run(machine, f"{setup}; INSERT INTO t VALUES (1), (2)")
    BASES[base](machine)
    result = result_of(machine, sql)
    assert (result.columns, result.rowcount, result.lastrowid) == expected


def test_executemany_counts_all_rows(machine):
    sql = "WITH c AS (SELECT ?) INSERT INTO t SELECT * FROM c"
    run(machine, f"python:self.result = db.executemany({sql!r}, zip(range(3)))")
    assert (machine.result.rowcount, machine.result.lastrowid) == (3, None)


def test_a_c_extension_sees_only_the_rows_that_fetchone_has_left():
    plain = [*zip(range(14_000))]
    result = Rows(plain)
    assert [result.fetchone() for _ in range(2000)] == plain[:2000]
    assert len(msgspec.json.decode(msgspec.json.encode(result))) == 12_000


LARGE = "WITH RECURSIVE n (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n LIMIT 40000) SELECT i FROM n"


@pytest.fixture
def large(machine):
    machine.set_cluster_version(VERSION_17)
    run(machine, f"python:self.result = db.execute({LARGE!r})")
    return machine.result


def test_a_loop_of_fetchone_shifts_a_large_result_a_bounded_number_of_times(large, monkeypatch):
    shifted = []
    monkeypatch.setattr(Rows, "pop", lambda rows, at: shifted.append(len(rows)) or list.pop(rows, at), raising=False)
    assert [*iter(large.fetchone, None)] == [*zip(range(40_000))]
    assert sum(count > SHIFTED_ROWS_MAX for count in shifted) <= SHIFTS_MAX


@pytest.mark.parametrize(
    "use",
    [len, list, repr, json.dumps, copy.copy, lambda rows: rows[0], lambda rows: [0] + rows, lambda rows: (5,) in rows],  # noqa: RUF005
)
def test_a_large_result_is_still_a_list_during_such_a_loop(use, large):
    for _ in range(1000):
        large.fetchone()
    assert use(large) == use([*zip(range(1000, 40_000))])
    assert (large.fetchone(), large.columns, len(large.fetchall())) == ((1000,), ("i",), 38_999)


def test_a_c_extension_fails_rather_than_sees_wrong_rows_during_such_a_loop(large):
    for _ in range(1000):
        large.fetchone()
    with pytest.raises(TypeError, match="CallFetchall"):
        msgspec.json.encode(large)
    assert len(msgspec.json.decode(msgspec.json.encode(large.fetchall()))) == 39_000


def test_a_script_is_split_wherever_sqlite_finds_a_statement_complete():
    random, tokens = Random(1), [*";;;'\"`[]\n x", "--", "/*", "*/", " CREATE TRIGGER ", " end ", ";END;"]
    for _ in range(5000):
        script, expected = "".join(random.choices(tokens, k=12)), [""]
        for piece in script.split(";"):
            expected[-1] += f"{piece};"
            expected += [""] * sqlite3.complete_statement(expected[-1])
        assert [*split(script)] == [*filter(None, expected)]
        assert [*statements_in(script.splitlines(keepends=True))] == [*split(script)]


@pytest.mark.parametrize(
    ("first", "line", "last"),
    [
        ("INSERT INTO t VALUES\n", "('a&amp;b'),\n", "(1);"),
        ("SELECT 'O'Brien';\n", "SELECT 'a;';\n", ""),
        ("CREATE TRIGGER g AFTER INSERT ON t BEGIN\n", "SELECT 1;\n", "END;"),
    ],
)
def test_the_lines_of_a_script_are_scanned_a_bounded_number_of_times(first, line, last, monkeypatch):
    lines, scanned, is_complete = [first, *[line] * 2000, last], [], sqlite3.complete_statement
    monkeypatch.setattr(sqlite3, "complete_statement", lambda sql: scanned.append(len(sql)) or is_complete(sql))
    assert "".join(statements_in(lines)) == "".join(lines) + ";"
    assert sum(scanned) <= 2 * len("".join(lines))


def test_a_script_is_scanned_a_bounded_number_of_times(monkeypatch):
    scanned, complete = [], sqlite3.complete_statement
    monkeypatch.setattr(sqlite3, "complete_statement", lambda sql: scanned.append(len(sql)) or complete(sql))
    script = f"SELECT '{';' * 999}'; CREATE TRIGGER g BEGIN {'SELECT 1;' * 999} END"
    assert len([*split(script)]) == 2
    assert sum(scanned) < 2 * len(script)


def test_the_clock_comes_from_the_command_and_ends_with_it(machine):
    run(machine, "CREATE TABLE u (a DEFAULT CURRENT_TIMESTAMP)")
    run(machine, "CREATE TRIGGER g AFTER INSERT ON u BEGIN INSERT INTO t VALUES (date('NOW', '+1 day')); END")
    sql, clock = "INSERT INTO u DEFAULT VALUES RETURNING a, unixepoch(), strftime('%f')", "db.set_clock(86401.25)"
    assert result_of(machine, sql, clock) == [("1970-01-02 00:00:01", 86401, "01.250")]
    assert rows(machine, "SELECT x, CURRENT_DATE > '2000' FROM t") == "[('1970-01-03', 1)]"
    with pytest.raises(RefusedSQL, match="set_clock"):
        run(machine, sql)
    with pytest.raises(RefusedSQL, match="time zone"):
        result_of(machine, "SELECT date('now', 'localtime')", clock)


def test_random_values_follow_from_the_entry_or_the_seed(machine):
    def values(index, before="pass"):
        code = f"python:{before}; self.result = db.execute('SELECT random(), random(), randomblob(9)')"
        machine.apply(Entry(index, 1, 0, code.encode(), 0))
        return machine.result[0]

    assert len({*values(1), *values(2), *values(1)}) == 6
    assert values(1, "db.set_seed(b'a')") == values(2, "db.set_seed(b'a')") != values(2, "db.set_seed(b'b')")
    with pytest.raises(sqlite3.DataError, match="too big"):
        run(machine, "SELECT randomblob(1e15)")


@pytest.mark.parametrize("base", BASES)
@pytest.mark.parametrize(("clause", "pragma"), [(DEFERRED, ""), ("", "PRAGMA defer_foreign_keys = ON")])
def test_a_deferred_key_is_checked_at_the_end_of_its_command(machine, base, clause, pragma):
    run(machine, FAMILY.format(clause, ""))
    BASES[base](machine)
    for sql in ("INSERT INTO child VALUES (3)", "DELETE FROM parent", "DROP TABLE parent"):
        with pytest.raises(sqlite3.IntegrityError, match="FOREIGN KEY"):
            run(machine, f"{pragma}; {sql}")
    run(machine, f"{pragma}; INSERT INTO child VALUES (3); INSERT INTO parent VALUES (3, 3)")
    checkpoint(machine)()
    assert rows(machine, "SELECT * FROM child") == "[(1,), (2,), (3,)]"


def test_the_schema_may_have_a_deferred_key(tmp_path, monkeypatch):
    monkeypatch.setattr(Sql, "schema", FAMILY.format(DEFERRED, ""))
    with opened(tmp_path, VERSION_5) as machine, pytest.raises(sqlite3.IntegrityError):
        run(machine, "DELETE FROM parent")


@pytest.mark.parametrize("kind", ["", "INTEGER PRIMARY KEY"])
@pytest.mark.parametrize("clause", ["", DEFERRED, "ON DELETE CASCADE", "ON DELETE SET NULL", "ON DELETE RESTRICT"])
def test_a_rebuild_keeps_all_child_rows_or_fails(machine, clause, kind):
    run(machine, FAMILY.format(clause, kind))
    with pytest.raises(sqlite3.IntegrityError, match="in table child"):
        run(machine, REBUILD.format(1))
    for _ in range(2):
        run(machine, REBUILD.format(2))
    with pytest.raises(sqlite3.IntegrityError):
        run(machine, "INSERT INTO child VALUES (3)")
    checkpoint(machine)()
    assert rows(machine, "SELECT * FROM child JOIN parent USING (id)") == "[(1, None), (2, '1')]"


@pytest.mark.parametrize("action", ["CASCADE", "SET NULL"])
@pytest.mark.parametrize("sql", ["DELETE FROM parent", "REPLACE INTO parent VALUES (1, 1)", "-- nothing"])
def test_no_action_runs_while_the_caller_takes_the_keys_to_be_off(machine, action, sql):
    run(machine, FAMILY.format(f"ON DELETE {action}", ""))
    with pytest.raises(RefusedSQL, match="foreign_keys"):
        run(machine, f"PRAGMA foreign_keys = OFF; {sql}")
    run(machine, "DELETE FROM parent WHERE id = 2")
    assert rows(machine, "SELECT id FROM child WHERE id") == "[(1,)]"


@pytest.mark.parametrize(
    "sql",
    [
        f"DELETE FROM {PROBE}_child",
        f"CREATE TABLE {PROBE.upper()}.u (a)",
        "PRAGMA TEMP.user_version = 1",
        "PRAGMA foreign_keys = maybe",
    ],
)
def test_the_state_of_the_connection_is_out_of_reach(machine, sql):
    with pytest.raises(RefusedSQL):
        run(machine, sql)


@pytest.mark.parametrize("name", ["_replog_probe", "_replog_probe_child", "_replog_sql"])
def test_names_that_releases_accepted_stay_free(machine, name):
    run(machine, f"DROP TABLE IF EXISTS {name}; CREATE TABLE {name} ({name}); INSERT INTO {name} VALUES (7)")
    BASES["restored"](machine)
    assert rows(machine, f"SELECT {name} FROM {name}") == "[(7,)]"


def test_only_a_command_sets_the_user_version(machine):
    run(machine, "PRAGMA user_version = 7")
    with pytest.raises(RefusedSQL):
        rows(machine, "PRAGMA user_version = ''")
    BASES["restored"](machine)
    assert rows(machine, "PRAGMA user_version") == "[(7,)]"


@pytest.mark.parametrize("start", ["SELECT", "CREATE TABLE fts3_tokenizer"])
def test_unclosed_brackets_do_not_stall_a_node(machine, start):
    """In quadratic time this would take many minutes."""
    with pytest.raises(sqlite3.OperationalError, match="unrecognized token"):
        run(machine, f"python:db.execute('{start} ' + '[' * 1_000_000)")


@pytest.mark.parametrize(
    ("sql", "message"),
    [(b"SELECT 1", "cannot use a string pattern on a bytes-like object"), (None, "expected string or bytes-like")],
)
def test_sql_that_is_not_text_has_its_released_result(machine, sql, message):
    with pytest.raises(TypeError, match=message):
        run(machine, f"python:db.execute({sql!r})")
