"""The work for JSON, from the request to the response, grows no faster than its size.

Work is counted in function calls. The models have hooks, so pydantic's work counts too.
"""

import json
import random
import sys
from contextlib import contextmanager, nullcontext
from dataclasses import make_dataclass
from decimal import Decimal
from fractions import Fraction
from types import ModuleType
from typing import Annotated, Any, Literal, NamedTuple, Union
from uuid import UUID

import msgspec
import pydantic
import pytest
from typing_extensions import TypedDict

from replog.objects.encoding import scalars
from replog.objects.encoding.json_values import NotJson, render, to_json
from replog.objects.encoding.values import ValueCodec
from tests.performance.lines import without_collections
from tests.unit.objects.test_json_unions import Product, Sum
from tests.unit.objects.test_json_values import read

Counted = Annotated[int, pydantic.AfterValidator(lambda it: it), pydantic.WrapSerializer(lambda it, write: write(it))]
HASH_MODULUS = sys.hash_info.modulus
KINDS = {
    "dataclass": lambda name, fields: make_dataclass(name, fields.items()),
    "struct": lambda name, fields: msgspec.defstruct(name, fields.items()),
    "tuple": lambda name, fields: NamedTuple(name, fields.items()),
    "dict": TypedDict,
    "model": lambda name, fields: pydantic.create_model(name, **{key: (each, ...) for key, each in fields.items()}),
}
LINKS = [
    ("list[{0} | {1} | int]", lambda tree: [tree, 1]),
    ("dict[str, {0} | {1} | int]", lambda tree: {"k": tree}),
    ("{0} | {1} | int | None", lambda tree: tree),
    ("list[{0} | {1} | int] | tuple[{0} | {1} | int | str, ...]", lambda tree: [tree, "s"]),
]
"""The field that makes two classes recursive, and its JSON."""
MARKS = [(Literal["a"], Literal["b"], "b"), (int, str, "b"), (list[int], list[str], ["b"]), (int, int, 1)]
"""The types of the last field in each class, and JSON that fits the second. The last fits both."""


@contextmanager
def counted(limit):
    """Fail as soon as the block has made `limit` calls. Yields the count so far."""
    calls = [0]

    def count(_frame, event, _argument):
        calls[0] += event == "call"
        if calls[0] > limit:
            pytest.fail(f"more than {limit} calls")

    with without_collections():
        sys.setprofile(count)
        try:
            yield calls
        finally:
            sys.setprofile(None)
    assert calls[0] <= limit  # pydantic's serializer swallows the failure above


def recursive_union(kind, link, marks, is_in_model, monkeypatch):
    module = ModuleType(f"generated{len(sys.modules)}")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    names = [f"{each}{abs(hash((kind, link, str(marks), is_in_model)))}" for each in "AB"]  # typing caches by name
    for name, mark in zip(names, marks, strict=True):
        cls = KINDS[kind](name, {"n": Counted, "next": link.format(*names), "mark": mark})
        cls.__module__ = module.__name__
        for each in cls.__annotations__.values():
            if hasattr(each, "__forward_module__"):
                each.__forward_module__ = module.__name__
        setattr(module, name, cls)
    classes = tuple(getattr(module, name) for name in names)
    for cls in classes * (kind == "model"):
        cls.model_rebuild(_types_namespace=vars(module))
    hint = Union[classes]  # noqa: UP007 - built at run time
    return pydantic.create_model("Outer", root=(hint, ...)) if is_in_model else hint


def served(hint, codec, tree):
    """What a node does for a method that returns its argument."""
    try:
        return json.loads(render(codec.decode(codec.encode(read(hint, json.dumps(tree))))))
    except NotJson as error:
        return error


@pytest.mark.parametrize("seed", range(30))
def test_the_work_for_a_generated_recursive_type_is_bounded(seed, monkeypatch):
    rng, kind = random.Random(seed), [*KINDS, "model"][seed % 6]
    (link, linked), (*marks, mark), leaf = rng.choice(LINKS), rng.choice(MARKS), rng.choice([1, 1, 0.5])
    is_in_model = kind in ("dataclass", "dict", "model") and rng.random() < 0.5
    hint, tree, depth = recursive_union(kind, link, marks, is_in_model, monkeypatch), leaf, 20
    for _ in range(depth):
        tree = {"n": 1, "next": linked(tree), "mark": mark}
    tree, codec = {"root": tree} if is_in_model else tree, ValueCodec("x", hint)

    with counted(5_000 * depth):  # twice the work at each level would be millions
        found = served(hint, codec, tree)

    if leaf != 1:
        assert isinstance(found, NotJson)
    elif marks[0] != marks[1] or kind == "dict":
        assert found == tree
    else:
        assert "ambiguous" in found.problem


