"""The dialect, Alembic, and SQLAlchemy's compliance suite."""

import asyncio
import re
import runpy
import subprocess
import sys

import pytest
import sqlalchemy as sa
from alembic import command
from alembic.autogenerate import compare_metadata
from alembic.config import Config
from alembic.migration import MigrationContext
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from replog.sqlite.dialect import ReplogDialect
from tests import ROOT
from tests.integration.sql import bank
from tests.integration.sql.conftest import column


@pytest.fixture
def engine(node):
    engine = sa.create_engine(f"sqlite+replog://{node.bound_address}", connect_args={"check_same_thread": False})
    bank.create(engine)
    yield engine
    engine.dispose()


@pytest.mark.parametrize(
    ("length", "options", "pages"),
    [(1, {}, 1), (1, {"insertmanyvalues_page_size": 100}, 3), (20_000, {}, 6)],
)
def test_the_pages_of_a_bulk_insert_fit_a_log_entry(length, options, pages, engine, auto):
    table, statements = sa.table("other", sa.column("rowid"), sa.column("v")), []
    with engine.execution_options(**options).begin() as connection:
        sa.event.listen(connection, "before_cursor_execute", lambda *event: statements.append(event[2]))
        keys = connection.scalars(sa.insert(table).returning(table.c.rowid), [{"v": "é" * length}] * 300).all()
    assert (sorted(keys), len(statements)) == ([*range(1, 301)], pages)
    assert column(auto, "SELECT length(v) FROM other") == [length] * 300


def test_urls():
    def parsed(rest):
        return ReplogDialect().create_connect_args(sa.make_url(f"sqlite+replog://{rest}"))

    assert parsed("[::1]:1/?endpoints=b:2,c:3&tls=/a&timeout=2") == (["[::1]:1,b:2,c:3"], {"tls": "/a", "timeout": 2})
    for rest in ("", "/file.db", "ann@a:1", "a:1?ssl=1", "a:1?timeout=soon", "a:1?isolation_level=dirty"):
        with pytest.raises(sa.exc.ArgumentError):
            parsed(rest)


@pytest.mark.parametrize(
    ("option", "level"),
    [("READ+COMMITTED", "READ COMMITTED"), ("read_committed", "READ COMMITTED"), ("autocommit", None)],
)
def test_the_pool_restores_the_level_of_the_url(option, level, node):
    engine = sa.create_engine(f"sqlite+replog://{node.bound_address}?isolation_level={option}", pool_pre_ping=True)
    engine.connect().execution_options(isolation_level="IMMEDIATE").close()
    with engine.connect() as connection:
        assert connection.connection.isolation_level == level
    engine.dispose()


@pytest.fixture
async def async_engine(node, auto):
    engine = create_async_engine(f"sqlite+replog://{node.bound_address}?timeout=200", pool_pre_ping=True)
    yield engine
    await engine.dispose()


async def test_async_transactions_wait_for_each_other_on_one_loop(async_engine, auto):
    """A driver that blocked the loop while it waits for the lock would never get it."""

    async def insert(number):
        async with AsyncSession(async_engine) as session, session.begin():
            await session.execute(sa.text("INSERT INTO t (v) VALUES (:v)"), {"v": number})
            await asyncio.sleep(0)
            return await session.scalar(sa.text("SELECT count(*) FROM t"))

    assert sorted(await asyncio.gather(*map(insert, range(4)))) == [1, 2, 3, 4]
    with pytest.raises(sa.exc.IntegrityError):
        await insert(0)


@pytest.mark.long
async def test_an_async_result_may_have_several_pages(async_engine):
    query = sa.text("WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 300) SELECT i, zeroblob(9000) FROM n")
    async with async_engine.connect() as connection:
        assert (await connection.scalars(query)).all() == [*range(1, 301)]
        assert [row[0] async for row in await connection.stream(query)] == [*range(1, 301)]


async def test_a_task_that_is_cancelled_while_it_waits_for_the_lock_leaves_nothing(node, async_engine, auto):
    async def insert(number):
        async with async_engine.begin() as connection:
            await connection.execute(sa.text("INSERT INTO t (v) VALUES (:v)"), {"v": number})

    auto.execute("BEGIN IMMEDIATE")
    task = asyncio.create_task(insert(1))
    while len(node._inner.state_machine._dispatcher.writers.lock._queue) < 2:
        await asyncio.sleep(0.005)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    auto.rollback()
    await insert(2)
    assert column(auto) == [2]


@pytest.mark.long
def test_the_driver_does_not_import_the_server():
    program = "import sys, replog.sqlite.dialect, replog.sqlite.async_driver; print(*sys.modules)"
    modules = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert {"replog.sqlite.service", "replog.sqlite.machine", "replog.node.node", "replog.wal"}.isdisjoint(modules)


def test_autogenerate_sees_only_the_tables_of_the_application(engine):
    with engine.connect() as connection:
        assert compare_metadata(MigrationContext.configure(connection), bank.Base.metadata) == []


