"""Peers and the file `outcomes` hold digests, so those of a released version never change."""

import json
from contextlib import closing

import pytest

from replog import Entry
from replog.sqlite import SQLiteStateMachine
from tests import ROOT

FIXTURE = ROOT / "tests/data/compat/sql-digests.json"
SCRIPT = """
    PRAGMA user_version = 3;
    CREATE TABLE plain (a, b DEFAULT 'X', c AS (a)); -- a comment
    INSERT INTO plain (rowid, a) VALUES (5, 1), (7, 1.5), (8, 'text'), (9, x'00ff'), (11, NULL);
    CREATE INDEX by_a ON plain (a);
    CREATE TABLE keyed (a TEXT COLLATE NOCASE PRIMARY KEY DESC) WITHOUT ROWID;
    INSERT INTO keyed VALUES ('a'), ('B');
    CREATE TABLE counted (id INTEGER PRIMARY KEY AUTOINCREMENT);
    WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT 300) INSERT INTO counted SELECT i FROM n;
    CREATE VIRTUAL TABLE docs USING fts5(body);
    INSERT INTO docs VALUES ('one two');
    INSERT INTO docs (docs, rank) VALUES ('automerge', 2);
    CREATE TABLE docs_stat (a);
    INSERT INTO docs_stat VALUES (1);
    CREATE VIRTUAL TABLE boxes USING rtree(id, low, high);
    INSERT INTO boxes VALUES (2, 0.5, 4), (1, 3, 8);
"""


class Scripts(SQLiteStateMachine):
    def execute(self, db, entry):
        db.executescript(entry.payload.decode())
        return b""

    def read(self, db, request):
        return b""


def finish(steps):
    """Earlier releases run this module too, and have this function at another path."""
    try:
        while True:
            next(steps)
    except StopIteration as end:
        return end.value


def recorded(directory, version):
    with closing(Scripts()) as machine:
        machine.open(str(directory))
        machine.set_cluster_version(version)
        machine.apply(Entry(1, 1, 0, SCRIPT.encode()))
        parts = finish(machine._replog_digest(0)).parts
        rows = machine._submit(machine._file.count_rows).result()
        machine.apply(Entry(2, 1, 0, b"DROP TABLE plain"))  # the digest has left no statement open
        return {"parts": parts, "rows": rows}


@pytest.mark.parametrize("version", [6, 7])
def test_a_digest_keeps_its_value(tmp_path, version):
    assert recorded(tmp_path, version) == json.loads(FIXTURE.read_text())[str(version)]
