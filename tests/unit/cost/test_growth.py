"""Every operation at size n and at 10n: its cost follows the request, and its steps stay short.

Work is counted, not timed: executed lines of Python, including each lookup of a key. The step sizes
of the store are scaled down with it.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import ExitStack
from functools import partial
from unittest.mock import patch

import pytest

from replog.cluster_version import VERSION_3
from replog.kv import ranges, steps, transactions
from replog.kv import store as store_module
from replog.kv.commands import (
    Changes,
    Compact,
    Compare,
    Delete,
    Field,
    Grant,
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
from replog.kv.etcd import convert, json_codec
from replog.kv.etcd.methods import Encoded
from replog.kv.etcd.services import keys as keys_service
from replog.kv.etcd.services import leases as leases_service
from replog.kv.etcd.services import maintenance
from replog.kv.store import KeyValueStore
from replog.kv.versions import keyspace, order, past, scans, versions
from replog.objects import Counter, Dict, Queue, Set
from replog.objects.recipes.barriers import Barriers
from replog.objects.recipes.locks import Locks
from replog.rpc.etcd import api_pb2 as pb
from tests.performance.lines import lines_of

N = 160
SCALED_DOWN = (
    (scans, "_STEP", 16),
    (scans, "_HOPS_PER_KEY", 2),
    (past, "_STEP_ITEMS", 16),
    (versions, "_STEP", 16),
    (keyspace, "_COUNTED_MAX", 4),
    (order, "_BLOCK_KEYS", 16),
    (order, "_SORTED_MAX", 16),
    (ranges, "STEP_ITEMS", 16),
    (steps, "STEP_ITEMS", 16),
    (convert, "_STEP_ITEMS", 16),
    (json_codec, "_STEP_PIECES", 16),
    (transactions, "LARGE_MIN", 16),
    (store_module, "_EXPIRED_MAX", 16),
)
CONSTANT, LINEAR = 1.5, 14.0
"""Allowed growth of the work. A sort has a logarithm on top."""
STEP_LINES_MAX = 3_000
"""Visiting each of 10n keys in one step takes more."""
ALL = partial(Range, key=b"k", end=b"l")
HAS_KEYS = Compare(b"k", Relation.GREATER, Field.VERSION, 0, b"l")


def key(number):
    return b"k%05d" % number


class CountedKeys(dict):
    """Lookups by `map` and the like would run no line of Python."""

    def __getitem__(self, key):
        found = super().__getitem__(key)
        return found  # noqa: RET504 - a second line, as visiting a key is no less work than that


class Store(KeyValueStore):
    """n keys, of which every other one was overwritten since `old` and has lease 1; n leases."""

    def __init__(self, n):
        super().__init__()
        self.n = n
        self.set_cluster_version(VERSION_3)
        self.versions.newest = CountedKeys()
        self.do(*(encode_put(key(each), b"%d" % (each * 7 % n)) for each in range(n)))
        self.old = self.revision
        self.do(*(Grant(lease, 10) for lease in range(1, n + 1)))
        self.do(*(Put(key(each), b"", 1) for each in range(0, n, 2)), *[encode_put(b"hot", b"")] * n)
        assert len(self) == n + 1

    def do(self, *commands):
        for _ in self.applying(*commands):
            pass

    def applying(self, *commands):
        """As a node whose time is over after each step."""
        payloads = [each if isinstance(each, bytes) else encode_command(each) for each in commands]
        while payloads:
            results = self._apply_some(self.applied_index + 1, 1, self.time, payloads[:512], lambda: True)
            assert all(isinstance(result, bytes) for result in results), results
            del payloads[: len(results)]
            yield

    def asking(self, wanted):
        (answer,) = self._start_queries([wanted if isinstance(wanted, bytes) else encode_query(wanted)])
        assert not isinstance(answer, Exception)
        return (yield from answer) if isinstance(answer, Generator) else answer

    def paging(self, *, backwards=False):
        begin, end, more = b"k", b"l", True
        while more:
            wanted = Range(key=begin, end=end, limit=8, revision=self.old, order=Order(2 * backwards))
            found = decode_answer((yield from self.asking(wanted))).result
            last, more = found.items[-1].key, found.more
            begin, end = (begin, last) if backwards else (last + b"\0", end)

    def watching(self):
        since = 1
        while since <= self.revision:
            since = decode_answer((yield from self.asking(Changes(b"k", b"l", since)))).result.following
            yield

    def cleaning(self, *commands):
        yield from self.applying(*commands)
        while self.versions.hurry() or self.versions.removals:
            self.versions.clean(0)
            yield

    def expiring(self):
        while self.leases.by_id:
            time = max(10_000, self.wakes_at())
            if self._replog_prepare_advance(time, lambda: True):
                self.advance(time)
            yield

    def snapshotting(self):
        yield self.snapshot(), self.state_digest()


def then(setup, steps):
    """`setup` is not counted."""

    def case(store):
        store.do(*setup(store))
        return steps(store)

    return case


def reading(store, **options):
    return keys_service._range_response(pb.ResponseHeader(), store.read(ALL(**options)))


def json_transaction(store):
    body = b'{"success":[%b]}' % b",".join([b'{"request_put":{"key":"aw=="}}'] * (store.n // 4))
    return json_codec.decode(body, pb.TxnRequest, many=False)


def transaction_response(store):
    return convert.decided(pb.ResponseHeader(), store.evaluate(Transaction([], [ALL()])).result)


STORE = {
    "get": (CONSTANT, lambda s: s.asking(encode_get(key(1)))),
    "first page": (CONSTANT, lambda s: s.asking(ALL(limit=5))),
    "last page": (CONSTANT, lambda s: s.asking(ALL(limit=5, order=Order.DESCENDING))),
    "count": (CONSTANT, lambda s: s.asking(ALL(count_only=True))),
    "page at the newest revision": (CONSTANT, lambda s: s.asking(ALL(limit=5, revision=s.revision))),
    "page at a recent revision": (CONSTANT, lambda s: s.asking(ALL(limit=5, revision=s.revision - 5))),
    "page behind deleted keys": (
        CONSTANT,
        then(lambda s: [Delete(b"k", key(s.n - 5))], lambda s: s.asking(ALL(limit=1))),
    ),
    "narrow range at an old revision": (CONSTANT, lambda s: s.asking(Range(key=key(1), end=key(9), revision=s.old))),
    "count at an old revision": (LINEAR, lambda s: s.asking(ALL(count_only=True, revision=s.old))),
    "old version of a hot key": (LINEAR, lambda s: s.asking(Range(key=b"hot", revision=s.old))),
    "all pages at an old revision": (LINEAR, lambda s: s.paging()),
    "all pages backwards": (LINEAR, lambda s: s.paging(backwards=True)),
    "filter": (LINEAR, lambda s: s.asking(ALL(revision_min=2**40))),
    "sort with a limit": (LINEAR, lambda s: s.asking(ALL(limit=3, field=Field.VALUE, order=Order.ASCENDING))),
    "watch from the first revision": (LINEAR, lambda s: s.watching()),
    "hash": (LINEAR, lambda s: maintenance._written(s, s.old, s.revision)),
    "snapshot and digest": (CONSTANT, then(lambda s: map(Revoke, range(2, s.n)), lambda s: s.snapshotting())),
    "put": (CONSTANT, lambda s: s.applying(encode_put(b"new", b""), Put(key(1), b"", 1, previous=True))),
    "delete one key": (CONSTANT, lambda s: s.applying(Delete(key(2)))),
    "delete some keys beside many leases": (CONSTANT, lambda s: s.applying(Delete(key(0), key(40)))),
    "delete all keys": (LINEAR, lambda s: s.cleaning(Delete(b"k", b"l"))),
    "delete all keys with their values": (LINEAR, lambda s: s.applying(Delete(b"k", b"l", previous=True))),
    "a batch of deletions": (LINEAR, lambda s: s.applying(*(Delete(key(at), key(at + 8)) for at in range(0, s.n, 8)))),
    "compact": (LINEAR, lambda s: s.cleaning(Compact(s.revision))),
    "transaction with a page": (CONSTANT, lambda s: s.applying(Transaction([], [Put(key(1), b""), ALL(limit=2)]))),
    "transaction with a recent page": (CONSTANT, lambda s: s.applying(ALL(limit=2, revision=s.revision - 5))),
    "transaction with old ranges": (LINEAR, lambda s: s.applying(Transaction([], [ALL(revision=s.old)] * 2))),
    "transaction that compares all": (LINEAR, lambda s: s.applying(Transaction([HAS_KEYS], [Put(b"a", b"")]))),
    "transaction that writes and sorts": (
        LINEAR,
        lambda s: s.applying(
            Transaction([], [Put(key(1), b""), ALL(limit=1, field=Field.CREATED, order=Order.ASCENDING)])
        ),
    ),
    "read-only transaction": (LINEAR, lambda s: s.evaluate_in_steps(Transaction([HAS_KEYS], [ALL()]))),
    "grant, renew and revoke": (CONSTANT, lambda s: s.applying(Grant(-1, 5), Renew(2), Revoke(2))),
    "revoke a lease with many keys": (LINEAR, lambda s: s.cleaning(Revoke(1))),
    "revoke it after a deletion": (LINEAR, then(lambda _: [Delete(b"k", b"l")], lambda s: s.applying(Revoke(1)))),
    "a lease with many keys expires": (LINEAR, lambda s: s.expiring()),
    "many leases expire": (LINEAR, then(lambda _: [Revoke(1)], lambda s: s.expiring())),
    "etcd: all keys": (LINEAR, reading),
    "etcd: all keys, sorted": (LINEAR, partial(reading, field=Field.REVISION, order=Order.DESCENDING)),
    "etcd: all leases": (LINEAR, lambda s: leases_service._listed(pb.ResponseHeader(), [*s.leases.by_id.values()])),
    "etcd: response of a transaction": (LINEAR, transaction_response),
    "JSON: decode a transaction": (LINEAR, json_transaction),
    "JSON: encode all keys": (
        LINEAR,
        lambda s: json_codec.encode(Encoded(pb.RangeResponse, [each.SerializeToString() for each in reading(s)])),
    ),
}


@pytest.mark.parametrize("name", STORE)
def test_an_operation_of_the_store_costs_what_it_asks_for_in_short_steps(name):
    growth_max, case = STORE[name]
    with ExitStack() as patches:
        for module, constant, value in SCALED_DOWN:
            patches.enter_context(patch.object(module, constant, value))
        stores = Store(N), Store(10 * N)  # kept, or their destructors would be counted
        small, large = (lines_of(case(store)) for store in stores)

    assert sum(large) <= growth_max * sum(small)
    assert max(large) <= STEP_LINES_MAX


def filled(instance, n, fill):
    for number in range(n):
        fill(instance, number)
    return instance


def work_off(queue):
    queue.put(0)
    job = queue.get()
    queue.extend(job.number, job.attempt, 60_000)
    queue.release(job.number, job.attempt)
    job = queue.get()
    return queue.consume(job.number, job.attempt), queue.qsize(), queue.has_job(), queue.advance(1), queue.wakes_at()


def hand_over(locks, name, limit=1):
    return locks.enter(name, "new", 1000, limit), locks.renew(name, "0", 1000), locks.leave(name, "0"), locks.advance(1)


OBJECTS = {
    "Counter": (lambda n: Counter(n), lambda c, _: (c.inc(), c.add(2), c.sub(1), c.set(0), c.get())),
    "Dict": (
        lambda n: filled(Dict[int, int](), n, lambda d, each: d.set(each, each)),
        lambda d, _: (d.set(-1, 0), d.setdefault(1, 0), d.update({2: 2}), d.pop(3), d.get(4), d.size()),
    ),
    "Set": (
        lambda n: filled(Set[int](), n, Set.add),
        lambda s, _: (s.add(-1), s.update([-2]), s.pop(), s.pop(), s.remove(5), s.discard(6), s.contains(7), s.size()),
    ),
    "Queue with many jobs": (lambda n: filled(Queue[int](), n, Queue.put), lambda q, _: work_off(q)),
    "Queue with many taken": (
        lambda n: filled(Queue[int](), n, lambda q, each: (q.put(each), q.get())),
        lambda q, _: work_off(q),
    ),
    "lock with many waiters": (
        lambda n: filled(Locks(), n, lambda locks, each: locks.enter("l", str(each), 1000)),
        lambda locks, _: (hand_over(locks, "l"), locks.lease_holders("l"), locks.token("l", "1")),
    ),
    "locks with many names": (
        lambda n: filled(Locks(), n, lambda locks, each: locks.enter(str(each), "0", 1000)),
        lambda locks, _: hand_over(locks, "1"),
    ),
    "semaphore with many holders": (
        lambda n: filled(Locks(), n, lambda locks, each: locks.enter("s", str(each), 1000, n)),
        lambda locks, n: hand_over(locks, "s", n),
    ),
    "barriers with many names": (
        lambda n: filled(Barriers(), n, lambda b, each: b.create(str(each))),
        lambda b, _: (b.create("new"), b.remove("1"), b.is_open("2")),
    ),
    "double barrier with many participants": (
        lambda n: filled(Barriers(), n, lambda b, each: b.enter("b", str(each), n + 1, 1000)),
        lambda b, n: (b.enter("b", "last", n + 1, 1000), b.has_begun("b", "1"), b.leave("b", "1"), b.advance(1)),
    ),
}


@pytest.mark.parametrize("name", OBJECTS)
def test_an_operation_of_a_collection_or_recipe_costs_the_same_at_any_size(name):
    make, use = OBJECTS[name]

    small, large = (sum(lines_of(map(use, [make(n)], [n]))) for n in (N, 10 * N))

    assert large <= CONSTANT * small
