"""Takes pydantic's `ValidationError` apart and rebuilds it, for `replog.objects.exceptions`.

That class is compiled. It has no arguments or attributes, and only its own factory can create it.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any

Row = list[Any]
"""One error: its type, location, message and input, and then the keys and values of its context."""


def is_validation_error(cls: type) -> bool:
    return cls is getattr(sys.modules.get("pydantic_core"), "ValidationError", None)


def rows_of(error: Any) -> Iterator[Row]:
    for each in error.errors(include_url=False):
        yield [each["type"], list(each["loc"]), each["msg"], each["input"], *map(list, each.get("ctx", {}).items())]


def without_values(row: Row) -> Row:
    """Return `row` without its input and context, which may be large or have no encoding."""
    return [*row[:3], None]


def rebuilt(title: str, rows: Iterable[Row], text: str) -> Exception:
    """Create the exception whose message was `text`. Without `rows`, that is its only error."""
    details = [*map(_details, rows)] or [_details(["value_error", [], text, None])]
    factory = sys.modules["pydantic_core"].ValidationError.from_exception_data
    error: Exception = factory(title, details, hide_input="input_value=" not in text)
    return error


def _details(row: Row) -> dict[str, Any]:
    core = sys.modules["pydantic_core"]
    kind, location, message, given, *pairs = row
    details, context = {"loc": tuple(location), "input": given}, dict(pairs)
    with suppress(KeyError, TypeError):  # the type is the application's, or its context is missing
        if core.PydanticKnownError(kind, context or None).message() == message:
            return details | {"type": kind} | ({"ctx": context} if context else {})
    return details | {"type": core.PydanticCustomError(kind, message, context or None)}
