"""`ANALYZE`, `PRAGMA optimize`, an import and a dump give the plans of SQLite."""

import sqlite3
import time
from contextlib import closing

import pytest
import sqlalchemy as sa

from replog.sqlite import planner
from replog.sqlite.service import read_jobs
from replog.sqlite.transfer import import_file
from tests.integration.sql.conftest import ENDLESS, column
from tests.integration.sql.test_scripts import shell_dump
from tests.unit.sqlite.test_planner import BY_DAY, BY_STATUS, FIRST_FOUND, ORDERS


@pytest.fixture
def analyzed(tmp_path):
    with closing(sqlite3.connect(tmp_path / "shop.db")) as local:
        local.executescript(f"{ORDERS}; ANALYZE; DROP TABLE IF EXISTS sqlite_stat4")
    return tmp_path / "shop.db"


def test_an_import_keeps_the_statistics(auto, analyzed):
    assert import_file(auto, analyzed) == 500
    assert column(auto, FIRST_FOUND) == [BY_DAY]


def test_a_dump_keeps_the_statistics(auto, analyzed):
    with closing(sqlite3.connect(analyzed)) as local:
        local.execute("DELETE FROM orders WHERE day > 10")
        auto.executescript(shell_dump(local))
    assert column(auto, FIRST_FOUND) == [BY_DAY]


@pytest.mark.parametrize("sql", ["ANALYZE", "PRAGMA optimize"])
def test_upkeep_needs_no_commit_and_keeps_no_lock(sql, auto, node):
    auto.executescript(ORDERS)
    engine = sa.create_engine(f"sqlite+replog://{node.bound_address}", connect_args={"tls": ""}, poolclass=sa.NullPool)
    with engine.connect() as connection:
        assert connection.exec_driver_sql(FIRST_FOUND).scalar() == BY_STATUS
        connection.exec_driver_sql(sql)
        auto.execute("INSERT INTO other VALUES (1)")
        assert column(auto, FIRST_FOUND) == [BY_DAY]


@pytest.mark.long
def test_optimize_works_on_tables_that_take_long_to_count(auto, monkeypatch):
    def count_slowly(connection):
        monkeypatch.setattr(planner, "_outdated", outdated)
        return connection.execute(ENDLESS)

    auto.executescript(ORDERS)
    outdated = planner._outdated
    monkeypatch.setattr(planner, "_outdated", count_slowly)
    monkeypatch.setattr(read_jobs, "QUICK_SECONDS", 2)
    auto.execute("PRAGMA optimize")
    assert column(auto, FIRST_FOUND) == [BY_DAY]


def test_a_rollback_takes_the_statistics_back(auto):
    auto.executescript(f"{ORDERS}; BEGIN IMMEDIATE; ANALYZE")
    assert column(auto, FIRST_FOUND) == [BY_DAY]
    auto.rollback()
    assert column(auto, FIRST_FOUND) == [BY_STATUS]


def test_the_reused_connections_of_snapshots_get_new_statistics(auto, connect):
    auto.executescript(ORDERS)
    reader = connect()
    for sql, expected in [("ANALYZE", BY_DAY), ("DELETE FROM sqlite_stat1", BY_STATUS), ("ANALYZE", BY_DAY)]:
        auto.execute(sql)
        with reader:
            column(reader)
            auto.execute("INSERT INTO other VALUES (1)")
            assert column(reader, FIRST_FOUND) == [expected]


def test_optimize_takes_no_lock_while_no_table_is_due(auto, connect, caplog):
    auto.executescript(f"{ORDERS}; ANALYZE; BEGIN IMMEDIATE")
    assert connect().execute("PRAGMA optimize").fetchall() == []
    assert "not updated" not in caplog.text


@pytest.mark.long
@pytest.mark.parametrize(("sql", "seconds"), [("PRAGMA optimize", None), ("ANALYZE", 0.3)])
def test_upkeep_gives_up_behind_an_open_transaction(sql, seconds, auto, connect, caplog):
    auto.executescript(f"{ORDERS}; BEGIN IMMEDIATE")
    db, began = connect(timeout=20, statement_timeout=seconds), time.monotonic()
    db.executescript(sql)
    assert time.monotonic() - began < 20
    assert "not updated" in caplog.text
