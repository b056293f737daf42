"""A rollback keeps a value only if nothing that a command can observe has changed in it."""

import copy
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import StrEnum
from random import Random
from uuid import UUID
from zoneinfo import ZoneInfo

import pydantic
import pytest

from replog.objects.encoding.survey import check_disjoint, survey
from replog.objects.old_rules.comparison import are_same
from replog.objects.old_rules.saving import save
from tests.unit.objects.value_samples import exact

NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)


class Name(StrEnum):
    A = "a"


@pytest.mark.parametrize("others", [[], [None]], ids=["alone", "mixed"])
@pytest.mark.parametrize(
    ("one", "other"),
    [
        (Decimal("1.0"), Decimal("1.00")),
        (Decimal(0), Decimal("-0")),
        (Decimal("NaN"), Decimal("sNaN")),
        (0.0, -0.0),
        (float("nan"), 0.0),
        (1, True),
        (UUID(int=1), UUID(int=2)),
        (date(2030, 1, 1), date(2030, 1, 2)),
        (timedelta(1), timedelta(2)),
        (NOON, NOON.astimezone(ZoneInfo("Asia/Tokyo"))),
        (NOON, NOON.replace(tzinfo=timezone(timedelta(0), "other"))),
        (NOON, NOON.replace(fold=1)),
        (NOON, NOON.replace(microsecond=1)),
        (time(1), time(1, fold=1)),
        ({"a": 1, "b": 1}, {"b": 1, "a": 1}),
        ({"a": 1}, {Name.A: 1}),
        ({"a": 1}, {"a": 1.0}),
        ({"a": 1}, {"a": 1, "b": 1}),
    ],
    ids=repr,
)
def test_values_that_only_look_alike_are_not_the_same(one, other, others):
    assert are_same([one, one, *others], copy.deepcopy([one, one, *others]), None)
    assert not are_same([one, other, *others], [one, one, *others], None)
    assert not are_same([one, one, *others], [other, other, *others], None)


@dataclass
class Plain:
    amount: float
    notes: list[str]


class Model(pydantic.BaseModel):
    amount: float
    notes: list[str]


@pytest.mark.parametrize("changes", [1, 5, 300])
@pytest.mark.parametrize("container", [list, dict])
@pytest.mark.parametrize("cls", [Plain, Model])
def test_both_saved_states_are_the_previous_one_whatever_has_changed(cls, container, changes):
    def state():
        items = [cls(amount=float(at % 2), notes=["a"]) for at in range(700)]
        return {"items": items if container is list else dict(enumerate(items))}

    live, shadow, random = state(), state(), Random(changes)
    items = live["items"]
    for _ in range(changes):
        one, other = random.sample(range(690), 2)
        match random.randrange(4):
            case 0:
                items[one].amount = int(items[one].amount)
            case 1:
                items[one].notes = items[other].notes
            case 2:
                items[one] = items[other]
            case _:
                items[one].notes.append("b")
    del items[695]

    saved = save(live, shadow, set())

    assert exact(saved.live) == exact(saved.shadow) == exact(state())
    assert survey("live", saved.live)  # it raises for an alias
    check_disjoint({"live": saved.live, "shadow": saved.shadow})
