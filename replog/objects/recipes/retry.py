"""Retries and the order of calls, for the recipes. Retried calls must be safe to repeat."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final, ParamSpec, TypeVar
from weakref import WeakValueDictionary

from replog.errors import ClientClosed, OutcomeUnknown, ReplogError, TryLater, UpgradePending
from replog.objects.interface import ObjectCalls
from replog.service.leases.tasks import PAUSE_SECONDS, detached

_P = ParamSpec("_P")
_R = TypeVar("_R")
RESPONSE_SECONDS: Final = 0.5
"""Minimum wait for the cluster's first response, even if the caller's timeout is shorter."""


class InFlight(set[asyncio.Task[Any]]):
    """Calls that a later call must not overtake.

    Cancelling a call does not recall its command, and concurrent commands commit in any order. So
    these calls outlive their callers, and the later call waits for `settled`.
    """

    def start(self, work: Coroutine[Any, Any, _R]) -> asyncio.Task[_R]:
        return self.track(detached(work))

    def track(self, task: asyncio.Task[_R]) -> asyncio.Task[_R]:
        self.add(task)
        task.add_done_callback(self.discard)
        return task

    async def settled(self) -> None:
        """Wait until the calls started so far have ended."""
        if self:
            await asyncio.wait(self)


_SHARED: Final = WeakValueDictionary[object, InFlight]()


def shared_in_flight(access: ObjectCalls, kind: str, name: str) -> InFlight:
    """One set for all recipe objects of a kind and name, because a retry may use a new object.

    Each event loop has its own: a task cannot wait for those of another loop.
    """
    return _SHARED.setdefault((asyncio.get_running_loop(), id(access), kind, name), InFlight())


def is_transient(error: ReplogError) -> bool:
    """Whether `error` is transient, so that a retry may succeed without intervention."""
    return isinstance(error, TryLater | OutcomeUnknown) and not isinstance(error, UpgradePending | ClientClosed)


async def call_with_retries(
    access: ObjectCalls, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs
) -> _R:
    """Like `ObjectAccess.call`, but retry transient errors such as a loss of quorum."""
    return await with_retries(lambda: access.call(method, *args, **kwargs))


async def with_retries(attempt: Callable[[], Awaitable[_R]]) -> _R:
    while True:
        try:
            return await attempt()
        except ReplogError as error:
            if not is_transient(error):
                raise
        await asyncio.sleep(PAUSE_SECONDS)
