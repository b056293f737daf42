"""The leader runs a long write before it logs it, so reads do not wait for the commit."""

import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import islice

import pytest

from replog.cluster_version import NEWEST_VERSION
from replog.sqlite import SQLService, protocol
from replog.sqlite.dbapi.channel import statement_of
from replog.sqlite.machine import SQLiteStateMachine
from replog.sqlite.service import commands, machine, speculation
from replog.sqlite.service.speculation import Speculation
from replog.sqlite.transaction import OpenTransaction
from replog.statemachine.digests import Digest
from replog.types import Entry, EntryKind
from tests.integration.sql.conftest import AMPLE_SECONDS, column, wait_until

SCHEMA = [
    "CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, v)",
    "CREATE TABLE child (t REFERENCES t DEFERRABLE INITIALLY DEFERRED)",
    "CREATE VIRTUAL TABLE words USING fts5(v)",
    "INSERT INTO t (v) VALUES (1)",
]
CONNECTION = bytes(16)


@pytest.fixture
def all_writes_are_long(monkeypatch):
    monkeypatch.setattr(speculation, "_LONG_WRITE_SECONDS", 0)


@pytest.mark.long
@pytest.mark.parametrize("level", [None, "DEFERRED"])
@pytest.mark.parametrize("uploaded", [0, 3])
def test_reads_go_around_a_long_commit(level, uploaded, auto, connect, all_writes_are_long, monkeypatch):
    auto.execute("INSERT INTO t (v) VALUES (1)")
    writer, reader = connect(), connect(isolation_level=level)
    writer.execute("UPDATE t SET v = v + 1")
    for _ in range(uploaded):
        writer.execute("INSERT INTO other VALUES (?)", [bytes(600_000)])
    started, may_end, run = threading.Event(), threading.Event(), commands.run

    def slowly(db, statement):
        while statement.sql.startswith("UPDATE") and not may_end.wait(0.005):
            started.set()
            db.execute("SELECT 1")
        return run(db, statement)

    monkeypatch.setattr(commands, "run", slowly)
    with ThreadPoolExecutor() as pool:
        commit = pool.submit(writer.commit)
        started.wait()
        try:
            assert pool.submit(column, reader).result(AMPLE_SECONDS / 4) == [1]
        finally:
            may_end.set()
    commit.result()
    assert (column(auto), column(auto, "SELECT count(*) FROM other")) == ([2], [uploaded])


def test_the_leader_does_not_run_a_rehearsed_write_again(node, auto, monkeypatch):
    def skip_digest(_service, _sweep):
        yield from ()
        return Digest({})

    # A rehearsal ends if a checkpoint, one of the periodic digests or a new cluster version comes
    # before its commit. That costs only time, but when it happens is a matter of chance.
    monkeypatch.delattr(SQLService, "needs_checkpoint")
    monkeypatch.setattr(SQLService, "_replog_digest", skip_digest)
    wait_until(lambda: node.state_machine._cluster_version == NEWEST_VERSION)
    runs, run = [], commands.run
    monkeypatch.setattr(commands, "run", lambda db, statement: runs.append(statement) or run(db, statement))
    counts = []
    for name in "abcde":
        auto.execute(f"CREATE INDEX {name} ON other (v)")
        counts.append(len(runs) - sum(counts))
    assert counts.count(1) >= 4, counts
    assert column(auto, "SELECT name FROM pragma_index_list('other') ORDER BY name") == [*"abcde"]


@pytest.mark.parametrize("level", [None, "DEFERRED"])
def test_a_digest_neither_waits_for_a_long_write_nor_discards_it(level, node, auto, connect, monkeypatch):
    wait_until(lambda: node.state_machine._cluster_version == NEWEST_VERSION)  # a raise ends a rehearsal
    started, may_end, run = threading.Event(), threading.Event(), commands.run

    def slowly(db, statement):
        started.set()
        may_end.wait()
        return run(db, statement)

    monkeypatch.setattr(commands, "run", slowly)
    with ThreadPoolExecutor() as pool:
        write = pool.submit(connect(isolation_level=level).execute, "UPDATE t SET v = 1")
        started.wait()
        try:
            assert [*islice(node.state_machine._replog_digest(0), 1)] == []
        finally:
            may_end.set()
    assert write.result().rowcount == 0


