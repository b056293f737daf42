"""With `emulate=sqlite3`, a program commits, rolls back and cascades as in `sqlite3`."""

import sqlite3
import sys
from contextlib import closing
from random import Random

import pytest
import sqlalchemy as sa
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy.ext.asyncio import create_async_engine

from replog.errors import ConfigError
from replog.sqlite.hidden_keys import KEEPS_REFERENCES
from tests.integration.sql.conftest import column

FAMILY = """
    CREATE TABLE a (id INTEGER PRIMARY KEY, v); CREATE TABLE b (a REFERENCES a ON DELETE CASCADE);
    INSERT INTO a (id) VALUES (1); INSERT INTO b VALUES (1);
"""
STATE = ["SELECT * FROM a", "SELECT * FROM b", "SELECT name FROM sqlite_master WHERE name LIKE 'made%' ORDER BY 1"]
MODES = [{}, {"isolation_level": None}, {"isolation_level": "IMMEDIATE"}]
if sys.version_info >= (3, 12):
    MODES += [{"autocommit": False}]


def random_call(random):
    number = random.randrange(4)
    statements = [
        f"INSERT INTO a (id) VALUES ({number})",
        f"/* a comment */ REPLACE INTO b VALUES ({number})",
        f"DELETE FROM a WHERE id = {number}",
        f"WITH n (v) AS (SELECT {number}) UPDATE a SET v = (SELECT v FROM n)",
        f"CREATE TABLE IF NOT EXISTS made_{number} (v)",
        f"PRAGMA foreign_keys = {number % 2}",
        "PRAGMA foreign_keys",
        "SELECT * FROM a",
        *(f"{verb} s{number % 2}" for verb in ("SAVEPOINT", "SAVEPOINT", "RELEASE", "RELEASE", "ROLLBACK TO")),
    ]
    others = [
        ("commit",),
        ("rollback",),
        ("rollback",),
        ("executemany", "INSERT OR IGNORE INTO a (id) VALUES (?)", [[number], [number + 1]]),
        ("executescript", f"UPDATE a SET v = {number}; PRAGMA foreign_keys = {number % 2}"),
    ]
    return random.choice([*(("execute", sql) for sql in statements), *others])


def outcome(db, method, *arguments):
    try:
        cursor = getattr(db, method)(*arguments)
    except sqlite3.Error as error:
        return type(error)
    return cursor and cursor.fetchall()


@pytest.mark.long
@pytest.mark.parametrize("options", MODES, ids=str)
def test_random_calls_commit_what_sqlite3_commits(options, auto, connect, tmp_path):
    random, db, calls = Random(1), connect(emulate="sqlite3", **options), []
    auto.executescript(FAMILY)
    with (
        closing(sqlite3.connect(tmp_path / "local", **options)) as local,
        closing(sqlite3.connect(tmp_path / "local")) as observer,
    ):
        observer.executescript(f"PRAGMA journal_mode = WAL; {FAMILY}")
        for _ in range(250):
            calls.append(call := random_call(random))
            assert outcome(db, *call) == outcome(local, *call), calls[-8:]
            assert db.in_transaction == local.in_transaction or "autocommit" in options, calls[-8:]
            for sql in STATE:
                assert auto.execute(sql).fetchall() == observer.execute(sql).fetchall(), calls[-8:]


def engine_of(node, options="emulate=sqlite3", create=sa.create_engine, **arguments):
    return create(f"sqlite+replog://{node.bound_address}?timeout=200&{options}", **arguments)


@pytest.mark.parametrize(
    ("options", "children"), [("emulate=sqlite3", [1]), ("isolation_level=READ+COMMITTED&foreign_keys=off", [])]
)
def test_a_migration_that_ends_by_turning_keys_on_causes_no_silent_cascade(options, children, node, auto, caplog):
    auto.executescript(FAMILY)
    engine = engine_of(node, options)
    with engine.begin() as connection:
        operations = Operations(MigrationContext.configure(connection))
        operations.execute("PRAGMA foreign_keys = OFF")
        with operations.batch_alter_table("a", recreate="always") as batch:
            batch.drop_column("v")
        operations.execute("PRAGMA foreign_keys = ON")
    with engine.begin() as connection:
        connection.exec_driver_sql("DELETE FROM a")
    engine.dispose()
    assert column(auto, "SELECT a FROM b") == children
    assert ("deletes now cascade" in caplog.text) == (not children)


@pytest.mark.parametrize(("arguments", "kept"), [({}, [1]), ({"autocommit": False}, [])])
def test_a_nested_transaction_commits_by_itself_as_in_sqlite3(arguments, kept, node, auto):
    engine = engine_of(node, connect_args=arguments, isolation_level="SERIALIZABLE")
    with engine.connect() as connection, connection.begin_nested():
        connection.exec_driver_sql("INSERT INTO t (v) VALUES (1)")
    engine.dispose()
    assert column(auto) == kept


@pytest.mark.parametrize("level", ["SERIALIZABLE", "READ UNCOMMITTED"])
def test_the_levels_of_sqlalchemys_own_dialect_cause_no_conflict(level, node, auto):
    engine = engine_of(node, isolation_level=level)
    with engine.begin() as connection:
        assert connection.exec_driver_sql("SELECT count(*) FROM t").scalar() == 0
        assert connection.get_isolation_level() == level
        auto.execute("INSERT INTO t (v) VALUES (1)")
        connection.exec_driver_sql("INSERT INTO t (v) VALUES (2)")
    engine.dispose()
    assert column(auto) == [1, 2]