@pytest.mark.parametrize(("leaf", "fields"), [(1, {"op": "*"}), ("wrong", {}), (1, {})])
def test_the_work_for_a_recursive_union_grows_with_its_depth(leaf, fields):
    depth, tree, expected = 60, leaf, leaf
    for _ in range(depth):
        tree, expected = {"terms": [tree], **fields}, {"terms": [expected], "op": "+", **fields}
    with counted(500 * depth), nullcontext() if leaf == 1 else pytest.raises(NotJson):
        assert to_json(read(Sum | Product, json.dumps(tree))) == expected


class And(pydantic.BaseModel):
    args: "list[And | Or | Counted]"
    op: Literal["and"] = "and"


class Or(pydantic.BaseModel):
    args: "list[And | Or | Counted]"
    op: Literal["or"] = "or"


def nested(depth, **fields):
    tree = 1
    for _ in range(depth):
        tree = {"args": [tree, 2], **fields}
    return tree


@pytest.mark.parametrize("fields", [{"op": "or"}, {"$type": "Or"}])
def test_twice_the_depth_of_a_model_takes_twice_the_work(fields):
    costs = []
    for depth in (2, 30, 60):
        with counted(100_000) as calls:
            found = read(And | Or, json.dumps(nested(depth, **fields)))
        assert found.model_dump() == nested(depth, op="or")
        costs += calls
    assert costs[2] < 2.1 * costs[1]


class Some(pydantic.BaseModel):
    args: "list[All | Some | int]"
    op: Literal["or"] = pydantic.Field(alias="nodeType")


class All(Some):
    op: Literal["and"] = pydantic.Field(alias="nodeType")


def test_a_large_and_deep_tree_of_models_is_accepted():
    tree = {"args": [1] * 20_000, "nodeType": "or"}
    for _ in range(15):
        tree = {"args": [tree], "nodeType": "or"}
    assert to_json(read(All | Some, json.dumps(tree))) == tree


class Built(pydantic.BaseModel):
    """pydantic calls this constructor, so nothing can choose the members of its unions."""

    first: And | Or

    def __init__(self, **fields):
        super().__init__(**fields)


def test_only_the_input_that_pydantic_cannot_finish_is_refused():
    assert read(Built, json.dumps({"first": nested(8, op="or")})) == Built(first=nested(8, op="or"))
    for hint, tree in (Built, {"first": nested(40, op="or")}), (list[Built], [{"first": nested(12, op="or")}] * 500):
        with counted(300_000), pytest.raises(NotJson, match="discriminator"):
            read(hint, json.dumps(tree))


def in_model(hint):
    return pydantic.RootModel[hint]


@pytest.mark.parametrize("wrap", [lambda hint: hint, in_model])
@pytest.mark.parametrize(
    ("hint", "write"),
    [
        (set[int], list),
        (frozenset[Decimal], list),
        (set[Any], list),
        (set[tuple[int, int]], lambda numbers: [[each, 0] for each in numbers]),
        (dict[UUID, int], lambda numbers: {str(UUID(int=each)): 0 for each in numbers}),
        (dict[int, int], lambda numbers: dict.fromkeys(numbers, 0)),
    ],
)
def test_keys_with_equal_hashes_are_refused(hint, write, wrap):
    with pytest.raises(NotJson, match="same hash"):
        read(wrap(hint), json.dumps(write(range(0, 600 * HASH_MODULUS, HASH_MODULUS))))
    for harmless in range(600), [HASH_MODULUS] * 600:
        assert read(wrap(hint), json.dumps(write(harmless)))


@pytest.mark.parametrize("hint", [Fraction, Fraction | int, dict[Fraction, int], in_model(Fraction)])
def test_a_fraction_cannot_have_a_huge_exponent(hint, monkeypatch):
    monkeypatch.setitem(scalars.REGISTERED, Fraction, scalars.Custom(str, str, Fraction))
    template = '{"%s": 1}' if hint == dict[Fraction, int] else '"%s"'
    assert "Fraction(1500, 1)" in repr(read(hint, template % "1.5e3"))
    with pytest.raises(NotJson, match="exponent"):
        read(hint, template % "1E-99_999")


@pytest.mark.parametrize("hint", [int, float, list[int] | str, Literal[1], UUID, in_model(int), And | Or])
@pytest.mark.parametrize("text", ["9" * 100_000, "1e999999999", json.dumps({"k" * 100_000: 1})], ids=len)
def test_a_huge_value_gets_a_short_error(hint, text):
    with pytest.raises(NotJson) as caught:
        read(hint, text)
    assert len(caught.value.path + caught.value.problem) < 400
