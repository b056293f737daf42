"""The checker itself is checked: by hand-made histories, by brute force, and by planted faults."""

from __future__ import annotations

import dataclasses
import itertools
import random
import tracemalloc
from collections.abc import Sequence
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from replog.testing.histories.history import NEVER, HistoryMalformed, Operation, Verdict
from replog.testing.histories.key_search import KeySearch
from replog.testing.histories.linearizability import check
from replog.testing.histories.models import RegisterModel
from tests.unit.testing.histories.histories import concurrent_history, hard_history

pytestmark = pytest.mark.long


def op(
    client: str, kind: str, args: tuple[Any, ...], result: Any, start: float, end: float = NEVER, outcome: Any = "ok"
) -> Operation:
    return Operation(client=client, key="k", kind=kind, args=args, result=result, start=start, end=end, outcome=outcome)


@pytest.mark.parametrize(
    ("outcomes", "says"),
    [
        ([], "the history is empty"),
        (["refused", "refused"], r"none of the 2 operations succeeded \(2 refused, 0 of unknown outcome\)"),
        (["unknown"], r"\(0 refused, 1 of unknown outcome\)"),
    ],
)
def test_a_history_without_an_answer_is_refused_and_does_not_pass(outcomes: list[Any], says: str) -> None:
    history = [op(str(client), "put", (1,), None, 0, outcome=outcome) for client, outcome in enumerate(outcomes)]

    with pytest.raises(HistoryMalformed, match=says):
        check(history)


def test_an_operation_outside_the_model_is_refused_also_where_the_search_needs_it_not() -> None:
    history = [op("a", "get", (), None, 0, 1), op("b", "enqueue", (1,), None, 0, outcome="refused")]

    with pytest.raises(HistoryMalformed, match="client b, start 0: kind 'enqueue' is not in the register model"):
        check(history)


def test_a_read_may_see_a_write_that_runs_beside_it() -> None:
    history = [op("a", "put", (1,), None, 0, 10), op("b", "get", (), 1, 2, 7), op("c", "get", (), None, 3, 6)]

    assert check(history).verdict is Verdict.LINEARIZABLE


def test_a_read_must_not_go_back_behind_another_read() -> None:
    history = [op("a", "put", (2,), None, 0, 100), op("b", "get", (), 2, 10, 30), op("c", "get", (), None, 40, 90)]

    result = check(history)

    assert result.verdict is Verdict.NOT_LINEARIZABLE
    failed = result.failed[0]
    assert failed.blocked is not None
    assert failed.operations[failed.blocked].client == "c"
    assert failed.states == ("2",)
    assert "client c" in failed.explain()


def test_a_write_of_unknown_outcome_may_take_effect_long_after() -> None:
    history = [
        op("a", "put", (1,), None, 0, outcome="unknown"),
        op("b", "get", (), None, 5, 6),
        op("b", "get", (), 1, 7, 8),
    ]

    assert check(history).verdict is Verdict.LINEARIZABLE


def test_a_write_of_unknown_outcome_takes_effect_only_once() -> None:
    history = [
        op("a", "put", (1,), None, 0, outcome="unknown"),
        op("b", "get", (), 1, 5, 6),
        op("b", "put", (2,), None, 7, 8),
        op("b", "get", (), 1, 9, 10),
    ]

    assert check(history).verdict is Verdict.NOT_LINEARIZABLE


def test_two_equal_writes_of_unknown_outcome_may_take_effect_twice() -> None:
    history = [
        op("a", "put", (1,), None, 0, outcome="unknown"),
        op("c", "put", (1,), None, 1, outcome="unknown"),
        op("b", "get", (), 1, 5, 6),
        op("b", "put", (2,), None, 7, 8),
        op("b", "get", (), 1, 9, 10),
    ]

    assert check(history).verdict is Verdict.LINEARIZABLE


def test_a_refused_write_must_not_be_seen() -> None:
    history = [op("a", "put", (1,), None, 0, 1, "refused"), op("b", "get", (), 1, 2, 3)]

    assert check(history).verdict is Verdict.NOT_LINEARIZABLE


