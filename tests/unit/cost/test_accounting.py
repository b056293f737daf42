"""The quota and the history limit count what is stored, and the collector skips it."""

from __future__ import annotations

import gc

import pytest

from replog.cluster_version import VERSION_2, VERSION_3
from replog.kv.commands import (
    Compact,
    Compare,
    Delete,
    Field,
    Grant,
    Put,
    Relation,
    Renew,
    Transaction,
    encode_command,
    encode_put,
)
from replog.kv.store import KeyValueStore
from replog.kv.versions.version import VERSION_BYTES
from tests.unit.kv.test_store_beside_a_model import restored

LARGE = bytes(100_000)
FAILING = Transaction([Compare(b"absent", Relation.EQUAL, Field.VERSION, 1)], [Put(b"k", LARGE)])


def apply(store, *commands):
    payloads = [each if isinstance(each, bytes) else encode_command(each) for each in commands]
    store.apply_batch(store.applied_index + 1, 1, 0, payloads)


def stored_bytes(store):
    return sum(VERSION_BYTES + len(version.put) for version in store.versions.log)


@pytest.mark.parametrize("position", [0, 1])
def test_the_size_is_exact_with_a_few_large_values_among_many_small_ones(position):
    store = KeyValueStore()
    puts = [encode_put(b"%d" % each, LARGE if each % 300 == position else b"") for each in range(12_000)]
    apply(store, *puts, Delete(b"5"), Delete(b"6", b"7"), Put(b"0", None), Grant(1, 9), Put(b"leased", b"v", 1))
    assert store.versions.size_bytes == stored_bytes(store)

    apply(store, Compact(store.revision))
    while store.versions.hurry():
        store.versions.clean(10_000)

    assert store.versions.size_bytes == restored(store).versions.size_bytes == stored_bytes(store)


def test_a_command_that_stores_nothing_takes_no_quota():
    store = KeyValueStore()

    apply(store, FAILING, Put(b"refused", LARGE, 404), encode_put(b"k", b"v"))

    assert store.versions.size_bytes == stored_bytes(store) < 1000


@pytest.mark.parametrize(("version", "is_counted"), [(VERSION_2, True), (VERSION_3, False)])
def test_a_command_that_stores_nothing_evicts_no_history_from_version_3_on(version, is_counted):
    store = KeyValueStore()
    store.set_cluster_version(version)

    apply(store, FAILING, Renew(1))

    payloads_bytes = len(encode_command(FAILING)) + len(encode_command(Renew(1)))
    assert store.history.written_bytes == (payloads_bytes if is_counted else 0)


def test_the_garbage_collector_does_not_visit_keys_or_leases():
    store = KeyValueStore()
    apply(store, Grant(1, 9), Put(b"a", b"", 1), encode_put(b"b", b""))

    for each in (store, restored(store)):
        lease = each.leases.by_id[1]
        containers = each.versions.newest, each.versions.log, each.leases.by_id, lease, lease.keys
        assert not any(map(gc.is_tracked, containers))
