"""An asyncio event loop with virtual time, on which a seed determines the whole run.

Production code runs on it unchanged. Sleeping takes no real time, and a callback takes almost no
virtual time. Connections use `VirtualNetwork`. Executor jobs run on the loop's own thread, after a
random delay.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable, Coroutine, Generator
from concurrent.futures import Executor
from contextvars import Context
from random import Random
from typing import Any, Final, NoReturn, TypeVar

from replog.testing.shell.hosts import HOST, Host
from replog.testing.shell.network import VirtualNetwork
from replog.testing.shell.scheduler import Scheduler
from replog.testing.shell.tasks import VirtualFuture, VirtualTask, is_step
from replog.testing.shell.transport import Factory, VirtualServer, VirtualTransport, no_sockets

_T = TypeVar("_T")
DELAY_SECONDS_MAX: Final = 0.0005
"""The longest delay before a job starts, and again before its result is delivered."""


class VirtualExecutors:
    """Replaces all executors of a loop, and runs their jobs on the loop's own thread.

    A job runs atomically, at a random time. So races between jobs and the loop are found, but not
    those inside a job.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, random: Random) -> None:
        self.delay_seconds_max = DELAY_SECONDS_MAX
        self._loop, self._random = loop, random
        self._last_start: dict[Executor | None, float] = {}
        """Functions of one executor start in the order in which they were given to it."""

    def submit(
        self, executor: Executor | None, function: Callable[..., _T], arguments: tuple[Any, ...]
    ) -> asyncio.Future[_T]:
        """The future of the result.

        Raises `RuntimeError` if the executor was shut down.
        """
        if getattr(executor, "_shutdown", False):
            raise RuntimeError("cannot schedule new futures after shutdown")
        future: asyncio.Future[_T] = self._loop.create_future()
        host = HOST.get()
        if host is not None and host.job_seconds is not None:
            start = self._loop.time() + host.job_seconds(executor)
        else:
            earliest = max(self._loop.time(), self._last_start.get(executor, 0.0))
            start = self._last_start[executor] = earliest + self._delay()
        self._loop.call_at(start, self._run, future, function, arguments)
        return future

    def _delay(self) -> float:
        return self._random.random() * self.delay_seconds_max

    def _run(self, future: asyncio.Future[Any], function: Callable[..., Any], arguments: tuple[Any, ...]) -> None:
        if future.cancelled():
            return
        result, error = None, None
        try:
            result = self._as_thread(HOST.get(), function, arguments)
        except KeyboardInterrupt:
            raise
        except BaseException as raised:  # noqa: BLE001 - the future passes it to the caller
            error = raised
        self._loop.call_later(self._delay(), _settle, future, result, error)

    def _as_thread(self, host: Host | None, function: Callable[..., Any], arguments: tuple[Any, ...]) -> Any:
        """In a thread there is no running loop, and no context of the caller."""
        context = Context()
        context.run(HOST.set, host)
        loop = self._loop
        methods = vars(loop)
        methods["call_soon"] = methods["call_at"] = _refuse
        asyncio._set_running_loop(None)
        try:
            return context.run(function, *arguments)
        finally:
            asyncio._set_running_loop(loop)
            del methods["call_soon"], methods["call_at"]


def _refuse(*_: Any, **__: Any) -> NoReturn:
    """Found by every caller before the loop's own method, while a function runs."""
    raise RuntimeError("a thread may call only call_soon_threadsafe of the event loop")


def _settle(future: asyncio.Future[Any], result: Any, error: BaseException | None) -> None:
    if future.cancelled():
        return
    if isinstance(error, StopIteration):
        error = RuntimeError(f"a function in a thread raised {error!r}")
    if error is not None:
        future.set_exception(error)
    else:
        future.set_result(result)


_Work = Coroutine[Any, Any, _T] | Generator[Any, None, _T]
_Handler = Callable[[asyncio.AbstractEventLoop, dict[str, Any]], object]


