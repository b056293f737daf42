"""JSON selects one member of a union, or is refused."""

import enum
import json
import operator
import random
from dataclasses import dataclass, make_dataclass
from datetime import date
from decimal import Decimal
from functools import reduce
from typing import Annotated, Any, Literal, NewType, TypedDict

import msgspec
import pydantic
import pytest

from replog.objects.encoding.json_values import NotJson, to_json
from tests.unit.objects.test_json_values import Cat, Colour, Dog, read

Credit = make_dataclass("Credit", [("n", int)])
Debit = make_dataclass("Debit", [("n", int)])
Fee = make_dataclass("Fee", [("n", int), ("note", str, "")])
Refund = make_dataclass("Refund", [("n", int), ("note", str, "")])
Bonus = make_dataclass("Bonus", [("n", int), ("reason", str, "")])
Phase = enum.StrEnum("Phase", ["DONE"])
Status = enum.StrEnum("Status", ["DONE"])
Mail = pydantic.create_model("Mail", n=(int, ...), subject=(str, ""))
Text = pydantic.create_model("Text", n=(int, ...), sender=(str, ""))
Gain = make_dataclass("Gain", [("n", Annotated[int, msgspec.Meta(gt=0)])])
Loss = make_dataclass("Loss", [("n", Annotated[int, msgspec.Meta(lt=0)])])
One = make_dataclass("One", [("entry", Credit), ("kind", Literal[1])])
Either = make_dataclass("Either", [("entry", Credit | Debit), ("kind", Literal[2])])
Buy = pydantic.create_model("Buy", n=(int, ...))
Sell = pydantic.create_model("Sell", n=(int, ...), __config__={"extra": "forbid"})
Limit = pydantic.create_model("Limit", n=(int, ...), price=(int, ...))
Alert = enum.Enum("Alert", {"RED": "red"})
Cents = NewType("Cents", int)


class Amount(TypedDict):
    n: int


@dataclass
class Sum:
    terms: "list[Sum | Product | int]"
    op: Literal["+"] = "+"


@dataclass
class Product:
    terms: "list[Sum | Product | int]"
    op: Literal["*"] = "*"


@pytest.mark.parametrize(
    ("hint", "tree"),
    [
        (Credit | Debit | None, {"n": 1}),
        (Fee | Credit, {"n": 1}),
        (Buy | Sell, {"n": 1}),
        (Colour | Alert, "red"),
        (list[Credit] | list[Debit], [{"n": 1}]),
        (list[Credit | Debit] | list[dict[str, int]], [{"n": 1}]),
        (dict[Colour | Alert, int], {"red": 1}),
        (Amount | Credit, {"n": 1}),
        (Fee | Refund, {"n": 1}),
        (pydantic.RootModel[Buy | Sell], {"n": 1}),
        (pydantic.RootModel[list[Fee | Credit] | int], [{"n": 1}]),
        (pydantic.RootModel[dict[Colour | Alert, int]], {"red": 1}),
    ],
)
def test_a_value_that_fits_two_classes_is_refused(hint, tree):
    with pytest.raises(NotJson, match=r"ambiguous.*\$type"):
        read(hint, json.dumps(tree))


@pytest.mark.parametrize(
    ("hint", "tree", "value"),
    [
        (Credit | Debit, {"$type": "Debit", "n": 1}, Debit(1)),
        (Buy | Sell, {"$type": "Sell", "n": 1}, Sell(n=1)),
        (Debit | None, {"$type": "Debit", "n": 1}, Debit(1)),
        (list[Credit] | list[Debit], [{"$type": "Debit", "n": 1}], [Debit(1)]),
        (list[Buy] | list[Sell], {"$type": "list[Sell]", "$value": [{"n": 1}]}, [Sell(n=1)]),
        (Colour | Alert, {"$type": "Alert", "$value": "red"}, Alert.RED),
        (str | date, {"$type": "date", "$value": "2026-01-02"}, date(2026, 1, 2)),
        (Buy | Limit, {"n": 1, "price": 2}, Limit(n=1, price=2)),
        (Gain | Loss, {"n": -1}, Loss(-1)),
        (bytes | str, {"$type": "str", "$value": "milk"}, "milk"),
        (int | None, {"$type": "None", "$value": None}, None),
        (Cents | float, {"$type": "Cents", "$value": 1}, 1),
        # Release 0.16.0 reads the following ones alike.
        (bytes | str, "bread", "bread"),
        (set[int] | list[int], [1, 1], {1}),
        (Fee | Bonus, {"n": 1}, Fee(1)),
        (list[Fee] | list[Bonus], [{"n": 1}], [Fee(1)]),
        (Sum | Product, {"terms": [1]}, Sum([1])),
        (Cat | Dog, {"petName": "Rex"}, Cat("Rex")),
        (Phase | Status, "done", Phase.DONE),
        (Mail | Text, {"n": 1}, Mail(n=1)),
        (pydantic.RootModel[Mail | Text], {"n": 1}, pydantic.RootModel[Mail | Text](Mail(n=1))),
        (str | bytes, "milk", "milk"),
        (set[int] | list[int], [1], {1}),
        (tuple[int, ...] | list[int], [1], (1,)),
        (Amount | Fee, {"n": 1}, {"n": 1}),
        (Limit | Buy, {"n": 1, "price": "2", "other": 3}, Limit(n=1, price=2)),
        (Credit | Fee, {"n": 1}, Credit(1)),
        (Either | One, {"entry": {"n": 1}, "kind": 1}, One(Credit(1), 1)),
        (list[Credit] | list[Debit], [], []),
        (float | Decimal, 0.5, Decimal("0.5")),
        (Credit | dict[str, Any], {"n": 1}, Credit(1)),
        (Amount | dict[str, int], {"n": 1}, {"n": 1}),
        (int | dict[str, str], {"$type": "int"}, {"$type": "int"}),
    ],
)
def test_a_value_selects_its_member(hint, tree, value):
    assert repr(read(hint, json.dumps(tree))) == repr(value)


