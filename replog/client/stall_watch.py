"""`StallWatch`: collects the nodes' clock reports for as long as a client or node holds leases.

It has one connection to each node, however many leases there are. A node's own watch runs in a
thread, because its loop is blocked by the very stalls that it must hear of.
"""

from __future__ import annotations

import asyncio
import inspect
import math
import threading
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from contextvars import Context, copy_context
from http import HTTPStatus
from typing import Final, Protocol, runtime_checkable

from google.protobuf.message import DecodeError

from replog.client.stall_proofs import RemoteClock, StallProofs
from replog.errors import ReplogError
from replog.net.certificates import Certificates
from replog.net.dial import ConnectFailed, dial
from replog.net.frames import FramedConnection
from replog.net.scheduling import cancel_and_wait
from replog.rpc import client_pb2 as pb
from replog.rpc.methods import CLOCK_PROTOCOL

TASK_NAME: Final = "replog-stalls"
_PROBE_SECONDS: Final = 3.0
_REDIAL_SECONDS: Final = 0.5
_REFUSED_SECONDS: Final = 30.0
"""The pause after a refusal, as by a proxy that does not pass the protocol."""
_SILENCE_SECONDS: Final = 20.0
_LINGER_SECONDS: Final = 60.0
"""The connections stay open for this long after the last lease, for the next one."""
_PREPARE_SECONDS_MAX: Final = 0.2
_PREPARE_POLL_SECONDS: Final = 0.002
_REPORT_BYTES_MAX: Final = 64 * 1024
_GetCertificates = Callable[[], Certificates | None]
"""Called on the watch's loop. Two threads must not share `Certificates`, which change."""


@runtime_checkable
class _SimulatesThreads(Protocol):
    def _thread_context(self, context: Context) -> Context: ...


class WatchedCluster(Protocol):
    """The watch calls these from any thread."""

    def history_id(self) -> str: ...

    def node_addresses(self) -> Collection[str]: ...


class StallWatch:
    """See `replog.service.leases.stalls.Stalls`. Create and close it on its owner's loop."""

    def __init__(
        self, cluster: WatchedCluster, certificates: _GetCertificates, context: Context | None, *, in_thread: bool
    ) -> None:
        loop = asyncio.get_running_loop()
        self._cluster, self._certificates = cluster, certificates
        self._context = copy_context() if context is None else context.copy()
        self._clock: Callable[[], float] = time.monotonic
        # gevent replaces `get_ident`, and its threads cannot have loops of their own.
        self._needs_thread = in_thread and inspect.isbuiltin(threading.get_ident)
        self._loop = loop
        if isinstance(loop, _SimulatesThreads):
            self._clock, self._needs_thread = loop.time, False
            self._context = loop._thread_context(self._context) if in_thread else self._context
        self._thread: threading.Thread | None = None
        self._task: asyncio.Task[None] | None = None
        self._links: dict[str, _Link] = {}
        self._lock = threading.Lock()
        """Guards the remaining fields."""
        self._is_running = self._is_closed = False
        self._wanted_until = self._prepared_at = -math.inf
        self._proofs, self._proofs_since = StallProofs(""), -math.inf

    def now(self) -> float:
        return self._clock()

    def watch(self, seconds: float) -> None:
        with self._lock:
            self._wanted_until = max(self._wanted_until, self.now() + seconds + _LINGER_SECONDS)
            if (history := self._cluster.history_id()) != self._proofs.history:
                # The stalls of a restored cluster say nothing about the leases of its predecessor.
                self._proofs_since = self.now() if self._proofs.history else -math.inf
                self._proofs = StallProofs(history)
            if self._is_running or self._is_closed:
                return
            self._is_running, self._prepared_at = True, self.now() + _PREPARE_SECONDS_MAX
            if self._needs_thread and self._thread is None:
                self._loop = asyncio.SelectorEventLoop()
                self._thread = threading.Thread(target=self._run_thread, name=TASK_NAME, daemon=True)
                self._thread.start()
            self._loop.call_soon_threadsafe(self._start, context=self._context)

    async def prepare(self, spent_seconds: float) -> None:
        self.watch(0)
        while self.now() + spent_seconds < self._prepared_at:  # noqa: ASYNC110 - the watch may be on another loop
            await asyncio.sleep(_PREPARE_POLL_SECONDS)

    def seconds_since(self, time: float) -> float:
        proofs = self._proofs
        return proofs.seconds_since(time) if time >= self._proofs_since else 0.0

    async def close(self) -> None:
        with self._lock:
            self._is_closed = True
        if self._thread is None:
            await cancel_and_wait(self._task)
        elif self._thread.is_alive():
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()

    # -- on the watch's loop ----------------------------------------------------------------------

    def _run_thread(self) -> None:
        try:
            self._loop.run_forever()
            self._loop.run_until_complete(cancel_and_wait(*asyncio.all_tasks(self._loop)))
        finally:
            self._loop.close()

    def _start(self) -> None:
        if not self._is_closed:
            self._task = self._loop.create_task(self._run(), name=TASK_NAME)

    def _is_wanted(self) -> bool:
        with self._lock:
            self._is_running = self.now() < self._wanted_until
            return self._is_running

    async def _run(self) -> None:
        links = self._links = {}
        try:
            while self._is_wanted():
                with suppress(RuntimeError):  # another thread has changed the members meanwhile
                    addresses = self._cluster.node_addresses()
                    for address in addresses:
                        if address not in links:
                            links[address] = _Link(self, address, self._certificates)
                    await cancel_and_wait(*[links.pop(each).task for each in [*links] if each not in addresses])
                await asyncio.sleep(_REDIAL_SECONDS)
        finally:
            await cancel_and_wait(*(link.task for link in links.values()))

    def on_attempt(self) -> None:
        if all(link.has_tried for link in self._links.values()):
            self._prepared_at = -math.inf

    def on_report(self, source: _Link, report: pb.ClockReport, clock: RemoteClock, *, is_answer: bool) -> None:
        self._proofs.add(report, clock)
        if report.HasField("stall") and not is_answer:  # the nodes that are not stalled must be asked
            for link in self._links.values():
                if link is not source:
                    link.probe()


