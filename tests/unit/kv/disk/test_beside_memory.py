"""The disk engine gives the results, digests and snapshots of the memory engine.

It is checkpointed, crashed and restored at random points, also in the middle of a command.
"""

from __future__ import annotations

import io
from contextlib import closing, nullcontext
from itertools import count
from random import Random
from unittest.mock import patch

import pytest

from replog.cluster_version import VERSION_2, VERSION_3
from replog.errors import Unavailable
from replog.kv import store as store_module
from replog.kv import transactions
from replog.kv.commands import (
    TO_THE_END,
    Changes,
    Compact,
    Compare,
    Delete,
    Field,
    Grant,
    Keep,
    Order,
    Put,
    Range,
    Relation,
    Renew,
    Revoke,
    Transaction,
    decode_answer,
    encode_command,
    encode_get,
    encode_put,
    encode_query,
)
from replog.kv.disk.counts import KeyCounts
from replog.kv.disk.rows import INLINE_BYTES_MAX
from replog.kv.disk.table import RowTable
from replog.kv.steps import finished
from replog.kv.store import KeyValueStore
from tests.support.sweeps import sweep
from tests.unit.kv.engines import Record, checkpoint, opened, tiny_disk_steps
from tests.unit.kv.steps import tiny_steps
from tests.unit.kv.test_reading_history import pages

KEYS = [b"\0", b"\0\0", b"a", b"a\0", b"\xff", b"\xff\xff", b"l" * 300, *(b"k%02d" % number for number in range(24))]


class Commands:
    def __init__(self, random, store):
        self.random, self.store = random, store

    def key(self):
        return self.random.choice(KEYS)

    def bounds(self):
        return self.key(), self.random.choice((b"", TO_THE_END, self.key(), self.key()))

    def value(self):
        return self.random.randbytes(self.random.choice((0, 1, 1, INLINE_BYTES_MAX - 5, INLINE_BYTES_MAX)))

    def revision(self):
        return self.random.randint(max(1, self.store.versions.compacted - 1), self.store.revision + 1)

    def flag(self):
        return self.random.random() < 0.3

    def range(self):
        key, end = self.bounds()
        return Range(
            key=key,
            end=end,
            limit=self.random.choice((0, 1, 3)),
            revision=self.random.choice((0, self.revision())),
            order=self.random.choice([*Order]),
            field=self.random.choice([Field.KEY, self.random.choice([*Field])]),
            keys_only=self.flag(),
        )

    def put(self):
        value, lease = self.random.choice((None, *[self.value()] * 5)), self.random.choice((None, 0, 0, 1, 1, 2))
        return Put(self.key(), value, lease, self.flag())

    def delete(self):
        return Delete(*self.bounds(), self.flag())

    def transaction(self):
        kinds = (self.range, self.put, self.put, self.delete, lambda: Transaction([], [self.put()], []))
        kinds += (lambda: Transaction([], [self.delete()], []),)
        key, end = self.bounds()
        compare = [Compare(key, Relation.LESS, Field.VERSION, 3, end)] * self.flag()
        return Transaction(compare, *([self.random.choice(kinds)() for _ in range(count)] for count in (4, 1)))

    def payload(self):
        lease = self.random.randint(1, 2)
        others = Grant(lease, 9), Grant(lease, 90), Renew(lease), Revoke(lease), Keep(self.random.choice((0, 60)), 0)
        kinds = (
            self.put,
            self.transaction,
            self.delete,
            lambda: Compact(self.revision()),
            lambda: self.random.choice(others),
        )
        if self.random.random() < 0.4:
            return encode_put(self.key(), self.value())
        return encode_command(self.random.choices(kinds, (8, 6, 1, 1, 3))[0]())

    def query(self):
        return encode_get(self.key()) if self.flag() else encode_query(self.range())

    def changes(self):
        return *self.bounds(), self.random.randint(max(1, self.store.versions.compacted), self.store.revision)


def history_of(store, key, end, since):
    """All pages together. Where one ends depends on what the store has read before."""
    return [item for page in pages(store, key, end, since) for item in page]


def body_of(snapshot):
    sink = io.BytesIO()
    snapshot.write(sink)
    return sink.getvalue()


def settled(store):
    while store.versions.hurry() or store.versions.removals:
        store.versions.clean(1)
    return store


