"""Parsers for typer's options and arguments. They adapt `parsing` and check ranges."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from enum import Enum
from typing import TypeVar

import typer

from replog.errors import ConfigError
from replog.validation import parsing

_T = TypeVar("_T")
_E = TypeVar("_E", bound=Enum)


def _parser(name: str, parse: Callable[[str, object], _T], least: float | None = None) -> Callable[[object], _T]:
    """`name` is the type that the help shows. typer passes defaults through the parser, too."""

    def parser(value: object) -> _T:
        try:
            parsed = parse(name, value)
        except ConfigError as error:  # typer puts the option's name in front
            raise typer.BadParameter(str(error).removeprefix(f"{error.field}: ")) from None
        if least is not None and isinstance(parsed, int | float) and parsed < least:
            raise typer.BadParameter(f"found {value!r}, allowed: at least {least:g}")
        return parsed

    parser.__name__ = name
    return parser


path = _parser("path", parsing.path)
address = _parser("address", lambda name, value: parsing.address(name, value) if value else "")
"""Where other nodes reach a node. Empty: not given."""
word = _parser("text", parsing.string)


def size(least: int = 0, unit: str = "b") -> Callable[[object], int]:
    """Bytes. A bare number is in `unit`."""
    return _parser("size", lambda name, value: parsing.size(name, value, unit), least)


def duration(least: float, unit: str = "s") -> Callable[[object], float]:
    return _parser("duration", lambda name, value: parsing.duration(name, value, unit), least)


def whole_seconds(least: int) -> Callable[[object], int]:
    return _parser("duration", parsing.whole_duration, least)


def choice(choices: Iterable[str]) -> Callable[[object], str]:
    names = tuple(choices)
    return _parser("|".join(names), lambda name, value: parsing.choice(name, value, names))


def member_of(enum: type[_E]) -> Callable[[object], _E]:
    """The member of `enum` with that value."""
    names = [each.value for each in enum]
    return _parser(
        "|".join(names),
        lambda name, value: value if isinstance(value, enum) else enum(parsing.choice(name, value, names)),
    )
