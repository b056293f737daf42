"""The product's own state machines keep the rules of `replog.testing.check_state_machine`."""

import pytest

from cluster.bench.counter import CommandCounter
from replog.kv import commands
from replog.kv.commands import (
    TO_THE_END,
    Compact,
    Compare,
    Delete,
    Field,
    Grant,
    Put,
    Range,
    Relation,
    Renew,
    Revoke,
    Transaction,
)
from replog.kv.disk.store import DiskKeyValueStore
from replog.kv.store import KeyValueStore
from replog.testing import check_state_machine

pytestmark = [pytest.mark.long, pytest.mark.slow]

COMMANDS = [
    commands.encode_put(b"a", b"1"),
    *[
        commands.encode_command(command)
        for command in (
            Grant(5, ttl=1),
            Put(b"held", b"", lease=5),
            Transaction([Compare(b"a", Relation.EQUAL, Field.VALUE, b"1")], [Put(b"b", b"2"), Range(key=b"b")]),
            Delete(b"a", b"b", previous=True),
            Renew(5),
            Compact(3),
            Range(key=b"a", revision=2),
            Put(b"b", None),
            Revoke(5),
        )
    ],
    commands.encode_put(b"a" * 300, b"v" * 3000),
    b"rubbish",
]
QUERIES = [
    commands.encode_get(b"a"),
    commands.encode_get(b"nobody"),
    commands.encode_query(Range(key=b"\0", end=TO_THE_END)),
    b"",
    b"\xff",
]


def test_the_key_value_store_keeps_the_rules() -> None:
    """Memory is freed at different times, so snapshots differ, and the digest is compared."""
    report = check_state_machine(KeyValueStore, COMMANDS, queries=QUERIES, seeds=2, compare_snapshots=False)

    assert report.notes == []
    assert report.coverage.counts["states restored"] > 5


@pytest.mark.long
def test_the_disk_engine_keeps_the_rules() -> None:
    report = check_state_machine(
        DiskKeyValueStore, COMMANDS, queries=QUERIES, seeds=0, compare_snapshots=False, processes=False
    )

    assert report.flushes


def test_the_counter_keeps_the_rules() -> None:
    report = check_state_machine(CommandCounter, [b"", b"x", b"y"], queries=[b""], seeds=2)

    assert report.seeds == 2