class Order(pydantic.BaseModel, strict=True):
    day: date
    sides: list[Buy | Sell | Limit] = []
    first: Buy | Sell = pydantic.Field(Buy(n=0), union_mode="left_to_right")
    due: str | date = ""


def test_a_union_inside_a_model_follows_the_same_rules():
    sides = [{"$type": "Sell", "n": 1}, {"n": 1, "price": 2}, {"n": 1, "other": 2}]
    order = {"day": "2026-01-02", "sides": sides, "due": {"$type": "date", "$value": "2026-01-03"}}
    found = read(Order, json.dumps(order))
    assert (found.sides, found.due) == ([Sell(n=1), Limit(n=1, price=2), Buy(n=1)], date(2026, 1, 3))

    for side, path, problem in ({"n": 1}, "x.sides[3]", "ambiguous"), ({"$type": "Sell"}, "x.sides[3].n", "required"):
        with pytest.raises(NotJson, match=problem) as caught:
            read(Order, json.dumps(order | {"sides": [*sides, side]}))
        assert caught.value.path == path


def test_a_model_may_ask_for_the_first_member():
    assert read(Order, '{"day": "2026-01-02", "first": {"n": 1}}').first == Buy(n=1)


def test_a_value_that_is_too_deep_for_one_member_is_not_given_to_another():
    tree = 1
    for _ in range(200):
        tree = {"terms": [tree], "op": "+"}
    with pytest.raises(NotJson, match="too deeply"):
        read(Sum | dict[str, Any], json.dumps(tree))


def test_a_name_of_no_member_is_refused():
    with pytest.raises(NotJson, match='one of "Credit", "Debit"'):
        read(Credit | Debit, '{"$type": "Fee", "n": 1}')


def test_a_member_that_is_not_chosen_cannot_change_the_value():
    def spoil(self):
        self.entry.n = 0
        raise ValueError

    spoiler = make_dataclass("Spoiler", [("entry", Credit), ("kind", int)], namespace={"__post_init__": spoil})
    assert read(spoiler | One, '{"entry": {"n": 1}, "kind": 1}') == One(Credit(1), 1)


def generated(rng, depth):
    """Return an annotation, a value of it, and the JSON that names all of the value's classes."""
    if not depth:
        return rng.choice([(int, 1, 1), (str, "a", "a")])
    members = []
    for name in "ABC"[: rng.randint(1, 3)]:
        hint, value, tree = generated(rng, rng.randrange(depth))
        if rng.random() < 0.3:
            hint, value, tree = list[hint], [value], [tree]
        cls = make_dataclass(name, [(field := rng.choice("xy"), hint), *[("z", int, 0)] * rng.randrange(2)])
        members.append((cls, cls(value), {"$type": name, field: tree}))
    return reduce(operator.or_, [each[0] for each in members]), *rng.choice(members)[1:]


def test_a_result_that_is_passed_back_is_the_same_value_or_is_refused():
    for seed in range(100):
        hint, value, named = generated(random.Random(seed), 3)
        assert read(hint, json.dumps(named)) == value, seed
        try:
            found = read(hint, json.dumps(to_json(value)))
        except NotJson as error:
            found = error.problem
        assert found == value or "ambiguous" in str(found), seed
