"""Numeric argument types. They reject 0 where it would make a check pass without checking
anything.
"""

from __future__ import annotations

from argparse import ArgumentTypeError
from collections.abc import Callable


def whole(least: int) -> Callable[[str], int]:
    """For argparse: a whole number of at least `least`."""

    def parse(text: str) -> int:
        try:
            found = int(text)
        except ValueError:
            found = least - 1
        if found < least:
            raise ArgumentTypeError(f"found {text!r}, allowed: a whole number of at least {least}")
        return found

    return parse


def positive(text: str) -> float:
    """For argparse: a finite number above 0."""
    try:
        found = float(text)
    except ValueError:
        found = 0.0
    if not 0 < found < float("inf"):
        raise ArgumentTypeError(f"found {text!r}, allowed: a number above 0")
    return found
