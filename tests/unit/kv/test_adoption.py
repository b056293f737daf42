"""A store that takes over what another one has, with its revisions."""

from __future__ import annotations

import io

import pytest

from replog.kv.commands import Adopt, Compact, Delete, Grant, InvalidCommand, Item, Put, Renew
from replog.kv.errors import NotACopy, RevisionCompacted
from replog.kv.store import KeyValueStore
from tests.unit.kv.steps import tiny_steps
from tests.unit.kv.test_store import ask, found, put

SOURCE = 7
FIRST = Item(b"b", 900, b"old", created=850, version=3)
SECOND = Item(b"a", 905, b"new", created=905, version=1, lease=5)


@pytest.fixture
def copy() -> KeyValueStore:
    """Of a store with two keys, at revision 910."""
    store = KeyValueStore()
    ask(store, Adopt(SOURCE, 900, [FIRST]))
    ask(store, Adopt(SOURCE, 910, [SECOND], leases=[(5, 10)]))
    return store


def test_keys_keep_their_numbers_and_the_store_continues_from_there(copy: KeyValueStore) -> None:
    assert found(copy) == [SECOND, FIRST]

    assert put(copy, b"b", b"newer") == 911
    assert found(copy)[1] == Item(b"b", 911, b"newer", created=850, version=4)
    assert found(copy, revision=910) == [SECOND, FIRST]
    with pytest.raises(RevisionCompacted):
        found(copy, revision=909)


def test_what_follows_completely_leaves_the_history_readable(copy: KeyValueStore) -> None:
    ask(copy, Adopt(SOURCE, 912, [Item(b"b", 911, b"", 0, 0), Item(b"c", 912, b"x", 912)], is_complete=True))

    assert [item.key for item in found(copy)] == [b"a", b"c"]
    assert found(copy, revision=910) == [SECOND, FIRST]


def test_what_is_taken_over_stays_while_the_former_keys_are_deleted() -> None:
    store, taken_over = KeyValueStore(), Item(b"c", 905, b"new", created=905, version=1)

    with tiny_steps():
        for key in (b"a", b"b", b"c", b"d"):
            put(store, key, b"former")
        ask(store, Delete(b"a", b"z"))
        ask(store, Adopt(SOURCE, 910, [taken_over], is_complete=True))
        assert store.versions.removals
        while store.versions.removals:
            store.versions.clean(0)

    assert found(store) == [taken_over]
    assert found(store, revision=904) == []


def test_no_lease_ends_before_all_was_taken_over(copy: KeyValueStore) -> None:
    copy.advance(60_000)
    while (time := copy.wakes_at()) is not None:  # memory is freed
        copy.advance(time)
    assert len(copy) == 2

    ask(copy, Adopt(0, 910, []))
    assert copy.wakes_at() == copy.time + 11_000
    copy.advance(copy.time + 11_000)
    assert found(copy) == [FIRST]


def test_the_first_write_of_another_client_ends_the_taking_over_and_gives_leases_their_time(
    copy: KeyValueStore,
) -> None:
    copy.advance(60_000)
    put(copy, b"mine", b"")

    assert copy.wakes_at() is not None
    copy.advance(60_000)
    assert len(copy) == 3
    with pytest.raises(NotACopy):
        ask(copy, Adopt(SOURCE, 1000, []))
    copy.advance(71_000)
    assert len(copy) == 2


@pytest.mark.parametrize(
    "command",
    [
        Adopt(SOURCE + 1, 1000, []),
        Adopt(SOURCE, 909, []),
        Adopt(SOURCE, 1000, [Item(b"c", 910, b"", 910)]),
        Adopt(SOURCE, 1000, [Item(b"c", 950, b"", 950), Item(b"d", 949, b"", 949)]),
        Adopt(SOURCE, 2**63, []),
    ],
)
def test_what_does_not_follow_is_refused(copy: KeyValueStore, command: Adopt) -> None:
    with pytest.raises(NotACopy):
        ask(copy, command)
    assert found(copy) == [SECOND, FIRST]


@pytest.mark.parametrize(
    "command",
    [
        Adopt(SOURCE, 1000, [Item(b"", 950, b"", 950)]),
        Adopt(SOURCE, 1000, [Item(b"c", 1001, b"", 950)]),
        Adopt(SOURCE, 1000, [Item(b"c", 950, b"", 951)]),
        Adopt(SOURCE, 1000, [Item(b"c", 950, b"", 950, lease=6)]),
        Adopt(SOURCE, 1000, [Item(b"c", 950, b"", 0, 0)]),
        Adopt(SOURCE, 1000, [], leases=[(0, 1)]),
        Adopt(SOURCE, 1000, [], leases=[(8, 0)]),
    ],
)
def test_what_no_store_has_is_refused_whole(copy: KeyValueStore, command: Adopt) -> None:
    digest = copy.state_digest()
    with pytest.raises(InvalidCommand):
        ask(copy, command)
    assert (copy.state_digest(), copy.revision) == (digest, 910)


def test_a_store_that_is_in_use_takes_nothing_over() -> None:
    store = KeyValueStore()
    put(store, b"mine", b"")

    with pytest.raises(NotACopy):
        ask(store, Adopt(SOURCE, 900, [FIRST]))
    ask(store, Delete(b"mine"))
    ask(store, Adopt(SOURCE, 900, [FIRST]))

    assert found(store) == [FIRST]


def test_a_snapshot_has_the_copy_and_whose_it_is(copy: KeyValueStore) -> None:
    body = io.BytesIO()
    copy.snapshot().write(body)
    body.seek(0)
    restored = KeyValueStore()
    restored.restore(body)

    for store in (copy, restored):
        ask(store, Adopt(SOURCE, 911, [Item(b"a", 911, b"", 0, 0)], is_complete=True))
        ask(store, Grant(9, 5))
        ask(store, Renew(9))
        ask(store, Put(b"z", b"", lease=9))
        ask(store, Compact(911))
    assert restored.state_digest() == copy.state_digest()
    assert found(restored) == found(copy)
