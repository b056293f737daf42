"""Seeded histories of commands leave two objects equal to a plain model that skips failed ones.

A command is a list of numbers, which select places in the state and what to do there. Most values
are equal to their neighbours, or differ only in their type or order, so that a shortcut in a
comparison shows. `COMMAND_SEEDS=2000` runs more histories.
"""

from __future__ import annotations

import copy
import os
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from decimal import Decimal
from io import BytesIO
from random import Random
from typing import Any

import pydantic
import pytest

import replog
from replog.cluster_version import NEWEST_VERSION, VERSION_16
from replog.objects.calls import encode
from replog.objects.encoding import converters, slicing
from replog.objects.encoding.survey import survey
from replog.objects.evolution.versions import Announcement
from replog.objects.machine import ObjectMachine
from replog.objects.old_rules import comparison, executor, saving
from replog.statemachine import CommandError
from replog.statemachine.digests import finish
from tests.support.object_states import shadowed
from tests.unit.objects.samples import apply

SEEDS = int(os.environ.get("COMMAND_SEEDS", "6"))
SCALARS = (1, 1.0, True, 0, 0.0, -0.0, False, None, "1")
PRICES = (Decimal(1), Decimal("1.0"), Decimal("1.00"))


@dataclass
class Row:
    value: Any = 1
    price: Decimal = PRICES[0]
    notes: list[Any] = field(default_factory=list)
    labels: dict[str, Any] = field(default_factory=lambda: {"a": 1, "b": 1})
    seen: set[int] = field(default_factory=set)


class Model(pydantic.BaseModel, extra="allow"):
    value: Any = 1
    price: Decimal = PRICES[0]
    notes: list[Any] = []
    labels: dict[str, Any] = {"a": 1, "b": 1}
    _count: int = 0


class PlainModel(pydantic.BaseModel):
    value: Any = 1
    notes: list[Any] = []


@dataclass(frozen=True)
class Frozen:
    notes: list[Any] = field(default_factory=list)


RECORDS = (Row, Model, PlainModel, Frozen)
ITEMS = {
    "rows": Row,
    "queue": Row,
    "models": Model,
    "plain": PlainModel,
    "frozen": Frozen,
    "lists": list,
    "maps": lambda: {"a": 1, "b": 1},
}
"""What each container of a `Store` holds."""


class Store(replog.Replicated):
    def __init__(self, size: int) -> None:
        self.rows: list[Row] = [Row() for _ in range(size)]
        self.queue: deque[Row] = deque(Row() for _ in range(3))
        self.models: dict[int, Model] = {key: Model() for key in range(size)}
        self.plain: list[PlainModel] = [PlainModel() for _ in range(size)]
        self.frozen: list[Frozen] = [Frozen() for _ in range(3)]
        self.lists: dict[int, list[Any]] = {key: [] for key in range(size)}
        self.maps: list[dict[str, Any]] = [{"a": 1, "b": 1} for _ in range(size)]
        self.current: Row = Row()

    @replog.command
    def run(self, numbers: list[int], fails: bool) -> None:
        change([self], numbers, fails)


class Front(Store):
    def __init__(self, size: int, back: Store) -> None:
        super().__init__(size)
        self.back = back

    @replog.command
    def run_in_both(self, numbers: list[int], fails: bool) -> None:
        change([self, self.back], numbers, fails)


def change(stores: list[Any], numbers: list[int], fails: bool) -> None:
    """Only a command that fails may leave a value in two places."""
    draws = iter(numbers)
    for _ in range(next(draws) % 4):
        store, other = pick(stores, draws), pick(stores, draws)
        name = pick(list(ITEMS), draws)
        items, others = getattr(store, name), getattr(other, name)
        key, other_key = (pick(list(it) if isinstance(it, dict) else range(len(it)), draws) for it in (items, others))
        match next(draws) % (14 if fails else 10):
            case 0 | 1:
                edit(items[key], draws)
            case 2:
                edit(items[key], draws)
                items[key] = ITEMS[name]()
            case 3 if len(items) > 2:
                edit(items[key], draws)
                del items[key]
            case 4 if isinstance(items, dict):
                items[key] = items.pop(key)
            case 4:
                items.reverse()
            case 5 if isinstance(items, dict):
                items[max(items) + 1] = ITEMS[name]()
            case 5:
                items.insert(key, ITEMS[name]())
            case 6:
                items[key], others[other_key] = others[other_key], items[key]
            case 7:
                edit(store.current, draws)
            case 8:
                store.current, other.rows[0] = other.rows[0], store.current
            case 9:
                setattr(store, name, copy.copy(items))
            case 10:
                items[key] = others[other_key]
            case 11 if type(items[key]) in (Row, Model, PlainModel):
                items[key].notes = other.current.notes
            case 12:
                setattr(store, name, others)
            case 13:
                store.current = other.rows[-1]
    if fails:
        raise ValueError


