"""Applies `detect_types` and `text_factory` to rows, as `sqlite3` does."""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Callable, Sequence
from itertools import zip_longest
from typing import Any

Converter = Callable[[bytes], Any]


def converters_of(names: Sequence[str], declared_types: Sequence[str], detect_types: int) -> list[Converter | None]:
    """A type in a column's name, as in `AS "day [date]"`, precedes its declared type."""

    def converter(name: str, declared: str) -> Converter | None:
        in_name = re.search(r"\[([^\[\]]*)\]", name) if detect_types & sqlite3.PARSE_COLNAMES else None
        named = in_name and sqlite3.converters.get(in_name[1].upper())
        return named or sqlite3.converters.get(re.split(r"[ (]", declared)[0].upper())

    return [converter(name, declared) for name, declared in zip_longest(names, declared_types, fillvalue="")]


def without_type(name: str) -> str:
    return re.split(r" ?\[", name)[0]


def converted(converters: Sequence[Converter | None], text_factory: Converter, row: tuple[Any, ...]) -> tuple[Any, ...]:
    def convert(value: object, converter: Converter | None) -> Any:
        if converter is not None and value is not None:
            data = value if isinstance(value, bytes) else str(value).encode()
            return converter(data) if data else None
        return text_factory(value.encode()) if isinstance(value, str) and text_factory is not str else value

    return tuple(map(convert, row, converters))
