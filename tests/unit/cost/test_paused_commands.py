"""A command that pauses, or leaves its work for later, has the result that it has without."""

from __future__ import annotations

import asyncio
import io
from contextlib import contextmanager
from unittest.mock import PropertyMock, patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from replog.cluster_version import VERSION_2, VERSION_3
from replog.kv import KeyValueClient, KeyValueStore, transactions
from replog.kv import store as store_module
from replog.kv.commands import (
    Answer,
    Compare,
    Delete,
    Deleted,
    Field,
    Grant,
    Item,
    Put,
    Range,
    Relation,
    Revoke,
    Transaction,
    encode_answer,
    encode_command,
)
from replog.replica.application.commands import Commands
from replog.testing import cluster, virtual_time
from tests.unit.cost.test_accounting import apply
from tests.unit.kv.operations import any_command
from tests.unit.kv.steps import tiny_steps
from tests.unit.kv.test_store_beside_a_model import ALL, restored

KEYS = [b"k%d" % each for each in range(10)]
HAS_KEYS = Compare(b"k", Relation.GREATER, Field.VERSION, 0, b"l")


def state_of(store):
    return store.state_digest(), store.find(ALL), store.history, store.applied_index


@pytest.mark.long
@given(st.lists(any_command, max_size=12))
def test_a_batch_may_pause_after_any_step(commands):
    payloads, whole, paused, results = [*map(encode_command, commands)], KeyValueStore(), KeyValueStore(), []

    with tiny_steps():
        expected = whole.apply_batch(1, 1, 0, payloads)
        while len(results) < len(payloads):
            before = state_of(paused)
            some = paused._apply_some(len(results) + 1, 1, 0, payloads[len(results) :], lambda: True)
            assert some or state_of(paused) == before
            results += some

    assert [*map(repr, results)] == [*map(repr, expected)]
    assert state_of(paused) == state_of(whole)


@pytest.mark.parametrize("count", [15, 16, 2**16 - 1, 2**16])
def test_items_that_are_encoded_in_steps_have_the_bytes_of_a_list(count):
    items, encoded = [Item(b"k", 1, b"")] * count, transactions._Items(encodes=True)

    with patch.object(transactions, "_ENCODED_MIN", 8):
        for some in (items[:3], items[3:10], [], items[10:]):
            encoded.add(some)

    assert not isinstance(encoded.result(), list)
    assert encode_answer(Answer(1, Deleted(count, encoded.result()))) == encode_answer(Answer(1, Deleted(count, items)))


def test_a_snapshot_ends_a_paused_command():
    store, sink = KeyValueStore(), io.BytesIO()
    apply(store, Put(b"a", b""))
    store.snapshot().write(sink)
    payloads = [encode_command(Transaction([HAS_KEYS], [], [Put(b"b", b"")]))]
    assert not store._apply_some(2, 1, 0, payloads, lambda: True)

    store.restore(io.BytesIO(sink.getvalue()))
    store.apply_batch(2, 1, 0, payloads)

    assert [item.key for item in store.find(ALL).result.items] == [b"a", b"b"]


def test_a_deferred_deletion_with_old_values_leaves_the_digest_of_an_immediate_one():
    immediate, deferred = KeyValueStore(), KeyValueStore()
    commands = [*(Put(key, key) for key in KEYS), Delete(b"k", b"l", previous=True)]

    apply(immediate, *commands)
    with tiny_steps():
        apply(deferred, *commands)

    assert deferred.versions.removals
    assert state_of(deferred) == state_of(immediate) == state_of(restored(deferred))


@pytest.mark.parametrize("extra", [[], [Put(b"k51", b""), Put(b"k52", b"")]])
def test_many_deletions_of_one_transaction_are_deferred_without_a_trace_in_the_digest(extra):
    immediate, deferred = KeyValueStore(), KeyValueStore()
    deletions = Transaction([], [Delete(KEYS[at], KEYS[at + 2]) for at in (0, 2, 4, 6)])
    commands = [*(Put(key, key) for key in KEYS), Transaction([], [Transaction([], extra), deletions])]

    with patch.object(transactions, "LARGE_MIN", 4):
        apply(immediate, *commands)
        with patch.object(transactions, "_DEFERRED_MIN", 2):
            apply(deferred, *commands)

    assert len(deferred.versions.removals) > len(immediate.versions.removals)
    assert state_of(deferred) == state_of(immediate) == state_of(restored(deferred))


def test_a_lease_ends_only_the_keys_that_an_unfinished_deletion_has_left_to_it():
    store = KeyValueStore()
    with tiny_steps():
        apply(store, Grant(1, 9), Grant(2, 9), *(Put(key, b"", 1) for key in KEYS), Put(b"k", b"", 2))
        apply(store, Delete(b"k", b"l"), Put(KEYS[-1], b"", 1), Put(KEYS[-2], b""), Put(b"k5new", b"", 1))
        revision = store.revision
        apply(store, Revoke(2), Revoke(1))

    assert [(each.key, each.revision) for each in store.versions.since(revision + 1, 99)] == [
        (b"k5new", revision + 1),
        (KEYS[-1], revision + 1),
    ]
    assert [item.key for item in store.find(ALL).result.items] == [KEYS[-2]]


@pytest.mark.parametrize(("version", "left"), [(VERSION_2, [0]), (VERSION_3, [6, 2, 0])])
def test_leases_that_end_together_expire_in_several_entries_from_version_3_on(version, left):
    store, found = KeyValueStore(), []
    store.set_cluster_version(version)
    apply(store, *(Grant(lease, 1) for lease in range(1, 11)))

    with patch.object(store_module, "_EXPIRED_MAX", 4):
        while (time := store.wakes_at()) is not None:
            assert time > store.time
            store.advance(time)
            found.append(len(store.leases.by_id))

    assert found == left


@contextmanager
def one_step_a_turn():
    """Virtual time stands still while a command is applied, so no turn would end by itself."""
    begin_turn, is_fresh = Commands.begin_turn, [False]

    def begin(self):
        is_fresh[0] = True
        begin_turn(self)

    def is_over():
        was_fresh, is_fresh[0] = is_fresh[0], False
        return not was_fresh

    with (
        patch.object(Commands, "begin_turn", begin),
        patch.object(Commands, "is_turn_over", PropertyMock(side_effect=is_over)),
    ):
        yield


@pytest.mark.long
@virtual_time
async def test_a_cluster_applies_paused_commands_once_and_takes_snapshots_between_their_steps():
    apply_some, pauses = KeyValueStore._apply_some, []

    def counted(self, *arguments):
        results = apply_some(self, *arguments)
        pauses.append(not results)
        return results

    with tiny_steps(), one_step_a_turn(), patch.object(KeyValueStore, "_apply_some", counted):
        async with (
            cluster(KeyValueStore, node_options={"snapshot_entries": 2}) as nodes,
            KeyValueClient(nodes.client()) as store,
        ):
            revision = (await store.put_many([(key, b"") for key in KEYS]))[-1]
            for round_ in range(1, 6):
                answer = await store.transaction([HAS_KEYS], [Put(b"n", b""), Range(key=b"n")])
                assert (answer.revision, answer.result.results[1].items[0].version) == (revision + round_, round_)
            node = nodes.nodes[await nodes.leader()]
            answer = await node.propose(encode_command(Transaction([HAS_KEYS], [Delete(b"k", b"l")])))
            assert answer

            lease = await store.grant(1)
            for key in KEYS:
                await store.put(key, b"", lease=lease)
            await asyncio.sleep(2)
            assert [item.key async for item in store.scan()] == [b"n"]
    assert sum(pauses) > 20
