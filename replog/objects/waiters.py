"""Wakes callers that wait for a query of a replicated object to become true."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from replog.errors import NodeStopped
from replog.net.scheduling import BackgroundBudget
from replog.objects.hosted import Hosted
from replog.objects.recipes.queue import Queue
from replog.objects.recipes.wakeups import WaitKey, key_of
from replog.objects.served import ServedObjects
from replog.service.built_in import BuiltInContext, StateGate
from replog.service.leases.idle_workers import OFFER_SECONDS, IdleWorkers
from replog.service.query_deadline import run_query
from replog.statemachine.exceptions import as_exception
from replog.system.interrupts import reraise_if_interrupt

_POLL_SECONDS: Final = 1.0
"""All waiters are re-evaluated at this interval, since a snapshot notifies none of them."""
_STEP_SECONDS_MAX: Final = 0.002
"""The longest time that re-evaluation may block the loop."""
_PAUSE_SHARE: Final = 3.0
"""After re-evaluating, pause for this multiple of the time it took."""
_CONDITION_SECONDS_MAX: Final = 15.0
"""The deadline for one evaluation of a waiter's query."""


class ObjectWaiters:
    """The waiters on one node's replicated objects."""

    def __init__(self, node: BuiltInContext, machine: ServedObjects) -> None:
        self.machine = machine
        self._node = node
        self._waiting: dict[asyncio.Future[object], Callable[[], object]] = {}
        self._by_key: dict[WaitKey | None, dict[asyncio.Future[object], None]] = {}
        """The waiters other than idle workers, by key. Those under None depend on any change."""
        self._notified: dict[WaitKey | None, None] = {}
        self._workers = {
            name: IdleWorkers(partial(_ready_jobs, each))
            for name, each in machine.hosted.items()
            if isinstance(each.instance, Queue)
        }
        self._offers_again: asyncio.TimerHandle | None = None
        self._beginning = BackgroundBudget()
        self._left: dict[asyncio.Future[object], None] = {}
        """Waiters still to be evaluated in this round, the next one last."""
        self._has_changed = False
        """The state has changed since this round began."""
        self._polls_at = 0.0
        """The earliest loop time for the next evaluation."""
        self._next_poll: asyncio.TimerHandle | None = None
        self._poll_timer: asyncio.TimerHandle | None = None
        """Runs while there are waiters."""
        for each in machine.hosted.values():
            assert each.instance._replog is not None
            each.instance._replog.on_notify = self._notify

    async def wait_for(self, seconds: float, request: bytes) -> object:
        """Wait until a local query returns a true value, and return True; None after `seconds`.

        The query is re-evaluated after each batch of commands, unless the gate is closed.
        """
        await self._beginning.wait()  # thousands may arrive together
        hosted, method, arguments = self.machine.read_query(request)
        future: asyncio.Future[object] = asyncio.get_running_loop().create_future()

        def query() -> object:
            if self.machine.hosted[hosted.name] is hosted:
                return hosted.query(method, arguments, bool)
            migrated, new_method, new_arguments = self.machine.read_query(request)
            return migrated.query(new_method, new_arguments, bool)

        self._waiting[future] = query
        is_worker = method.run is Queue._has_job_for_worker
        key = key_of(hosted.name, method.run, arguments)
        peers = self._workers[hosted.name].waiting if is_worker else self._by_key.setdefault(key, {})
        peers[future] = None
        try:
            with self._node.commit_waiters:
                if not _may_read(self._node.gate):
                    self._notify(key)
                    self.poll()
                elif is_worker:
                    self._offer_jobs()
                else:
                    self._poll_for(future)
                if not future.done() and seconds:
                    if self._poll_timer is None:
                        self._poll_anyway()
                    await asyncio.wait([future], timeout=seconds)
                    if not future.done() and _may_read(self._node.gate):
                        self._poll_for(future)
                return future.result() if future.done() else None
        finally:
            future.cancel()  # or asyncio would log an error that arrived with the caller's cancellation
            del self._waiting[future]
            peers.pop(future, None)
            if not peers and not is_worker:
                del self._by_key[key]

    def _notify(self, key: WaitKey | None) -> None:
        if key in self._by_key:
            self._notified.pop(key, None)
            self._notified[key] = None

    def _offer_jobs(self) -> None:
        loop = asyncio.get_running_loop()
        are_left = [workers.offer(loop.time()) for workers in self._workers.values()]
        if any(are_left) and self._offers_again is None:
            self._offers_again = loop.call_later(OFFER_SECONDS, self._offer_again)

    def _offer_again(self) -> None:
        self._offers_again = None
        self.poll()

    def _poll_anyway(self) -> None:
        self._poll_timer = None
        if self._waiting:
            self._poll_timer = asyncio.get_running_loop().call_later(_POLL_SECONDS, self._poll_anyway)
            self._notified = dict.fromkeys(self._by_key)
            self.poll()

    def poll(self) -> None:
        """The state has changed: re-evaluate the waiters, within their time budget."""
        if not self._waiting:
            return
        self._has_changed = True
        if self._next_poll is None:
            if asyncio.get_running_loop().time() < self._polls_at:
                self._poll_later()
            else:
                self._poll_now()

    def _poll_later(self) -> None:
        self._next_poll = asyncio.get_running_loop().call_at(self._polls_at, self._poll_now)

    def _poll_now(self) -> None:
        self._next_poll = None
        try:
            may_read = _may_read(self._node.gate)
        except NodeStopped as error:
            self.end_waiting(error)
            return
        clock = asyncio.get_running_loop().time
        began = clock()
        if not may_read and self._node.forwards_stale_reads:
            for future in self._waiting:  # their callers ask that peer
                if not future.done():
                    future.set_result(None)
        if not may_read:
            self._notified = dict.fromkeys(self._by_key)  # a snapshot notifies no waiter
            if not self._waiting:
                return
            self._polls_at = began + self._node.cluster.tick_ms / 1000
            self._poll_later()
            return
        if not self._left:
            self._notified[None] = None
            self._has_changed = False
        self._offer_jobs()
        ended = began
        while (self._notified or self._left) and ended - began < _STEP_SECONDS_MAX:
            if self._notified:  # the newest first, so that a handover does not wait behind a sweep
                self._left.update(dict.fromkeys(reversed(self._by_key.get(self._notified.popitem()[0], {}))))
            if self._left:
                self._poll_for(self._left.popitem()[0])
            ended = clock()
        self._polls_at = ended + _PAUSE_SHARE * (ended - began)
        if self._notified or self._left or self._has_changed:
            self._poll_later()

    def end_waiting(self, error: NodeStopped) -> None:
        for future in self._waiting:
            if not future.done():
                future.set_exception(error)

    def _poll_for(self, future: asyncio.Future[object]) -> None:
        query = self._waiting.get(future)
        if query is None or future.done():
            return
        try:
            found = run_query(_CONDITION_SECONDS_MAX, query)
            if found:
                future.set_result(found)
        except BaseException as error:  # noqa: BLE001 - it is passed to the waiter
            reraise_if_interrupt(error)
            future.set_exception(as_exception(error))


def _may_read(gate: StateGate) -> bool:
    """Whether the state may be read now. Raises `NodeStopped` if it never will be."""
    refusal = gate.refusal()
    if isinstance(refusal, NodeStopped):
        raise refusal
    return refusal is None


def _ready_jobs(hosted: Hosted, count: int) -> list[tuple[int, int]]:
    queue: Any = hosted.instance
    return [(number, queue.jobs[number].attempt) for _, number in queue.ready[:count]]
