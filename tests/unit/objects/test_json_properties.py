"""Generated annotations: a caller can send any value, and a class is never guessed."""

import enum
import json
import random
from contextlib import suppress
from dataclasses import dataclass, make_dataclass
from datetime import date, datetime, timedelta
from decimal import Decimal
from itertools import count
from typing import Annotated, Any, Literal, NamedTuple, Union
from uuid import UUID

import attrs
import msgspec
import pydantic
import pytest
from typing_extensions import TypedDict

from replog.objects.encoding.json_values import NotJson, render
from replog.objects.encoding.values import ValueCodec
from tests.unit.objects.test_json_values import read

SCALARS = [
    (int, -3, -3),
    (float, 0.5, 0.5),
    (bool, True, True),
    (str, "2026-01-02", "2026-01-02"),
    (str, "milk", "milk"),
    (date, date(2026, 1, 2), "2026-01-02"),
    (datetime, datetime.fromisoformat("2026-01-02T00:00:00"), "2026-01-02T00:00:00"),
    (timedelta, timedelta(seconds=9), "PT9S"),
    (Decimal, Decimal("1.10"), "1.10"),
    (UUID, UUID(int=5), str(UUID(int=5))),
    (Literal["milk", 7], 7, 7),
]
_numbers = count()


@dataclass
class Case:
    hint: Any
    name: str
    value: Any
    tree: Any
    """The JSON that names the member of each union."""
    is_record: bool = False


class Generator:
    """With `has_twins`, the classes in a union have the same fields, and no other members."""

    def __init__(self, seed, *, has_unions=True, has_twins=False):
        self.rng, self.has_unions, self.has_twins = random.Random(seed), has_unions, has_twins

    def case(self, depth, *, in_model=False):
        kinds = [self.container, self.record, *[self.union] * 2 * self.has_unions]
        return self.rng.choice(kinds)(depth - 1, in_model) if depth else self.scalar(in_model)

    def scalar(self, in_model):
        if self.rng.random() < 0.15:
            cls = enum.Enum(f"E{next(_numbers)}", {"A": self.rng.choice(["milk", 7])})
            return Case(cls, cls.__name__, cls.A, cls.A.value)
        hint, value, tree = self.rng.choice([*SCALARS, (bytes, b"milk" if in_model else b"\x9a)d", "milk")])
        return Case(hint, hint.__name__ if isinstance(hint, type) else "Literal['milk', 7]", value, tree)

    def container(self, depth, in_model):
        it, key = self.case(depth, in_model=in_model), self.scalar(in_model)
        choices = [
            Case(list[it.hint], f"list[{it.name}]", [it.value], [it.tree]),
            Case(tuple[it.hint, ...], f"tuple[{it.name}, ...]", (it.value,), [it.tree]),
            Case(tuple[int, it.hint], f"tuple[int, {it.name}]", (1, it.value), [1, it.tree]),
            Case(dict[str, it.hint], f"dict[str, {it.name}]", {"x": it.value}, {"x": it.tree}),
            Case(set[key.hint], f"set[{key.name}]", {key.value}, [key.tree]),
        ]
        if not in_model:
            name = f"dict[{key.name}, {it.name}]"
            choices.append(Case(dict[key.hint, it.hint], name, {key.value: it.value}, [[key.tree, it.tree]]))
        return self.rng.choice(choices)

    def record(self, depth, in_model, field=None):
        kinds = ["dataclass", "model"] + ["struct", "attrs", "tuple"] * (not in_model) + ["dict"] * (field is None)
        kind, name = self.rng.choice(kinds), f"C{next(_numbers)}"
        field = field or self.case(depth, in_model=in_model or kind == "model")
        make = {
            "dataclass": lambda: make_dataclass(name, [("x", field.hint)]),
            "model": lambda: pydantic.create_model(name, x=(field.hint, ...)),
            "struct": lambda: msgspec.defstruct(name, [("x", field.hint)]),
            "attrs": lambda: attrs.make_class(name, {"x": attrs.field(type=field.hint)}),
            "tuple": lambda: NamedTuple(name, [("x", field.hint)]),
            "dict": lambda: TypedDict(name, {"x": field.hint}),
        }
        cls = make[kind]()
        value = cls.model_construct(x=field.value) if kind == "model" else cls(x=field.value)
        return Case(cls, name, value, {"x": field.tree}, is_record=True)

    def union(self, depth, in_model):
        if self.has_twins:
            field = Generator(self.rng.random(), has_unions=False).record(0, True, Case(int, "int", 1, 1))
            field = field if pydantic.BaseModel in field.hint.__mro__ else Case(str, "str", "a", "a")
            members = [self.record(depth, in_model, field) for _ in range(self.rng.randint(2, 3))]
        else:
            drawn = [self.rng.choice([self.container, self.record])(depth, in_model) for _ in range(2)]
            drawn += [self.scalar(in_model) for _ in range(3)]
            # typing's caches ignore the order of a union, so each one gets a class of its own.
            drawn = [*self.rng.sample(drawn, 3), self.record(0, in_model)]
            members = [*{each.name: each for each in drawn}.values()]
        chosen = self.rng.choice(members)
        beside = chosen.is_record and self.rng.random() < 0.7
        tree = {"$type": chosen.name} | (chosen.tree if beside else {"$value": chosen.tree})
        hint = Union[tuple(each.hint for each in members)]  # noqa: UP007 - built at run time
        name = ", ".join(each.name for each in members)
        return Case(hint, name.replace(", ", " | ") if in_model else f"Union[{name}]", chosen.value, tree)


