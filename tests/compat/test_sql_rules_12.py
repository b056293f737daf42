"""From cluster version 12 on a database may hold orphans. The expected results are SQLite's own."""

import io
import sqlite3
from contextlib import closing
from random import Random

import pytest

from replog.cluster_version import VERSION_11, VERSION_12
from replog.sqlite import RefusedSQL
from replog.sqlite.dbapi.channel import statement_of
from replog.sqlite.service import commands
from tests.unit.sqlite.test_containment import opened
from tests.unit.sqlite.test_sqlite_machine import checkpoint, rows, run

OFF, DEFER = "PRAGMA foreign_keys = OFF", "PRAGMA defer_foreign_keys = ON"
SCHEMA = """
    CREATE TABLE p (id INTEGER PRIMARY KEY);
    CREATE TABLE plain (id INTEGER PRIMARY KEY, p REFERENCES p);
    CREATE TABLE late (id INTEGER PRIMARY KEY, p REFERENCES p DEFERRABLE INITIALLY DEFERRED);
    CREATE TABLE owned (id INTEGER PRIMARY KEY, p REFERENCES p ON DELETE CASCADE);
    CREATE TABLE tree (id INTEGER PRIMARY KEY, p REFERENCES tree ON DELETE CASCADE);
"""
CHILDREN = ("plain", "late", "owned", "tree")
QUERIES = [f"SELECT * FROM {table}" for table in ("p", *CHILDREN)] + [
    f"PRAGMA foreign_key_check({t})" for t in CHILDREN
]


@pytest.fixture
def machine(tmp_path):
    with opened(tmp_path / "first", VERSION_12) as machine:
        run(machine, SCHEMA)
        yield machine


def succeeds(machine, sql):
    try:
        run(machine, sql)
    except sqlite3.IntegrityError:
        return False
    return True


def random_write(random):
    child, a, b = random.choice(CHILDREN), random.randrange(5), random.randrange(5)
    return random.choice(
        [
            f"INSERT OR IGNORE INTO p VALUES ({a})",
            f"INSERT OR IGNORE INTO p VALUES ({a})",
            f"DELETE FROM p WHERE id = {a}",
            f"INSERT OR IGNORE INTO {child} VALUES ({a}, {b})",
            f"INSERT INTO {child} VALUES (NULL, {b})",
            f"UPDATE {child} SET p = {b} WHERE id = {a}",
            f"DELETE FROM {child} WHERE id = {a}",
            f"DELETE FROM {child} WHERE p = {a}",
        ]
    )


def run_locally(local, pragma, writes):
    """Whether the transaction commits. SQLite's versions disagree on a negative count: `None`."""

    def orphans():
        return [len(local.execute(f"PRAGMA foreign_key_check({table})").fetchall()) for table in CHILDREN]

    local.execute(f"PRAGMA foreign_keys = {pragma != OFF}")
    before, may_be_negative = orphans(), False
    try:
        local.executescript(f"BEGIN; {pragma}; {writes}")
        if pragma == DEFER and any(now > then for now, then in zip(orphans(), before, strict=True)):
            local.rollback()  # SQLite lets the repair of an older orphan cancel a new one
            return False
        may_be_negative = pragma == DEFER or sum(orphans()) < sum(before)
        local.commit()
    except sqlite3.IntegrityError:
        local.rollback()
        return None if may_be_negative else False
    return True


@pytest.mark.parametrize("seed", range(4))
def test_random_commands_have_the_results_of_sqlite_whenever_a_replica_commits(seed, machine, tmp_path):
    random = Random(seed)
    with opened(tmp_path / "second", VERSION_12) as other, closing(sqlite3.connect(":memory:")) as local:
        run(other, SCHEMA)
        # Like the node's hidden triggers, this one makes a single insert count its violations.
        local.executescript(f"{SCHEMA} CREATE TRIGGER hidden BEFORE INSERT ON tree BEGIN SELECT 1; END")
        for _ in range(150):
            pragma = random.choice([OFF, OFF, DEFER, "", "", ""])
            writes = "; ".join(random_write(random) for _ in range(random.randint(1, 4)))
            expected = run_locally(local, pragma, writes)
            if expected is None:
                continue
            for each in (machine, other):
                assert succeeds(each, f"{pragma}; {writes}") == expected, (pragma, writes)
                assert [rows(each, sql) for sql in QUERIES] == [repr(local.execute(sql).fetchall()) for sql in QUERIES]
            if random.random() < 0.15:
                checkpoint(other)()
                if random.random() < 0.3:
                    other.snapshot().write(image := io.BytesIO())
                    other.restore(io.BytesIO(image.getvalue()))
                    checkpoint(other)()
        checkpoint(machine)()


def test_orphans_need_version_12(tmp_path):
    with opened(tmp_path, VERSION_11) as machine:
        run(machine, SCHEMA)
        assert not succeeds(machine, f"{OFF}; INSERT INTO late VALUES (1, 7)")
        machine.set_cluster_version(VERSION_12)
        assert succeeds(machine, f"{OFF}; INSERT INTO late VALUES (1, 7)")
        checkpoint(machine)()
        assert rows(machine, "PRAGMA foreign_key_check") == "[('late', 1, 'p', 0)]"


