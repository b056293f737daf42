"""Rows that lack their parent arrive by any route while keys are off, and hinder nothing later."""

import sqlite3
from contextlib import closing

import pytest
import sqlalchemy as sa

from replog.sqlite import dbapi
from replog.sqlite.engine import Engine
from replog.sqlite.protocol import UNCHECKED_DROP
from replog.sqlite.transfer import export_file, import_file
from tests.integration.sql.conftest import column, sql_node

FAMILY = """
    CREATE TABLE a (id INTEGER PRIMARY KEY); CREATE TABLE b (a REFERENCES a ON DELETE CASCADE);
    INSERT INTO a VALUES (1); INSERT INTO b VALUES (1);
"""
ORPHANED = f"PRAGMA foreign_keys = OFF; {FAMILY} INSERT INTO b VALUES (2);"
REBUILD = """
    BEGIN; CREATE TABLE new (id INTEGER PRIMARY KEY); INSERT INTO new SELECT id FROM a WHERE {};
    DROP TABLE a; ALTER TABLE new RENAME TO a; COMMIT
"""


def orphans(db):
    return sorted(db.execute("PRAGMA foreign_key_check"))


@pytest.mark.parametrize("options", ["emulate=sqlite3", "isolation_level=READ+COMMITTED&foreign_keys=off"])
def test_a_url_that_turns_keys_off_keeps_orphans(options, node, auto):
    auto.executescript(FAMILY)
    url = f"sqlite+replog://{node.bound_address}?{options}"
    engine = sa.create_engine(url, connect_args={"tls": ""}, poolclass=sa.NullPool)
    for sql, count in [("INSERT INTO b VALUES (2)", 1), ("DELETE FROM a", 2), ("INSERT INTO a VALUES (2)", 1)]:
        with engine.begin() as connection:
            connection.exec_driver_sql(sql)
        assert len(orphans(auto)) == count
    with engine.begin() as connection:
        connection.exec_driver_sql("DROP TABLE a")
    assert len(orphans(auto)) == 2


def test_a_rebuild_with_keys_on_fails_only_for_new_orphans(auto, connect):
    connect().executescript(ORPHANED)
    auto.execute("PRAGMA foreign_keys = ON")
    auto.executescript(REBUILD.format("true"))
    with pytest.raises(sqlite3.IntegrityError, match="in table b"):
        auto.executescript(REBUILD.format("false"))
    auto.rollback()
    assert (column(auto, "SELECT id FROM a"), column(auto, "SELECT a FROM b")) == ([1], [1, 2])


def test_a_comment_of_the_application_does_not_turn_keys_off(auto):
    auto.executescript(FAMILY)
    with pytest.raises(sqlite3.IntegrityError, match="in table b"):
        auto.execute(f"{UNCHECKED_DROP}DROP TABLE a")


@pytest.mark.parametrize("pragma", ["", "PRAGMA foreign_keys = OFF;"])
def test_older_orphans_do_not_postpone_the_commits_of_a_script(pragma, auto, connect):
    connect().executescript(ORPHANED)
    with pytest.raises(sqlite3.OperationalError, match="missing"):
        auto.executescript(
            f"{pragma} BEGIN; INSERT INTO b VALUES (3); INSERT INTO a VALUES (3); COMMIT; DROP VIEW missing"
        )
    assert column(auto, "SELECT a FROM b") == [1, 2, 3]


@pytest.mark.parametrize("route", ["file", "dump"])
def test_an_import_keeps_and_counts_orphans(route, auto, tmp_path, caplog):
    with closing(sqlite3.connect(tmp_path / "file")) as source:
        source.executescript(f"""{ORPHANED}
            CREATE TABLE c (x REFERENCES Gone, y REFERENCES other_gone (n), FOREIGN KEY (x, y) REFERENCES gone (k, l));
            INSERT INTO c VALUES (1, NULL)""")
        (tmp_path / "dump").write_text("\n".join(source.iterdump()))
        assert import_file(auto, tmp_path / route) == 4
        assert "references to missing rows: 2;" in caplog.text
        export_file(auto, tmp_path / "out")
        with closing(sqlite3.connect(tmp_path / "out")) as exported:
            assert orphans(exported) == orphans(auto) == orphans(source)
    assert column(auto, "SELECT name FROM sqlite_master WHERE name LIKE '%gone%'") == []


def test_an_orphan_does_not_make_the_import_of_a_tree_quadratic(tmp_path, monkeypatch):
    with closing(sqlite3.connect(tmp_path / "file")) as source, source:
        source.execute("CREATE TABLE tree (id INTEGER PRIMARY KEY, up INTEGER REFERENCES tree)")
        source.executemany("INSERT INTO tree VALUES (?, ?)", [(n + 1, n) for n in range(4000)])
    steps, on_tick = [], Engine.on_tick
    monkeypatch.setattr(Engine, "on_tick", lambda db, count: steps.append(count) or on_tick(db, count))
    with sql_node(tmp_path / "n1") as node, closing(dbapi.connect(node.bound_address, tls="")) as db:
        assert import_file(db, tmp_path / "file") == 4000
        assert column(db, "SELECT name FROM sqlite_master WHERE tbl_name = 'tree'") == ["tree"]
    assert 0 < sum(steps) < 4000 * 1000
