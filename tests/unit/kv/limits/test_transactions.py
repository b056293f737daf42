"""A short transaction cannot make the nodes work for long, or answer with very much."""

from __future__ import annotations

from cProfile import Profile
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from replog.kv import transactions
from replog.kv.commands import (
    OPERATIONS_MAX,
    Compact,
    Decided,
    Delete,
    Deleted,
    Field,
    Found,
    Item,
    Operation,
    Put,
    Range,
    Result,
    Written,
    decode_answer,
    encode_command,
)
from replog.kv.errors import TooManyOperations
from replog.kv.ranges import ITEM_BYTES
from replog.kv.store import KeyValueStore
from tests.unit.kv import operations
from tests.unit.kv.limits.applying import apply, together
from tests.unit.kv.steps import tiny_steps
from tests.unit.kv.test_removal import finish, restored

LARGE = bytes(600)
TEN = [Put(b"k%d" % number, b"") for number in range(10)]


def counting(revision: int, times: int, end: bytes = b"l") -> Operation:
    return together(*[Range(key=b"k", end=end, revision=revision, count_only=True)] * times)


def items_in(result: Result) -> list[Item]:
    match result:
        case Decided():
            return [item for each in result.results for item in items_in(each)]
        case Found():
            return result.items
        case Deleted():
            return result.previous
    assert isinstance(result, Written)
    return [result.previous] if result.previous else []


@pytest.mark.parametrize(
    "parts",
    [
        [Range(key=b"b")] * 2,
        [Put(b"b", b"", previous=True), Put(b"c", b"", previous=True)],
        [Delete(b"b", previous=True), Delete(b"c", previous=True)],
        [Put(b"n", LARGE), *[Range(key=b"n", end=b"o")] * 2],
        [Put(b"b", None), *[Range(key=b"a", end=b"z", revision_min=5)] * 2],
        [Delete(b"a"), *[Range(key=b"a", end=b"z", limit=1)] * 2],
    ],
)
def test_all_that_is_in_an_answer_counts_for_its_limit(parts: list[Operation]) -> None:
    store = KeyValueStore()
    apply(store, Put(b"a", b""), Put(b"b", LARGE), Put(b"c", LARGE))

    with patch.object(transactions, "ANSWER_BYTES_MAX", 1000):
        assert apply(store, together(*parts)) == "AnswerTooLarge"
        assert store.revision == 4
        assert apply(store, together(*parts[:-1])) == "done"


@pytest.mark.long
@given(st.lists(operations.simple | st.builds(Range, key=operations.keys, end=operations.ends), max_size=6))
def test_the_size_of_an_answer_is_known_before_anything_is_written(parts: list[Operation]) -> None:
    free, limited, transaction = KeyValueStore(), KeyValueStore(), together(*map(together, parts))
    for store in (free, limited):
        apply(store, *[Put(key, key * 3) for key in operations.KEYS[1:]] * 4)
    (answer,) = free.apply_batch(13, 1, 0, [encode_command(transaction)])
    items = items_in(decode_answer(answer).result) if isinstance(answer, bytes) else []
    size_bytes = sum(ITEM_BYTES + len(item.key) + len(item.value) for item in items)

    for limit, outcome in ((size_bytes - 1, "AnswerTooLarge"), (size_bytes, "done")) if items else ():
        with patch.object(transactions, "ANSWER_BYTES_MAX", limit):
            assert apply(limited, transaction) == outcome


@pytest.mark.parametrize("limit", [-1, 2**63 - 1, 2**64 - 1])
def test_a_range_may_have_any_number_as_its_limit(limit: int) -> None:
    assert apply(KeyValueStore(), together(Put(b"k", b""), Range(key=b"k", limit=limit, field=Field.VALUE))) == "done"


@pytest.mark.parametrize(
    ("compacted", "revision", "outcome"), [(1, 1, "TooManyKeys"), (11, 11, "TooManyKeys"), (12, 12, "done")]
)
def test_deleted_keys_count_for_ranges_of_the_past_alike_on_all_nodes(
    compacted: int, revision: int, outcome: str
) -> None:
    with tiny_steps(), patch.object(transactions, "KEYS_SCANNED_MAX", 20):
        slow, quick, cleaned = KeyValueStore(), KeyValueStore(), KeyValueStore()
        for store in (slow, quick, cleaned):
            apply(store, *TEN, Delete(b"k", b"l"), Compact(compacted))
        for time in range(30):
            cleaned.advance(time)

        for store in (restored(slow), slow, finish(quick), cleaned):
            assert apply(store, counting(revision, 3)) == outcome
            assert apply(store, counting(revision, 2)) == "done"


def test_keys_that_a_transaction_makes_count_for_its_ranges() -> None:
    with patch.object(transactions, "KEYS_SCANNED_MAX", 20):
        assert apply(KeyValueStore(), together(*TEN, counting(0, 3))) == "TooManyKeys"


def test_the_way_back_to_an_old_version_counts() -> None:
    with patch.object(transactions, "KEYS_SCANNED_MAX", 20):
        assert apply(KeyValueStore(), *[Put(b"k", b"")] * 10, counting(1, 3, b"")) == "TooManyKeys"


def test_twice_as_many_nested_writes_take_twice_as_long_to_check() -> None:
    def calls(count: int) -> int:
        deletes = [together(*[Delete(b"d%d.%d" % (i, j)) for j in range(count)]) for i in range(10)]
        puts = [together(*[Put(b"p%d.%d" % (i, j), b"") for j in range(count)]) for i in range(10)]
        with Profile() as profile:
            transactions.check_operation(together(*deletes, *puts))
        return sum(entry.callcount for entry in profile.getstats())

    assert calls(40) < 2.5 * calls(20)


def test_operations_count_in_all_nested_transactions_together() -> None:
    hundred = together(*[Range(key=b"k")] * 99)
    transactions.check_operation(together(*[hundred] * (OPERATIONS_MAX // 100)))
    with pytest.raises(TooManyOperations, match="5000 operations"):
        transactions.check_operation(together(*[hundred] * (OPERATIONS_MAX // 100), Range(key=b"k")))


def test_only_a_few_ranges_may_look_into_the_past() -> None:
    transactions.check_operation(together(counting(2, 16), counting(0, 50), counting(2, 50, end=b"")))
    with pytest.raises(TooManyOperations, match="16 ranges"):
        transactions.check_operation(together(counting(2, 9), counting(2, 8)))