class VirtualLoop(Scheduler):
    """A deterministic event loop with virtual time and a virtual network."""

    def __init__(self, seed: int | str = 0) -> None:
        super().__init__()
        self.seed = seed
        self.unhandled: list[dict[str, Any]] = []
        """The contexts that reached the default exception handler, oldest first."""
        self.network = VirtualNetwork(self, Random(f"network {seed}"))
        self._executors = VirtualExecutors(self, Random(f"executors {seed}"))
        self._handler: _Handler | None = None
        self._task_factory: Any = None
        self._debug = False
        self._numbers = 0
        """Tasks and futures made so far."""
        self._crashed_tasks: list[asyncio.Task[Any]] = []
        """Tasks of hosts that crashed. Kept, because a task that is forgotten cleans up."""

    def run_until_complete(self, future: _Work[_T] | Awaitable[_T]) -> _T:
        self._check_closed()
        work: asyncio.Future[_T] = asyncio.ensure_future(future, loop=self)  # type: ignore[arg-type]
        work.add_done_callback(self._done)
        try:
            self.run_forever()
        finally:
            work.remove_done_callback(self._done)
        if not work.done():
            raise RuntimeError("Event loop stopped before Future completed.")
        return work.result()

    def _done(self, _: asyncio.Future[Any]) -> None:
        self._stopping = True

    async def shutdown_asyncgens(self) -> None:
        generators = list(self._generators)
        self._generators.clear()
        for result in await asyncio.gather(*(each.aclose() for each in generators), return_exceptions=True):
            if isinstance(result, Exception):
                self.call_exception_handler({"message": "an asynchronous generator failed", "exception": result})

    async def shutdown_default_executor(self, timeout: float | None = None) -> None:
        """There is none: nothing runs in threads."""

    # -- tasks and futures ------------------------------------------------------------------------

    def create_future(self) -> asyncio.Future[Any]:
        self._numbers += 1
        return VirtualFuture(self, self._numbers)

    def create_task(  # type: ignore[override]
        self, coro: _Work[_T], *, name: str | None = None, context: Context | None = None, **options: Any
    ) -> asyncio.Task[_T]:
        self._check_closed()
        self._numbers += 1
        if self._task_factory is None:
            return VirtualTask(coro, self, self._numbers, name=name, context=context, **options)
        task: asyncio.Task[_T] = self._task_factory(self, coro, context=context, **options)
        task.set_name(name or f"task {self._numbers}")
        return task

    def set_task_factory(self, factory: Any) -> None:
        self._task_factory = factory

    def get_task_factory(self) -> Any:
        return self._task_factory

    def run_in_executor(  # type: ignore[override]
        self, executor: Executor | None, func: Callable[..., _T], *args: Any
    ) -> asyncio.Future[_T]:
        """Run `func` on this thread after a random delay, and deliver its result after another."""
        self._check_closed()
        return self._executors.submit(executor, func, args)

    def set_default_executor(self, executor: Any) -> None:
        """Nothing to set: every executor is the loop itself."""

    # -- errors -----------------------------------------------------------------------------------

    def get_debug(self) -> bool:
        return self._debug

    def set_debug(self, enabled: bool) -> None:
        self._debug = enabled

    def set_exception_handler(self, handler: _Handler | None) -> None:
        self._handler = handler

    def get_exception_handler(self) -> _Handler | None:
        return self._handler

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if self._handler is None:
            self.default_exception_handler(context)
        else:
            self._handler(self, context)

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        """Keep `context` in `unhandled`."""
        self.unhandled.append(context)

    # -- connections ------------------------------------------------------------------------------

    async def create_connection(  # type: ignore[override]
        self, protocol_factory: Factory, host: str | None = None, port: int | None = None, **options: Any
    ) -> tuple[VirtualTransport, asyncio.BaseProtocol]:
        no_sockets(**options)
        if host is None or port is None:
            raise ValueError("host and port must be given")
        return await self.network.connect(protocol_factory, host, int(port))

    async def create_server(  # type: ignore[override]
        self,
        protocol_factory: Factory,
        host: str | None = None,
        port: int | None = None,
        *,
        start_serving: bool = True,
        **options: Any,
    ) -> VirtualServer:
        no_sockets(**options)
        server = self.network.listen(protocol_factory, host, int(port or 0))
        if start_serving:
            await server.start_serving()
        return server

    async def getaddrinfo(  # type: ignore[override]
        self, host: str | None, port: int | str | None, **_: Any
    ) -> list[tuple[int, int, int, str, tuple[str, int]]]:
        found = self.network.addresses(host or "localhost")
        return [(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", (each, int(port or 0))) for each in found]

    # -- processes --------------------------------------------------------------------------------

    def crash(self, name: str, *, power: bool = False) -> None:
        """Kill the process on host `name`.

        The host closes its connections, unless it loses `power` too. `network.host(name)` then
        returns the next process on that host.
        """
        host = self.network.host(name)
        self._crashed_tasks += [task for task in asyncio.all_tasks(self) if getattr(task, "host", None) is host]
        self._suspended.setdefault(host, [])
        self.network.crash(host, power=power)

    def pause(self, name: str) -> None:
        """Freeze the process on host `name` until `resume`. The host still receives data."""
        host = self.network.host(name)
        host.paused = True
        self._suspended.setdefault(host, [])

    def resume(self, name: str) -> None:
        """Resume a paused process. Callbacks that became due meanwhile run now."""
        host = self.network.host(name)
        host.paused = False
        self._release(host)

    # -- the end of a run -------------------------------------------------------------------------

    def tasks_left(self) -> list[asyncio.Task[Any]]:
        """Tasks that have not ended, oldest first, without those of hosts that crashed."""
        left = asyncio.all_tasks(self) - set(self._crashed_tasks)
        return sorted(left, key=hash)

    def cancel_all(self) -> list[asyncio.Task[Any]]:
        """Cancel every task, and return them.

        Tasks of crashed hosts clean up only now, when that has no visible effect.
        """
        for host, waiting in self._suspended.items():
            # Of a crashed host only the steps of tasks: without them these could not be cancelled.
            self._ready.extend(handle for handle in waiting if not host.crashed or is_step(handle))
        self._suspended.clear()
        self._crashed_tasks.clear()
        tasks = self.tasks_left()
        for task in tasks:
            task.cancel()
        return tasks
