"""Watches that resume in the past share one pass over the history, and miss nothing."""

from __future__ import annotations

import asyncio
import io
from contextlib import ExitStack, contextmanager
from random import Random
from unittest.mock import patch

import pytest

from replog.kv.commands import (
    TO_THE_END,
    Changes,
    Compact,
    Delete,
    Put,
    Transaction,
    decode_answer,
    encode_command,
    encode_put,
    encode_query,
    end_of,
    is_within,
)
from replog.kv.errors import RevisionCompacted
from replog.kv.store import KeyValueStore
from replog.kv.versions import history_index, past
from replog.kv.watch import WatchHub, WatchQueue
from tests.support.sweeps import sweep

from .engines import on_both_engines  # noqa: F401
from .steps import tiny_steps
from .test_watch import write

HISTORY, WATCHES = 6_000, 40


@contextmanager
def counting_reads(store):
    """Yields a list with the number of versions that each read of the history has returned."""
    counts, since = [], store.versions.since

    def counted(*arguments):
        found = since(*arguments)
        counts.append(len(found))
        return found

    with patch.object(store.versions, "since", counted):
        yield counts


def busy_store(per_revision=1):
    """Each tenant has busy keys, and between them a quiet one with a single write."""
    store, puts = (
        KeyValueStore(),
        [Put(b"%02d/%c%d" % (at % WATCHES, b"az"[at % 7 % 2], at), b"") for at in range(HISTORY)],
    )
    for number in range(WATCHES):
        puts[HISTORY // 2 + 70 * number] = Put(b"%02d/quiet/key" % number, b"on")
    groups = [puts[at : at + per_revision] for at in range(0, HISTORY, per_revision)]
    write(store, *(encode_command(Transaction([], group, [])) for group in groups))
    return store


def quiet_range(number):
    prefix = b"%02d/quiet/" % number
    return (prefix, end_of(prefix)) if number % 2 else (prefix + b"key", b"")


async def natively(hub, key, end, since):
    """The values, as the node's long polls return them."""
    values, skipped = [], 0
    while since <= hub.store.revision:
        request = await hub.hold_back(encode_query(Changes(key, end, since, skipped)), 0)
        changed = decode_answer(hub.store.query(request)).result
        values += [item.value for item in changed.items]
        since, skipped = changed.following, changed.skipped
        await asyncio.sleep(0)
    return values


async def as_etcd(hub, key, end, since):
    """The values, as a stream of etcd's API reads them."""
    queue, values = WatchQueue(hub), []
    watch = queue.watch(key, end, since)
    while queue.behind:
        values += [version.value for version in queue.catch_up(watch)]
        await asyncio.sleep(0)
    queue.forget(watch)
    return values


@pytest.mark.parametrize("resume", [natively, as_etcd])
@pytest.mark.parametrize(
    ("arrival", "per_revision"), [("at once", 1), ("oldest first", 1), ("newest first", 1), ("newest first", 50)]
)
async def test_watches_of_quiet_keys_share_one_pass_over_the_history(resume, arrival, per_revision):
    store = busy_store(per_revision)
    hub = WatchHub(store)
    watches = [resume(hub, *quiet_range(number), 1 + 60 * number // per_revision) for number in range(WATCHES)]

    with counting_reads(store) as counts:
        if arrival == "at once":
            found = await asyncio.gather(*watches)
        else:
            found = [await each for each in (watches if arrival == "oldest first" else watches[::-1])]

    assert found == [[b"on"]] * WATCHES
    assert sum(counts) < 1.3 * HISTORY


async def test_watches_of_few_keys_skip_a_history_that_is_too_long_for_the_index():
    store = busy_store()
    hub = WatchHub(store)
    with patch.object(history_index, "BYTES_MAX", 1_000):
        with counting_reads(store) as counts:
            found = [await as_etcd(hub, *quiet_range(number), 1) for number in range(WATCHES)]
        assert await as_etcd(hub, b"00/", end_of(b"00/"), 1)

    assert found == [[b"on"]] * WATCHES
    assert sum(counts) < HISTORY
    assert store.versions.history_index.size_bytes < 100_000, "one segment"


async def test_the_index_stays_in_few_segments_and_is_freed_with_the_history():
    store = KeyValueStore()
    hub, index = WatchHub(store), store.versions.history_index
    for _ in range(100):
        write(store, *[encode_put(b"busy", b"")] * 40)
        hub.poll()
        await as_etcd(hub, b"quiet", b"", 1)
    assert 0 < len(index._segments) < 10

    write(store, encode_put(b"busy", b""), encode_command(Compact(store.revision + 1)))
    while store.versions.hurry():
        store.versions.clean(1_000)
    assert index.size_bytes == 0


def test_a_reader_of_all_keys_builds_no_index():
    store = busy_store()
    store.find(Changes(b"\0", TO_THE_END, 1))
    assert store.versions.history_index.size_bytes == 0


KEYS = [b"\0", b"a", b"a\0", b"ab", b"abc", b"abcd", b"abce", b"b", b"\xff", *(b"k%d" % number for number in range(12))]


class Model:
    """Writes to a store, and lists each revision, key and value. A deletion has None."""

    def __init__(self, random, store):
        self.random, self.store, self.live, self.written = random, store, set(), []

    def bounds(self):
        key = self.random.choice(KEYS)
        return key, self.random.choice((b"", b"", end_of(key), TO_THE_END, self.random.choice(KEYS)))

    def write(self):
        revision, value = self.store.revision + 1, b"%d" % len(self.written) * self.random.choice((1, 150))
        if self.random.random() < 0.15:
            command = Delete(*self.bounds())
            keys, value = sorted(key for key in self.live if is_within(key, command.key, command.end)), None
            self.live -= {*keys}
        else:
            keys = self.random.sample(KEYS, self.random.choice((1, 1, 1, 2, 15)))
            command = Transaction([], [Put(key, value) for key in keys], [])
            self.live |= {*keys}
        write(self.store, encode_command(command))
        self.written += [(revision, key, value) for key in keys]


class Poller:
    """A watch that reads one part at a time, and may be left between the steps of a part."""

    def __init__(self, model):
        self.model, self.store, self.seen, self.steps = model, model.store, [], None
        self.key, self.end = model.bounds()
        self.start = model.random.randint(max(1, self.store.versions.compacted), self.store.revision + 1)
        self.cursor = past.HistoryCursor(self.start)

    def step(self):
        """Raises `RevisionCompacted`."""
        store, random = self.store, self.model.random
        if self.steps is None:
            if self.cursor.revision < store.versions.kept:
                raise RevisionCompacted(self.cursor.revision, store.versions.compacted)
            self.newest = max(store.revision - random.choice((0, 0, 3)), self.cursor.revision - 1)
            bytes_max = random.choice((0, 1_000, 10**6))
            steps = past.written_to(store.versions, self.key, self.end, self.cursor, self.newest, bytes_max)
            self.steps = store._in_steps(steps, self.cursor.revision)
        try:
            next(self.steps)
        except StopIteration as done:
            found, following = done.value
            assert self.cursor <= following <= max(self.cursor, (self.newest + 1, 0))
            if self.cursor.skipped or following.skipped:
                assert len({each.revision for each in found}) <= 1
            self.seen += [(each.revision, each.key, each.value if each.version else None) for each in found]
            self.steps, self.cursor = None, following
            self.check()

    def check(self):
        expected = [
            each for each in self.model.written if each[0] >= self.start and is_within(each[1], self.key, self.end)
        ]
        assert self.seen == expected[: len(self.seen)]
        assert all(revision >= self.cursor.revision for revision, *_ in expected[len(self.seen) :])


def compare(seed):
    random, store = Random(seed), KeyValueStore()
    model, pollers = Model(random, store), []
    for _ in range(500):
        action = random.choices(("write", "watch", "read", "lie", "compact", "restore"), (50, 15, 150, 8, 2, 0.5))[0]
        if action == "write":
            model.write()
        elif action == "watch":
            pollers.append(Poller(model))
        elif action == "lie":  # a client's wrong cursor must not affect the others
            since = random.randint(max(1, store.versions.compacted), store.revision)
            store.find(Changes(*model.bounds(), since, random.randint(1, 20)))
        elif action == "compact":
            write(store, encode_command(Compact(random.randint(1, store.revision))))
            store.versions.hurry()
        elif action == "restore":
            store.snapshot().write(body := io.BytesIO())
            store.restore(io.BytesIO(body.getvalue()))
            for each in pollers:
                each.steps = None
        elif pollers:
            each = random.choice(pollers)
            try:
                for _ in range(random.choice((1, 5))):
                    each.step()
            except RevisionCompacted:
                pollers.remove(each)
    for each in pollers:
        while store.versions.kept <= each.cursor.revision <= store.revision:
            each.step()


@pytest.mark.parametrize("seed", sweep(range(24), always=range(2), in_ci=8))
def test_each_reader_gets_what_a_list_of_all_writes_has(seed):
    random = Random(seed)
    with ExitStack() as stack:
        stack.enter_context(tiny_steps())
        for module, name, values in (
            (past, "_STEP_ITEMS", (2, 7, 40)),
            (past, "_SEEK_ITEMS", (1, 3)),
            (past, "_SEGMENTS_MAX", (1, 3, 256)),
            (past, "_LOOKUPS_MAX", (3, 64)),
            (history_index, "BYTES_MAX", (0, 3_000, 10**6, 10**6)),
            (history_index, "_KEY_BYTES_MAX", (1, 3, 256)),
        ):
            stack.enter_context(patch.object(module, name, random.choice(values)))
        compare(seed)
