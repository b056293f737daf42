"""`Election`: leader election among an application's processes."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from typing import ParamSpec, TypeVar

from replog.objects.recipes.lock import Lock
from replog.service.leases.keeper import Lease

_P = ParamSpec("_P")
_R = TypeVar("_R")


class Election:
    """A leader election that reports when this participant gains and loses leadership.

    ::

        async for leading in node.election("scheduler"):
            while leading:
                await run_what_is_due()

    Each item is a `Lease`, which is true while this participant leads. When leadership is lost, the
    same lease is yielded again, now false. So you can either work inside the loop, as above, or
    control a background service with `if leading: start() else: stop()`.

    Leaving the loop resigns leadership.
    """

    def __init__(self, make_lock: Callable[[], Lock]) -> None:
        """`make_lock` is a factory because each candidacy needs its own lock."""
        make_lock()  # validate the arguments now rather than at the first use
        self._make_lock = make_lock

    async def run(self, function: Callable[_P, Awaitable[_R]], /, *args: _P.args, **kwargs: _P.kwargs) -> _R:
        """Wait for leadership, call `function`, and resign when it returns.

        If leadership is lost first, `function` is cancelled and `LeaseLost` is raised.
        """
        async with self._make_lock():
            return await function(*args, **kwargs)

    async def contenders(self) -> list[str]:
        """Return the identifiers of all participants, the leader first."""
        return await self._make_lock().contenders()

    async def __aiter__(self) -> AsyncIterator[Lease]:
        while True:
            lock = self._make_lock()
            lease = await lock.acquire()
            try:
                yield lease
                await lease.lost.wait()
                yield lease  # before the release, which is slow if the cluster is unreachable
            finally:
                await lock.release()
