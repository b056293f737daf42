"""The key-value state machine: batches, leases, history, snapshots."""

import gc
import io
import itertools
import threading
import tracemalloc
from collections.abc import Sequence

import msgspec
import pytest

from cluster.bench.counter import CommandCounter
from replog.errors import SnapshotCorrupt
from replog.kv import commands
from replog.kv.commands import (
    PAGE_BYTES_MAX,
    TO_THE_END,
    Alarm,
    Answer,
    Command,
    Compact,
    Compare,
    Decided,
    Delete,
    Field,
    Found,
    Grant,
    InvalidCommand,
    Item,
    Keep,
    Operation,
    Order,
    Put,
    Range,
    Relation,
    Renew,
    Revoke,
    Transaction,
    decode_answer,
    encode_command,
    encode_put,
)
from replog.kv.errors import AnswerTooLarge, LeaseUnknown, RevisionCompacted, TooManyKeys
from replog.kv.store import KeyValueStore
from replog.kv.versions.keyspace import KEPT_MS
from replog.statemachine import CommandError, StateMachine
from replog.types import Entry, EntryKind


def put(store: KeyValueStore, key: bytes, value: bytes) -> int:
    return commands.decode_revision(
        store.apply(Entry(store.applied_index + 1, 1, EntryKind.COMMAND, encode_put(key, value), store.time))
    )


def ask(store: KeyValueStore, command: Command, term: int = 1) -> Answer:
    entry = Entry(store.applied_index + 1, term, EntryKind.COMMAND, encode_command(command), store.time)
    return decode_answer(store.apply(entry))


def found(store: KeyValueStore, revision: int = 0, **more: int) -> list[Item]:
    result = store.find(Range(key=b"\0", end=TO_THE_END, revision=revision, **more)).result  # type: ignore[arg-type]
    assert isinstance(result, Found)
    return result.items


def filled(count: int) -> KeyValueStore:
    store = KeyValueStore()
    store.apply_batch(1, 1, 0, [encode_put(b"k%05d" % number, b"v" * 50) for number in range(count)])
    return store


def snapshot_body(store: KeyValueStore) -> bytes:
    sink = io.BytesIO()
    store.snapshot().write(sink)
    return sink.getvalue()


# -- commands and queries ------------------------------------------------------------------------


def test_a_page_is_bounded_in_bytes_but_never_empty() -> None:
    store = KeyValueStore()
    for number in range(5):
        put(store, b"k%d" % number, b"v" * 1000)

    assert len(found(store, bytes_max=2500)) == 2
    assert len(found(store, bytes_max=1)) == 1
    put(store, b"large", b"v" * 2 * PAGE_BYTES_MAX)
    assert len(found(store)) == 5


@pytest.mark.parametrize("field", [Field.KEY, Field.REVISION])
@pytest.mark.parametrize("order", Order)
@pytest.mark.parametrize("limit", [0, 3])
def test_the_pages_of_a_range_add_up_to_it(field: Field, order: Order, limit: int) -> None:
    store = KeyValueStore()
    for key in (b"c", b"\0", b"d", b"a", b"b"):
        put(store, key, b"v")

    pages = store.pages(Range(key=b"\0", end=TO_THE_END, field=field, order=order, limit=limit), 70)

    items = [item for page in itertools.islice(pages, 10) for item in page.items]
    assert items == found(store, field=field, order=order, limit=limit)


def test_pages_do_not_show_a_write_that_follows_the_first() -> None:
    store = KeyValueStore()
    for key in (b"a", b"b", b"c"):
        put(store, key, b"old")

    values = []
    for page in store.pages(Range(key=b"\0", end=TO_THE_END), 1):
        values += [item.value for item in page.items]
        put(store, b"c", b"new")

    assert values == [b"old"] * 3


def test_a_malformed_command_raises_and_changes_nothing() -> None:
    store = KeyValueStore()

    with pytest.raises(InvalidCommand):
        store.apply(Entry(1, 1, EntryKind.COMMAND, b"\xff\x00\x00"))

    assert store.revision == 1
    with pytest.raises(InvalidCommand):
        store.query(b"\xff")


def test_one_command_that_fails_in_a_batch_is_its_own_result_alone() -> None:
    store = KeyValueStore()

    results = store.apply_batch(1, 1, 0, [encode_put(b"a", b"1"), b"rubbish", encode_put(b"b", b"2")])

    assert [type(result) for result in results] == [bytes, CommandError, bytes]
    assert results[2] == (3).to_bytes(8, "little")
    assert store.applied_index == 3