def apply(store, index, time, payloads, between_steps=None):
    is_over = lambda: between_steps is not None  # noqa: E731
    while not store._replog_prepare_advance(time, is_over):
        between_steps()
    store.advance(time)
    results = []
    while len(results) < len(payloads):
        results += store._apply_some(index + len(results), 1, time, payloads[len(results) :], is_over)
        if between_steps is not None:
            between_steps()
    return repr(results)


def compare(seed, directory):
    random, memory, disk = Random(seed), KeyValueStore(), opened(directory, None)
    commands, version = Commands(random, memory), VERSION_3 if seed % 4 else VERSION_2
    memory.cluster_version = disk.cluster_version = version
    log, durable, flush, frozen, time = [], 0, None, None, 0

    def answers(store, queries):
        return repr(store.query_batch(queries))

    def while_paused():
        """What a node does between two steps of a command."""
        assert answers(disk, unchanged) == expected or disk.revision != revision
        if random.random() < 0.1:
            disk.versions.clean(1)
        if random.random() < 0.02:
            disk.checkpoint(Record(0))  # a flush that never runs

    try:
        for _ in range(120):
            time += random.choice((0, 0, 1_000))
            batch = memory.applied_index + 1, time, [commands.payload() for _ in range(random.randint(1, 5))]
            log.append(batch)
            unchanged, revision = [encode_query(Range(key=b"\0", end=TO_THE_END))], memory.revision
            expected = answers(memory, unchanged)
            assert apply(disk, *batch, random.choice((None, while_paused))) == apply(memory, *batch)

            event = random.random()
            if event < 0.15 and flush is not None:
                durable, flush = flush[0], flush[1]()
            elif event < 0.15:
                flush = len(log), disk.checkpoint(Record(len(log)))
            elif event < 0.18:
                disk.close()
                disk, flush, frozen = opened(directory, b"%d" % durable if durable else None), None, None
                disk.cluster_version = version
                for each in log[durable:]:
                    apply(disk, *each)
            elif event < 0.20:
                bodies = body_of(memory.snapshot()), body_of(disk.snapshot())
                disk.restore(io.BytesIO(bodies[0]))
                memory.restore(io.BytesIO(bodies[1]))
                disk.checkpoint(Record(len(log)))()
                durable, flush, frozen = len(log), None, None
            elif event < 0.24:
                if frozen is not None:
                    assert body_of(frozen[0]) == frozen[1]
                frozen = settled(disk).snapshot(), body_of(settled(memory).snapshot())
                assert disk.versions.size_bytes == memory.versions.size_bytes

            queries = [commands.query() for _ in range(3)]
            assert answers(disk, queries) == answers(memory, queries)
            changes = commands.changes()
            assert history_of(disk, *changes) == history_of(memory, *changes)
            assert (disk.state_digest(), len(disk), disk.history) == (
                memory.state_digest(),
                len(memory),
                memory.history,
            )
        assert body_of(settled(disk).snapshot()) == body_of(settled(memory).snapshot())
        assert disk.leases.by_id == memory.leases.by_id
        checkpoint(disk)
    finally:
        disk.close()


@pytest.mark.long
@pytest.mark.parametrize("seed", sweep(range(24), always=range(1, 2), in_ci=8))
def test_both_engines_agree(seed, tmp_path):
    with (
        tiny_steps() if seed % 2 else patch.object(transactions, "LARGE_MIN", 6),
        tiny_disk_steps() if seed % 5 != 4 else nullcontext(),
        patch.object(transactions, "KEYS_SCANNED_MAX", 30),
    ):
        compare(seed, tmp_path)


