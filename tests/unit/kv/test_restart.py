"""The bulk paths of a restart give the same state as the incremental ones."""

from __future__ import annotations

import io
from random import Random

import pytest

from replog.kv.commands import TO_THE_END, Compact, Delete, Put, encode_command, encode_put
from replog.kv.store import KeyValueStore
from replog.kv.versions import order, versions
from replog.kv.versions.order import KeyOrder
from replog.kv.versions.past import all_at


@pytest.fixture(autouse=True)
def small_steps(monkeypatch):
    for module, name, value in (
        (order, "_SORTED_MAX", 32),
        (order, "_SAMPLED_EVERY", 4),
        (order, "_BLOCK_KEYS", 8),
        (versions, "_FRESH_MAX", 16),
        (versions, "_RESTORE_BATCH", 7),
    ):
        monkeypatch.setattr(module, name, value)


@pytest.mark.parametrize("count", [0, 1, 32, 33, 1000])
@pytest.mark.parametrize("arrange", [list, sorted, lambda keys: sorted(keys, reverse=True)])
def test_keys_added_in_steps_are_sorted_and_unique(count, arrange):
    random = Random(count)
    before, keys = ([b"%d" % random.randrange(2000) for _ in range(size)] for size in (count // 3, count))
    found = KeyOrder()
    found.add(before)

    steps = list(found.add_in_steps(arrange(keys)))

    assert list(found.between(b"", TO_THE_END)) == sorted({*before, *keys})
    assert len(found) == len({*before, *keys})
    assert len(steps) >= count // 32


def batches(seed, count):
    random = Random(seed)
    for _ in range(count):
        key, drawn = b"%d" % random.randrange(600), random.random()
        if drawn < 0.03:
            yield [encode_command(Delete(key, key + b"5"))]
        elif drawn < 0.05:
            yield [encode_command(Compact(random.randrange(1, 300)))]
        elif drawn < 0.3:
            yield [encode_command(Delete(key))]
        elif drawn < 0.35:
            yield [encode_command(Put(key * 300, b"under a long key"))]
        else:
            yield [encode_put(b"%d" % random.randrange(600), key) for _ in range(random.randrange(1, 12))]


def apply(store, batch):
    results = store.apply_batch(store.applied_index + 1, 1, 0, batch)
    store.advance(0)
    return [repr(each) for each in results]


def contents(store):
    found = store.versions
    past = max(found.compacted, store.revision - 40)
    parts = (part for at in (store.revision, past) for part in all_at(found, at))
    return store.state_digest(), [each.item for part in parts for each in part]


@pytest.mark.parametrize("seed", range(6))
def test_a_replay_with_deferred_sorting_and_a_restore_give_the_same_state(seed):
    plain, replayed, restored = KeyValueStore(), KeyValueStore(), KeyValueStore()
    replayed._replog_begin_replay()
    steps = replayed._replog_end_replay()
    for number, batch in enumerate(batches(seed, 300)):
        assert apply(replayed, batch) == apply(plain, batch)
        if number > 200:
            next(steps, None)
    snapshot = io.BytesIO()
    plain.snapshot().write(snapshot)
    restored.restore(io.BytesIO(snapshot.getvalue()))

    assert contents(replayed) == contents(restored) == contents(plain)
    assert restored.versions.size_bytes == plain.versions.size_bytes


def test_a_replay_sorts_nothing_until_its_end():
    store = KeyValueStore()
    store._replog_begin_replay()
    for number in range(100):
        apply(store, [encode_put(b"%d" % number, b""), encode_command(Compact(number))])
        store.versions.hurry()
    assert len(store.versions.fresh) == 100

    list(store._replog_end_replay())

    assert (len(store.versions.fresh), store.versions.is_replaying, len(store)) == (0, False, 100)


def test_a_compaction_copies_the_log_only_if_it_frees_a_version():
    store = KeyValueStore()

    def compact():
        log = store.versions.log
        apply(store, [encode_command(Compact(store.revision))])
        while store.versions.hurry():
            store.versions.clean(1)
        return store.versions.log is not log, len(store.versions.log)

    apply(store, [encode_put(b"%d" % number, b"") for number in range(10)])
    assert compact() == (False, 10)
    apply(store, [encode_put(b"3", b"again")])
    assert compact() == (True, 10)
    apply(store, [encode_command(Delete(b"4"))])
    assert compact() == (True, 10)  # the tombstone is at the compacted revision
    apply(store, [encode_put(b"new", b"")])
    assert compact() == (True, 10)
    apply(store, [encode_put(b"newer", b"")])
    assert compact() == (False, 11)
