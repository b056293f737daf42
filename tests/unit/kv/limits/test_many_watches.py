"""However many watches there are, a step of the hub is short."""

from __future__ import annotations

import asyncio

import pytest
from hypothesis import given
from hypothesis import strategies as st

from replog.kv import watch
from replog.kv.commands import Compact, Delete, encode_command, encode_put, end_of, is_within
from replog.kv.store import KeyValueStore
from replog.kv.versions.version import Version
from replog.kv.watch import WatchHub, WatchQueue
from replog.kv.watchers import Watchers
from tests.unit.kv.steps import tiny_steps

KEY = b"k" * 300
RANGES = {
    "one key": [(KEY, b"")] * 100,
    "one prefix": [(b"k", b"l")] * 100,
    "ranges": [(b"a%d" % number, b"z") for number in range(100)],
    "lengths": [(KEY[:length], end_of(KEY[:length])) for length in range(200, 300)],
}


@pytest.mark.parametrize("kind", RANGES)
async def test_a_step_serves_few_watches_and_none_that_has_ended(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watch, "_WORK_MAX", 100)
    store = KeyValueStore()
    queue = WatchQueue(WatchHub(store))
    waiting = [queue.watch(key, end, 0) for key, end in RANGES[kind]]
    store.apply_batch(1, 1, 0, [encode_put(KEY, b"")] * 10)

    for _ in range(50):
        await asyncio.sleep(0)
        taken = queue.take()
        assert len(taken) <= 10
        for each, versions in taken.items():
            assert [version.revision for version in versions] == [*range(2, 12)]
            waiting.remove(each)
        if waiting:
            queue.forget(waiting.pop())
    assert not waiting


async def test_the_watches_of_readers_that_are_gone_end_in_steps() -> None:
    hub = WatchHub(KeyValueStore())
    for queue in [WatchQueue(hub) for _ in range(5)]:
        hub.forget_all([queue.watch(KEY, b"", 0) for _ in range(1_000)])

    for left in (2_952, 904, 0):
        await asyncio.sleep(0)
        assert hub.watches == left


async def test_a_deletion_may_be_compacted_in_the_middle_of_its_round(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watch, "_WORK_MAX", 1)
    store, keys = KeyValueStore(), (b"a", b"b", b"c")
    store.apply_batch(1, 1, 0, [encode_put(key, b"") for key in keys])
    queue = WatchQueue(WatchHub(store))
    *_, last = [queue.watch(key, b"", 0) for key in keys]
    with tiny_steps():
        store.apply_batch(4, 1, 0, [encode_command(Delete(b"a", b"z")), encode_put(b"x", b"")])
        await asyncio.sleep(0)
        for index in range(6, 30):
            store.apply_batch(index, 1, 0, [encode_command(Compact(store.revision))])
            store.advance(0)
        for _ in keys:
            await asyncio.sleep(0)

    assert last in queue.behind
    assert not queue.hub.has_history_of(last)
    queue.skip()
    store.apply_batch(30, 1, 0, [encode_put(b"c", b"")])
    await asyncio.sleep(0)
    assert [*queue.take()] == [last]


names = st.lists(st.sampled_from(b"\0ab\xff"), max_size=3).map(bytes)


@pytest.mark.long
@given(st.lists(st.tuples(names, names), max_size=8), st.lists(names.filter(bool), max_size=8))
def test_each_range_is_found_once_with_its_versions(ranges: list[tuple[bytes, bytes]], keys: list[bytes]) -> None:
    watchers: Watchers[int] = Watchers()
    versions = [Version(key, b"", revision, 1, 1, None) for revision, key in enumerate(keys)]
    for number, span in enumerate(ranges):
        watchers.add(number, *span)

    for number, span in enumerate(ranges):
        found = [each for group, own in watchers.of(versions) if number in group for each in own]
        assert found == [each for each in versions if is_within(each.key, *span)]
        watchers.remove(number, *span)
    assert watchers.by_key(1) == {}