def test_a_write_of_the_value_that_is_there_may_still_be_needed_later() -> None:
    history = [
        op("a", "put", (1,), None, 0, 1),
        op("b", "put", (1,), None, 2, 20),
        op("c", "put", (2,), None, 3, 19),
        op("d", "get", (), 2, 4, 10),
        op("d", "get", (), 1, 21, 22),
    ]

    assert check(history).verdict is Verdict.LINEARIZABLE


def test_an_unknown_write_explains_a_failed_cas_although_it_is_never_read() -> None:
    history = [
        op("b", "put", (1,), None, 0, 1),
        op("a", "put", (7,), None, 2, outcome="unknown"),
        op("b", "cas", (1, 2), False, 5, 6),
    ]

    assert check(history).verdict is Verdict.LINEARIZABLE
    assert check(history[:1] + history[2:]).verdict is Verdict.NOT_LINEARIZABLE


def test_keys_are_checked_apart_and_the_bad_one_is_named() -> None:
    good = [Operation(client="a", key="good", kind="put", args=(1,), start=0, end=1)]
    bad = [Operation(client="a", key="bad", kind="get", args=(), result=1, start=2, end=3)]

    result = check(good + bad)

    assert [failed.key for failed in result.failed] == ["bad"]


def test_true_and_one_are_different_values() -> None:
    assert check([op("a", "put", (1,), None, 0, 1), op("a", "get", (), True, 2, 3)]).verdict is Verdict.NOT_LINEARIZABLE


def test_a_budget_that_is_used_up_is_no_pass() -> None:
    history = concurrent_history(random.Random(1), operations=200, clients=8)

    assert check(history, configurations_max=20).verdict is Verdict.UNDECIDED


def test_a_refuted_key_ends_the_search_before_the_budget_is_spent_on_others() -> None:
    hard = [operation for key in "abc" for operation in hard_history(key)]
    wrong = dataclasses.replace(op("x", "get", (), 1, 0, 1), key="z")
    asked: list[int] = []

    class Counting(RegisterModel):
        def step(self, state: Any, operation: Operation) -> tuple[bool, Any]:
            asked.append(1)
            return super().step(state, operation)

    result = check([*hard, wrong], Counting())

    assert result.verdict is Verdict.NOT_LINEARIZABLE
    assert [key.key for key in result.failed] == ["z"]
    assert result.left_out == ("a", "b", "c")
    assert len(asked) < 100_000


def test_one_undecided_key_leaves_the_history_undecided() -> None:
    sound = dataclasses.replace(op("x", "put", (1,), None, 0, 1), key="z")

    result = check([*hard_history("a"), sound], configurations_max=10_000)

    assert result.verdict is Verdict.UNDECIDED
    assert [(key.key, key.verdict) for key in result.keys] == [("a", Verdict.UNDECIDED), ("z", Verdict.LINEARIZABLE)]


@pytest.mark.slow
def test_what_a_search_remembers_does_not_grow_with_the_length_of_the_history() -> None:
    """A budget of configurations bounds the memory only if each of them is small."""
    quiet = [op("q", "put", (1,), None, number, number + 0.5) for number in range(-6_000, -2)]
    history = [*quiet, op("q", "delete", (), None, -2, -1), *hard_history("k")]

    tracemalloc.start()
    try:
        verdict = check(history, configurations_max=len(history) + 10_000).verdict
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert verdict is Verdict.UNDECIDED
    assert peak_bytes < 7_500_000


@pytest.mark.parametrize("seed", range(2))
def test_a_thousand_operations_of_eight_clients_finish(seed: int) -> None:
    result = check(concurrent_history(random.Random(seed), operations=1000, clients=8))

    assert result.verdict is Verdict.LINEARIZABLE
    only = result.keys[0]
    assert sorted(only.order) == list(range(len(only.operations)))
    assert real_time_order_holds(only.operations, only.order)


@pytest.mark.parametrize("seed", range(2))
def test_lost_answers_do_not_make_the_search_explode(seed: int) -> None:
    result = check(concurrent_history(random.Random(seed), operations=1000, clients=8, unknown_rate=0.05))

    assert result.verdict is Verdict.LINEARIZABLE


