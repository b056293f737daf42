"""A range that is read in steps sees one revision, whatever happens to the store between them."""

from __future__ import annotations

import io
import random

import pytest
from msgspec.structs import replace

from replog.errors import Unavailable
from replog.kv.commands import TO_THE_END, Compact, Delete, Field, Grant, Order, Put, Range, Revoke, encode_command
from replog.kv.ranges import gathered
from replog.kv.steps import finished
from replog.kv.store import KeyValueStore
from tests.unit.kv.model import Model, Refused
from tests.unit.kv.steps import tiny_steps

KEYS = [b"\0", *(bytes([letter]) + tail for letter in b"abcdef" for tail in (b"", b"\0", b"x"))]
ALL = Range(key=b"\0", end=TO_THE_END)


class Pair:
    """A store and its model, which get the same random commands."""

    def __init__(self, seed):
        self.random, self.store, self.model = random.Random(seed), KeyValueStore(), Model()

    def apply(self, command):
        self.store.apply_batch(self.store.applied_index + 1, 1, 0, [encode_command(command)])
        try:
            self.model.apply(command, 0)
        except Refused:
            return

    def write(self, *, compacts=False):
        if self.model.newest > 90:  # the model's filters end at 99
            return
        choice, key = self.random.choice, self.random.choice(KEYS)
        put = Put(key, choice(KEYS), choice([0, 0, 1]))
        self.apply(choice([put] * 8 + [Delete(key), Delete(key, choice(KEYS)), Grant(1, 100), Revoke(1)]))
        if compacts:
            self.apply(Compact(self.store.revision))
            self.store.versions.hurry()

    def any_range(self):
        choice, newest = self.random.choice, self.store.revision
        order = choice([*Order])
        return Range(
            key=choice([b"\0", *KEYS[:8]]),
            end=choice([b"", TO_THE_END, TO_THE_END, *KEYS[-4:], KEYS[1]]),
            limit=choice([0, 1, 2, 5]),
            revision=choice([0, self.random.randint(max(1, self.model.compacted), newest)]),
            order=order,
            field=choice([Field.KEY, choice([*Field])]) if order != Order.NONE else Field.KEY,
            count_only=choice([False] * 5 + [True]),
            revision_min=choice([0, 0, newest // 2]),
        )


@pytest.mark.long
@pytest.mark.parametrize("compacts", [False, True])
def test_writes_and_compactions_between_the_steps_do_not_change_the_answer(compacts):
    with tiny_steps():
        for seed in range(150):
            pair = Pair(seed)
            for _ in range(30):
                pair.write()
            for _ in range(4):
                wanted = pair.any_range()
                expected, parts = pair.model.range(wanted), []
                steps = pair.store.read(wanted)
                pair.write(compacts=compacts)
                for part in steps:
                    parts.append(part)
                    pair.write(compacts=compacts)
                assert finished(gathered(parts)) == expected, (seed, wanted)


@pytest.mark.long
@pytest.mark.parametrize("order", [Order.ASCENDING, Order.DESCENDING])
def test_every_page_at_a_revision_counts_what_is_left(order):
    with tiny_steps():
        for seed in range(60):
            pair = Pair(seed)
            for _ in range(30):
                pair.write()
            wanted = replace(ALL, key=b"a", limit=2, order=order, revision=pair.store.revision)
            while True:
                for _ in range(6):
                    pair.write()
                found = pair.store.find(wanted).result
                assert found == pair.model.range(wanted), (seed, wanted)
                if not found.more:
                    break
                last = found.items[-1].key
                wanted = replace(wanted, key=last + b"\0") if order == Order.ASCENDING else replace(wanted, end=last)


def test_a_read_delays_the_freeing_of_its_revision_only_while_it_lasts():
    pair = Pair(0)
    versions = pair.store.versions
    pair.apply(Put(b"k", b"old"))
    steps = pair.store.read(ALL)
    pair.apply(Put(b"k", b"new"))
    pair.apply(Compact(pair.store.revision))
    versions.hurry()

    for _ in range(10):
        versions.clean(1)
    assert len(versions.log) == 2
    assert versions.next_work_at(0) is None, "the leader would write an entry each tick to free nothing"

    steps.close()
    assert versions.next_work_at(0) is not None
    for _ in range(10):
        versions.clean(1)
    assert len(versions.log) == 1


def test_a_read_fails_if_a_snapshot_replaces_the_state():
    store, sink = KeyValueStore(), io.BytesIO()
    store.apply_batch(1, 1, 0, [encode_command(Put(b"k", b"v"))])
    store.snapshot().write(sink)
    steps = store.read(ALL)

    store.restore(io.BytesIO(sink.getvalue()))

    with pytest.raises(Unavailable, match="snapshot replaced"):
        next(steps)
