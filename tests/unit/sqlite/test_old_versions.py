"""The oldest supported SQLite. A newer library stands in for it, without the later features."""

import re
import sqlite3
from functools import partial

import pytest

from replog import ClusterConfig, LocalFailure, Node, NodeConfig
from replog.cluster_version import NEWEST_VERSION
from replog.sqlite import SQLService
from replog.statemachine.digests import finish
from tests.unit.sqlite.test_containment import opened
from tests.unit.sqlite.test_sqlite_machine import LAST, checkpoint, rows, run


def as_in_3_26(sql):
    if re.search(r"CREATE TABLE[^;]* AS \(|iif\(|RETURNING|sqlite_schema|table_list", sql):
        raise sqlite3.OperationalError("syntax error")
    return sql.replace("= RESET", "= OFF").replace('index_info("clustered")', 'index_info("")')


class OldConnection(sqlite3.Connection):
    def execute(self, sql, *parameters):
        return super().execute(as_in_3_26(sql), *parameters)

    def executescript(self, sql):
        return super().executescript(as_in_3_26(sql))


@pytest.fixture
def machine(tmp_path, monkeypatch):
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 26, 0))
    monkeypatch.setattr(sqlite3, "connect", partial(sqlite3.connect, factory=OldConnection))
    with opened(tmp_path, NEWEST_VERSION) as machine:
        yield machine


def test_a_deferred_key_is_checked_at_the_end_of_its_command(machine):
    run(machine, "CREATE TABLE child (x REFERENCES t (x) DEFERRABLE INITIALLY DEFERRED)")
    with pytest.raises(sqlite3.IntegrityError):
        run(machine, "INSERT INTO child VALUES (1)")
    run(machine, "INSERT INTO child VALUES (2); INSERT INTO t VALUES (2); REINDEX")
    checkpoint(machine)()

    assert rows(machine, "SELECT * FROM child") == "[(2,)]"


def test_tables_with_and_without_rowids_are_told_apart(machine, tmp_path, monkeypatch):
    script = """
        CREATE TABLE clustered (a PRIMARY KEY DESC, b UNIQUE) WITHOUT ROWID; INSERT INTO clustered VALUES (1, 1), (2, 2);
        CREATE TABLE plain (a PRIMARY KEY); INSERT INTO plain VALUES (2), (1)
    """
    run(machine, script)
    with pytest.raises(sqlite3.Error, match="a rowid above"):
        run(machine, f"INSERT INTO plain (rowid) VALUES ({LAST})")
    parts = finish(machine._replog_digest(0)).parts

    monkeypatch.undo()
    with opened(tmp_path / "newer", NEWEST_VERSION) as newer:
        run(newer, script)
        assert finish(newer._replog_digest(0)).parts == parts


def test_a_full_text_index_forgets_a_setting_that_was_rolled_back(machine):
    run(machine, "CREATE VIRTUAL TABLE f USING fts5(a); INSERT INTO f VALUES ('word')")
    checkpoint(machine)()
    before = rows(machine, "SELECT rank FROM f('word')")
    with pytest.raises(sqlite3.IntegrityError):
        run(machine, "INSERT INTO f (f, rank) VALUES ('rank', 'bm25(9)'); INSERT INTO t VALUES (1), (1)")

    assert rows(machine, "SELECT rank FROM f('word')") == before


async def test_a_node_with_an_older_version_names_the_one_that_it_needs(tmp_path, monkeypatch):
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 25, 3))
    monkeypatch.setattr(sqlite3, "sqlite_version", "3.25.3")
    cluster = ClusterConfig(initial_members={"n1": "127.0.0.1:0"})

    with pytest.raises(LocalFailure, match=r"SQLite 3\.25\.3 is too old.* 3\.26 or newer"):
        await Node(cluster, NodeConfig(node_id="n1", data_dir=tmp_path, preallocate=False), SQLService()).start()
