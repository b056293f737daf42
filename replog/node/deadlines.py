"""Deadlines of callers."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import TypeVar

from replog.errors import DeadlineExceeded, OutcomeUnknown, ReplogError
from replog.validation.arguments import WrongArgument, check_seconds

_T = TypeVar("_T")


async def within(timeout: float, work: Awaitable[_T], *, reads: bool = False) -> _T:
    """The result of `work`, if it comes within `timeout` seconds.

    Otherwise it raises `OutcomeUnknown`, or `DeadlineExceeded` for what changes nothing (`reads`).
    """
    try:
        check_seconds("timeout", timeout)
    except WrongArgument:
        if asyncio.iscoroutine(work):
            work.close()  # it never ran, and Python would complain of that
        raise
    limit = asyncio.timeout(timeout)
    try:
        async with limit:
            return await work
    except TimeoutError:
        if not limit.expired():
            raise  # the work's own, as of a query that raises it
        raise too_late(timeout, reads=reads) from None


def too_late(timeout: float, *, reads: bool) -> ReplogError:
    """The error of a caller whose `timeout` is over."""
    if reads:
        return DeadlineExceeded(f"no answer within {timeout:.3f} s")
    return OutcomeUnknown(f"no answer within {timeout:.3f} s; the command may still be committed")
