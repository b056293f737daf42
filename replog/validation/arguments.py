"""Validation of the arguments of public methods.

An invalid argument raises in the call that passed it, so it cannot affect other callers or
background tasks. On a hot path, test `type(value) is not bytes` before calling a check.

`bytearray` and `memoryview` are rejected, because they could change while a request is in flight.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from replog.errors import ReplogError

SECONDS_MAX: Final = 1e9
"""The longest timeout, about 31 years. Larger values overflow clocks."""
NUMBER_MAX: Final = 2**63 - 1
"""The largest integer that the file and wire formats can hold."""


class WrongArgument(TypeError, ValueError):
    """An argument has an invalid type or value. The call had no effect.

    It is both a `TypeError` and a `ValueError`, because either fits some invalid numbers.
    """

    def __init__(self, name: str, value: object, allowed: str) -> None:
        short = value is None or isinstance(value, float) or (isinstance(value, int) and value.bit_length() <= 64)
        found = repr(value) if short else type(value).__name__
        super().__init__(f"{name}: found {found}, allowed: {allowed}")

    __reduce__: Any = ReplogError.__reduce__


def check_type(name: str, value: object, kind: type) -> None:
    if not isinstance(value, kind):
        raise WrongArgument(name, value, kind.__name__)


def check_bytes(name: str, value: object) -> None:
    if not isinstance(value, bytes):
        copy = f"; bytes({name}) makes a copy" if isinstance(value, (bytearray, memoryview)) else ""
        raise WrongArgument(name, value, f"bytes{copy}")


def check_sequence(name: str, values: object, items: str) -> None:
    """Raise `WrongArgument` unless `values` is a non-string sequence of `items`."""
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


def refuse_overrides(cls: type, **renamed: str) -> None:
    """Raise `TypeError` if `cls` overrides a method under its former name, which nothing calls."""
    for old, new in renamed.items():
        if hasattr(cls, old):
            raise TypeError(f"{cls.__name__}.{old} would never be called: rename it to {new}")
