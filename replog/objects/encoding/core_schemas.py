"""Inspects and copies the core schemas of pydantic, which are plain dicts."""

from __future__ import annotations

import inspect
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, Final, NamedTuple

Schema = dict[str, Any]
_INNER: Final = frozenset(
    {"schema", "choices", "fields", "steps", "definitions"}
    | {f"{each}_schema" for each in ("items", "keys", "values", "extras", "arguments")}
    | {f"{each}_schema" for each in ("lax", "strict", "json", "python")}
)
"""The keys under which a core schema has other schemas."""
RECORDS: Final = ("model", "dataclass", "typed-dict", "named-tuple", "call")
_CLASSES: Final = (*RECORDS, "enum", "definition-ref")
_COMPLETE: Final = "__pydantic_complete__"
_compiling: Final = threading.Lock()


class Field(NamedTuple):
    keys: frozenset[str]
    """The field's name and alias. The set is empty if the alias is a path or a choice."""
    is_required: bool
    literals: dict[str, list[Any]]
    """For a `Literal`, the key that pydantic looks at first, and the allowed values."""


def compiled(cls: Callable[..., Any], schema: Schema, config: Any = None) -> Any:
    """Create a `SchemaValidator` or `SchemaSerializer` that follows `schema` into all models."""
    with suppress(TypeError):  # by default, a model's class would supply its original one
        return cls(schema, config, _use_prebuilt=False)
    # pydantic 2.12 and older lack that option, and take the original from each complete class.
    with _compiling:
        models = {each["cls"] for each in walk(schema) if getattr(each.get("cls"), _COMPLETE, False)}
        try:
            for each in models:
                setattr(each, _COMPLETE, False)
            return cls(schema, config)
        finally:
            for each in models:
                setattr(each, _COMPLETE, True)


def with_inner(schema: Schema, function: Callable[[Schema], Schema]) -> Schema:
    """Return a copy of `schema` in which `function` has replaced each schema directly inside it."""
    return schema | {key: _mapped(schema[key], function) for key in _INNER & schema.keys()}


def calling(function: Callable[[Any], Any], after: Schema | None = None) -> Schema:
    """A schema whose value is that of `function`, for the input or for the value of `after`."""
    call = {"function": {"type": "no-info", "function": function}}
    return {"type": "function-plain", **call} if after is None else {"type": "function-after", "schema": after, **call}


def tagged(choose: Callable[[Any], str], choices: dict[str, Schema], replaced: Schema) -> Schema:
    """A tagged union. It takes over the name by which other schemas refer to `replaced`."""
    reference = {"ref": replaced.pop("ref")} if "ref" in replaced else {}
    return {"type": "tagged-union", "discriminator": choose, "choices": choices, **reference}


def _mapped(inner: Any, function: Callable[[Schema], Any]) -> Any:
    """Apply `function` to a schema, or to those in a list, a tuple with a label, or a mapping."""
    if isinstance(inner, list | tuple):
        return type(inner)(_mapped(each, function) for each in inner)
    if not isinstance(inner, dict):
        return inner
    if isinstance(inner.get("type", inner.get("name")), str):  # a parameter has only a name
        return function(inner)
    return {key: _mapped(each, function) for key, each in inner.items()}


def walk(schema: Schema) -> Iterator[Schema]:
    yield schema
    inner: list[Schema] = []
    _mapped([schema[key] for key in _INNER & schema.keys()], inner.append)
    for each in inner:
        yield from walk(each)


def choices_of(union: Schema) -> list[Schema]:
    return [each[0] if isinstance(each, tuple) else each for each in union["choices"]]


def has_classes(schema: Schema) -> bool:
    return any(each.get("type") in _CLASSES for each in walk(schema))


def has_rivals(schema: Schema) -> bool:
    """Whether `schema` is a union of which several members contain a class."""
    return schema.get("type") == "union" and sum(map(has_classes, choices_of(schema))) > 1