@pytest.mark.parametrize("seed", range(2))
def test_a_stale_read_planted_late_in_a_long_history_is_found(seed: int) -> None:
    source = random.Random(seed)
    history = sorted(
        concurrent_history(source, operations=1000, clients=8, values=0), key=lambda operation: operation.start
    )
    late = next(operation for operation in history[800:] if operation.kind == "get")
    stale = Operation(client="x", key="k", kind="get", result="0.0", start=late.start, end=late.end)
    first = Operation(client="y", key="k", kind="put", args=("0.0",), start=-2, end=-1)

    result = check([first, *history, stale])

    assert result.verdict is Verdict.NOT_LINEARIZABLE
    blocked = result.failed[0].blocked
    assert blocked is not None


def real_time_order_holds(operations: Sequence[Operation], order: Sequence[int]) -> bool:
    """Whether `order` puts no operation behind one that was called after its answer."""
    latest_start = -NEVER
    for position in order:
        if operations[position].end < latest_start:
            return False
        latest_start = max(latest_start, operations[position].start)
    return True


def brute_force(operations: Sequence[Operation]) -> bool:
    """Every subset of the unknown, every order: the definition itself."""
    model = RegisterModel()
    sure = [operation for operation in operations if operation.outcome == "ok"]
    maybe = [operation for operation in operations if operation.outcome == "unknown"]
    for count in range(len(maybe) + 1):
        for chosen in itertools.combinations(maybe, count):
            for order in itertools.permutations([*sure, *chosen]):
                if real_time_order_holds(order, range(len(order))):
                    state = model.initial()
                    for operation in order:
                        fits, state = model.step(state, operation)
                        if not fits:
                            break
                    else:
                        return True
    return False


@st.composite
def small_histories(draw: st.DrawFn) -> list[Operation]:
    history = []
    for client in range(draw(st.integers(1, 6))):
        kind = draw(st.sampled_from(["get", "put", "cas", "delete"]))
        start = draw(st.integers(0, 6))
        outcome = draw(st.sampled_from(["ok", "ok", "unknown"]))
        value = st.integers(0, 2)
        args: tuple[Any, ...] = {"get": (), "delete": (), "put": (draw(value),), "cas": (draw(value), draw(value))}[
            kind
        ]
        result: Any = None
        if kind == "get":
            result = draw(st.one_of(st.none(), value))
        elif kind == "cas":
            result = draw(st.booleans())
        elif kind == "delete":
            result = draw(st.sampled_from([None, True, False]))
        end = NEVER if outcome == "unknown" else start + draw(st.integers(0, 4))
        history.append(op(str(client), kind, args, result, start, end, outcome))
    return history


def has_an_answer(history: Sequence[Operation]) -> bool:
    return any(operation.outcome == "ok" for operation in history)


@settings(max_examples=500, deadline=None)
@given(small_histories().filter(has_an_answer))
def test_the_search_agrees_with_the_definition(history: list[Operation]) -> None:
    expected = Verdict.LINEARIZABLE if brute_force(history) else Verdict.NOT_LINEARIZABLE

    assert check(history).verdict is expected


@settings(max_examples=300, deadline=None)
@given(small_histories())
def test_the_lenient_search_refutes_nothing_that_holds(history: list[Operation]) -> None:
    operations = tuple(sorted(history, key=lambda operation: (operation.start, operation.end)))

    result = KeySearch("k", operations, RegisterModel(), 100_000, lenient=True).run()

    if result.verdict is Verdict.NOT_LINEARIZABLE:
        assert not brute_force(history)


@pytest.mark.parametrize("seed", range(2))
def test_many_lost_answers_on_few_values_do_not_hide_a_wrong_one(seed: int) -> None:
    """Which of the lost writes were done can be explained in many ways.

    That a read saw what nobody wrote can be explained in none.
    """
    history = concurrent_history(random.Random(seed), operations=1000, clients=8, unknown_rate=0.05)
    late = [
        operation
        for operation in sorted(history, key=lambda operation: operation.start)[600:]
        if operation.kind == "get"
    ]
    wrong = late[0]
    history[history.index(wrong)] = dataclasses.replace(wrong, result=99)

    result = check(history, configurations_max=400_000)

    assert result.verdict is Verdict.NOT_LINEARIZABLE
    only = result.keys[0]
    assert only.blocked is not None
    assert only.operations[only.blocked].result == 99
