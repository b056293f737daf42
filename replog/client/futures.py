"""Futures for many callers, who may be gone when their results come."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterable
from itertools import repeat, starmap
from typing import Any, Final, TypeVar

_T = TypeVar("_T")
_AHEAD: Final = range(16, 4_097)
"""Fewer futures are not worth a call, and more would hold the loop."""


def make_ahead(spare: list[asyncio.Future[_T]], count: int) -> None:
    """`count` callers wait for other nodes now. Use the time to make their next futures."""
    missing = min(count, _AHEAD[-1]) - len(spare)
    if missing in _AHEAD:
        spare += starmap(asyncio.get_running_loop().create_future, repeat((), missing))


def set_results(futures: Iterable[asyncio.Future[_T]], results: Iterable[_T]) -> None:
    """Give each future its result. One that is done already, as its caller is gone, stays as it is.

    This takes half the time of a loop that looks at each future first. Raises ValueError when there
    are more futures than results, or fewer.
    """
    set_result: Any = asyncio.Future.set_result
    pairs = zip(futures, results, strict=True)
    while True:
        try:
            deque(starmap(set_result, pairs), maxlen=0)
        except asyncio.InvalidStateError:
            continue  # with the pair after the one that was done
        return


def set_result(future: asyncio.Future[_T], result: _T) -> None:
    if not future.done():
        future.set_result(result)


def set_error(future: asyncio.Future[_T], error: BaseException) -> None:
    if not future.done():
        future.set_exception(error)
