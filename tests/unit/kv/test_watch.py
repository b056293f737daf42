"""Each watch gets every version of its keys once, in order, however slow its reader is."""

from __future__ import annotations

import asyncio
import io
from contextlib import nullcontext
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from replog.errors import Busy
from replog.kv import watch
from replog.kv.commands import (
    TO_THE_END,
    Changed,
    Changes,
    Compact,
    Delete,
    Item,
    encode_command,
    encode_put,
    is_within,
)
from replog.kv.errors import RevisionCompacted
from replog.kv.store import KeyValueStore
from replog.kv.versions.keyspace import KEPT_MS
from replog.kv.versions.removal import LARGE_MIN
from replog.kv.versions.version import Version
from replog.kv.watch import QUEUED_BYTES_MAX, Watch, WatchHub, WatchQueue, in_parts
from replog.net.quotas import PARTS

from .engines import on_both_engines  # noqa: F401
from .operations import ends, keys, payloads
from .steps import tiny_steps

Seen = tuple[int, bytes, bytes, int]


def shown(version: Version) -> Seen:
    return version.revision, version.key, version.value, version.version


def write(store: KeyValueStore, *commands: bytes) -> None:
    store.apply_batch(store.applied_index + 1, 1, 0, commands)


def rounds_of(store: KeyValueStore) -> int:
    """The loop iterations that the hub may take for a large deletion. From disk it reads it all."""
    return 3 if store.versions.read_cost == 1 else 64


class Reader:
    """Reads what one queue has, a step at a time."""

    def __init__(self, hub: WatchHub) -> None:
        self.queue = WatchQueue(hub)
        self.seen: dict[Watch, list[Seen]] = {}

    def watch(self, key: bytes, end: bytes, start: int) -> Watch:
        made = self.queue.watch(key, end, start)
        self.seen[made] = []
        return made

    def step(self) -> bool:
        """Whether there was something to do."""
        if self.queue:
            for each, versions in self.queue.take().items():
                self.seen[each] += map(shown, versions)
            return True
        for each in self.queue.behind:
            self.seen[each] += map(shown, self.queue.catch_up(each))
            return True
        return False


def test_a_reader_of_history_gets_it_in_small_parts() -> None:
    store = KeyValueStore()
    write(store, *(encode_put(b"k", bytes(100_000)) for _ in range(50)))
    queue = WatchQueue(WatchHub(store))
    watched = queue.watch(b"k", b"", 1)

    parts = []
    while queue.behind:
        parts.append([version.revision for version in queue.catch_up(watched)])

    assert [revision for part in parts for revision in part] == [*range(2, 52)]
    assert max(map(len, parts)) == 1


async def test_watches_that_have_begun_get_what_is_compacted_before_they_look() -> None:
    """A large deletion is read in parts, and somebody may compact at any moment."""
    store = KeyValueStore()
    write(store, *(encode_put(b"%05d" % number, b"") for number in range(LARGE_MIN)))
    reader = Reader(WatchHub(store))
    pushed = reader.watch(b"\0", TO_THE_END, 0)
    begun = store.revision + 1

    write(store, encode_command(Delete(b"\0", TO_THE_END)), encode_put(b"k", b""), encode_command(Compact(begun + 1)))
    for _ in range(100):
        write(store, encode_command(Compact(1)))

    polled: list[Item] = []
    following, skipped = begun, 0
    while following <= store.revision:
        changed = store.find(Changes(b"\0", TO_THE_END, following, skipped, goes_on=True)).result
        assert isinstance(changed, Changed)
        polled += changed.items
        following, skipped = changed.following, changed.skipped
    for _ in range(rounds_of(store)):
        await asyncio.sleep(0)
        assert reader.queue.hub.has_history_of(pushed)
        while reader.step():
            pass
    assert [item.key for item in polled] == [*(b"%05d" % number for number in range(LARGE_MIN)), b"k"]
    assert [seen[:2] for seen in reader.seen[pushed]] == [(item.revision, item.key) for item in polled]
    with pytest.raises(RevisionCompacted):
        store.find(Changes(b"\0", TO_THE_END, begun))
    assert not reader.queue.hub.has_history_of(reader.watch(b"\0", TO_THE_END, begun))

    for time in range(0, 4 * KEPT_MS, KEPT_MS):
        for _ in range(100):
            store.advance(time)
    assert len(store.versions.freeze()) == 1, "it is not kept for ever"
    with pytest.raises(RevisionCompacted):
        store.find(Changes(b"\0", TO_THE_END, begun, goes_on=True))