class _Link:
    """Keeps a connection to one address, with at most one probe in flight."""

    def __init__(self, watch: StallWatch, address: str, certificates: _GetCertificates) -> None:
        self.has_tried = False
        """The node has answered, or an attempt to connect has failed."""
        self._watch, self._address, self._certificates = watch, address, certificates
        self._frames: FramedConnection | None = None
        self._clock = RemoteClock()
        self._probes = self._answered = 0
        self._probed_at = -math.inf
        self.task = asyncio.get_running_loop().create_task(self._run(), name=TASK_NAME)

    def probe(self) -> None:
        if self._frames is not None and self._answered == self._probes:
            self._probes, self._probed_at = self._probes + 1, self._watch.now()
            self._frames.write((pb.ClockProbe(number=self._probes).SerializeToString(),))

    async def _run(self) -> None:
        while True:
            is_refused = False
            try:
                await self._converse()
            except (ReplogError, OSError) as error:
                is_refused = isinstance(error, ConnectFailed) and 0 < error.status < HTTPStatus.INTERNAL_SERVER_ERROR
            self._note_attempt()
            await asyncio.sleep(_REFUSED_SECONDS if is_refused else _REDIAL_SECONDS)

    async def _converse(self) -> None:
        ended = asyncio.get_running_loop().create_future()
        frames = FramedConnection(
            payload_bytes_max=_REPORT_BYTES_MAX,
            silence_seconds_max=_SILENCE_SECONDS,
            deliver=self._deliver,
            ended=ended.set_result,
        )
        try:
            async with asyncio.timeout(_PROBE_SECONDS):
                await dial(self._address, CLOCK_PROTOCOL, frames, self._certificates())
            self._frames, self._clock = frames, RemoteClock()  # a new process has another clock
            self._probes = self._answered = 0
            while not ended.done():
                self.probe()
                await asyncio.wait([ended], timeout=_PROBE_SECONDS)
        finally:
            self._frames = None
            frames.close()

    def _deliver(self, payloads: list[bytes]) -> None:
        if self._frames is None:
            return
        for payload in payloads:
            try:
                report = pb.ClockReport.FromString(payload)
            except DecodeError as error:
                self._frames.abort(error)
                return
            if is_answer := self._answered < report.probe == self._probes:
                self._answered = report.probe
            after = self._probed_at if is_answer else -math.inf
            self._clock.observe(report.now_ms, after=after, before=self._watch.now())
            self._watch.on_report(self, report, self._clock, is_answer=is_answer)
        self._note_attempt()

    def _note_attempt(self) -> None:
        if not self.has_tried:
            self.has_tried = True
            self._watch.on_attempt()