def expire_leases(seed, directory):
    """Many leases end together, and exceed the limits of one entry."""
    random, memory, disk = Random(seed), KeyValueStore(), opened(directory, None)
    memory.cluster_version = disk.cluster_version = VERSION_3 if seed % 4 else VERSION_2
    with closing(disk), patch.multiple(store_module, _EXPIRED_MAX=4, _EXPIRED_KEYS_MAX=7):
        for time in range(0, 30_000, 500):
            commands = []
            for lease in random.sample(range(1, 30), 12) if time in (0, 4_000, 8_000) else ():
                puts = [Put(random.randbytes(1), b"", lease) for _ in range(random.choice((0, 1, 1, 3, 9)))]
                commands += [Grant(lease, 1), Revoke(lease)] * (lease % 2) + [Grant(lease, 1), *puts]
            batch = memory.applied_index + 1, time, [*map(encode_command, commands)]
            assert apply(disk, *batch, lambda: checkpoint(disk) if random.random() < 0.05 else None) == apply(
                memory, *batch
            )
            assert (disk.revision, disk.state_digest()) == (memory.revision, memory.state_digest())
        assert not len(disk)
        assert body_of(settled(disk).snapshot()) == body_of(settled(memory).snapshot())


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
def test_both_engines_expire_the_same_leases_at_each_entry(seed, tmp_path):
    with tiny_disk_steps(), patch.object(transactions, "LARGE_MIN", 6):
        expire_leases(seed, tmp_path)


def test_the_comparison_finds_leases_that_end_too_early(tmp_path):
    def all_that_are_due(self, _, time):
        return [each.lease for each in self.leases.ending(time, 100)]

    with (
        tiny_disk_steps(),
        patch.object(KeyValueStore, "_ending_leases", all_that_are_due),
        pytest.raises(AssertionError),
    ):
        expire_leases(1, tmp_path)


changes = RowTable.changes
PLANTED = {
    "a checkpoint omits deletions": (
        RowTable,
        "changes",
        lambda self, sealed: (r for r in changes(self, sealed) if r[1]),
    ),
    "a deleted key is still counted": (KeyCounts, "remove", lambda self, key: None),
    "a checkpoint stores later writes": (RowTable, "seal", lambda self: self._buffers),
}


@pytest.mark.long
@pytest.mark.parametrize("fault", PLANTED)
def test_the_comparison_finds_a_planted_fault(fault, tmp_path):
    with patch.object(*PLANTED[fault]), tiny_disk_steps(), pytest.raises((AssertionError, IndexError, Unavailable)):
        compare(1, tmp_path)


@pytest.mark.parametrize("then", [Revoke(1), Revoke(2), Renew(2)])
@pytest.mark.parametrize("time", [1_100, 1_600])
def test_an_expiry_that_was_prepared_need_not_happen(then, time, tmp_path):
    """A subclass may pass another time to `advance`, or renew leases first."""
    memory = KeyValueStore()
    with closing(opened(tmp_path)) as disk:
        for store in (memory, disk):
            for lease in (1, 2):
                commands = Grant(lease, 1), *(Put(b"%d/%d" % (lease, at), b"", lease) for at in range(5))
                apply(store, store.applied_index + 1, 400 * lease - 400, [*map(encode_command, commands)])
            assert store._replog_prepare_advance(1_600, bool)
            store.apply_batch(store.applied_index + 1, 1, 900, [encode_command(then)])
            store.advance(time)
        assert (len(disk), disk.state_digest()) == (len(memory), memory.state_digest())


def test_a_cursor_stays_inside_a_revision_that_arrives_before_the_first_step(tmp_path):
    with closing(opened(tmp_path)) as disk:
        (steps,) = disk._start_queries([encode_query(Changes(b"a", b"z", 2, skipped=2))])
        apply(disk, 1, 0, [encode_command(Transaction([], [Put(b"k%d" % at, b"") for at in range(4)], []))])
        assert [item.key for item in decode_answer(finished(steps)).result.items] == [b"k2", b"k3"]


@pytest.mark.parametrize("engine", ["memory", "disk"])
def test_compaction_keeps_up_while_every_turn_ends_inside_a_transaction(engine, tmp_path):
    puts = [Put(b"k%d" % at, b"") for at in range(100)]
    payload = encode_command(Transaction([], puts, [Delete(b"k")]))  # plain puts would pause only for slow reads
    with closing(opened(tmp_path) if engine == "disk" else KeyValueStore()) as store:
        apply(store, 1, 0, [payload] * 40 + [encode_command(Compact(41))])
        size_bytes = store.versions.size_bytes
        store.versions.hurry()

        steps, last_index = count(1), store.applied_index + 40
        while store.applied_index < last_index:
            payloads = [payload] * (last_index - store.applied_index)
            store._apply_some(store.applied_index + 1, 1, 0, payloads, lambda: next(steps) % 1_009 == 0)

        assert store.versions.size_bytes < 1.4 * size_bytes