async def test_a_watch_continues_at_a_node_that_has_got_its_state_from_a_snapshot() -> None:
    """It was up to date when somebody compacted, so every other node would let it go on."""
    store, restored = KeyValueStore(), KeyValueStore()
    hub = WatchHub(restored)
    reader = Reader(hub)
    pushed = reader.watch(b"k", b"", 0)
    begun = store.revision + 1
    write(store, encode_put(b"k", b"1"), encode_put(b"k", b"2"), encode_command(Compact(begun + 1)))
    body = io.BytesIO()
    store.snapshot().write(body)

    restored.restore(io.BytesIO(body.getvalue()))
    hub.poll()
    await asyncio.sleep(0)

    polled = restored.find(Changes(b"k", b"", begun, goes_on=True)).result
    assert isinstance(polled, Changed)
    assert [item.value for item in polled.items] == [b"1", b"2"]
    while reader.step():
        pass
    assert [seen[0] for seen in reader.seen[pushed]] == [begun, begun + 1]
    for time in range(0, 4 * KEPT_MS, KEPT_MS):
        restored.advance(time)
    with pytest.raises(RevisionCompacted):
        restored.find(Changes(b"k", b"", begun, goes_on=True))


async def test_a_write_that_no_client_watches_leaves_nothing_for_the_loop_to_do() -> None:
    store = KeyValueStore()
    hub = WatchHub(store)

    write(store, encode_put(b"k", b"1"))

    assert hub.delivered == store.revision


steps = st.lists(
    st.one_of(
        st.lists(payloads, min_size=1, max_size=4),
        st.tuples(keys, ends, st.integers(0, 12)),
        st.just("read"),
        st.just("pass"),
    ),
    max_size=25,
)


@pytest.mark.long
@given(steps, st.integers(1, 2000), st.sampled_from([1, 10, 10_000]))
def test_a_watch_sees_every_version_once_and_in_order(
    steps: list[object], queued_bytes_max: int, work_max: int
) -> None:
    async def run() -> None:
        store, other = KeyValueStore(), KeyValueStore()
        reader = Reader(WatchHub(store))
        written: list[Version] = []
        for step in steps:
            match step:
                case list():
                    commands = [each for each in step if not each.startswith(encode_command(Compact(1))[:3])]
                    write(store, *commands)
                    write(other, *commands)
                    written[:] = other.versions.since(1, 1_000)
                case (bytes() as key, bytes() as end, int() as start):
                    reader.watch(key, end, start or store.revision + 1)
                case "read":
                    reader.step()
                case "pass":
                    await asyncio.sleep(0)
        hub = reader.queue.hub
        while reader.step() or hub.delivered < store.revision or not hub.has_delivered(reader.queue):
            await asyncio.sleep(0)
        for each, (begin, seen) in expected.items():
            assert seen == [
                shown(version)
                for version in written
                if version.revision >= begin and is_within(version.key, each.key, each.end)
            ]

    expected: dict[Watch, tuple[int, list[Seen]]] = {}
    original = Reader.watch

    def remembered(reader: Reader, key: bytes, end: bytes, start: int) -> Watch:
        made = original(reader, key, end, start)
        expected[made] = start, reader.seen[made]
        return made

    with (
        patch.object(watch, "QUEUED_BYTES_MAX", queued_bytes_max),
        patch.multiple(watch, _WORK_MAX=work_max, _STEPS_MAX=2, _FEW=1),
        tiny_steps(),
        patch.object(Reader, "watch", remembered),
    ):
        asyncio.run(run())


