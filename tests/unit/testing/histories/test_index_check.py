"""The index-based check finds each broken rule, and passes what a log really did."""

from __future__ import annotations

from typing import Any

from replog.testing.histories.history import Operation
from replog.testing.histories.index_check import check_indexes


def put(value: int, index: int | None, start: float, end: float) -> Operation:
    return Operation(client="w", key="k", kind="put", args=(value,), start=start, end=end, index=index)


def get(result: Any, index: int | None, start: float, end: float) -> Operation:
    return Operation(client="r", key="k", kind="get", result=result, start=start, end=end, index=index)


def rules(history: list[Operation]) -> list[str]:
    return [finding.rule for finding in check_indexes(history)]


def test_a_history_in_the_order_of_its_indexes_passes() -> None:
    history = [put(1, 1, 0, 1), get(1, 1, 2, 3), put(2, 2, 2, 5), get(2, 2, 4, 6)]

    assert rules(history) == []


def test_an_index_given_twice_is_found() -> None:
    assert "one index for two writes" in rules([put(1, 4, 0, 10), put(2, 4, 1, 9)])


def test_an_answer_without_an_index_is_found() -> None:
    assert rules([put(1, None, 0, 1)]) == ["a response without its index"]


def test_a_write_placed_before_one_that_was_answered_is_found() -> None:
    assert rules([put(1, 5, 0, 1), put(2, 4, 2, 3)]) == ["a write's index is not above one returned before it began"]


def test_a_stale_read_is_found() -> None:
    assert rules([put(1, 5, 0, 1), get(None, 4, 2, 3)]) == ["a read index below one returned before the read began"]


def test_operations_side_by_side_may_have_any_order() -> None:
    assert rules([put(1, 5, 0, 10), put(2, 4, 1, 9), get(2, 4, 0, 9)]) == []
