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
from typing import Any, TypeVar

from replog.testing.shell.executors import VirtualExecutors
from replog.testing.shell.network import VirtualNetwork
from replog.testing.shell.scheduler import Scheduler
from replog.testing.shell.server import Factory, VirtualServer, no_sockets
from replog.testing.shell.tasks import VirtualFuture, VirtualTask, is_step
from replog.testing.shell.transport import VirtualTransport

_T = TypeVar("_T")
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
        self._ghosts: list[asyncio.Task[Any]] = []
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
        self._ghosts += [task for task in asyncio.all_tasks(self) if getattr(task, "host", None) is host]
        self._hosts_out.setdefault(host, [])
        self.network.crash(host, power=power)

    def pause(self, name: str) -> None:
        """Freeze the process on host `name` until `resume`. The host still receives data."""
        host = self.network.host(name)
        host.paused = True
        self._hosts_out.setdefault(host, [])

    def resume(self, name: str) -> None:
        """Resume a paused process. Callbacks that became due meanwhile run now."""
        host = self.network.host(name)
        host.paused = False
        self._let_in(host)

    # -- the end of a run -------------------------------------------------------------------------

    def tasks_left(self) -> list[asyncio.Task[Any]]:
        """Tasks that have not ended, oldest first, without those of hosts that crashed."""
        left = asyncio.all_tasks(self) - set(self._ghosts)
        return sorted(left, key=hash)

    def cancel_all(self) -> list[asyncio.Task[Any]]:
        """Cancel every task, and return them.

        Tasks of crashed hosts clean up only now, when that has no visible effect.
        """
        for host, waiting in self._hosts_out.items():
            # Of a crashed host only the steps of tasks: without them these could not be cancelled.
            self._ready.extend(handle for handle in waiting if not host.crashed or is_step(handle))
        self._hosts_out.clear()
        self._ghosts.clear()
        tasks = self.tasks_left()
        for task in tasks:
            task.cancel()
        return tasks
