"""Tells the failures of a service's hooks from the exceptions that are meant for the node.

Whatever a hook raises is its own failure, including `SystemExit`, and a `CancelledError` that leaks
from a task or future of the service.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, TypeVar

from replog.errors import DiskFull, NodeStopped, OutcomeUnknown, TryElsewhere, TryLater
from replog.replica.application.failures import Failures
from replog.system.interrupts import reraise_if_interrupt

_T = TypeVar("_T")
OUTAGES: Final = (TryLater, TryElsewhere, OutcomeUnknown, DiskFull, NodeStopped)
"""These errors come from the state of the cluster, so they do not count as a service's failures."""


def attempt(failures: Failures, hook: str, call: Callable[[], _T], fallback: _T) -> _T:
    """Return the result of a synchronous hook, or record its failure and return `fallback`."""
    try:
        return call()
    except BaseException as error:  # noqa: BLE001 - it must not reach the node
        reraise_if_interrupt(error)
        failures.add(hook, None, error)
        return fallback


def reraise_unless_failure(error: BaseException) -> None:
    """Re-raise Ctrl-C, a cancellation of the current task, and the closing of the caller.

    Call this first in the handler around an asynchronous hook.
    """
    reraise_if_interrupt(error)
    # `close` raises its exception in each coroutine separately, so that one has no inner frame.
    if isinstance(error, GeneratorExit) and error.__traceback__ is not None and error.__traceback__.tb_next is None:
        raise error
    if isinstance(error, asyncio.CancelledError) and is_cancelling():
        raise error


def is_cancelling() -> bool:
    return (task := asyncio.current_task()) is not None and task.cancelling() > 0
