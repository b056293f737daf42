"""Very many keys are deleted at once for all who ask, and in steps in fact."""

from __future__ import annotations

import io

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from replog.kv.commands import (
    TO_THE_END,
    Compact,
    Delete,
    Found,
    Grant,
    Put,
    Range,
    Revoke,
    Transaction,
    encode_command,
    encode_put,
)
from replog.kv.store import KeyValueStore
from replog.kv.versions.keyspace import KEPT_MS
from replog.kv.versions.removal import LARGE_MIN

from .operations import payloads
from .steps import tiny_steps

KEYS = 3 * LARGE_MIN
DELETE = encode_command(Delete(b"a", b"b"))
ALL = Range(key=b"\0", end=TO_THE_END)


def filled(keys: int = KEYS) -> KeyValueStore:
    store = KeyValueStore()
    store.apply_batch(1, 1, 0, [encode_put(b"a%06d" % number, b"v") for number in range(keys)])
    store.apply_batch(keys + 1, 1, 0, [encode_put(b"b", b"stays"), encode_command(Delete(b"a000007"))])
    return store


def finish(store: KeyValueStore) -> KeyValueStore:
    while store.versions.removals:
        store.versions.clean(0)
    return store


def restored(store: KeyValueStore) -> KeyValueStore:
    body, made = io.BytesIO(), KeyValueStore()
    store.snapshot().write(body)
    made.restore(io.BytesIO(body.getvalue()))
    return made


def seen(store: KeyValueStore) -> list[object]:
    """All that anybody can find out about it."""
    revisions = range(max(1, store.versions.compacted), store.revision + 1)
    past = [store.find(replace(ALL, revision=revision)).result for revision in revisions]
    held = {lease.lease: lease.keys for lease in store.leases.by_id.values()}
    return [store.state_digest(), len(store), store.find(ALL), past, held, store.history]


def events(store: KeyValueStore) -> list[object]:
    """What a watch is told, with what was there before."""
    versions = store.versions.since(store.versions.compacted + 1, 99)
    return [(version.item, version.previous and version.previous.item) for version in versions]


def count(store: KeyValueStore, revision: int = 0) -> int:
    found = store.find(Range(key=b"a", end=b"c", revision=revision, count_only=True)).result
    assert isinstance(found, Found)
    return found.count


@pytest.mark.long
@given(st.lists(payloads, max_size=14), st.lists(st.integers(0, 3), min_size=14, max_size=14))
def test_no_client_can_tell_how_far_a_deletion_is(commands: list[bytes], steps: list[int]) -> None:
    with tiny_steps():
        slow, quick = KeyValueStore(), KeyValueStore()
        for index, (command, more) in enumerate(zip(commands, steps, strict=False), 1):
            for each in (slow, quick):
                each.apply_batch(index, 1, 0, [command])
            for _ in range(more):
                slow.versions.clean(0)

            assert seen(slow) == seen(restored(slow)) == seen(finish(quick))

        assert events(slow) == events(quick)


@pytest.mark.long
def test_a_large_deletion_is_done_at_once_for_all_readers() -> None:
    store = filled()

    store.apply_batch(KEYS + 3, 1, 0, [DELETE, encode_put(b"a1", b"new"), encode_put(b"a000001", b"back")])

    assert store.versions.removals, "this is to be seen while it is under way"
    assert count(store) == len(store) == 3
    assert count(store, store.revision - 3) == KEYS
    assert store.versions.live(b"a000002") is None
    back = store.versions.live(b"a000001")
    assert back is not None
    assert back.version == 1


