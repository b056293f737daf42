"""Commands against disk space and memory: a limit fails the command, and a shortage never does."""

import sqlite3
import sys
from contextlib import closing

import pytest

from replog import Entry, LocalFailure
from replog.cluster_version import VERSION_5, VERSION_6
from replog.sqlite import RefusedSQL, database, files, growth, shortage, transaction
from replog.sqlite import machine as machine_module
from tests.unit.sqlite.test_containment import BASES, ENDLESS, count_to, fail_next_statement, opened
from tests.unit.sqlite.test_sqlite_machine import checkpoint, rows, run

MIB = 1 << 20


@pytest.fixture
def machine(tmp_path, monkeypatch):
    monkeypatch.setattr(growth, "GROWTH_BYTES", MIB)
    monkeypatch.setattr(shortage, "_WRITE_RATE_MAX", 0)  # a late sample changes nothing
    monkeypatch.setattr(machine_module, "_RETRY_SECONDS", 0)
    with opened(tmp_path) as machine:
        run(machine, "CREATE TABLE big (a)")
        yield machine


def fill(mib):
    return f"INSERT INTO big {ENDLESS} SELECT zeroblob(65000) FROM r LIMIT {int(mib * 16)}"


def fill_with_permission(machine, mib):
    run(machine, f"python:db.allow_growth({(mib + 1) * MIB}); db.execute('{fill(mib)}')")


@pytest.mark.parametrize("base", BASES)
@pytest.mark.parametrize("sql", [fill(5), fill(2), f"python:with suppress(Exception): db.execute('{fill(5)}')"])
def test_too_much_growth_fails_alone_however_many_pages_are_free(machine, base, sql):
    fill_with_permission(machine, 3)
    run(machine, "DELETE FROM big")
    BASES[base](machine)
    before, failed, after = machine.apply_batch(
        2, 1, 0, [b"INSERT INTO t VALUES (1)", sql.encode(), fill(0.5).encode()]
    )
    assert (before, failed.message, after) == (b"ok", growth.TOO_MUCH, b"ok")
    assert rows(machine, "SELECT x, count(*) FROM t, big") == "[(1, 8)]"


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_temporary_files_are_limited_too(machine, monkeypatch):
    sql = f"SELECT count(DISTINCT a) FROM ({ENDLESS} SELECT n || hex(zeroblob(5000)) AS a FROM r LIMIT 1500)"
    monkeypatch.setattr(database, "TICK_STEPS", 500)
    monkeypatch.setattr(growth, "_POLL_SECONDS", 0)
    BASES["restored"](machine)
    with pytest.raises(sqlite3.OperationalError, match="limit of growth"):
        run(machine, sql)
    run(machine, f"python:db.allow_growth(2**30); db.execute('{sql}')")


def test_the_limit_grows_with_the_database_and_begins_with_version_6(machine):
    for mib in (0.75, 2, 6):
        run(machine, fill(mib))
    run(machine, "DELETE FROM big")
    machine.set_cluster_version(VERSION_5)
    run(machine, fill(10))
    assert rows(machine, "SELECT count(*) FROM big") == "[(160,)]"


def test_a_full_text_index_without_free_segments_fails_only_its_command(machine):
    run(machine, "CREATE VIRTUAL TABLE f USING fts5(a)")
    run(machine, "INSERT INTO f (f, rank) VALUES ('automerge', 0), ('crisismerge', 1999)")
    insert = "db.execute('INSERT INTO f SELECT 1 UNION SELECT 2')"
    with pytest.raises(sqlite3.OperationalError, match="segments"):
        run(machine, f"python:for _ in range(4100): {insert}")
    run(machine, f"python:{insert}")


