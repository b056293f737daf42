"""The whole digest covers every row, however it is sliced."""

from contextlib import closing
from itertools import count

import pytest

from replog import Entry
from replog.cluster_version import NEWEST_VERSION
from replog.statemachine.digests import finish
from tests.compat.test_sqlite_digests import SCRIPT, Scripts

ROWS = """
    INSERT INTO keyed SELECT a.id || '-' || b.id FROM counted AS a, counted AS b WHERE b.id < 20;
    CREATE TABLE large (a);
    CREATE TABLE invalid (a);
    INSERT INTO large SELECT CASE id WHEN 290 THEN zeroblob(100000) ELSE 'é' END FROM counted;
    INSERT INTO invalid SELECT CASE id WHEN 290 THEN CAST(x'ff' AS TEXT) ELSE 'é' END FROM counted;
"""
VERSION_9_PARTS = {
    "the schema": 707312242,
    "table boxes": 1784967519,
    "table counted": 176765855,
    "table docs_content": 793679872,
    "table docs_stat": 1875555419,
    "table invalid": 2000646969,
    "table keyed": 1081650574,
    "table large": 2451993524,
    "table plain": 2168657217,
    "table sqlite_sequence": 3679310665,
}


@pytest.fixture
def machine(tmp_path):
    with closing(Scripts()) as machine:
        machine._replog_may_use_threads = False
        machine.open(str(tmp_path))
        machine.set_cluster_version(NEWEST_VERSION)
        machine.apply(Entry(1, 1, 0, (SCRIPT + ROWS).encode()))
        yield machine


def parts_after(machine, sql):
    machine.apply(Entry(2, 1, 0, sql.encode()))
    return finish(machine._replog_whole_digest()).parts


def test_the_digest_of_cluster_version_9_keeps_its_value(machine):
    assert finish(machine._replog_whole_digest()).parts == VERSION_9_PARTS


@pytest.mark.parametrize(
    ("sql", "part"),
    [
        ("DELETE FROM counted WHERE id = 300", "table counted"),
        ("UPDATE plain SET a = 1.0 WHERE rowid = 5", "table plain"),
        ("UPDATE plain SET rowid = 6 WHERE rowid = 5", "table plain"),
        ("UPDATE keyed SET a = 'b' WHERE a = 'B'", "table keyed"),
        ("UPDATE large SET a = zeroblob(100001) WHERE rowid = 290", "table large"),
        ("UPDATE invalid SET a = x'ff' WHERE rowid = 290", "table invalid"),
        ("UPDATE boxes SET high = 9", "table boxes"),
        ("PRAGMA user_version = 4", "the schema"),
    ],
)
def test_a_change_shows_in_its_part(machine, sql, part):
    assert [name for name, _ in parts_after(machine, sql).items() - VERSION_9_PARTS.items()] == [part]


@pytest.mark.long
def test_the_connection_may_be_used_and_reopened_between_slices(machine):
    machine._step_clock = count().__next__
    steps = machine._replog_whole_digest()
    for _ in range(20):
        next(steps)
        machine.query(b"")
        machine._submit(machine._replog_discard_changes).result()
    assert finish(steps).parts == VERSION_9_PARTS


def test_an_abandoned_digest_leaves_no_statement_or_limit(machine):
    machine._step_clock = count().__next__
    steps = machine._replog_whole_digest()
    next(steps)
    parts = parts_after(machine, "DROP TABLE boxes; INSERT INTO large VALUES (zeroblob(100000))")
    assert VERSION_9_PARTS.keys() - parts.keys() == {"table boxes"}


@pytest.mark.parametrize("content", ["''", "plain"])
def test_a_full_text_index_without_its_content_is_not_covered(machine, content):
    assert parts_after(machine, f"CREATE VIRTUAL TABLE found USING fts5(a, content={content})") == {}