def edit(item: Any, draws: Iterator[int]) -> None:
    scalar, way = pick(SCALARS, draws), next(draws) % 7
    if isinstance(item, list):
        item[way % 2 :] = [scalar]
    elif isinstance(item, dict):
        item["ab"[way % 2]] = item.pop("ab"[way % 2]) if way < 4 else scalar
    elif way == 0 or type(item) is Frozen:
        edit(item.notes, draws)
    elif way == 1 or type(item) is PlainModel:
        item.value = scalar
    elif way == 2:
        item.price = pick(PRICES, draws)
    elif way == 3:
        edit(item.labels, draws)
    elif type(item) is Row:
        item.seen ^= {8 * way}
    elif way == 4:
        item._count += 1
    else:
        item.extra = scalar


def pick(choices: Any, draws: Iterator[int]) -> Any:
    return choices[next(draws) % len(choices)]


def exact(value: Any) -> Any:
    """A form of `value` whose equality includes types, order and all parts of a model."""
    if isinstance(value, dict):
        content = [(key, exact(each)) for key, each in value.items()]
    elif isinstance(value, list | deque):
        content = list(map(exact, value))
    elif isinstance(value, pydantic.BaseModel):
        content = exact([vars(value), value.model_fields_set, value.model_extra, value.__pydantic_private__])
    elif isinstance(value, RECORDS):
        content = exact(vars(value))
    else:
        content = sorted(value) if isinstance(value, set) else repr(value)
    return value.__class__, content


def states(stores: list[Store]) -> list[Any]:
    return [{name: exact(getattr(each, name)) for name in (*ITEMS, "current")} for each in stores]


def new_stores(size: int) -> list[Store]:
    return [Front(size, back := Store(size)), back]


def announced(stores: list[Store], version: int) -> ObjectMachine:
    """Only objects with a recorded schema are digested."""
    machine = ObjectMachine(stores)
    machine.set_cluster_version(version)
    news = Announcement(["n1"], {"n1": machine.commands}, {"n1": machine.code.schema}, cluster_version=version)
    machine.announce(encode(news))
    return machine


@pytest.fixture(autouse=True)
def small_batches(monkeypatch):
    """Let a small state cross every boundary between parts, batches and slices."""
    monkeypatch.setattr(saving, "_ITEMS_PER_PART", 4)
    monkeypatch.setattr(saving, "_SPLITS_MAX", 5)
    monkeypatch.setattr(comparison, "_BATCH", 3)
    monkeypatch.setattr(converters, "_BATCH", 3)
    monkeypatch.setattr(converters, "_FEW", 2)
    monkeypatch.setattr(slicing, "SLICE_BYTES", 100)


@pytest.mark.parametrize("version", [VERSION_16, NEWEST_VERSION])
@pytest.mark.parametrize("seed", range(SEEDS))
def test_objects_and_their_snapshots_equal_a_model_that_skips_failed_commands(seed, version, caplog, monkeypatch):
    # A checked call is slow, and renews a shadow copy that has drifted.
    monkeypatch.setattr(executor, "CHECKED_CALLS", seed % 2)
    random = Random(seed)
    size = random.choice([3, 9])
    machine, model = announced(stores := new_stores(size), version), new_stores(size)
    writer = captured = digest = None
    for _ in range(100):
        numbers, fails = [random.randrange(10**4) for _ in range(40)], random.random() < 0.5
        command, used = random.choice([(stores[0].run, [0]), (stores[1].run, [1]), (stores[0].run_in_both, [0, 1])])

        result = apply(machine, command, numbers, fails)

        assert (result.kind if isinstance(result, CommandError) else result) == ("ValueError" if fails else None)
        if not fails:
            change([model[at] for at in used], numbers, fails)
            continue
        assert states(stores) == states(model)
        held = [each.instance for each in machine.own_hosted]
        if version == VERSION_16:
            held += [shadowed(each).shadow.instance for each in machine.own_hosted]
        survey("stores", {"all": list(map(vars, held))})  # it raises for an alias
        if random.random() < 0.1 and writer is None:
            writer, captured = machine.snapshot(), copy.deepcopy(list(map(vars, model)))
            digest = finish(machine._replog_snapshot_digest(0, writer))
        elif random.random() < 0.2 and writer is not None:
            writer.write(sink := BytesIO())
            machine.restore(BytesIO(sink.getvalue()))
            for each, attributes in zip(model, captured, strict=True):
                vars(each).update(attributes)
            assert states(stores) == states(model)
            assert digest.parts == finish(machine._replog_digest(0)).parts != {}
            writer = None
    assert "ERROR" not in caplog.text