@pytest.mark.parametrize("version", [VERSION_5, VERSION_6])
def test_a_batch_waits_for_disk_space_and_is_applied_once(machine, monkeypatch, version):
    monkeypatch.setattr(shortage, "free_bytes_in", lambda _: 0)
    monkeypatch.setattr(machine_module, "free_bytes_in", lambda _: 100 * MIB)
    machine.set_cluster_version(version)
    run(machine, "INSERT INTO t VALUES (1)")
    machine.disk = lambda: fail_next_statement(machine, sqlite3.SQLITE_FULL)
    batch = [b"UPDATE t SET x = x + 1", b"python:self.disk(); db.execute('UPDATE t SET x = 10 * x')"]
    for base in ("new", "checkpoint"):
        assert machine._apply_some(2, 1, 0, batch, bool) == []
        assert machine.checkpoint_space_needed() > 100 * MIB
        BASES[base](machine)
        assert rows(machine) == "[(1,)]"

    machine.disk = bool
    assert machine._apply_some(2, 1, 0, batch, bool) == [b"ok", b"ok"]
    assert rows(machine) == "[(20,)]"
    assert machine.checkpoint_space_needed() < MIB


def test_a_large_batch_in_flight_is_restarted_by_at_most_one_checkpoint(machine, monkeypatch):
    monkeypatch.setattr(transaction, "_BYTES_MAX", 0)
    machine._begin([Entry(2, 1, 0, b"INSERT INTO t VALUES (1)", 0)])
    checkpoint(machine)()
    machine._batch.results.result()
    assert not machine.needs_checkpoint()
    machine.apply_batch(2, 1, 0, [b"INSERT INTO t VALUES (1)"])
    assert machine.needs_checkpoint()


def test_a_memory_error_is_a_result_only_if_it_repeats_with_memory_to_spare(machine, monkeypatch):
    run(machine, f"python:if self.calls == {machine.calls + 1}: raise MemoryError")
    with pytest.raises(MemoryError):
        run(machine, "python:bytes(2**60)")
    monkeypatch.setattr(shortage, "_SPARE_MEMORY_BYTES", 2**60)
    with pytest.raises(LocalFailure, match="MemoryError"):
        run(machine, "python:raise MemoryError")


def test_different_statements_are_charged_although_each_is_shorter_than_a_tick(machine, monkeypatch):
    monkeypatch.setattr(transaction, "STEPS_MAX", 100_000)
    with pytest.raises(sqlite3.OperationalError, match="SQL steps"):
        run(machine, ";".join(count_to(100 + number) for number in range(300)))


@pytest.mark.parametrize(("module", "table"), [("fts5", "F_data"), ("fts5", "f_config"), ("fts4", "f_segdir")])
def test_a_trigger_is_refused_on_the_storage_of_an_index_but_not_on_its_content(machine, module, table):
    trigger = "CREATE TRIGGER g AFTER INSERT ON {} BEGIN INSERT INTO f (rowid, a) VALUES (1, 2); END"
    run(machine, f"CREATE TABLE f_content (a); CREATE VIRTUAL TABLE f USING {module}(a, content=f_content)")
    with pytest.raises(RefusedSQL, match="full-text index"):
        run(machine, trigger.format(table))
    run(machine, trigger.format("f_content"))


@pytest.mark.parametrize("is_old_file", [False, True])
def test_a_checkpoint_returns_free_pages_and_keeps_the_rowids(machine, tmp_path, is_old_file):
    path = tmp_path / files.FILE_NAME
    BASES["restored"](machine)
    if is_old_file:
        checkpoint(machine)()
        machine.close()
        with closing(sqlite3.connect(path)) as connection:
            connection.executescript("PRAGMA auto_vacuum = NONE; VACUUM")
        machine.open(str(tmp_path))
    fill_with_permission(machine, 10)
    checkpoint(machine)()
    run(machine, "DELETE FROM big WHERE rowid != 150")
    checkpoint(machine)()
    assert (path.stat().st_size > MIB) == is_old_file
    assert rows(machine, "SELECT rowid, length(a) FROM big") == "[(150, 65000)]"
