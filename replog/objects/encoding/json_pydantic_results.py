"""Writes pydantic's models as JSON's types, with work in proportion to their size.

pydantic finds the member of a union by serializing a value with each one. A wrong class fails at
once, but a wrong `TypedDict` may fail only after its fields, so the work for a recursive one would
double at each level. Such unions get a serializer that remembers its results.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from replog.objects.encoding import core_schemas as schemas
from replog.objects.encoding.core_schemas import Schema

_FAILURES_MAX: Final = 8
"""A failure is not final, since pydantic tries the members strictly first, and then laxly."""


@dataclass(slots=True)
class _Attempts:
    value: Any
    """Keeps the `id` in use."""
    failures: int = 0
    results: tuple[Any, ...] = ()


_attempts: Final[ContextVar[dict[tuple[int, int], _Attempts]]] = ContextVar("attempts")


def pydantic_writer(adapter: Any, serializer_class: Callable[..., Any]) -> Callable[[Any], Any]:
    """The arguments are a `TypeAdapter`, and `pydantic_core.SchemaSerializer`."""
    options, schema = {"mode": "json", "by_alias": True, "warnings": False}, adapter.core_schema
    kinds = {each.get("type") for each in schemas.walk(schema)}
    if not kinds >= {"typed-dict", "definition-ref", "union"}:
        return partial(adapter.dump_python, **options)
    serializer = schemas.compiled(serializer_class, _remembering(schema))

    def write(value: Any) -> Any:
        token = _attempts.set({})
        try:
            return serializer.to_python(value, **options)
        finally:
            _attempts.reset(token)

    return write


def _remembering(schema: Schema) -> Schema:
    copy = schemas.with_inner(schema, _remembering)
    if schemas.has_rivals(schema) and "serialization" not in schema:
        copy["serialization"] = {"type": "function-wrap", "function": partial(_serialize_once, id(schema))}
    return copy


def _serialize_once(union: int, value: Any, serialize: Callable[[Any], Any]) -> Any:
    attempts = _attempts.get().setdefault((union, id(value)), _Attempts(value))
    if not attempts.results:
        attempts.failures += 1  # unless it succeeds
        if attempts.failures > _FAILURES_MAX:
            raise ValueError("the value fits no member of its union")
        attempts.results = (serialize(value),)
    return attempts.results[0]
