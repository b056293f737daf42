"""What only the whole digest promises. `test_digest` has the equal and the different states."""

from collections import Counter, defaultdict, deque
from dataclasses import dataclass, make_dataclass
from datetime import UTC, datetime
from decimal import Decimal
from random import Random
from typing import Any

import pytest

import replog
from replog.statemachine.digests import finish
from tests.support.object_states import overwrite
from tests.unit.objects.test_digest import MANY, ONE, OTHER, Item, Route, hosting, whole_digest, whole_parts


def test_the_digest_of_cluster_version_9_keeps_its_value():
    states = [
        (float, 2.0),
        (list[int], MANY),
        (set[str], {"a", "é"}),
        (dict[str, Item], {str(n): Item(n / 2, {n, 1}, [n, 1]) for n in range(99)}),
        (list[Route], [Route(ONE, set(ONE))] * 3),
        (Counter[str], Counter("hello")),
        (defaultdict[int, list[bytes]], defaultdict(list, {1: [b"a"], 2: []})),
        (Any, {"a": [Decimal("1.10"), datetime(2026, 1, 1, tzinfo=UTC), {(1, 2): None}, {}]}),
    ]
    expected = [1007455905, 2537055933, 250073909, 1282668347, 1110854994, 2450706802, 1245830715, 2314399625]
    assert [whole_digest(*each) for each in states] == expected


def random_value(random, depth):
    if not depth or random.random() < 0.1:
        return random.choice([0, 1.0, 2.5, "a", None, frozenset(ONE), defaultdict(int, a=0, b=1)])
    items = [random_value(random, depth - 1) for _ in range(random.choice([0, 2, 2, 2]))]
    return items if depth % 2 else dict(zip(random.choice(["ab", "ba", "ab", "ac", (1, 2)]), items, strict=False))


@pytest.mark.parametrize("seed", range(5))
def test_slices_and_columns_do_not_affect_the_digest(monkeypatch, seed):
    values = [random_value(Random(seed * 100 + n), seed) for n in range(100)]
    states = [(Any, values), (Any, dict(enumerate(values))), (list[tuple[Any, set[int]]], [(v, {1}) for v in values])]
    expected = [whole_digest(*each) for each in states]
    module = replog.objects.whole_digest
    monkeypatch.setattr(module, "_SLICE_ITEMS_MAX", 3)
    assert [whole_digest(*each) for each in states] == expected
    monkeypatch.setattr(module, "_normal_column", lambda column, layout: [module._normal(v, layout) for v in column])
    assert [whole_digest(*each) for each in states] == expected


def test_the_order_of_a_list_without_annotation_counts():
    assert whole_digest(Any, {"a": ONE}) != whole_digest(Any, {"a": OTHER})


def test_a_read_between_steps_may_add_to_a_defaultdict():
    machine = hosting(defaultdict[int, int])
    state = defaultdict(int, enumerate(MANY))
    overwrite(machine.hosted["Holder"], value=state)
    expected, steps = finish(machine._replog_whole_digest()), machine._replog_whole_digest()
    for missing in range(-20, 0):
        next(steps)
        assert state[missing] == 0
    assert finish(steps) == expected


def test_records_are_digested_in_the_recorded_schema():
    old = make_dataclass("Old", [("size", int)])

    @replog.renamed_from(length="size")
    @dataclass
    class New:
        length: float
        added: str = "new"

    expected = whole_digest(list[old], [old(n) for n in range(50)])
    assert whole_digest(list[New], [New(float(n)) for n in range(50)], list[old]) == expected


def test_a_state_that_is_not_covered_has_no_parts():
    old = make_dataclass("Old", [("size", int), ("color", str)])
    new = replog.removed("color")(make_dataclass("New", [("size", int)]))
    assert whole_parts(list[new], [new(1)], list[old]) == {}
    assert whole_parts(list[int], [*MANY, object()]) == {}


def strict_parts(hint, value):
    machine = hosting(hint)
    overwrite(machine.hosted["Holder"], value=value)
    return finish(machine._replog_whole_digest()).strict_parts


@pytest.mark.parametrize(
    ("hint", "one", "other"),
    [
        (dict[str, int], {"a": 1, "b": 2}, {"b": 2, "a": 1}),
        (list[dict[str, set[int]]], [{"a": {1}, "b": {2}}], [{"b": {2}, "a": {1}}]),
        (tuple[set[int], Any], ({1}, [1, 2]), ({1}, [2, 1])),
        (Any, [1], [1.0]),
        (Any, [], ()),
        (set[Any], {1}, {1.0}),
        (defaultdict[str, int], defaultdict(int, a=0), defaultdict(int)),
        (deque[int], deque([1], maxlen=2), deque([1], maxlen=3)),
    ],
)
def test_the_strict_parts_differ_if_a_command_could_tell_two_values_apart(hint, one, other):
    assert strict_parts(hint, one) != strict_parts(hint, other)


@pytest.mark.parametrize(("hint", "make"), [(set[int], set), (dict[str, set[int]], lambda each: {"a": set(each)})])
def test_the_strict_parts_ignore_the_order_of_sets(hint, make):
    assert repr(make(ONE)) != repr(make(OTHER))
    assert strict_parts(hint, make(ONE)) == strict_parts(hint, make(OTHER)) is not None


def test_the_strict_parts_of_cluster_version_14_keep_their_values():
    states = [(list[int], MANY), (set[str], {"a", "é"}), (list[Route], [Route(ONE, set(ONE))] * 3)]
    assert [strict_parts(*each)["Holder.value"] for each in states] == [761340128, 923325485, 3691436268]