def hashed_part(schema: Schema) -> str | None:
    """The key of the schema for a set's items or a dict's keys, unless those are strings."""
    if schema.get("type") in ("set", "frozenset"):
        return "items_schema" if schema.get("items_schema", {}).get("type") != "str" else None
    return "keys_schema" if schema.get("keys_schema", {}).get("type") not in (None, "str", "any") else None


def is_fraction(schema: Schema) -> bool:
    call = schema.get("function")  # older versions of pydantic have no schema for it
    name = getattr(call.get("function"), "__name__", None) if isinstance(call, dict) else None
    return schema.get("type") == "fraction" or name == "fraction_validator"


def unwrapped(schema: Schema, originals: dict[str, Schema], *, any_function: bool = False) -> Schema:
    """Skip references, and validators that leave the input as it is, or else all validators."""
    skipped = ("function-after", "function-before", "function-wrap") if any_function else ("function-after",)
    while schema["type"] == "definition-ref" or schema["type"] in skipped:
        schema = schema["schema"] if "schema" in schema else originals[schema["schema_ref"]]
    return schema


def fields_of(schema: Schema, originals: dict[str, Schema]) -> list[Field] | None:
    """None unless `schema` is that of a class whose fields get an object's values unchanged."""
    uses_aliases = schema.get("config", {}).get("validate_by_alias", True)
    if schema["type"] in ("model", "dataclass") and not (schema.get("custom_init") or schema.get("root_model")):
        schema = unwrapped(schema["schema"], originals)
    if schema["type"] not in ("model-fields", "dataclass-args", "typed-dict"):
        return None
    given, fields = schema["fields"], []
    for name, field in given.items() if isinstance(given, dict) else ((each["name"], each) for each in given):
        inner, alias = field["schema"], field.get("validation_alias", name)
        has_default = inner["type"] == "default"
        is_checked = field.get("init", True) and inner.get("on_error", "raise") == "raise"
        inner = unwrapped(inner["schema"] if has_default else inner, originals)
        is_required = is_checked and not has_default and field.get("required", schema.get("total", True))
        is_literal = inner["type"] == "literal" and all(isinstance(each, str | int) for each in inner["expected"])
        key = alias if uses_aliases else name
        literals = {key: inner["expected"]} if is_checked and is_literal and isinstance(key, str) else {}
        fields.append(Field(frozenset((name, alias) if isinstance(alias, str) else ()), is_required, literals))
    return fields


def literals_of(fields: list[Field] | None) -> dict[str, list[Any]]:
    """The allowed values of each `Literal` field, by its key."""
    return {key: values for each in fields or () for key, values in each.literals.items()}


def literal_fields(schema: Schema) -> dict[str, list[Any]]:
    """Return `literals_of` for the whole schema of a model."""
    originals = {each["ref"]: each for each in schema.get("definitions", ())}
    root = unwrapped(schema["schema"] if schema["type"] == "definitions" else schema, originals)
    return literals_of(fields_of(root, originals))


def name_of(schema: Schema, originals: dict[str, Schema], depth: int = 0) -> str:
    """The annotation that `schema` was made from, with the names of modules."""
    schema = unwrapped(schema, originals, any_function=True)
    kind: str = schema["type"]
    if isinstance(cls := schema.get("cls", schema.get("function")), type):
        return inspect.formatannotation(cls)
    if kind == "literal":
        return f"Literal{schema['expected']!r}"
    inner: list[Schema] = []
    if depth < 8:  # an alias may refer to itself
        keys = ("keys_schema", "values_schema", "items_schema", "choices", "schema")
        _mapped([schema.get(key) for key in keys], inner.append)
    names = [name_of(each, originals, depth + 1) for each in inner] + ["..."] * ("variadic_item_index" in schema)
    if kind in ("union", "tagged-union", "nullable"):
        return " | ".join(names + ["None"] * (kind == "nullable"))
    name = {"none": "None", "any": "Any", "uuid": "UUID", "decimal": "Decimal"}.get(kind, kind)
    return f"{name}[{', '.join(names)}]" if names else name
