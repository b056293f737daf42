"""A snapshot of a large container is verified in slices, which find what a whole check would."""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Sized
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from io import BytesIO
from typing import Annotated, Any

import msgspec
import pydantic
import pytest

from replog.objects.encoding import slicing
from replog.objects.encoding.mistyped import AttributeCodec
from tests.support.object_states import overwrite
from tests.unit.objects.samples import hosting, snapshot
from tests.unit.objects.value_samples import Cell, exact, holder

NUMBERS = range(1_000)
SLICE_BYTES = 200


@pytest.fixture(autouse=True)
def small_slices(monkeypatch):
    monkeypatch.setattr(slicing, "SLICE_BYTES", SLICE_BYTES)


class Model(pydantic.BaseModel):
    price: Decimal
    labels: set[int] = set()


def holding(hint, value, initial=None):
    cls = holder(int)
    cls.__annotations__ = {"values": hint}
    cls.__init__ = lambda self: setattr(self, "values", initial or type(value)())
    machine = hosting(instance := cls())
    overwrite(machine.own_hosted[0], values=value)
    return machine, instance


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (dict[int, Model], {each: Model(price=Decimal(each), labels={each, 0, 8}) for each in NUMBERS}),
        (list[float], list(NUMBERS)),
        (list[str], [*map(str, NUMBERS), None]),
        (tuple[int, ...], tuple(NUMBERS)),
        (set[str], set(map(str, NUMBERS))),
        (deque[int], deque(NUMBERS, 2_000)),
        (defaultdict[int, list[int]], defaultdict(list, {each: [each] for each in NUMBERS})),
        (dict[int, int], OrderedDict.fromkeys(NUMBERS, 1)),
        (Counter[int], Counter(NUMBERS)),
        (dict[Cell, Any], {Cell(each, date.min): (each,) for each in NUMBERS}),
    ],
    ids=lambda each: type(each).__name__ if isinstance(each, Sized) else str(each)[:30],
)
def test_no_call_of_the_decoder_gets_a_large_container(hint, value, monkeypatch):
    machine, instance = holding(hint, value)
    sizes, load = [], AttributeCodec.load
    with monkeypatch.context() as patch:
        patch.setattr(AttributeCodec, "load", lambda self, data: sizes.append(len(data)) or load(self, data))
        data = snapshot(machine)
    assert SLICE_BYTES / 2 < max(sizes) < 2 * SLICE_BYTES

    machine.restore(BytesIO(data))
    assert exact(instance.values) == exact(value)


def test_a_minimum_length_applies_to_the_whole_container():
    machine, instance = holding(Annotated[list[int], msgspec.Meta(min_length=500)], list(NUMBERS), list(NUMBERS))
    machine.restore(BytesIO(snapshot(machine)))
    assert instance.values == list(NUMBERS)


@dataclass
class Amount:
    cents: int


def test_one_item_that_would_change_fails_the_snapshot(monkeypatch):
    machine, _ = holding(list[Amount], list(map(Amount, NUMBERS)))
    load = AttributeCodec.load
    monkeypatch.setattr(AttributeCodec, "load", lambda *given: [Amount(min(it.cents, 998)) for it in load(*given)])
    with pytest.raises(TypeError, match=r"Holder\.values would have another value after a restart"):
        snapshot(machine)


@dataclass(frozen=True)
class Key:
    number: int

    def __hash__(self):
        return 0 if self.number in (0, 999) else self.number

    def __eq__(self, other):
        """The first and the last key are equal once they have been loaded."""
        return self.number == other.number or not (id(self) in ORIGINALS or id(other) in ORIGINALS)


ORIGINALS = set()


def test_keys_in_different_slices_that_would_become_equal_fail_the_snapshot():
    keys = list(map(Key, NUMBERS))
    ORIGINALS.update(map(id, keys))
    machine, _ = holding(dict[Key, int], dict.fromkeys(keys, 0))
    try:
        with pytest.raises(TypeError, match=r"Holder\.values would have another value after a restart"):
            snapshot(machine)
    finally:
        ORIGINALS.clear()