def test_a_batch_of_queries_answers_as_one_after_another_does() -> None:
    store = KeyValueStore()
    put(store, b"a", b"one")
    requests = [
        commands.encode_get(b"a"),
        commands.encode_get(b"absent"),
        commands.encode_query(Range(key=b"\0", end=TO_THE_END)),
        commands.encode_query(Range(key=b"a", revision=77)),
        b"",
        b"\x01",
        b"\x01" + b"k" * (commands.KEY_BYTES_MAX + 1),
        b"\xff",
    ]

    def told(answers: Sequence[bytes | Exception]) -> list[object]:
        return [answer if isinstance(answer, bytes) else (type(answer), str(answer)) for answer in answers]

    assert told(store.query_batch(requests)) == told(StateMachine.query_batch(store, requests))


def test_gets_are_answered_together_and_a_range_which_may_take_long_alone() -> None:
    get, all_keys = commands.encode_get(b"a"), commands.encode_query(Range(key=b"\0", end=TO_THE_END))
    asked = KeyValueStore().queries_at_once

    assert [asked([get] * 3), asked([get, get, all_keys, get]), asked([all_keys, get]), asked([b"", get])] == [
        3,
        2,
        1,
        1,
    ]


def test_a_command_whose_answer_would_be_too_large_does_nothing() -> None:
    store = KeyValueStore()
    for number in range(17):
        put(store, b"k%02d" % number, bytes(2**20))

    for command in (Delete(b"k", b"l", previous=True), Range(key=b"k", end=b"l", bytes_max=2**40)):
        with pytest.raises(AnswerTooLarge, match="more than 16777216 bytes"):
            ask(store, command)

    assert len(store) == 17
    assert ask(store, Delete(b"k", b"l")).revision == 19


def test_many_long_ranges_in_a_transaction_are_refused_and_one_is_not() -> None:
    store = KeyValueStore()
    store.apply_batch(1, 1, 0, [encode_put(b"%06d" % number, b"") for number in range(60_000)])
    exists = Compare(b"0", Relation.GREATER, Field.VERSION, 0, TO_THE_END)
    count, delete = Range(key=b"0", end=TO_THE_END, count_only=True), Delete(b"0", TO_THE_END)

    parts: list[tuple[list[Compare], list[Operation]]] = [
        ([exists, exists], []),
        ([], [count, count]),
        ([], [count, delete]),
        ([exists], [count]),
    ]
    for compare, operations in parts:
        nested = Transaction([], [Transaction(compare, operations, [])], [])
        with pytest.raises(TooManyKeys, match="more than 100000 keys"):
            ask(store, nested)
    assert len(store) == 60_000

    assert ask(store, Transaction([exists], [], [])).result == Decided(True, [])


# -- leases --------------------------------------------------------------------------------------


def test_a_key_ends_with_its_lease_and_not_before() -> None:
    store = KeyValueStore()
    ask(store, Grant(7, ttl=2))
    ask(store, Put(b"held", b"", lease=7))
    ask(store, Put(b"freed", b"", lease=7))
    put(store, b"freed", b"without a lease")

    assert store.wakes_at() == 2000
    store.advance(1999)
    ask(store, Renew(7))
    store.advance(3998)
    assert len(found(store)) == 2
    store.advance(3999)

    assert [item.key for item in found(store)] == [b"freed"]
    assert store.wakes_at() is None
    with pytest.raises(LeaseUnknown):
        ask(store, Revoke(7))


def test_a_new_leader_gives_all_leases_their_full_time_again() -> None:
    """Their holders have found nobody who would renew them."""
    store = KeyValueStore()
    ask(store, Grant(7, ttl=2))
    store.advance(1900)

    store.begin_term(2)

    assert store.wakes_at() == 3900 + 1000, "they have to find the new leader first"


def test_from_version_6_new_leaders_extend_a_lease_once_per_renewal() -> None:
    store = KeyValueStore()
    store.set_cluster_version(6)
    ask(store, Grant(7, ttl=60))

    def expiry_with_a_leader_from(time: int) -> int | None:
        store.advance(time)
        store.begin_term(time)
        store.snapshot().write(body := io.BytesIO())
        store.restore(io.BytesIO(body.getvalue()))
        return store.wakes_at()

    assert [*map(expiry_with_a_leader_from, (30_000, 59_000, 63_000))] == [60_000, 64_000, 64_000]
    store.leases.renew(7, store.time)
    assert expiry_with_a_leader_from(122_000) == 127_000
    store.after_recovery(1)
    assert store.leases.next_end() == 183_000


# -- history -------------------------------------------------------------------------------------