def test_adopting_orphans_excuses_no_violation_of_a_later_command(machine):
    run(machine, f"{OFF}; INSERT INTO late (p) VALUES (7), (7), (7)")
    run(machine, "INSERT INTO late (p) VALUES (7); INSERT INTO p VALUES (7)")  # SQLite counts 1 - 4
    assert not succeeds(machine, "INSERT INTO late (p) VALUES (8)")
    assert not succeeds(machine, "INSERT INTO late (p) VALUES (8), (8), (8)")
    checkpoint(machine)()


def test_keys_that_are_on_again_are_checked_from_then_on(machine):
    start = f"{OFF}; INSERT INTO plain (p) VALUES (7); PRAGMA foreign_keys = ON"
    assert not succeeds(machine, f"{start}; INSERT INTO plain (p) VALUES (8)")
    assert succeeds(machine, f"{start}; INSERT INTO plain (p) VALUES (8); INSERT INTO p VALUES (8)")


def test_a_deferred_check_tolerates_renamed_orphans_and_an_older_mismatch(machine):
    run(machine, f"{OFF}; INSERT INTO plain (p) VALUES (7); CREATE TABLE odd (p REFERENCES plain (p))")
    run(machine, f"{DEFER}; ALTER TABLE plain RENAME TO renamed")
    assert not succeeds(machine, f"{DEFER}; DROP TABLE odd; DROP TABLE renamed; INSERT INTO owned (p) VALUES (7)")


@pytest.mark.parametrize(
    ("sql", "parameters"),
    [
        ("DELETE FROM tree WHERE id = ?", [[1], [3]]),
        ("DELETE FROM tree WHERE name LIKE ?", [["a%"], ["c%"]]),  # SQLite compiles it for each value
        ("DELETE FROM tree", [[]]),
        ("WITH RECURSIVE r (n) AS (SELECT ? UNION SELECT 3 FROM r) DELETE FROM tree WHERE id IN r", [[1]]),
    ],
)
def test_a_delete_from_a_tree_does_not_cascade_while_keys_are_off(sql, parameters, machine):
    setup = """
        ALTER TABLE tree ADD name TEXT COLLATE NOCASE; CREATE INDEX names ON tree (name);
        ALTER TABLE tree ADD twin REFERENCES tree ON DELETE CASCADE;
        INSERT INTO tree VALUES (1, NULL, 'a', NULL), (2, 1, 'b', NULL), (3, 2, 'c', NULL), (4, NULL, 'd', 3);
    """
    run(machine, setup)
    run(machine, f"python:db.execute({OFF!r}); self.result = db.executemany({sql!r}, {parameters!r})")
    with closing(sqlite3.connect(":memory:")) as local:
        local.executescript(SCHEMA + setup)
        local.executemany(sql, parameters)
        assert rows(machine, "SELECT * FROM tree") == repr(local.execute("SELECT * FROM tree").fetchall())
        assert machine.result.rowcount == local.total_changes - 4


def test_an_update_that_would_cascade_to_its_own_table_is_refused_but_runs_with_keys_on(machine):
    run(machine, "CREATE TABLE n (id PRIMARY KEY, up REFERENCES n ON UPDATE CASCADE); INSERT INTO n VALUES (1, 1)")
    with pytest.raises(RefusedSQL, match="set foreign_keys = ON"):
        run(machine, f"{OFF}; UPDATE n SET id = 2")
    run(machine, "UPDATE n SET id = 2")
    assert rows(machine, "SELECT * FROM n") == "[(2, 2)]"


def test_turning_keys_off_does_not_read_an_unchanged_schema_again(machine):
    def statements():
        trace = []
        run(machine, f"{OFF}; DELETE FROM p")
        machine.trace = trace.append
        run(machine, "python:db._engine._connection.set_trace_callback(self.trace)")
        run(machine, f"{OFF}; DELETE FROM p")
        return len(trace)

    before = statements()
    run(machine, "".join(f"CREATE TABLE more_{number} (p REFERENCES p);" for number in range(10)))
    assert statements() == before


def test_keys_that_are_off_follow_each_change_of_the_schema(machine):
    child = "CREATE TABLE {0} (p REFERENCES p ON DELETE CASCADE); INSERT INTO {0} VALUES (1)"
    run(machine, f"{OFF}; INSERT INTO p VALUES (1)")
    run(machine, child.format("added"))
    run(machine, f"{OFF}; DELETE FROM p; INSERT INTO p VALUES (1)")
    assert not succeeds(machine, f"DROP TABLE added; {OFF}; INSERT INTO p VALUES (1)")
    run(machine, f"{OFF}; DELETE FROM p; INSERT INTO p VALUES (1); {child.format('later')}; DELETE FROM p")
    assert rows(machine, "SELECT * FROM added, later") == "[(1, 1)]"


def test_a_failed_drop_does_not_change_the_steps_of_the_next_command(machine):
    def steps(*statements):
        machine.work = lambda db: [commands.run(db._engine, each) for each in statements]
        run(machine, "python:self.work(db); self.steps = db._engine._budget.steps")
        return machine.steps

    before = steps(delete := statement_of("DELETE FROM p", [[]]))
    with pytest.raises(sqlite3.IntegrityError):
        steps(statement_of("INSERT INTO late VALUES (1, 7)", [[]]), statement_of("DROP TABLE t", [[]], keys_off=True))
    assert steps(delete) == before  # as on a node that has restarted since
