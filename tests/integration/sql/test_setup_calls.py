"""The set-up calls of `sqlite3` take effect, or fail by name when they would change a result."""

import sqlite3
from contextlib import closing
from datetime import date

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine

from replog.sqlite import dbapi
from replog.sqlite.service import jobs
from tests.integration.sql.conftest import column

ENDLESS = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n"


def test_rows_and_counters_equal_those_of_sqlite(connect, monkeypatch):
    monkeypatch.setitem(sqlite3.converters, "POINT", lambda data: ("point", data))
    options = {"isolation_level": None, "detect_types": sqlite3.PARSE_DECLTYPES | sqlite3.PARSE_COLNAMES}

    def observe(db):
        db.text_factory, traced = bytes, []
        db.set_trace_callback(traced.append)
        for sql in (
            "CREATE TABLE p (id INTEGER PRIMARY KEY, v UNIQUE, at point(2))",
            "INSERT INTO p VALUES (7, 'é', '1;2'), (9, 2, NULL)",
            "INSERT OR IGNORE INTO p (v) VALUES (2)",
            "INSERT INTO p (v) VALUES (2) ON CONFLICT (v) DO UPDATE SET at = 5",
            "SELECT *, at AS other, at || '', id AS \"n [point]\" FROM p WHERE v != '?' ORDER BY id;",
        ):
            cursor = db.execute(sql)
            yield cursor.fetchall(), cursor.description, cursor.lastrowid, db.total_changes, len(traced)
        yield db.execute("SELECT at FROM p WHERE id = :id", {"id": 7}).fetchall()

    with closing(sqlite3.connect(":memory:", **options)) as local:
        assert [*observe(connect(**options))] == [*observe(local)]


def test_diagnostic_pragmas_describe_the_database(auto):
    assert column(auto, "PRAGMA quick_check") == column(auto, "PRAGMA integrity_check") == ["ok"]
    assert column(auto, "PRAGMA page_count") > column(auto, "PRAGMA freelist_count")
    assert column(auto, "PRAGMA schema_version") > [0]
    assert column(auto, "PRAGMA compile_options")
    assert auto.execute("PRAGMA database_list").fetchall() == [(0, "main", "")]
    if sqlite3.sqlite_version_info >= (3, 37):
        assert "other" in [row[1] for row in auto.execute("PRAGMA table_list")]
    for sql in ("PRAGMA schema_version = 1", "INSERT INTO other SELECT * FROM pragma_page_count"):
        with pytest.raises(sqlite3.ProgrammingError, match="refused PRAGMA"):
            auto.execute(sql)


@pytest.mark.parametrize(
    ("name", "value"), [("secure_delete", "ON"), ("secure_delete", "FAST"), ("application_id", 16)]
)
def test_a_pragma_that_cannot_be_honoured_accepts_only_its_default(name, value, auto):
    with pytest.raises(sqlite3.NotSupportedError, match=f"cannot honour PRAGMA {name}"):
        auto.execute(f"PRAGMA {name} = {value}")
    auto.execute(f"PRAGMA {name} = 0")
    assert column(auto, f"PRAGMA {name}") == [0]


def test_a_replaced_collation_fails_only_the_statements_that_need_it(auto):
    auto.execute("CREATE TABLE people (name COLLATE NOCASE, age)")
    auto.create_collation("nocase", max)
    auto.execute("INSERT INTO people VALUES (?, 1)", ["É"])
    assert column(auto, "SELECT name FROM people WHERE age = 1") == ["É"]
    for sql in ("SELECT 'É' = 'é' COLLATE NOCASE", "DELETE FROM people WHERE name = 'é'"):
        with pytest.raises(sqlite3.NotSupportedError, match="NOCASE"):
            auto.execute(sql)


def test_recursive_triggers_fail_only_the_writes_that_they_would_change(auto):
    auto.executescript("""
        PRAGMA recursive_triggers = ON;
        CREATE TRIGGER gone AFTER DELETE ON t BEGIN SELECT 1; END;
        CREATE TRIGGER stamp AFTER UPDATE OF v ON t BEGIN UPDATE t SET id = id + 1; END;
        CREATE TRIGGER again AFTER INSERT ON other WHEN new.v < 3 BEGIN INSERT INTO other VALUES (new.v + 1); END;
        INSERT INTO t (v) VALUES (1); UPDATE t SET v = 2; DELETE FROM t WHERE v = 2;
    """)
    for sql, trigger in [("REPLACE INTO t (v) VALUES (?)", "gone"), ("INSERT INTO other VALUES (?)", "again")]:
        with pytest.raises(sqlite3.NotSupportedError, match=f"recursive_triggers .* {trigger}"):
            auto.executemany(sql, [[1]])


@pytest.mark.parametrize("interrupts", [False, True])
def test_a_running_statement_can_be_interrupted(interrupts, auto, connect, monkeypatch):
    monkeypatch.setattr(jobs, "_HOLD_SECONDS", 0.01)
    db = connect()
    db.execute("INSERT INTO t (v) VALUES (1)")
    db.set_progress_handler(db.interrupt if interrupts else lambda: True, 1000)
    with pytest.raises(sqlite3.OperationalError, match="interrupted"):
        db.execute(ENDLESS)
    db.set_progress_handler(None, 0)
    db.commit()
    assert column(auto) == [1]


