"""The effect of commands does not depend on how a node divides them into batches."""

import sqlite3
from contextlib import closing

import pytest

from replog.sqlite import SQLService, protocol
from replog.sqlite.dbapi.channel import statement_of
from replog.sqlite.service import commands


def write(sql, version=""):
    return protocol.pack(bytes(16), protocol.RunStatements([statement_of(sql, [[]])], version))


SCHEMA, INSERT = write("CREATE TABLE t (v UNIQUE)"), write("INSERT INTO t VALUES (1)")
OTHER = write("INSERT INTO t VALUES (2)")
COMMIT = write("INSERT INTO t VALUES (3)", commands.version_after(2, INSERT))
ABORTS = write("abort")


def with_long_tag(payload):
    """MessagePack also allows two bytes for the tag, so a check of the first misses this write."""
    return payload[:18] + b"\xcc" + payload[18:]


HELLO = protocol.pack(bytes(16), protocol.Hello())


@pytest.mark.parametrize("fails", [False, True], ids=["", "the last step fails"])
@pytest.mark.parametrize(
    "batches",
    [
        [[INSERT, OTHER]],
        [[INSERT, INSERT, HELLO], [COMMIT]],
        [[INSERT, COMMIT, OTHER]],
        [[INSERT], [COMMIT], [OTHER, ABORTS, INSERT]],
        [[INSERT, write("PRAGMA foreign_keys = OFF")]],
        [[INSERT, with_long_tag(OTHER)]],
        [[INSERT, with_long_tag(COMMIT)]],
    ],
    ids=["inserts", "a failure", "a commit", "a redo", "a pragma", "a long tag", "a commit with a long tag"],
)
def test_a_batch_has_the_effect_of_its_commands(batches, fails, tmp_path, monkeypatch):
    set_version, run = commands.set_version, commands.run
    monkeypatch.setattr(
        commands,
        "run",
        lambda db, each: db.abort(sqlite3.OperationalError()) if each.sql == "abort" else run(db, each),
    )

    def outcome(directory, batches):
        def fail_once_after_a_batch(entry, db):
            if fails and db._functions._random is None:
                monkeypatch.setattr(commands, "set_version", set_version)
                db.abort(sqlite3.OperationalError("disk I/O error"))
            set_version(entry, db)

        monkeypatch.setattr(commands, "set_version", fail_once_after_a_batch)
        directory.mkdir()
        with closing(SQLService()) as service:
            service.open(str(directory))
            results = []
            for batch in [[SCHEMA], *batches]:
                results += map(repr, service.apply_batch(len(results) + 1, 1, 0, batch))
            return results, service._replog_digest_rows()

    singly = [[each] for batch in batches for each in batch]
    assert outcome(tmp_path / "together", batches) == outcome(tmp_path / "singly", singly)