@pytest.mark.long
def test_a_batch_migration_is_atomic_and_keeps_child_rows(engine, connect, tmp_path):
    bank.transfer(engine, 1, 2, 30)
    command.init(Config(tmp_path / "alembic.ini"), str(tmp_path / "migrations"))
    config = Config()
    config.set_main_option("script_location", str(tmp_path / "migrations"))
    config.set_main_option("sqlalchemy.url", str(engine.url))
    revision = tmp_path / "migrations/versions/one.py"
    source = f"from alembic import op\nfrom {bank.__name__} import migrate\nrevision, down_revision = 'one', None\n"
    revision.write_text(f"{source}def upgrade(): migrate(op.get_bind()); 1 / 0")
    with pytest.raises(ZeroDivisionError):
        command.upgrade(config, "head")
    assert len(sa.inspect(engine).get_columns("accounts")) == 2

    revision.write_text(f"{source}def upgrade(): migrate(op.get_bind())")
    command.upgrade(config, "head")

    db = connect()
    assert column(db, "SELECT amount || currency FROM transfers JOIN accounts a ON a.id = payer") == ["30EUR"]
    assert column(db, "SELECT * FROM alembic_version") == ["one"]


@pytest.mark.long
@pytest.mark.exhaustive
@pytest.mark.timeout(1200)
def test_the_compliance_suite(node, tmp_path):
    """Its plugin takes over pytest, so it needs its own process."""
    files = {
        "pytest.ini": f"[pytest]\npython_classes = *Test\npythonpath = {ROOT.as_posix()}",
        "setup.cfg": "[sqla_testing]\nrequirement_cls = tests.integration.sql.requirements:Requirements\n"
        f"profile_file = profiles.txt\n[db]\ndefault = sqlite+replog://{node.bound_address}",
        "conftest.py": "from sqlalchemy.testing.plugin.pytestplugin import *",
        "test_suite.py": "from sqlalchemy.testing.suite import *",
    }
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    need_schemas = "(test_check_constraint and [True) or (test_metadata and -True])"  # and do not declare it
    arguments = [sys.executable, "-m", "pytest", "-q", "--tb=line", "-rfE", "-k", f"not ({need_schemas})"]
    done = subprocess.run(arguments, cwd=tmp_path, capture_output=True, text=True)
    print(done.stdout, done.stderr)
    assert done.returncode == 0
    assert int(re.search(r"(\d+) passed", done.stdout)[1]) > 500


def test_a_connection_is_usable_after_a_failed_commit(engine, auto):
    auto.execute("CREATE TABLE child (t REFERENCES t DEFERRABLE INITIALLY DEFERRED)")
    with engine.connect() as connection:
        connection.exec_driver_sql("INSERT INTO child VALUES (1)")
        with pytest.raises(sa.exc.IntegrityError):
            connection.commit()
        connection.rollback()
        assert connection.exec_driver_sql("SELECT * FROM child").all() == []


def test_sqlalchemy_1_is_told_to_upgrade(monkeypatch):
    monkeypatch.setattr(sa, "__version__", "1.4.54")
    with pytest.raises(ImportError, match=r"need SQLAlchemy 2.*1\.4\.54"):
        runpy.run_path(str(ROOT / "replog/sqlite/dialect.py"))


async def test_overlapping_calls_on_one_async_connection_get_their_own_results(node, auto):
    engine = create_async_engine(f"sqlite+replog://{node.bound_address}")

    async def save(db, value):
        number = (await db.exec_driver_sql("INSERT INTO t (v) VALUES (?)", (value,))).lastrowid
        return (await db.exec_driver_sql("SELECT v FROM t WHERE id = ?", (number,))).scalar_one()

    async with engine.begin() as db:
        assert await asyncio.gather(*(save(db, value) for value in "abcd")) == [*"abcd"]
        driver = (await db.get_raw_connection()).driver_connection
        await asyncio.gather(driver.execute("INSERT INTO t (v) VALUES ('e')"), driver.commit())
        assert column(auto) == [*"abcde"]
    await engine.dispose()


@pytest.mark.parametrize("connect_to", [sa.Engine.connect, Session])
@pytest.mark.parametrize(
    ("options", "begins", "counts"),
    [({}, False, [0, 1]), ({}, True, [0, 0]), ({"isolation_level": "SERIALIZABLE"}, False, [0, 0])],
)
def test_reads_see_new_commits_unless_the_program_asks_for_a_snapshot(
    connect_to, options, begins, counts, engine, auto
):
    count = sa.text("SELECT count(*) FROM other")
    with engine.execution_options(isolation_level="SERIALIZABLE").begin() as earlier_user:
        earlier_user.scalar(count)
    with connect_to(engine.execution_options(**options)) as db:
        if begins:
            db.begin()
        before = db.scalar(count)
        auto.execute("INSERT INTO other VALUES (1)")
        assert [before, db.scalar(count)] == counts