def test_a_queue_of_long_transactions_does_not_prevent_all_digests(node, auto, monkeypatch):
    digest, found = machine.SQLService._replog_digest, []

    def has_digest():
        steps = digest(node.state_machine, 0)
        while True:
            try:
                next(steps)
            except StopIteration as end:
                return bool(end.value.parts)

    monkeypatch.setattr(speculation.Speculation, "is_costly", True)
    monkeypatch.setattr(machine, "_SKIPPED_SECONDS_MAX", 0)
    # The node's own digests would take the turn of this test's.
    monkeypatch.setattr(machine.SQLService, "_replog_digest", SQLiteStateMachine._replog_digest)
    for value in range(2):
        auto.executescript(f"BEGIN IMMEDIATE; INSERT INTO t (v) VALUES ({value})")
        found += [has_digest(), has_digest()]
        auto.commit()
    assert found == [False, False, True, False]
    assert column(auto) == [0, 1]


def test_a_commit_decides_its_outcome_if_its_rehearsal_fails(auto, connect, all_writes_are_long, monkeypatch):
    def fail(*_arguments, **_options):
        raise MemoryError

    monkeypatch.setattr(Speculation, "dry_run", fail)
    with connect() as db:
        db.execute("INSERT INTO t (v) VALUES (1)")
    assert column(auto) == [1]


def write(*statements):
    return protocol.pack(CONNECTION, protocol.RunStatements([statement_of(each, [[]]) for each in statements]))


@pytest.mark.parametrize("event", ["nothing", "another write", "undo", "redo", "a failure at the end"])
@pytest.mark.parametrize(
    "statements",
    [
        ["UPDATE t SET v = random()", "INSERT INTO t (v) VALUES (CURRENT_TIMESTAMP) RETURNING *"],
        ["INSERT INTO words VALUES ('a b')", "INSERT INTO words SELECT v FROM t"],
        ["INSERT INTO child VALUES (2)", "INSERT INTO t (v) VALUES (2)", "ALTER TABLE t ADD w"],
        ["INSERT INTO t (v) VALUES (2)", "INSERT INTO child VALUES (9)"],
    ],
    ids=["random", "full-text", "schema", "violation"],
)
def test_a_rehearsed_write_has_the_effect_of_an_ordinary_one(statements, event, tmp_path, monkeypatch):
    schema, rehearsed, later = write(*SCHEMA), write(*statements), write("INSERT INTO t (v) VALUES (3)")
    log = [later, rehearsed] if event == "another write" else [rehearsed, later]
    adopted, adopt = [], OpenTransaction.adopt
    monkeypatch.setattr(OpenTransaction, "adopt", lambda *given: adopted.append(1) or adopt(*given))

    def fail(*_arguments):
        raise sqlite3.OperationalError

    if event == "a failure at the end":
        monkeypatch.setattr(speculation.Rehearsal, "finish", fail)

    def outcome(directory, *, rehearses):
        directory.mkdir()
        with closing(SQLService()) as service:
            service.open(str(directory))
            service.apply_batch(1, 1, 0, [schema])
            if rehearses:
                service._submit(lambda: service._speculation.dry_run(rehearsed, 8, is_long=True)).result()
            if event == "undo":  # as for a checkpoint while the batch is in flight
                service._begin([Entry(2, 1, EntryKind.COMMAND, log[0], 7)])
                service._replog_digest_rows()
            results = [service.apply_batch(index, 1, 7, [each]) for index, each in enumerate(log, 2)]
            if event == "redo":
                service._submit(service._replog_discard_changes).result()
            return [repr(each) for (each,) in results], service._replog_digest_rows()

    assert outcome(tmp_path / "leader", rehearses=True) == outcome(tmp_path / "follower", rehearses=False)
    assert len(adopted) == (event != "another write" and "(9)" not in statements[-1])