def shown(case):
    """The JSON of a result."""
    codec = ValueCodec("x", case.hint, "response")
    return render(codec.decode(codec.encode(case.value)))


@pytest.mark.parametrize("seeds", [range(150), pytest.param(range(150, 1000), marks=pytest.mark.long)], ids=len)
class TestGeneratedAnnotations:
    def test_a_caller_can_send_any_value_by_naming_its_members(self, seeds):
        for seed in seeds:
            case = Generator(seed).case(2 + seed % 2)
            assert repr(read(case.hint, json.dumps(case.tree))) == repr(case.value), seed

    def test_a_result_without_unions_is_an_argument_with_the_same_value(self, seeds):
        for seed in seeds:
            case = Generator(seed, has_unions=False).case(3)
            assert read(case.hint, shown(case)) == case.value, seed

    def test_a_result_with_unions_is_accepted_or_called_ambiguous(self, seeds):
        for seed in seeds:
            case = Generator(seed).case(2)
            assert "ambiguous" in str(found := outcome(case)) or not isinstance(found, NotJson), seed

    def test_a_class_with_a_twin_is_never_guessed(self, seeds):
        for seed in seeds:
            case = Generator(seed, has_twins=True).case(2 + seed % 2)
            if "$type" in json.dumps(case.tree):
                assert "ambiguous" in str(outcome(case)), seed
            assert repr(read(case.hint, json.dumps(case.tree))) == repr(case.value), seed


def outcome(case):
    try:
        return read(case.hint, shown(case))
    except NotJson as error:
        return error


def loose_member(rng, depth):
    """Return an annotation that overlaps with many others, in the ways that pydantic allows."""
    if not depth or rng.random() < 0.25:
        return rng.choice([int, str, float, Any, dict[str, Any], list[int], Literal["a"], Literal["b", 1]])
    fields = {}
    for name in rng.sample("xyz", rng.randint(1, 2)):
        hint = loose_union(rng, depth - 1) if rng.random() < 0.5 else loose_member(rng, depth - 1)
        options = rng.choice([{}, {}, {"default": None}, {"default": None}, {"alias": name.upper()}])
        fields[name] = hint, pydantic.Field(**options)
    name = f"M{next(_numbers)}"
    if rng.random() < 0.15:
        return TypedDict(name, {key: hint for key, (hint, _) in fields.items()}, total=rng.random() < 0.5)
    config = rng.choice([{}, {}, {"extra": "forbid"}, {"extra": "allow"}, {"strict": True}, {"populate_by_name": True}])
    model = pydantic.create_model(name, __config__=config, **fields)
    filled = pydantic.BeforeValidator(lambda it: {"x": 1, **it} if isinstance(it, dict) else it)
    return rng.choice([model, model, model, list[model], Annotated[model, filled]])


def loose_union(rng, depth):
    return Union[tuple(loose_member(rng, depth) for _ in range(3))]  # noqa: UP007 - built at run time


def loose_tree(rng, depth):
    if not depth or rng.random() < 0.3:
        return rng.choice([1, "1", "a", "b", 0.5, None])
    tree = {key: loose_tree(rng, depth - 1) for key in rng.sample("xyzX", rng.randrange(4))}
    return [tree] if rng.random() < 0.15 else tree


@pytest.mark.parametrize("seeds", [range(25), pytest.param(range(25, 400), marks=pytest.mark.long)], ids=len)
def test_a_model_is_read_as_pydantic_reads_it_unless_it_is_ambiguous(seeds):
    accepted = 0
    for seed in seeds:
        rng = random.Random(seed)
        model = pydantic.create_model("Outer", root=(loose_union(rng, 2), ...))
        for _ in range(40):
            text, expected, found = json.dumps({"root": loose_tree(rng, 2)}), None, None
            with suppress(pydantic.ValidationError):
                expected = model.model_validate_json(text)
            try:
                found = read(model, text)
            except NotJson as error:
                if expected is not None and "ambiguous" in error.problem:
                    continue
            assert repr(found) == repr(expected), (seed, text)
            accepted += found is not None
    assert accepted > 10 * len(seeds)