def test_the_refusal_of_on_conflict_rollback_has_advice_for_a_client(auto):
    with pytest.raises(sqlite3.ProgrammingError, match=r"use ABORT, and call rollback\(\)"):
        auto.execute("INSERT OR ROLLBACK INTO t (v) VALUES (1)")


@pytest.mark.parametrize(("option", "children"), [("", []), ("?foreign_keys=OFF", [1])])
def test_the_url_can_turn_the_actions_of_foreign_keys_off(option, children, node, auto):
    auto.executescript("""
        CREATE TABLE child (parent REFERENCES t ON DELETE CASCADE);
        INSERT INTO t VALUES (1, 1); INSERT INTO child VALUES (1);
    """)
    engine = sa.create_engine(f"sqlite+replog://{node.bound_address}{option}", poolclass=sa.NullPool)
    with engine.begin() as connection:
        connection.exec_driver_sql("INSERT OR REPLACE INTO t VALUES (1, 2)")
    assert column(auto, "SELECT * FROM child") == children


@pytest.mark.parametrize("detect_types", [0, sqlite3.PARSE_DECLTYPES])
async def test_an_async_engine_accepts_the_set_up_of_aiosqlite(detect_types, node, auto, monkeypatch):
    monkeypatch.setitem(sqlite3.converters, "DATE", lambda data: date.fromisoformat(data.decode()))
    arguments = {"detect_types": detect_types, "uri": True, "cached_statements": 5, "timeout": 200}
    engine = create_async_engine(f"sqlite+replog://{node.bound_address}", connect_args=arguments, native_datetime=True)
    sa.event.listen(
        engine.sync_engine, "connect", lambda db, _: db.run_async(lambda db: db.execute("PRAGMA query_only = 1"))
    )
    auto.executescript("CREATE TABLE days (day DATE); INSERT INTO days VALUES ('2020-01-02')")
    async with engine.connect() as connection:
        assert await connection.scalar(sa.text("SELECT day FROM days").columns(day=sa.Date)) == date(2020, 1, 2)
        driver = (await connection.get_raw_connection()).driver_connection
        assert await (await driver.execute("PRAGMA query_only")).fetchall() == [(1,)]
        async with driver.execute("SELECT count(*) FROM days") as cursor:
            assert [row async for row in cursor] == [(1,)]
        assert await connection.run_sync(lambda _: driver.execute("SELECT 2").fetchall()) == [(2,)]
    await engine.dispose()


@pytest.fixture
async def async_connection(node, auto):
    engine = create_async_engine(f"sqlite+replog://{node.bound_address}?timeout=200")
    async with engine.connect() as connection:
        yield connection
    await engine.dispose()


async def test_a_call_of_a_driver_connection_that_is_not_awaited_warns(async_connection):
    driver = (await async_connection.get_raw_connection()).driver_connection
    with pytest.warns(RuntimeWarning, match="never awaited"):
        driver.execute("PRAGMA foreign_keys = OFF")


async def test_a_driver_connection_is_awaited_except_in_synchronous_code(async_connection, auto):
    driver = (await async_connection.get_raw_connection()).driver_connection
    assert isinstance(driver, dbapi.Connection)
    await driver.create_function("lower", 1, str.lower)
    await driver.executescript("PRAGMA journal_mode = WAL; PRAGMA foreign_keys = OFF")
    assert await (await driver.execute("PRAGMA foreign_keys")).fetchall() == [(0,)]
    await driver.execute("BEGIN")
    assert driver.in_transaction
    await driver.rollback()
    assert not driver.in_transaction
    cursor, commit = await driver.cursor(), driver.commit

    def write(_):
        with driver:
            cursor.execute("INSERT INTO t (v) VALUES (1)")
        cursor.execute("INSERT INTO t (v) VALUES (2)")
        commit()
        with pytest.raises(sqlite3.Error, match="lower"):
            cursor.execute("SELECT lower('A')")

    await async_connection.run_sync(write)
    assert column(auto) == [1, 2]


async def test_the_calls_of_a_driver_connection_run_in_the_order_in_which_they_are_awaited(async_connection, auto):
    driver = (await async_connection.get_raw_connection()).driver_connection
    await driver.create_function("own", 1, str)
    async with driver.cursor() as cursor:
        await cursor.execute("SELECT 1")
        assert await cursor.fetchone() == (1,)
    await driver.rollback()
    for call in [driver.execute("INSERT INTO t (v) VALUES (1)"), driver.commit()]:
        await call
    await driver.execute("BEGIN IMMEDIATE")
    await driver.executescript("INSERT INTO t (v) VALUES (2)")
    assert column(auto) == [1, 2]


def test_a_mistake_in_a_statement_is_not_logged_on_the_nodes(auto, caplog):
    auto.execute("INSERT INTO t (v) VALUES (1)")
    for sql in ("INSERT INTO nope VALUES (1)", "INSERT INTO t (v) VALUES (1)"):
        with pytest.raises(sqlite3.DatabaseError):
            auto.execute(sql)
    assert "SQLFailed" not in caplog.text
