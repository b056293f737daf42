"""What the store keeps is counted, and what has ended is not kept."""

from __future__ import annotations

import pickle
from typing import Any

from replog.kv.commands import Delete, Put, encode_command, encode_put
from replog.kv.leases import Leases
from replog.kv.store import KeyValueStore
from tests.unit.kv.limits.applying import apply, together


def test_a_put_that_keeps_the_value_counts_with_it() -> None:
    store = KeyValueStore()

    apply(store, Put(b"k", bytes(100_000)), Put(b"k", None), together(Put(b"k", None)), Put(b"other", b""))

    assert store.versions.size_bytes // 100_000 == store.history.written_bytes // 100_000 == 3


def test_revoked_leases_leave_nothing_behind() -> None:
    leases = Leases()
    leases.grant(1, 60, 0)

    for _ in range(2000):
        leases.grant(2, 10**9, 0)
        leases.end(2)

    assert len(pickle.dumps(leases)) < 2000
    assert leases.next_end() == 60_000


def test_the_rest_of_a_batch_is_not_copied_for_each_command_that_is_no_put() -> None:
    copied = []

    class Batch(list[bytes]):
        def __getitem__(self, place: Any) -> Any:
            found = super().__getitem__(place)
            copied.append(len(found))
            return found

    payloads = [encode_command(Delete(b"k")), *[encode_put(b"%d" % (number % 300), b"v") for number in range(1_000)]]
    store, one_by_one = KeyValueStore(), KeyValueStore()

    results = store.apply_batch(1, 1, 0, Batch(payloads))

    assert max(copied) < 500
    assert results == [one_by_one.apply_batch(index, 1, 0, [each])[0] for index, each in enumerate(payloads, 1)]
    assert store.state_digest() == one_by_one.state_digest()
    assert store.history.written_bytes == one_by_one.history.written_bytes
