"""Commands against disk space and memory: a limit fails the command, and a shortage never does."""

import sqlite3
from contextlib import closing
from functools import partial

import pytest

from replog import Entry, LocalFailure
from replog.cluster_version import VERSION_5, VERSION_6
from replog.sqlite import RefusedSQL, failures, files, transaction
from replog.sqlite import machine as machine_module
from tests.unit.sqlite.test_containment import BASES, ENDLESS, count_to, fail_next_statement, opened, shrink_limits
from tests.unit.sqlite.test_sqlite_machine import checkpoint, rows, run

MIB = 1 << 20


@pytest.fixture
def machine(tmp_path, monkeypatch):
    monkeypatch.setattr(failures, "_WRITE_RATE_MAX", 0)  # a late sample changes nothing
    monkeypatch.setattr(machine_module, "_RETRY_SECONDS", 0)
    with opened(tmp_path) as machine:
        run(machine, "CREATE TABLE big (a)")
        yield machine


def fill(mib):
    return f"INSERT INTO big {ENDLESS} SELECT zeroblob(65000) FROM r LIMIT {int(mib * 16)}"


@pytest.mark.parametrize(
    "loop",
    [
        "while True: db.execute('INSERT INTO big VALUES (?)', [bytes(65000)])",
        "while True: db.execute('INSERT INTO big VALUES (:a)', {'a': 'x' * 65000})",
        "db.executemany('INSERT INTO big VALUES (?)', iter(lambda: [bytes(65000)], None))",
        f"db.execute('INSERT INTO big {ENDLESS} SELECT randomblob(65000) FROM r')",
        "while True:\n with suppress(Exception): db.execute('INSERT INTO big VALUES (?)', [bytes(65000)])",
    ],
)
def test_a_loop_of_large_inserts_ends_at_the_step_limit_before_the_disk_is_full(machine, monkeypatch, loop):
    shrink_limits(monkeypatch)
    machine._submit(partial(machine._file.run, "PRAGMA max_page_count = 500")).result()
    monkeypatch.setattr(failures, "free_bytes_in", lambda _: 0)
    machine.calls = 0
    with pytest.raises(sqlite3.OperationalError, match="SQL steps"):
        run(machine, f"python:{loop}")
    assert (machine.calls, rows(machine, "SELECT count(*) FROM big")) == (2, "[(0,)]")  # with the redo of CREATE


@pytest.mark.long
def test_a_full_text_index_without_free_segments_fails_only_its_command(machine):
    run(machine, "CREATE VIRTUAL TABLE f USING fts5(a)")
    run(machine, "INSERT INTO f (f, rank) VALUES ('automerge', 0), ('crisismerge', 1999)")
    insert = "db.execute('INSERT INTO f SELECT 1 UNION SELECT 2')"
    with pytest.raises(sqlite3.OperationalError, match="segments"):
        run(machine, f"python:for _ in range(4100): {insert}")
    run(machine, f"python:{insert}")


@pytest.mark.parametrize("version", [VERSION_5, VERSION_6])
def test_a_batch_waits_for_disk_space_and_is_applied_once(machine, monkeypatch, version):
    monkeypatch.setattr(failures, "free_bytes_in", lambda _: 0)
    monkeypatch.setattr(machine_module, "free_bytes_in", lambda _: 100 * MIB)
    machine.set_cluster_version(version)
    run(machine, "INSERT INTO t VALUES (1)")
    machine.disk = lambda: fail_next_statement(machine, sqlite3.SQLITE_FULL)
    batch = [b"UPDATE t SET x = x + 1", b"python:self.disk(); db.execute('UPDATE t SET x = 10 * x')"]
    for base in ("new", "checkpoint"):
        assert machine.apply_in_steps(2, 1, 0, batch, bool) == []
        assert machine.checkpoint_space_needed() > 100 * MIB
        BASES[base](machine)
        assert rows(machine) == "[(1,)]"

    machine.disk = bool
    assert machine.apply_in_steps(2, 1, 0, batch, bool) == [b"ok", b"ok"]
    assert rows(machine) == "[(20,)]"
    assert machine.checkpoint_space_needed() < MIB


