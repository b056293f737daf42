"""The driver that `create_async_engine` uses for `sqlite+replog://` URLs.

SQLAlchemy runs a driver's synchronous code in a greenlet, which may suspend on an awaitable. So
this is the ordinary driver, with a channel that awaits each request instead of blocking on it.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Generator, Sequence
from concurrent.futures import Future
from functools import partial
from inspect import ismethod
from typing import Any, Final, Self
from weakref import WeakSet

from sqlalchemy.util import await_only, greenlet_spawn
from sqlalchemy.util.concurrency import in_greenlet

from replog.sqlite.dbapi.channel import SQLChannel
from replog.sqlite.dbapi.connection import Connection, Cursor, open_channel
from replog.sqlite.dbapi.parsing import classify
from replog.sqlite.screening import Parameters
from replog.sqlite.statements import split

_LOCAL: Final = ("pragma", "nothing")
"""The kinds of statement that only the driver sees."""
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
        reply: bytes = await_only(self._client._loop_thread.arun(request, timeout, reads=method == "query"))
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

    # A call of `AsyncProxy` that needs no request returns the cursor itself.

    def __await__(self) -> Generator[Any, None, Any]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Any:
        return AsyncProxy(self)

    async def __aexit__(self, *_: object) -> None:
        self.close()


class _AwaitingConnection(Connection):
    def __init__(self, channel: SQLChannel, /) -> None:
        super().__init__(channel)
        self._pending_calls = WeakSet["_AsyncCall"]()

    def cursor(self) -> Cursor:
        self._open()
        return _BufferedCursor(self)

    def run_async(self, function: Callable[[Any], Awaitable[Any]]) -> Any:
        """Await a function of the `driver_connection`, as event handlers do with `aiosqlite`."""

        async def outside_of_greenlet() -> Any:
            return await function(AsyncProxy(self))

        return await_only(outside_of_greenlet())

    def _may_wait(self, method: str, arguments: Sequence[Any]) -> bool:
        """Whether a call may wait for the cluster, or must follow one that is not done."""
        is_busy = isinstance(self._channel, _AwaitingChannel) and self._channel.mutex.users
        if is_busy and method in ("execute", "executescript", "commit", "rollback", "close"):
            return True
        if self._pending_calls or method in ("executemany", "run_async"):
            return True
        if method in ("commit", "rollback", "close"):
            return self._has_state_on_node
        if method not in ("execute", "executescript"):
            return False
        if not (arguments and isinstance(sql := arguments[0], str)):
            return True
        if method == "execute":
            return self._may_statement_wait(sql)
        return self._has_state_on_node or any(classify(each)[0] not in _LOCAL for each in split(sql))

    def _may_statement_wait(self, sql: str) -> bool:
        match classify(sql):
            case (kind, _) if kind in _LOCAL:
                return False
            case ("begin", "") | ("commit" | "rollback", _):
                return self._has_state_on_node
            case ("savepoint" | "release" | "rollback_to", _):
                return self._has_state_on_node or self._level in ("IMMEDIATE", "EXCLUSIVE")
        return True

    @property
    def _has_state_on_node(self) -> bool:
        """Whether the end of the transaction needs a request that is awaited."""
        has_spools = self._channel is not None and self._channel._abandoned
        return bool(has_spools or self._definitions or (self._transaction and self._transaction._locks))


class AsyncProxy:
    """A connection or cursor as in `aiosqlite`, whose methods are awaited.

    Synchronous code, such as that in `run_sync`, calls them directly. Programs for 0.12.0 do so
    anywhere if the call needs no request, as with `create_function`, `cursor` or a pragma. So the
    connection runs such a call at once, and awaiting its result is optional.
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
        target = self._target
        call = partial(getattr(target, name), *arguments, **options)
        if in_greenlet():
            return call()
        if isinstance(target, Cursor) or target._may_wait(name, arguments):
            connection: Any = target.connection if isinstance(target, Cursor) else target
            return _AsyncCall(partial(greenlet_spawn, call), connection._pending_calls)
        result = call()
        return result if isinstance(result, Cursor) else _AsyncCall(partial(_ready, result))

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._target, name, value)

    def __enter__(self) -> Any:
        return self._target.__enter__()

    def __exit__(self, *exception: object) -> None:
        self._target.__exit__(*exception)

    async def __aiter__(self) -> AsyncIterator[Any]:
        for row in self._target:  # the cursor is buffered
            yield row


async def _ready(result: object) -> object:
    return result


class _AsyncCall:
    """The result of a method of `AsyncProxy`. A cursor also works with `async with`."""

    def __init__(self, run: Callable[[], Awaitable[Any]], pending: WeakSet[_AsyncCall] | None = None) -> None:
        """The call stays in `pending` until it is done."""
        self._run, self._pending = run, WeakSet() if pending is None else pending
        self._pending.add(self)

    def __await__(self) -> Generator[Any, None, Any]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Any:
        try:
            self._result = await self._run()
        finally:
            self._pending.discard(self)
        return AsyncProxy(self._result) if isinstance(self._result, Cursor) else self._result

    async def __aexit__(self, *_: object) -> None:
        self._result.close()


def connect(*arguments: Any, **options: Any) -> Connection:
    """Like `dbapi.connect`, for a connection that is used inside SQLAlchemy's greenlets."""
    own = {name: options.pop(name) for name in _OF_CONNECTION if name in options}
    connection = _AwaitingConnection(open_channel(*arguments, channel=_AwaitingChannel, **options))
    connection._start(**own)
    return connection
