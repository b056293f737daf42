"""Many records are encoded and loaded field by field, with the same outcome as one by one."""

from __future__ import annotations

from collections import defaultdict, deque
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any, Generic, Literal
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from replog.objects.encoding import converters, loading
from replog.objects.encoding.mistyped import AttributeCodec, KnownClasses
from tests.unit.objects.test_digest import digest, whole_digest
from tests.unit.objects.value_samples import Colour, T, annotated, exact


@attrs.define
class Slotted:
    """msgspec encodes these fields in another order than a converter does."""

    zone: Literal["a"] | Literal["b"]  # noqa: PYI030 - no single member fits both values
    area: int = 0


class Line(pydantic.BaseModel):
    item: str
    price: Decimal = Decimal("1.50")


class SpecialLine(Line):
    reason: str = ""


class Order(pydantic.BaseModel, extra="allow"):
    number: int = pydantic.Field(alias="Number")
    at: datetime = datetime(2030, 1, 1)  # noqa: DTZ001 - naive times are encoded natively
    lines: list[Line] = []
    by_name: dict[str, Line] = {}
    best: Line | None = None
    either: Line | Decimal | str = ""
    labels: set[int] = set()
    weight: float = 0
    colour: Colour | None = None
    status: Literal["new", "paid"] = "new"
    anything: Any = None
    _seen: int = 0

    @pydantic.computed_field
    def total(self) -> int:
        return len(self.lines)


class Open(pydantic.BaseModel, extra="allow"):
    number: int = 0


class Empty(pydantic.BaseModel):
    pass


class Renamed(msgspec.Struct, rename="upper", omit_defaults=True):
    path: Path
    count: int | msgspec.UnsetType = msgspec.UNSET


@dataclass
class Mixed(Generic[T]):
    held: T
    many: list[T] = field(default_factory=list)
    named: dict[int, T] = field(default_factory=dict)
    maybe: T | None = None
    path: Path = Path("a")


ZONES = [None, UTC, ZoneInfo("Asia/Tokyo"), timezone(timedelta(0), "other")]


def order(number):
    lines = [Line(item="a"), Line(item="b", price=Decimal(number).scaleb(-2))][: number % 3]
    optional = {
        "at": datetime(2030, 1, 1, tzinfo=ZONES[number % 4], fold=number % 7 == 0),
        "lines": lines,
        "by_name": {each.item: each.model_copy() for each in lines},
        "best": Line(item="c") if number % 5 else None,
        "either": [Line(item="d"), Decimal("-0.0"), "1"][number % 3],
        "labels": {number, 8, 16},
        "colour": next(iter(Colour)),
        "status": "paid",
        "anything": [(1, 2), {3}, Decimal(4), b"5"][number % 4],
        "extra": (number,),
    }
    made = Order(Number=number, **{name: it for at, (name, it) in enumerate(optional.items()) if 37 * number >> at & 1})
    made._seen = number % 2
    return made


def wide(count):
    """Models around the size from which a msgpack map has a longer header."""
    cls = pydantic.create_model("Wide", **{f"field_{at}": (int, 0) for at in range(count)})
    return list[cls], [cls(**dict.fromkeys(list(cls.model_fields)[at % 2 :], at)) for at in range(20)]


