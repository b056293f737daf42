"""Checks of what a program hands to replog's public methods.

A wrong argument raises at the call that has it. So it harms neither other callers nor what works
behind the call. On a hot path, ask ``type(value) is not bytes`` first, and call the check only if
that is so.

Bytes are `bytes` everywhere. `bytearray` and `memoryview` are refused, because they could change
while a request is under way.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

SECONDS_MAX: Final = 1e9
"""The longest timeout: 31 years. Above it, clocks overflow."""
NUMBER_MAX: Final = 2**63 - 1
"""Larger ones have no place in files and messages."""


class WrongArgument(TypeError, ValueError):
    """An argument has a type or a value that is never allowed. Nothing was done. Correct the call.

    It is both a `TypeError` and a `ValueError`, because for some numbers either would be right.
    """

    def __init__(self, name: str, value: object, allowed: str) -> None:
        short = value is None or isinstance(value, float) or (isinstance(value, int) and value.bit_length() <= 64)
        found = repr(value) if short else type(value).__name__
        super().__init__(f"{name}: found {found}, allowed: {allowed}")


def check_type(name: str, value: object, kind: type) -> None:
    """Raise `WrongArgument` unless `value` is a `kind`."""
    if not isinstance(value, kind):
        raise WrongArgument(name, value, kind.__name__)


def check_bytes(name: str, value: object) -> None:
    """Raise `WrongArgument` unless `value` is `bytes`."""
    if not isinstance(value, bytes):
        copy = f"; bytes({name}) makes a copy" if isinstance(value, (bytearray, memoryview)) else ""
        raise WrongArgument(name, value, f"bytes{copy}")


def check_sequence(name: str, values: object, items: str) -> None:
    """Raise `WrongArgument` unless `values` is a list, a tuple or the like.

    The message calls what is in it `items`.
    """
    if isinstance(values, (str, bytes, bytearray, memoryview)) or not isinstance(values, Sequence):
        raise WrongArgument(name, values, f"a list or tuple of {items}")


def check_many_bytes(name: str, values: Sequence[Any]) -> None:
    """Raise `WrongArgument` unless `values` is a sequence of `bytes`."""
    check_sequence(name, values, "bytes")
    if set(map(type, values)) - {bytes}:
        for position, value in enumerate(values):
            check_bytes(f"{name}[{position}]", value)


def check_seconds(name: str, value: object) -> None:
    """Raise `WrongArgument` unless `value` is a number of seconds, 0 or more."""
    # NaN compares false with everything, so it is refused as well.
    if isinstance(value, bool) or not isinstance(value, (int, float)) or not 0 <= value <= SECONDS_MAX:
        raise WrongArgument(name, value, f"a number of seconds from 0 to {SECONDS_MAX:.0e}")


def check_timeout(timeout: object) -> None:
    """As `check_seconds`. None is allowed too."""
    if timeout is not None:
        check_seconds("timeout", timeout)


def check_number(name: str, value: object, least: int = 0, most: int = NUMBER_MAX) -> None:
    """Raise `WrongArgument` unless `value` is an int from `least` to `most`."""
    if type(value) is not int or not least <= value <= most:
        raise WrongArgument(name, value, f"a whole number from {least} to {most}")
