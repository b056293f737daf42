"""Connects the clients of an application, which run in real time, to a cluster in virtual time.

The application's client is an ordinary one, on its own event loop. Only its connections differ:
each is a `_Link`, whose far end is a connection of the host `app` in the virtual network. From the
first link on, a thread runs the virtual loop at the pace of real time, whenever the test is not
running it.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import copy_context
from functools import partial
from typing import Any, Final

from replog.net.dial import ConnectFailed
from replog.testing.shell.cluster import VirtualCluster
from replog.testing.shell.running import Steps

APPLICATION_HOST: Final = "app"
_IDLE_SECONDS_MAX: Final = 0.05


class Bridge:
    def __init__(self, steps: Steps, cluster: VirtualCluster) -> None:
        self._steps = steps
        self._cluster = cluster
        self._host = cluster.machine(APPLICATION_HOST)
        self._turn = threading.RLock()
        """Held by the thread that runs the virtual loop."""
        self._pending: deque[Callable[[], object]] = deque()
        """What other threads want done on the virtual loop."""
        self._has_pending = threading.Event()
        self._starting = threading.Lock()
        self._thread: threading.Thread | None = None
        self._links: set[_Link] = set()
        self._is_closed = False
        self._failure: BaseException | None = None

    @contextmanager
    def taking_turn(self) -> Iterator[None]:
        """Let the current thread run the virtual loop. The application waits meanwhile."""
        with self._turn:
            self._cluster._move_to_this_thread()
            yield

    async def connect(self, address: str) -> asyncio.Transport:
        """Open a connection from the running event loop. Raises `ConnectFailed`."""
        link = _Link(self._on_virtual_loop, self._links.discard)
        with self._starting:
            if self._is_closed:
                raise ConnectFailed(f"{address}: the test cluster has stopped")
            if self._thread is None:
                self._thread = threading.Thread(target=self._keep_pace, name="replog-test-cluster", daemon=True)
                self._thread.start()
            self._links.add(link)
            self._on_virtual_loop(partial(link.open_far_end, address))
        try:
            await link.opened
        except BaseException:
            link.abort()
            raise
        return link

    def close(self) -> None:
        """End the thread and all links. Raises what has ended the thread before."""
        with self._starting:
            self._is_closed = True
        self._has_pending.set()
        if self._thread is not None:
            self._thread.join()
            self._end_links()
        if self._failure is not None:
            raise self._failure

    def _end_links(self) -> None:
        self._pending.extend([link.abort_far_end for link in list(self._links)])
        with self.taking_turn():
            self._run(0.0)

    def _on_virtual_loop(self, work: Callable[[], object]) -> None:
        self._pending.append(work)
        self._has_pending.set()

    def _keep_pace(self) -> None:
        try:
            with self._steps.virtual_date():
                last = time.monotonic()
                while not self._is_closed:
                    self._has_pending.clear()
                    with self.taking_turn():
                        now = time.monotonic()
                        self._run(min(now - last, _IDLE_SECONDS_MAX))  # a slow machine has a slow cluster
                        last, idle_seconds = now, self._steps.loop._seconds_to_next_timer()
                    self._has_pending.wait(min(idle_seconds, _IDLE_SECONDS_MAX))
        except BaseException as error:  # noqa: BLE001 - `close` raises it in the test's thread
            self._failure = error

    def _run(self, seconds: float) -> None:
        """Unlike `Steps.run`, this leaves the process's randomness and garbage collection alone."""
        loop = self._steps.loop
        with self._host:
            for _ in range(len(self._pending)):
                loop.call_soon(self._pending.popleft())
        loop.time_max = float("inf")
        loop.run_until_complete(asyncio.sleep(seconds))


class _Link(asyncio.Transport):
    """The application's end of a connection. It has an unlimited buffer."""

    def __init__(
        self, on_virtual_loop: Callable[[Callable[[], object]], None], forget: Callable[[_Link], None]
    ) -> None:
        super().__init__()
        self._loop = asyncio.get_running_loop()
        self.opened: asyncio.Future[None] = self._loop.create_future()
        self._on_virtual_loop = on_virtual_loop
        self._protocol: Any = asyncio.Protocol()
        self._far_end = _FarEnd(self, partial(forget, self))
        self.open_far_end, self.abort_far_end = self._far_end.open, self._far_end.abort
        self._is_closing = False
        self._context = copy_context()

    # -- on the application's loop ----------------------------------------------------------------

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = protocol

    def get_protocol(self) -> Any:
        return self._protocol

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if not self._is_closing:
            self._on_virtual_loop(partial(self._far_end.write, bytes(data)))

    def get_write_buffer_size(self) -> int:
        return 0

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Writing never pauses."""

    def pause_reading(self) -> None:
        """What has arrived is in memory already."""

    def resume_reading(self) -> None:
        """See `pause_reading`."""

    def is_closing(self) -> bool:
        return self._is_closing

    def close(self) -> None:
        self._on_virtual_loop(self._far_end.close)
        self.lose(None)

    abort = close

    def receive(self, data: bytes) -> None:
        if not self._is_closing:
            self._protocol.data_received(data)

    def open(self) -> None:
        if not self.opened.done():
            self.opened.set_result(None)

    def lose(self, error: Exception | None) -> None:
        if not self.opened.done():
            self.opened.set_exception(error or ConnectFailed("the test cluster has stopped"))
        if not self._is_closing:
            self._is_closing = True
            with suppress(RuntimeError):  # the application's loop is closed
                self._loop.call_soon(self._protocol.connection_lost, error)

    # -- on the virtual loop ----------------------------------------------------------------------

    def tell(self, function: Callable[..., object], *arguments: Any) -> bool:
        """Run `function` on the application's loop. Returns False if that loop is closed."""
        try:
            self._loop.call_soon_threadsafe(function, *arguments, context=self._context)
        except RuntimeError:
            return False
        return True


class _FarEnd(asyncio.Protocol):
    """The end of a `_Link` in the virtual network."""

    def __init__(self, link: _Link, on_end: Callable[[], None]) -> None:
        self._link = link
        self._on_end = on_end
        self._connecting: asyncio.Task[None] | None = None
        self._transport: asyncio.Transport | None = None

    def open(self, address: str) -> None:
        self._connecting = asyncio.create_task(self._connect(address))

    async def _connect(self, address: str) -> None:
        host, _, port = address.rpartition(":")
        try:
            self._transport, _ = await asyncio.get_running_loop().create_connection(lambda: self, host, int(port))
        except OSError as error:
            self.connection_lost(ConnectFailed(f"{address}: {error}"))
        else:
            self._link.tell(self._link.open)

    def write(self, data: bytes) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(data)

    def close(self) -> None:
        if self._transport is not None:
            self._transport.close()
        else:
            self.abort()

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()
        elif self._connecting is not None:
            self._connecting.cancel()
            self.connection_lost(None)

    def data_received(self, data: bytes) -> None:
        if not self._link.tell(self._link.receive, data):
            self.abort()

    def connection_lost(self, error: Exception | None) -> None:
        self._on_end()
        self._link.tell(self._link.lose, error)