def test_what_was_compacted_is_refused_at_once_and_its_memory_freed_while_writes_continue() -> None:
    store = filled(3000)
    for _ in range(5):
        store.apply_batch(1, 1, 0, [encode_put(b"k%05d" % number, b"w") for number in range(3000)])
    ask(store, Delete(b"k00000", b"k01000"))

    ask(store, Compact(store.revision))
    with pytest.raises(RevisionCompacted):
        found(store, revision=store.revision - 1)
    put(store, b"k02000", b"x")
    for time in (1, 1 + KEPT_MS):
        store.advance(time)
    for _ in range(39):
        put(store, b"k02000", b"x")

    assert len(store.versions.log) <= 2000 + 1000 + 40, "the keys, and what the last revision has deleted"
    assert store.versions.count(b"\0", TO_THE_END) == 2000


@pytest.mark.long
def test_the_garbage_collector_has_nearly_nothing_to_look_at_in_a_large_store() -> None:
    """It would hold everybody up: for 70 ms with a million keys."""
    gc.collect()
    known = {id(each) for each in gc.get_objects()}
    store = filled(20_000)
    ask(store, Delete(b"k00000", b"k02000"))
    put(store, b"k02000", b"x")
    ask(store, Compact(store.revision))
    for time in (1, 1 + KEPT_MS):
        store.advance(time)
    for _ in range(200):  # each frees a part
        put(store, b"k02000", b"x")
    assert len(store.versions.log) < 19_000

    gc.collect()
    new = [each for each in gc.get_objects() if id(each) not in known and isinstance(each, list | dict)]

    assert sum(map(len, new)) < 1_000


@pytest.mark.slow
def test_the_thread_that_writes_a_snapshot_rests_as_long_as_it_works(monkeypatch: pytest.MonkeyPatch) -> None:
    snapshot, pauses = filled(1_000).snapshot(), list[float]()
    monkeypatch.setattr("replog.kv.snapshot.sleep", pauses.append)
    monkeypatch.setattr("replog.kv.snapshot.thread_time", itertools.count(step=7).__next__)

    snapshot.write(io.BytesIO())

    assert len(pauses) > 1
    assert set(pauses) == {7}


@pytest.mark.slow
def test_a_single_put_waits_for_less_freeing_than_an_idle_store_does_at_a_time() -> None:
    def steps_until_free(*, puts: bool) -> int:
        store = filled(20_000)
        store.apply_batch(1, 1, 0, [encode_put(b"k%05d" % number, b"w") for number in range(20_000)])
        ask(store, Compact(store.revision))
        store.advance(1)
        steps = 0
        while store.wakes_at() is not None:
            steps += 1
            store.advance(KEPT_MS + steps)
            if puts:
                put(store, b"k00000", b"x")
        return steps

    assert steps_until_free(puts=True) > 2 * steps_until_free(puts=False)


@pytest.mark.parametrize(("is_full", "waits"), [(False, True), (True, False)])
def test_memory_is_freed_though_no_client_writes_and_at_once_if_there_is_too_little(is_full: bool, waits: bool) -> None:
    store = filled(100)
    for _ in range(300):
        store.apply_batch(1, 1, 0, [encode_put(b"k%05d" % number, b"w" * 100) for number in range(100)])
    ask(store, Alarm(member=1, kind=1, is_on=is_full))
    ask(store, Compact(store.revision))
    before = store.versions.size_bytes

    while (time := store.wakes_at()) is not None:
        assert time > store.time, "else the leader would wake it again and again"
        store.advance(time)

    assert store.versions.size_bytes < before / 100
    assert (store.time >= KEPT_MS) == waits


def test_a_client_that_compacts_often_needs_no_memory_for_what_was_compacted() -> None:
    store, most = filled(1), 0
    for time in range(1, 101):
        store.advance(time)
        put(store, b"k", bytes(1_000_000))
        ask(store, Compact(store.revision))
        most = max(most, store.versions.size_bytes)

    assert most < 24_000_000


def test_the_store_forgets_by_itself_what_is_more_than_was_allowed() -> None:
    store = KeyValueStore()
    ask(store, Keep(revisions=100, size_bytes=0))

    for time in range(1, 400):
        store.advance(time)
        put(store, b"k", b"v%d" % time)

    assert 50 <= store.revision - store.versions.compacted <= 101
    assert len(store.versions.log) <= 102


# -- snapshots -----------------------------------------------------------------------------------


