"""Timeouts of embedded calls."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import TypeVar

from replog.errors import DeadlineExceeded, OutcomeUnknown, ReplogError
from replog.validation.arguments import WrongArgument, check_seconds

_T = TypeVar("_T")


async def within(timeout: float | None, work: Awaitable[_T], *, reads: bool = False) -> _T:
    """Await `work` for at most `timeout` seconds; None sets no limit.

    On timeout, raises `OutcomeUnknown`, or `DeadlineExceeded` if the work only `reads`.
    """
    if timeout is None:
        return await work
    try:
        check_seconds("timeout", timeout)
    except WrongArgument:
        if asyncio.iscoroutine(work):
            work.close()  # avoids the "never awaited" warning
        raise
    limit = asyncio.timeout(timeout)
    try:
        async with limit:
            return await work
    except TimeoutError:
        if not limit.expired():
            raise  # raised by the work itself, such as by a query
        raise too_late(timeout, reads=reads) from None


def too_late(timeout: float, *, reads: bool) -> ReplogError:
    if reads:
        return DeadlineExceeded(f"no answer within {timeout:.3f} s")
    return OutcomeUnknown(f"no answer within {timeout:.3f} s; the command may still be committed")