ORDERS = [order(number) for number in range(600)]
SAMPLES = {
    "list": (list[Order], ORDERS),
    "dict": (dict[int, Order], dict(enumerate(ORDERS))),
    "tagged": (deque[Order], deque(ORDERS[:40], 50)),
    "nested": (defaultdict[str, list[Order]], defaultdict(list, few=ORDERS[:3], many=ORDERS[3:40])),
    "all set": (list[Line], [Line(item="a", price=Decimal(at)) for at in range(20)]),
    "none set": (list[Open], [Open() for _ in range(20)]),
    "no fields": (list[Empty], [Empty() for _ in range(20)]),
    "root": (list[pydantic.RootModel[int]], [pydantic.RootModel[int](at) for at in range(20)]),
    "renamed": (list[Renamed], [Renamed(Path("a"), at) for at in range(20)]),
    "unset": (list[Renamed], [Renamed(Path("a"), at or msgspec.UNSET) for at in range(20)]),
    "attrs": (list[Slotted], [Slotted("ab"[at >= 256]) for at in range(300)]),
    "attrs inside": (
        list[Mixed[Slotted]],
        [Mixed(Slotted("a"), [Slotted("a"), Slotted("ab"[at % 2])], {1: Slotted("b")}) for at in range(20)],
    ),
    "subclass": (list[Line], [*(Line(item="a") for _ in range(20)), SpecialLine(item="b")]),
    "mistyped": (list[Line], [Line.model_construct(item=None if at == 17 else "a") for at in range(20)]),
    "too large": (list[Order], [*ORDERS[:20], Order(Number=2**70)]),
    **{f"{count} fields": wide(count) for count in (14, 15, 16)},
}


@contextmanager
def one_by_one():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(converters.Record, "_encodes_by_column", False)
        patch.setattr(converters, "_BATCH", 10**9)
        patch.setattr(loading, "_is_plain_model", lambda _: False)
        yield


def codec_of(hint):
    codec = AttributeCodec("x", hint, lambda: True)
    codec.known_classes = KnownClasses([globals()])
    return codec


def stored(hint, value):
    return codec_of(hint).store(value)


@pytest.mark.parametrize(("hint", "value"), SAMPLES.values(), ids=SAMPLES)
def test_the_bytes_and_the_reported_mismatch_are_the_same(hint, value):
    with one_by_one():
        expected = stored(hint, value)
    assert stored(hint, value) == expected


@pytest.mark.parametrize(("hint", "value"), SAMPLES.values(), ids=SAMPLES)
def test_the_loaded_values_are_the_same(hint, value):
    data = stored(hint, value).data
    with one_by_one():
        expected = codec_of(hint).load(data)
    assert exact(codec_of(hint).load(data)) == exact(expected) == exact(value)


def test_loaded_models_share_nothing():
    first, second, *_ = codec_of(list[Open]).load(stored(list[Open], [Open() for _ in range(20)]).data)
    first.number, first.other = 1, 2
    assert exact(second) == exact(Open())


@settings(max_examples=60)
@given(data=st.data())
def test_the_bytes_are_the_same_for_fields_of_any_type(data):
    hint, values = data.draw(annotated)
    some = data.draw(st.lists(values, min_size=1, max_size=3))
    records = [Mixed(some[at % len(some)], some[: at % 4], dict(enumerate(some[at % 2 :]))) for at in range(17)]
    with one_by_one():
        expected = stored(list[Mixed[hint]], records)
    assert stored(list[Mixed[hint]], records) == expected


def test_valid_models_are_not_converted_one_by_one(monkeypatch):
    monkeypatch.setattr(converters.Record, "encode", lambda *_: pytest.fail("a single record was converted"))
    orders = [Order(Number=at, lines=[Line(item="a")], best=Line(item="b") if at % 2 else None) for at in range(20)]
    for each in orders:
        each.either = Decimal(1)
    assert not stored(list[Order], orders).mismatch


@pytest.mark.parametrize(
    ("sample", "expected"),
    [
        ("list", (3088579217, 232002371)),
        ("dict", (3088579217, 3975822178)),
        ("nested", (3461974022, 4123082237)),
        ("none set", (3129388957, 1732196124)),
        ("15 fields", (2206592667, 2595401436)),
    ],
)
def test_the_digests_are_those_of_release_0_17(sample, expected):
    assert (digest(*SAMPLES[sample]), whole_digest(*SAMPLES[sample])) == expected


@dataclass
class Document:
    path: Path
    added: int = 0


def test_all_records_get_a_missing_default_even_if_msgspec_cannot_encode_them():
    documents = [Document(Path("a")) for _ in range(600)]
    for each in documents:
        del each.added
    codec_of(list[Document]).store_defaults(documents)
    assert all("added" in vars(each) for each in documents)