def test_a_snapshot_is_written_in_a_thread_while_the_store_continues() -> None:
    store = filled(10_000)
    expected = found(store)
    frozen = store.snapshot()
    sink = io.BytesIO()
    thread = threading.Thread(target=frozen.write, args=(sink,))

    thread.start()
    rounds = 0
    while thread.is_alive() or not rounds:
        rounds += 1
        store.apply_batch(
            store.applied_index + 1,
            1,
            0,
            [encode_put(b"k%05d" % (rounds % 10_000), b"later"), encode_command(Compact(store.revision))],
        )
    thread.join()
    restored = KeyValueStore()
    restored.restore(io.BytesIO(sink.getvalue()))

    assert found(restored) == expected


OLD_SNAPSHOT = bytes.fromhex(
    "524b56322d0000009a0603cf00000002d9b7134a07cd1b58059500ce10000000cd060000009095c201c40080809194073ccdfa0090380000"
    "009596c4016102c4013102010096c4016103c4013202020096c4016204c4013304010096c4016305c4013405010796c4016206c401350402"
    "0000000000"
)
"""By the oldest version from which a cluster can be upgraded. Its nodes read ours, too."""


def test_nodes_of_the_oldest_version_and_of_this_one_read_each_others_snapshots() -> None:
    store = KeyValueStore()
    for number, command in enumerate(
        [
            encode_put(b"a", b"1"),
            encode_put(b"a", b"2"),
            encode_put(b"b", b"3"),
            encode_command(Grant(lease=7, ttl=60)),
            encode_command(Put(key=b"c", value=b"4", lease=7)),
            encode_command(Compact(revision=3)),
            encode_put(b"b", b"5"),
        ],
        1,
    ):
        store.apply_batch(number, 1, 1000 * number, [command])
    restored = KeyValueStore()
    restored.restore(io.BytesIO(OLD_SNAPSHOT))

    assert found(restored) == found(store)
    (before, versions), (now, same_versions) = blocks_of(OLD_SNAPSHOT), blocks_of(snapshot_body(store))
    assert now[: len(before)] == before, "what is new comes last, where older versions do not look"
    assert same_versions == versions


def blocks_of(body: bytes) -> list[list[object]]:
    blocks, at = [], 4
    while size := int.from_bytes(body[at : at + 4], "little"):
        blocks.append(msgspec.msgpack.decode(body[at + 4 : at + 4 + size], type=list[object]))
        at += 4 + size
    return blocks


def test_taking_a_snapshot_does_not_copy_the_state() -> None:
    store = filled(20_000)
    tracemalloc.start()
    try:
        frozen = store.snapshot()
        grown_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert frozen is not None
    assert grown_bytes < 10_000


def test_a_snapshot_that_is_cut_anywhere_is_refused_and_the_old_state_stays() -> None:
    store = KeyValueStore()
    put(store, b"key", b"a value of some bytes")
    body = snapshot_body(store)

    for cut in range(len(body)):
        with pytest.raises(SnapshotCorrupt):
            store.restore(io.BytesIO(body[:cut]))
    with pytest.raises(SnapshotCorrupt, match="has trailing data"):
        store.restore(io.BytesIO(body + b"x"))
    with pytest.raises(SnapshotCorrupt, match="begins with"):
        store.restore(io.BytesIO(b"XKV2" + body[4:]))

    assert found(store) == [Item(b"key", 2, b"a value of some bytes", created=2)]


def test_the_counter_counts_whatever_comes_and_restores() -> None:
    counter = CommandCounter()
    assert counter.apply(Entry(1, 1, EntryKind.COMMAND, b"anything")) == (1).to_bytes(8, "little")
    assert counter.apply_batch(2, 1, 0, [b"", b"x"]) == [(2).to_bytes(8, "little"), (3).to_bytes(8, "little")]
    sink = io.BytesIO()
    counter.snapshot().write(sink)
    restored = CommandCounter()

    restored.restore(io.BytesIO(sink.getvalue()))

    assert restored.query(b"") == (3).to_bytes(8, "little")
    with pytest.raises(SnapshotCorrupt):
        restored.restore(io.BytesIO(b"short"))


@pytest.mark.parametrize("order", [Order.ASCENDING, Order.DESCENDING])
def test_a_sort_by_value_is_stable_and_looks_beyond_a_long_common_prefix(order):
    store, ends = KeyValueStore(), (b"b", b"", b"ab", b"b", b"aa", b"a", b"ab")
    values = {b"k%d" % number: bytes(4095) + end for number, end in enumerate(ends)}
    store.apply_batch(1, 1, 0, [encode_put(*each) for each in values.items()])
    found = store.find(Range(key=b"k", end=b"l", field=Field.VALUE, order=order)).result
    assert [item.key for item in found.items] == sorted(values, key=values.get, reverse=order == Order.DESCENDING)
