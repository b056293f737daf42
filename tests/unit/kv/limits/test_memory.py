"""What the store keeps is counted, and what has ended is not kept."""

from __future__ import annotations

import pickle

from replog.kv.commands import Put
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
