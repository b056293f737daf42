"""The dialect that `create_async_engine` uses for `sqlite+replog://` URLs.

SQLAlchemy runs a driver's synchronous code in a greenlet, which may suspend on an awaitable. So
this is the ordinary driver, with a channel that awaits each request instead of blocking on it.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Generator
from concurrent.futures import Future
from functools import partial
from inspect import ismethod
from typing import Any, Self

from sqlalchemy import pool
from sqlalchemy.dialects.sqlite.base import SQLiteExecutionContext
from sqlalchemy.util import await_only, greenlet_spawn
from sqlalchemy.util.concurrency import in_greenlet

from replog.sqlite.database import Parameters
from replog.sqlite.dbapi.channel import SQLChannel
from replog.sqlite.dbapi.connection import Connection, Cursor, open_channel
from replog.sqlite.dialect import ReplogDialect


class _AwaitingChannel(SQLChannel):
    def _send(self, method: str, arguments: tuple[object, ...], timeout: float) -> bytes:
        request: Callable[[], Any] = partial(getattr(self._client._inner, method), *arguments, timeout=timeout)
        reply: bytes = await_only(self._client._loop_thread.arun(request, timeout, reads=method == "query"))
        return reply

    def _wait(self, future: Future[Any], timeout: float) -> None:
        awaited = asyncio.wrap_future(future)
        awaited.add_done_callback(lambda done: done.cancelled() or done.exception())  # or asyncio logs it
        await_only(asyncio.wait([awaited], timeout=timeout))


class _StreamingCursor(Cursor):
    """For `AsyncConnection.stream`, whose fetches may await further pages."""

    async def _async_soft_close(self) -> None:
        """SQLAlchemy calls this before it returns a result. The cursor holds nothing to release."""


class _BufferedCursor(_StreamingCursor):
    """An ordinary result is read outside of the greenlet, so it must be complete."""

    def execute(self, sql: str, parameters: Parameters = (), /) -> Self:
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
            return await function(_AsyncProxy(self))

        return await_only(outside_of_greenlet())


class _AsyncProxy:
    """A connection or cursor as in `aiosqlite`, whose methods are awaited.

    Synchronous code, such as that in `run_sync`, calls them directly.
    """

    _target: Any

    def __init__(self, target: Connection | Cursor) -> None:
        object.__setattr__(self, "_target", target)

    def __getattr__(self, name: str) -> Any:
        value = getattr(self._target, name)
        return partial(_AsyncCall, value) if ismethod(value) and not in_greenlet() else value

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._target, name, value)

    async def __aiter__(self) -> AsyncIterator[Any]:
        for row in self._target:  # the cursor is buffered
            yield row


class _AsyncCall:
    """The result of a method of `_AsyncProxy`. A cursor also works with `async with`."""

    def __init__(self, method: Callable[..., Any], /, *arguments: Any, **options: Any) -> None:
        self._call = partial(method, *arguments, **options)

    def __await__(self) -> Generator[Any, None, Any]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Any:
        self._result = await greenlet_spawn(self._call)
        return _AsyncProxy(self._result) if isinstance(self._result, Cursor) else self._result

    async def __aexit__(self, *_: object) -> None:
        self._result.close()


class _ExecutionContext(SQLiteExecutionContext):
    def create_server_side_cursor(self) -> Any:
        connection: Any = self._dbapi_connection.dbapi_connection
        return _StreamingCursor(connection)


class AsyncReplogDialect(ReplogDialect):
    is_async = True
    supports_statement_cache = True
    supports_server_side_cursors = True
    execution_ctx_cls = _ExecutionContext

    @classmethod
    def get_pool_class(cls, _url: Any) -> type[pool.Pool]:
        return pool.AsyncAdaptedQueuePool

    def get_driver_connection(self, connection: Any) -> Any:
        return _AsyncProxy(connection)

    def _connect(self, *arguments: Any, **options: Any) -> Connection:
        level, detect_types = options.pop("isolation_level", "DEFERRED"), options.pop("detect_types", 0)
        connection = _AwaitingConnection(open_channel(*arguments, channel=_AwaitingChannel, **options))
        connection.isolation_level, connection._settings.detect_types = level, detect_types
        connection._open().greet()
        return connection
