"""Resolves waiters with results or errors, skipping those that are already done."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any

from replog.errors import CommandFailed
from replog.replica.effects import Result, Waiter
from replog.statemachine import CommandError
from replog.types import Refusal


def resolve(waiters: Sequence[Waiter], results: Sequence[Result]) -> None:
    """Give each future its result. A command that raised becomes `CommandFailed`."""
    for future, result in zip(waiters, results, strict=True):
        if not future.done():
            if isinstance(result, CommandError):
                future.set_exception(error_of(result))
            else:
                future.set_result(result)


def answer(waiters: Sequence[Waiter], value: object) -> None:
    for future in waiters:
        if not future.done():
            future.set_result(value)


def error_of(result: CommandError) -> Exception:
    """The exception for the caller of a failed command."""
    return result.error if isinstance(result, Refusal) else CommandFailed(result.kind, result.message)


def fail(waiters: Sequence[Waiter], error: BaseException) -> None:
    for future in waiters:
        if not future.done():
            future.set_exception(error)


def pass_on(task: asyncio.Task[Any], future: asyncio.Future[Any]) -> None:
    """Give `future` the outcome of `task`. Cancelling either cancels the other."""

    def settle(_: object) -> None:
        if task.cancelled():
            future.cancel()
        elif (error := task.exception()) is not None:
            fail([future], error)
        else:
            answer([future], task.result())

    task.add_done_callback(settle)
    future.add_done_callback(lambda _: task.cancel())
