"""The driver that `create_async_engine` uses for `sqlite+replog://` URLs.

SQLAlchemy runs a driver's synchronous code in a greenlet, which may suspend on an awaitable. So
this is the ordinary driver, with a channel that awaits each request instead of blocking on it.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Generator
from concurrent.futures import Future
from functools import partial
from inspect import ismethod
from typing import Any, Final, Self

from sqlalchemy.util import await_only, greenlet_spawn
from sqlalchemy.util.concurrency import in_greenlet

from replog.blocking.wrappers import loop_thread_of
from replog.sqlite.dbapi.channel import SQLChannel
from replog.sqlite.dbapi.connection import Connection, Cursor, open_channel
from replog.sqlite.screening import Parameters

_OF_CONNECTION: Final = ("isolation_level", "detect_types", "autocommit", "emulate", "statement_timeout")
"""The arguments of `connect` that the channel does not take."""


class _TaskMutex:
    """A reentrant lock for asyncio tasks, which admits them in the order of their calls."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self._owner: object = None
        self._depth = 0
        self.users = 0
        """The number of tasks that hold the lock or wait for it."""

    def __enter__(self) -> None:
        if not in_greenlet():  # such a call needs no request, so no other task runs during it
            return
        if self._owner is not (task := asyncio.current_task()):
            if not self.users:  # a pooled connection may have moved to another event loop
                self._lock = asyncio.Lock()
            self.users += 1
            try:
                await_only(self._lock.acquire())
            except BaseException:
                self.users -= 1
                raise
            self._owner = task
        self._depth += 1

    def __exit__(self, *_: object) -> None:
        if in_greenlet():
            self._depth -= 1
            if not self._depth:
                self._owner, self.users = None, self.users - 1
                self._lock.release()


class _AwaitingChannel(SQLChannel):
    _new_mutex = _TaskMutex
    mutex: _TaskMutex

    def _send(self, method: str, arguments: tuple[object, ...], timeout: float) -> bytes:
        request = self._coroutine(method, arguments, timeout)
        reply: bytes = await_only(loop_thread_of(self.client).arun(request, timeout, reads=method == "query"))
        return reply

    def _wait(self, future: Future[Any], timeout: float) -> None:
        awaited = asyncio.wrap_future(future)
        awaited.add_done_callback(lambda done: done.cancelled() or done.exception())  # or asyncio logs it
        await_only(asyncio.wait([awaited], timeout=timeout))


class StreamingCursor(Cursor):
    """For `AsyncConnection.stream`, whose fetches may await further pages."""

    async def _async_soft_close(self) -> None:
        """SQLAlchemy calls this before it returns a result. The cursor holds nothing to release."""


class _BufferedCursor(StreamingCursor):
    """An ordinary result is read outside of the greenlet, so it must be complete."""

    def execute(self, sql: str, parameters: Parameters = (), /) -> Self:
        with self.connection._open().mutex:
            super().execute(sql, parameters)
            self._rows = iter([*self._open()])
        return self


class _AwaitingConnection(Connection):
    def cursor(self) -> Cursor:
        self._open()
        return _BufferedCursor(self)

    def run_async(self, function: Callable[[Any], Awaitable[Any]]) -> Any:
        """Await a function of the `driver_connection`, as event handlers do with `aiosqlite`."""

        async def outside_of_greenlet() -> Any:
            return await function(AsyncProxy(self))

        return await_only(outside_of_greenlet())


class AsyncProxy:
    """A connection or cursor as in `aiosqlite`, whose methods are awaited.

    Synchronous code, such as that in `run_sync`, calls them directly.
    """

    _target: Any

    def __init__(self, target: Connection | Cursor) -> None:
        object.__setattr__(self, "_target", target)

    @property  # type: ignore[misc]
    def __class__(self) -> type[Any]:
        """For `isinstance`."""
        return type(self._target)

    def __getattr__(self, name: str) -> Any:
        value = getattr(self._target, name)
        return partial(self._call, name) if ismethod(value) else value

    def _call(self, name: str, /, *arguments: Any, **options: Any) -> Any:
        call = partial(getattr(self._target, name), *arguments, **options)
        return call() if in_greenlet() else _AsyncCall(greenlet_spawn(call))

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._target, name, value)

    def __enter__(self) -> Any:
        return self._target.__enter__()

    def __exit__(self, *exception: object) -> None:
        self._target.__exit__(*exception)

    async def __aiter__(self) -> AsyncIterator[Any]:
        for row in self._target:  # the cursor is buffered
            yield row


class _AsyncCall:
    """The result of a method of `AsyncProxy`. A cursor also works with `async with`."""

    def __init__(self, call: Awaitable[Any]) -> None:
        """`call` is a coroutine, so Python warns if the application forgets to await it."""
        self._call = call

    def __await__(self) -> Generator[Any, None, Any]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Any:
        self._result = await self._call
        return AsyncProxy(self._result) if isinstance(self._result, Cursor) else self._result

    async def __aexit__(self, *_: object) -> None:
        self._result.close()


def connect(*arguments: Any, **options: Any) -> Connection:
    """Like `dbapi.connect`, for a connection that is used inside SQLAlchemy's greenlets."""
    own = {name: options.pop(name) for name in _OF_CONNECTION if name in options}
    connection = _AwaitingConnection(open_channel(*arguments, channel=_AwaitingChannel, **options))
    connection._start(**own)
    return connection
