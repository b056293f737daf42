"""Creating and resolving futures in bulk. Any of them may have been cancelled."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterable
from itertools import repeat, starmap
from typing import Any, Final, TypeVar

_T = TypeVar("_T")
_AHEAD: Final = range(16, 4_097)
"""Fewer futures are not worth preallocating; more would block the loop."""


def make_ahead(spare: list[asyncio.Future[_T]], count: int) -> None:
    """Preallocate futures for the next requests of `count` callers while they wait for replies."""
    missing = min(count, _AHEAD[-1]) - len(spare)
    if missing in _AHEAD:
        spare += starmap(asyncio.get_running_loop().create_future, repeat((), missing))


def set_results(futures: Iterable[asyncio.Future[_T]], results: Iterable[_T]) -> None:
    """Set the result of each future, skipping those that are already done.

    This is twice as fast as checking each future first. Raises `ValueError` if the lengths differ.
    """
    set_result: Any = asyncio.Future.set_result
    pairs = zip(futures, results, strict=True)
    while True:
        try:
            deque(starmap(set_result, pairs), maxlen=0)
        except asyncio.InvalidStateError:
            continue  # resume with the next pair
        return


def set_result(future: asyncio.Future[_T], result: _T) -> None:
    if not future.done():
        future.set_result(result)


def set_error(future: asyncio.Future[_T], error: BaseException) -> None:
    if not future.done():
        future.set_exception(error)


def ignore_error(future: asyncio.Future[Any]) -> None:
    """Keep asyncio from logging an exception that was never retrieved."""
    if not future.cancelled():
        future.exception()
