"""The dialect that `create_async_engine` uses for `sqlite+replog://` URLs.

SQLAlchemy runs a driver's synchronous code in a greenlet, which may suspend on an awaitable. So
this is the ordinary driver, with a channel that awaits each request instead of blocking on it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from typing import Any, Self

from sqlalchemy import pool
from sqlalchemy.dialects.sqlite.base import SQLiteExecutionContext
from sqlalchemy.util import await_only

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

    def connect(self, *arguments: Any, **options: Any) -> Any:
        options.pop("check_same_thread", None)
        level = options.pop("isolation_level", "DEFERRED")
        connection = _AwaitingConnection(open_channel(*arguments, channel=_AwaitingChannel, **options))
        connection.isolation_level = level
        connection._open().greet()
        return connection
