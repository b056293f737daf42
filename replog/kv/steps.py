"""Long work is a generator that yields after each short step, and returns its result."""

from __future__ import annotations

from collections.abc import Generator
from typing import TypeVar

_T = TypeVar("_T")


def finished(steps: Generator[object, None, _T]) -> _T:
    """The result of `steps`, without a pause."""
    try:
        while True:
            next(steps)
    except StopIteration as done:
        result: _T = done.value
        return result