async def test_a_reader_that_is_too_slow_costs_no_memory_and_misses_nothing() -> None:
    store = KeyValueStore()
    reader = Reader(WatchHub(store))
    one = reader.watch(b"k", b"", 0)

    for number in range(30):
        write(store, encode_put(b"k", b"%d" % number + b"." * (QUEUED_BYTES_MAX // 10)))
        await asyncio.sleep(0)

    assert one in reader.queue.behind
    assert not reader.queue
    while reader.step():
        pass
    assert [revision for revision, *_ in reader.seen[one]] == list(range(2, 32))


@pytest.mark.parametrize("count", [5, LARGE_MIN])
async def test_a_watch_gets_a_deletion_of_very_many_keys_before_what_was_written_behind_it(count: int) -> None:
    store = KeyValueStore()
    write(store, *(encode_put(b"k%05d" % number, b"") for number in range(count)))
    reader = Reader(WatchHub(store))
    one, two, another = (reader.watch(key, b"", 0) for key in (b"k00001", b"k00002", b"x"))
    all_keys = reader.watch(b"k", b"l", 0)

    with tiny_steps() if count < LARGE_MIN else nullcontext():
        write(store, encode_put(b"k00001", b"1"), encode_command(Delete(b"k", b"l")), encode_put(b"k00002", b"2"))
        write(store, encode_put(b"x", b"3"))
        for _ in range(rounds_of(store)):
            await asyncio.sleep(0)
        reader.step()
        assert reader.seen[another], "it does not wait for those who watch many of the keys"
        while reader.step():
            pass

    first = count + 2
    assert [revision for revision, *_ in reader.seen[one]] == [first, first + 1]
    assert [revision for revision, *_ in reader.seen[two]] == [first + 1, first + 2]
    assert [revision for revision, *_ in reader.seen[all_keys]] == [first, *[first + 1] * count, first + 2]


async def test_watches_continue_behind_a_snapshot_that_has_replaced_the_state() -> None:
    store, ahead = KeyValueStore(), KeyValueStore()
    reader = Reader(WatchHub(store))
    one = reader.watch(b"a", TO_THE_END, 0)
    write(ahead, encode_put(b"a", b"1"), encode_put(b"a", b"2"), encode_put(b"b", b"3"))
    body = io.BytesIO()
    ahead.snapshot().write(body)
    body.seek(0)

    store.restore(body)
    reader.queue.hub.poll()
    await asyncio.sleep(0)
    while reader.step():
        pass

    assert [revision for revision, *_ in reader.seen[one]] == [2, 3, 4]


async def test_a_watch_that_is_given_up_is_forgotten() -> None:
    store = KeyValueStore()
    reader = Reader(WatchHub(store))
    for key, end in ((b"a", b""), (b"a", b"b"), (b"a", b"c"), (b"\0", TO_THE_END)):
        given_up = reader.watch(key, end, 0)
        write(store, encode_put(b"a", b""))
        await asyncio.sleep(0)
        reader.queue.forget(given_up)

    write(store, encode_put(b"a", b""))
    await asyncio.sleep(0)

    assert not reader.queue
    assert not reader.queue.behind


@given(st.lists(st.integers(0, 900), max_size=12))
def test_parts_are_bounded_and_leave_nothing_out(sizes: list[int]) -> None:
    versions = [Version(b"k", encode_put(b"k", bytes(size)), 1, 1, 1, None) for size in sizes]

    parts = list(in_parts(versions, 1000))

    assert [each for part in parts for each in part] == versions
    assert all(len(part) == 1 or sum(201 + len(each.value) for each in part) <= 1000 for part in parts if part)


async def test_a_key_that_is_shorter_than_another_prefix_is_told_once() -> None:
    store = KeyValueStore()
    queue = WatchQueue(WatchHub(store))
    short, _ = queue.watch(b"a", b"b", 0), queue.watch(b"xyz", b"xy{", 0)
    write(store, encode_put(b"a", b"1"))
    await queue.wait()
    assert [shown(version) for version in queue.take()[short]] == [(2, b"a", b"1", 1)]


@pytest.mark.parametrize(("keys_bytes", "count", "what"), [(8, 100, "watched keys"), (100, 4, "watches")])
def test_one_client_has_half_of_the_capacity_for_watches(keys_bytes: int, count: int, what: str) -> None:
    with patch.dict(PARTS, {"watched keys": keys_bytes}), patch.object(watch, "WATCHES_MAX", count):
        hub = WatchHub(KeyValueStore())

    def begin(client: str) -> watch.Watch:
        return WatchQueue(hub, client).watch(b"a", b"z", 0)

    first, _ = begin("eve"), begin("eve")
    with pytest.raises(Busy, match=f"{what} of one client"):
        begin("eve")
    begin("anna")
    begin("anna")
    with pytest.raises(Busy, match=f"{what} of all clients"):
        begin("bob")
    first.queue.forget(first)
    begin("eve")
    assert hub.watches == 4