@pytest.mark.parametrize("options", ["emulate=sqlite3", "foreign_keys=off"])
@pytest.mark.parametrize("arguments", [{}, {"autocommit": False}], ids=str)
async def test_keys_can_be_turned_on_while_autocommit_is_set_for_a_moment(options, arguments, node, auto):
    auto.executescript(FAMILY)
    engine = engine_of(node, options, create_async_engine, connect_args=arguments)

    @sa.event.listens_for(engine.sync_engine, "connect")
    def turn_keys_on(db, _):
        before, db.autocommit = db.autocommit, True
        db.execute("PRAGMA foreign_keys = ON")
        db.autocommit = before

    async with engine.connect() as connection:
        await connection.exec_driver_sql("DELETE FROM a")
        assert await connection.scalar(sa.text("SELECT count(*) FROM b")) == 0
    await engine.dispose()
    assert column(auto, "SELECT a FROM b") == [1]


def test_autocommit_overrides_the_level(auto, connect):
    db = connect(emulate="sqlite3", isolation_level=None, autocommit=False)
    db.execute("INSERT INTO t (v) VALUES (1)")
    db.rollback()
    db.isolation_level = "DEFERRED"
    db.execute("INSERT INTO t (v) VALUES (2)")
    db.autocommit = True
    db.execute("INSERT INTO t (v) VALUES (3)")
    assert column(auto) == [2, 3]


@pytest.mark.parametrize("options", ["emulate=postgres", "emulate=sqlite3&isolation_level=SERIALIZABLE"])
def test_a_url_with_an_unknown_or_contradicted_emulation_is_refused(options, node):
    with pytest.raises(sa.exc.ArgumentError, match="emulate"):
        engine_of(node, options)


def test_the_driver_refuses_an_unknown_emulation(connect):
    with pytest.raises(ConfigError, match="emulate"):
        connect(emulate="postgres")


def test_without_emulation_the_level_none_commits_whatever_autocommit_is(auto):
    for number, value in enumerate([False, None, "off"]):
        auto.autocommit = value
        auto.execute("INSERT INTO t (v) VALUES (?)", [number])
        auto.rollback()
    assert column(auto) == [0, 1, 2]


def test_an_explicit_commit_leaves_the_permanent_transaction(auto, connect):
    db = connect(emulate="sqlite3", autocommit=False)
    for sql in ("COMMIT", "INSERT INTO t (v) VALUES (1)", "PRAGMA foreign_keys = ON", "BEGIN"):
        db.execute(sql)
    db.rollback()
    db.execute("INSERT INTO t (v) VALUES (2)")
    assert (column(auto), column(db, "PRAGMA foreign_keys")) == ([1], [1])
    with pytest.raises(ValueError, match="autocommit"):
        db.autocommit = "off"


@pytest.mark.parametrize("begin", ["", "BEGIN", "SAVEPOINT s"])
def test_keys_can_be_deferred_before_the_transaction_begins(begin, auto, connect):
    auto.executescript(FAMILY)
    db = connect(emulate="sqlite3")
    with db:
        for sql in ("PRAGMA foreign_keys = ON", "PRAGMA defer_foreign_keys = ON", begin):
            db.execute(sql)
        db.executemany("INSERT INTO b VALUES (?)", [[5], [5]])
        db.execute("INSERT INTO a (id) VALUES (5)")
    with pytest.raises(sqlite3.IntegrityError):
        db.execute("INSERT INTO b VALUES (6)")
    assert column(auto, "SELECT a FROM b") == [1, 5, 5]


def test_floor_gives_integers_as_in_sqlalchemys_own_dialect(node):
    query = sa.select(sa.func.floor(1.5), sa.func.FLOOR(-1.5), sa.literal(7.5) // 2, sa.literal(7) // 2)
    results = []
    for engine in (engine_of(node), sa.create_engine("sqlite://")):
        with engine.connect() as connection:
            connection.exec_driver_sql("PRAGMA count_changes = OFF")
            connection.exec_driver_sql("PRAGMA cell_size_check = ON")
            results.append(repr(connection.execute(query).all()))
        engine.dispose()
    assert results[0] == results[1]


RENAME_FIRST = """
    PRAGMA legacy_alter_table = ON; ALTER TABLE a RENAME TO old; CREATE TABLE a (id INTEGER PRIMARY KEY);
    INSERT INTO a SELECT id FROM old; DROP TABLE old; PRAGMA foreign_keys = ON; DELETE FROM a
"""


def test_a_legacy_rename_leaves_the_keys_of_other_tables_alone(connect):
    script = f"{FAMILY} CREATE VIEW both AS SELECT * FROM a, b; {RENAME_FIRST}"
    db, schema = connect(emulate="sqlite3"), "SELECT sql FROM sqlite_master WHERE name IN ('b', 'both') ORDER BY name"
    with closing(sqlite3.connect(":memory:")) as local:
        for each in (db, local):
            each.executescript(script)
        assert column(db, schema) == column(local, schema)
    assert column(db, "SELECT count(*) FROM b") == [0]


def test_the_keys_follow_a_renamed_column_whose_name_is_quoted(connect):
    db = connect(emulate="sqlite3")
    db.executescript("CREATE TABLE a (v UNIQUE); CREATE TABLE b (v REFERENCES a (v)); PRAGMA legacy_alter_table = ON")
    db.execute('ALTER TABLE a RENAME "v" TO "w"')
    db.execute(f"{KEEPS_REFERENCES}ALTER TABLE a RENAME w TO x")
    assert column(db, """SELECT "to" FROM pragma_foreign_key_list('b')""") == ["x"]


@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK"])
def test_a_deferral_ends_with_a_transaction_that_has_not_written(end, connect):
    db = connect(emulate="sqlite3")
    db.executescript(f"{FAMILY} PRAGMA foreign_keys = ON; PRAGMA defer_foreign_keys = ON; BEGIN; {end}")
    with pytest.raises(sqlite3.IntegrityError):
        db.execute("INSERT INTO b VALUES (6)")