@pytest.mark.long
def test_the_keys_of_a_lease_are_gone_at_once_however_many_they_are() -> None:
    store, index = KeyValueStore(), LARGE_MIN + 2
    store.apply_batch(1, 1, 0, [encode_command(Grant(7, 60)), encode_put(b"a", b"stays")])
    store.apply_batch(3, 1, 0, [encode_command(Put(b"a%06d" % number, b"", 7)) for number in range(LARGE_MIN)])

    store.apply_batch(index + 1, 1, 0, [encode_command(Revoke(7)), encode_command(Grant(7, 60))])
    store.apply_batch(index + 3, 1, 0, [encode_command(Put(b"a000001", b"back", 7))])

    assert store.versions.removals, "this is to be seen while it is under way"
    assert count(store) == len(store) == 2
    assert count(store, store.revision - 1) == 1
    assert count(store, store.revision - 2) == LARGE_MIN + 1
    assert store.versions.live(b"a000002") is None
    assert count(restored(store), store.revision - 1) == 1


def test_a_lease_does_not_end_keys_that_were_deleted_before() -> None:
    store = KeyValueStore()
    leased = [encode_command(Put(key, b"", 7)) for key in (b"a", b"b", b"c")]

    with tiny_steps():
        store.apply_batch(1, 1, 0, [encode_command(Grant(7, 60)), *leased, encode_command(Delete(b"a", b"c"))])
        store.apply_batch(6, 1, 0, [encode_put(b"a", b"stays"), encode_command(Revoke(7))])

    assert store.versions.live(b"a") is not None
    assert [version.key for version in store.versions.since(store.revision, 9)] == [b"c"]


def test_each_batch_does_a_part_of_a_large_deletion() -> None:
    store = filled()
    store.apply_batch(KEYS + 3, 1, 0, [DELETE])
    batches = 0

    while store.versions.removals:
        batches += 1
        store.apply_batch(KEYS + 3 + batches, 1, 0, [encode_put(b"b", b"")])

    assert KEYS / 2_000 <= batches <= KEYS / 500


@pytest.mark.long
def test_a_snapshot_has_a_deletion_that_is_under_way() -> None:
    store = filled()
    store.apply_batch(KEYS + 3, 1, 0, [DELETE, encode_command(Put(b"a000001", b"back"))])
    frozen, body, copy = store.snapshot(), io.BytesIO(), KeyValueStore()
    finish(store).apply_batch(KEYS + 5, 1, 0, [encode_put(b"b", b"later")])

    frozen.write(body)
    copy.restore(io.BytesIO(body.getvalue()))

    assert count(copy) == 2
    assert count(copy, copy.revision - 1) == 1
    assert count(copy, copy.revision - 2) == KEYS


@pytest.mark.long
def test_memory_is_freed_before_and_behind_a_large_deletion() -> None:
    store, other = filled(), filled()
    for each in (store, other):
        each.apply_batch(KEYS + 3, 1, 0, [encode_command(Compact(each.revision))])
        each.apply_batch(KEYS + 4, 1, 0, [encode_put(b"b", b"1")])  # this has begun to free memory
        each.apply_batch(KEYS + 5, 1, 0, [DELETE])
        each.apply_batch(KEYS + 6, 1, 0, [encode_command(Compact(each.revision)), encode_put(b"a000001", b"again")])
    for time in range(0, 200 * KEPT_MS, KEPT_MS):
        store.advance(time)
        other.advance(time)

    assert count(store) == 2
    assert len(store.versions.log) < 10 + KEYS
    assert seen(store) == seen(other) == seen(restored(store))


def test_a_large_deletion_takes_what_its_own_transaction_has_put() -> None:
    puts = Transaction([], [Put(b"a000001", b"again"), Put(b"a1", b"new")])
    both = encode_command(Transaction([], [puts, Transaction([], [Delete(b"a", b"b")])]))
    commands = [both, encode_put(b"a1", b"back")]
    at_once = filled(9)
    at_once.apply_batch(12, 1, 0, commands)

    with tiny_steps():
        store = filled(9)
        store.apply_batch(12, 1, 0, commands)

        assert store.versions.live(b"a000001") is None
        assert seen(store) == seen(restored(store)) == seen(finish(store))
        assert events(store) == events(at_once)
