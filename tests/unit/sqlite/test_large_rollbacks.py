"""Taking back a large change needs no memory in proportion to it."""

import _sqlite3
import ctypes
import sqlite3
import sys
from contextlib import closing, contextmanager

import pytest

from replog import Entry, LocalFailure
from replog.sqlite import SQLService, files, protocol, transaction
from replog.sqlite.protocol import RunStatements, Speculate, SQLStep, Statement, StepKind
from replog.statemachine.digests import finish
from tests.unit.sqlite.test_containment import opened
from tests.unit.sqlite.test_resources import MIB, fill
from tests.unit.sqlite.test_sqlite_machine import checkpoint, rows, run

REWRITE = "UPDATE big SET a = printf('%.65001c', 'x')"
STATE = "SELECT DISTINCT length(a), x FROM big, t"
SETUP = ["CREATE TABLE big (a)", fill(8)]


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(files, "_CACHE_KIB", 256)
    monkeypatch.setattr(files, "_SMALL_CHANGE_SECONDS", 0)
    monkeypatch.setattr(transaction, "_BYTES_MAX", MIB)


@pytest.fixture
def machine(tmp_path):
    with opened(tmp_path) as machine:
        run(machine, ";".join(SETUP))
        checkpoint(machine)()
        run(machine, "INSERT INTO t VALUES (1)")
        yield machine


@contextmanager
def little_memory():
    library = ctypes.CDLL("sqlite3" if sys.platform == "win32" else getattr(_sqlite3, "__file__", None))
    if not hasattr(library, "sqlite3_memory_used") or not (before := library.sqlite3_memory_used()):
        pytest.skip("this build of SQLite does not report its memory")
    library.sqlite3_memory_highwater(1)
    yield
    assert library.sqlite3_memory_highwater(0) - before < 4 * MIB


def test_a_batch_is_not_restarted_for_its_own_size(machine):
    machine._begin([Entry(2, 1, 0, REWRITE.encode(), 0)]).results.result()
    assert not machine.needs_checkpoint()
    machine.apply_batch(2, 1, 0, [REWRITE.encode()])
    machine._begin([Entry(3, 1, 0, b"SELECT 1", 0)]).results.result()
    assert machine.needs_checkpoint()


@pytest.mark.parametrize("has_reader", [False, True])
def test_an_interrupted_batch_is_undone_in_little_memory(machine, has_reader):
    batch = [b"UPDATE t SET x = x + 1", REWRITE.encode()]
    with closing(sqlite3.connect(machine._file.path)) as reader, little_memory():
        if has_reader:  # the WAL cannot be truncated
            reader.executescript("BEGIN; SELECT * FROM t")
        machine._begin([Entry(index, 1, 0, payload, 0) for index, payload in enumerate(batch, 2)])
        checkpoint(machine)()
        finish(machine._replog_digest(0))
        assert rows(machine, STATE) == "[(65000, 1)]"
        assert machine.apply_batch(2, 1, 0, batch) == [b"ok", b"ok"]
    assert rows(machine, STATE) == "[(65001, 2)]"


def test_a_failed_command_is_undone_in_little_memory(machine):
    add, failing = b"UPDATE t SET x = x + 1", f"{REWRITE}; INSERT INTO t VALUES (2)".encode()
    with little_memory():
        _, error, _ = machine.apply_batch(2, 1, 0, [add, failing, add])
    assert repr(error.cause) == "IntegrityError('UNIQUE constraint failed: t.x')"
    assert rows(machine, STATE) == "[(65000, 3)]"


def test_a_speculation_is_undone_in_little_memory(tmp_path):
    def statement(sql):
        return Statement(sql, [[]], 0, b"seed", False)

    def write(*script):
        command = protocol.pack(protocol.public_name(secret), RunStatements([*map(statement, script)]))
        return protocol.REPLIES.decode(service.apply(Entry(1, 1, 0, command, 0)))

    secret = bytes(16)
    with closing(SQLService()) as service:
        service.open(str(tmp_path))
        write(*SETUP)
        checkpoint(service)()
        write("CREATE TABLE t AS SELECT 1 AS x")
        service.apply(Entry(1, 1, 0, protocol.pack(protocol.public_name(secret), protocol.Hello()), 0))
        with little_memory():
            request = Speculate(1, [SQLStep(StepKind.WRITE, statement(REWRITE))], None)
            assert (
                protocol.REPLIES.decode(service._dispatcher.respond(protocol.pack(secret, request)).result(60)).rowcount
                == 128
            )
            assert write(STATE).rows == [(65000, 1)]


def test_small_rollbacks_do_not_accumulate_pages(machine, monkeypatch):
    monkeypatch.setattr(files, "_SMALL_CHANGE_SECONDS", 1e9)
    insert = b"INSERT INTO big VALUES (zeroblob(150000))"
    with little_memory():
        for _ in range(50):
            assert machine.apply_batch(2, 1, 0, [insert + b"; INSERT INTO t VALUES (1)", insert])[1] == b"ok"
            if machine.needs_checkpoint():
                checkpoint(machine)()
    assert rows(machine, "SELECT count(*) FROM big") == "[(178,)]"


def test_a_failure_to_reopen_is_no_result_of_a_command(machine, monkeypatch):
    def connect():
        raise OSError("too many open files")

    monkeypatch.setattr(machine._file, "_connect", connect)
    with pytest.raises(LocalFailure, match="too many open files"):
        run(machine, f"PRAGMA defer_foreign_keys = ON; {REWRITE}; INSERT INTO t VALUES (1)")