def test_a_command_that_retries_on_a_full_disk_waits_instead_of_exceeding_its_steps(machine, monkeypatch):
    shrink_limits(monkeypatch)
    monkeypatch.setattr(failures, "free_bytes_in", lambda _: 0)
    machine.disk = lambda: fail_next_statement(machine, sqlite3.SQLITE_FULL)
    retry = b"python:self.disk()\nwhile True:\n with suppress(Exception): db.execute('INSERT INTO t VALUES (1)'); break"
    assert machine.apply_in_steps(2, 1, 0, [retry], bool) == []
    machine.disk = bool
    assert machine.apply_in_steps(2, 1, 0, [retry], bool) == [b"ok"]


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
    monkeypatch.setattr(failures, "_SPARE_MEMORY_BYTES", 2**60)
    with pytest.raises(LocalFailure, match="MemoryError"):
        run(machine, "python:raise MemoryError")


def test_different_statements_are_charged_although_each_is_shorter_than_a_tick(machine, monkeypatch):
    monkeypatch.setattr(transaction, "STEPS_MAX", 100_000)
    with pytest.raises(sqlite3.OperationalError, match="SQL steps"):
        run(machine, ";".join(count_to(100 + number) for number in range(300)))


@pytest.mark.parametrize(("module", "table"), [("fts5", "F_data"), ("fts5", "f_idx"), ("fts4", "f_segdir")])
def test_a_trigger_is_refused_on_the_storage_of_an_index_but_not_on_its_content(machine, module, table):
    trigger = "CREATE TRIGGER g AFTER INSERT ON {} BEGIN INSERT INTO f (rowid, a) VALUES (1, 2); END"
    run(machine, f"CREATE TABLE f_content (a); CREATE VIRTUAL TABLE f USING {module}(a, content=f_content)")
    with pytest.raises(RefusedSQL, match="full-text index"):
        run(machine, trigger.format(table))
    run(machine, trigger.format("f_content"))


@pytest.mark.parametrize("module", ["fts4", "fts5"])
@pytest.mark.parametrize("table", ["f_content", "f_docsize"])
def test_a_trigger_can_follow_the_documents_of_an_index(machine, module, table):
    run(machine, f"CREATE VIRTUAL TABLE f USING {module}(a)")
    body = "INSERT INTO t VALUES (new.rowid); SELECT RAISE(ABORT, 'no') WHERE new.rowid = 2"
    run(machine, f"CREATE TRIGGER g AFTER INSERT ON {table} BEGIN {body}; END; INSERT INTO f VALUES ('word')")
    with pytest.raises(sqlite3.DatabaseError):
        run(machine, "INSERT INTO f VALUES ('word')")
    assert rows(machine, "SELECT rowid FROM f WHERE f MATCH 'word'") == rows(machine) == "[(1,)]"


@pytest.mark.parametrize("is_old_file", [False, True])
def test_a_checkpoint_returns_free_pages_and_keeps_the_rowids(machine, tmp_path, monkeypatch, is_old_file):
    monkeypatch.setattr(files, "_VACUUM_SECONDS", 600)
    path = tmp_path / files.FILE_NAME
    BASES["restored"](machine)
    if is_old_file:
        checkpoint(machine)()
        machine.close()
        with closing(sqlite3.connect(path)) as connection:
            connection.executescript("PRAGMA auto_vacuum = NONE; VACUUM")
        machine.open(str(tmp_path))
    run(machine, fill(10))
    checkpoint(machine)()
    run(machine, "DELETE FROM big WHERE rowid != 150")
    checkpoint(machine)()
    assert (path.stat().st_size > MIB) == is_old_file
    assert rows(machine, "SELECT rowid, length(a) FROM big") == "[(150, 65000)]"


@pytest.mark.parametrize("is_disk_short", [False, True])
def test_returning_free_pages_delays_commands_only_if_the_disk_is_short(machine, monkeypatch, is_disk_short):
    monkeypatch.setattr(files, "_VACUUM_PAGES", 256)
    monkeypatch.setattr(files, "_VACUUM_SECONDS", 0)
    monkeypatch.setattr(files, "free_bytes_in", lambda _: 0 if is_disk_short else 1 << 40)
    for sql in (fill(10), "DELETE FROM big"):
        run(machine, sql)
        checkpoint(machine)()
    size = machine._file.path.stat().st_size
    assert size < 2 * MIB if is_disk_short else 8 * MIB < size < 9.5 * MIB
