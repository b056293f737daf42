"""Reports where a node is stuck, and interrupts a query that has passed its deadline.

A blocked loop can report nothing until it runs again, so a thread probes it once a second. The
thread counts its own polls instead of reading a clock: a suspension of the whole process then
counts as one poll, however long it lasts. A state machine that runs its commands in another thread
leaves the loop responsive, so each poll also checks whether that thread is still in the same call.
"""

from __future__ import annotations

import asyncio
import inspect
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from types import FrameType
from typing import Final, Protocol

from replog.replica.application.queries import answers_of, start_answers
from replog.replica.apply import Applier
from replog.service import query_deadline
from replog.service.query_deadline import A_QUERY
from replog.statemachine import StateMachine
from replog.statemachine.hooks import BuiltInStateMachine
from replog.system.stacks import Stack, called_by, of_application, places, stack_of
from replog.text.loggers import named_logger
from replog.types import Entry, Index, NodeId

logger = named_logger("replog")

_POLL_SECONDS: Final = 1.0
_POLLS_BEFORE_WARNING: Final = 5
_POLLS_BETWEEN_WARNINGS: Final = 300
_FRAMES_MAX: Final = 40
_POLLS_BEFORE_INTERRUPT: Final = 5
"""An impatient caller does not get a query interrupted that is merely slow."""
_POLLS_BEFORE_HANDOVER: Final = 20
_REPLY_SECONDS: Final = 0.1
"""A query is interrupted this much early, so that the error reaches its caller in time."""
_INTERRUPT_ATTEMPTS: Final = 50
_QUERY_CALLERS: Final = (query_deadline.run_query.__code__, start_answers.__code__, answers_of.__code__)
_COMMAND_CALLERS: Final = (Applier.apply_some.__code__,)


class QueryListener(Protocol):
    """What a node does about the watchdog's findings."""

    def on_progress(self) -> None:
        """Called in the thread when the loop has gone from one slow query to the next."""

    def on_interrupt(self, error: str) -> None:
        """Called on the loop after a query was interrupted."""

    def on_stuck_query(self) -> None:
        """Called on the loop at each poll, while a query keeps the state machine's thread stuck."""


class OnlyLogged:
    """The `QueryListener` of a watchdog that only warns."""

    def on_progress(self) -> None: ...

    def on_interrupt(self, error: str) -> None: ...

    def on_stuck_query(self) -> None: ...


class Watchdog:
    """Watches the loop on which it was created, from `start` to `stop`."""

    def __init__(
        self,
        node_id: NodeId,
        applied_index: Callable[[], Index],
        listener: QueryListener,
        machine: StateMachine | None = None,
        warn: Callable[..., object] | None = None,
    ) -> None:
        """`warn` replaces the logger. It gets a message template and its arguments."""
        self._log = warn or logger.warning
        self._node_id = node_id
        self._applied_index = applied_index
        self._machine = machine if isinstance(machine, BuiltInStateMachine) else None
        self._call: tuple[int, object] | None = None
        """What the state machine's thread was running at the latest poll."""
        self._call_polls = 0
        self.slow_call = ""
        """Names that call once it has run for long enough to be logged; otherwise empty."""
        self._listener = listener
        self._queries: dict[query_deadline.RunningQuery, int] = {}
        """The queries of the latest poll, each with the number of polls that have seen it."""
        self._query_frame: FrameType | None = None
        self._loop = asyncio.get_running_loop()
        self._loop_thread = threading.get_ident()
        self._has_answered = True
        """The loop has run the latest probe. At most one is outstanding."""
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._watch, name="replog-watchdog", daemon=True)

    def start(self) -> None:
        # gevent replaces `get_ident` when it turns threads into greenlets. A greenlet could neither
        # interrupt the loop nor see its stack.
        if inspect.isbuiltin(threading.get_ident):
            self._thread.start()

    def stop(self) -> None:
        self._stopping.set()
        if self._thread.is_alive():
            self._thread.join()
        self.slow_call = ""

    def activity(self) -> str:
        """Name the query or command that the loop is running, if any. Any thread may call this."""
        stack = stack_of(self._loop_thread)
        for subject, callers in ((A_QUERY, _QUERY_CALLERS), ("a command", _COMMAND_CALLERS)):
            if own := of_application(called_by(callers, stack)):
                return f"{subject} is running in {places(own)}"
        return ""

    def _watch(self) -> None:
        missed = 0
        while not self._stopping.wait(_POLL_SECONDS) and not self._loop.is_closed():
            self._poll_machine()
            if self._has_answered:
                missed, self._has_answered, self._query_frame = 0, False, None
                self._call_on_loop(self._answer)
            elif not self._loop.is_running():
                missed = 0
            else:
                missed += 1
                self._poll_progress()
                if missed % _POLLS_BETWEEN_WARNINGS == _POLLS_BEFORE_WARNING:
                    self._warn(missed * _POLL_SECONDS)
            self._poll_queries()

    def _call_on_loop(self, callback: Callable[..., None], *arguments: object) -> None:
        with suppress(RuntimeError):  # the loop has just been closed
            self._loop.call_soon_threadsafe(callback, *arguments)

    def _poll_progress(self) -> None:
        own = of_application(called_by(_QUERY_CALLERS, stack_of(self._loop_thread)))
        before, self._query_frame = self._query_frame, own[-1][0] if own else None
        if before is not None and before is not self._query_frame:
            self._listener.on_progress()

    def _poll_queries(self) -> None:
        threads = (self._loop_thread, *(self._call[:1] if self._call is not None else ()))
        queries = filter(None, map(query_deadline.running.get, threads))
        self._queries = {query: self._queries.get(query, 0) + 1 for query in queries}
        for query, polls in self._queries.items():
            seconds = query.deadline - _REPLY_SECONDS - time.monotonic()
            if polls > _POLLS_BEFORE_INTERRUPT and seconds < _POLL_SECONDS and not self._stopping.wait(seconds):
                self._interrupt(query)
            if polls > _POLLS_BEFORE_HANDOVER and query.thread != self._loop_thread:
                self._call_on_loop(self._listener.on_stuck_query)

    def _interrupt(self, query: query_deadline.RunningQuery) -> None:
        is_first, was_spared = not query.error, bool(query.spared_in)
        for _ in range(_INTERRUPT_ATTEMPTS):  # the query may be inside a call of replog
            if query.interrupt() or self._stopping.wait(_POLL_SECONDS / 1000):
                break
        if is_first and query.error:
            self._log("%s: %s", self._node_id, query.error)
            self._call_on_loop(self._listener.on_interrupt, query.error)
        elif query.spared_in and not (was_spared or query.error):
            self._log(
                "%s: a query has timed out in %s, but is not interrupted. If it changes nothing that outlives it,"
                " allow that with @replog.interruptible",
                self._node_id,
                query.spared_in,
            )

    def _answer(self) -> None:
        self._has_answered = True

    def _poll_machine(self) -> None:
        call = self._machine._replog_call_in_thread() if self._machine is not None else None
        self._call_polls = self._call_polls + 1 if call is self._call else 0
        self._call = call
        if call is None or self._call_polls < _POLLS_BEFORE_WARNING:
            self.slow_call = ""
            return
        thread, work = call
        subject = f"the command at index {work.index}" if isinstance(work, Entry) else A_QUERY
        finding, stack = f"{subject} has been running for {self._call_polls * _POLL_SECONDS:.0f} s", stack_of(thread)
        self.slow_call = f"{finding} in {places(own)}" if (own := of_application(stack)) else finding
        if self._call_polls % _POLLS_BETWEEN_WARNINGS == _POLLS_BEFORE_WARNING:
            self._report(finding, stack)

    def _warn(self, seconds: float) -> None:
        stack = stack_of(self._loop_thread)
        is_applying = bool(called_by(_COMMAND_CALLERS, stack))
        # Commands are applied in batches, so the one that is stuck may be a later one.
        activity = f", applying the log from index {self._applied_index() + 1}" if is_applying else ""
        self._report(f"the event loop has been stuck for {seconds:.0f} s{activity}", stack)

    def _report(self, finding: str, stack: Stack) -> None:
        if not stack:
            return
        calls = [f"{frame.f_code.co_name} ({frame.f_code.co_filename}:{line})" for frame, line in stack[:_FRAMES_MAX]]
        # The logger truncates each argument, so every frame is an argument of its own.
        template = "%s: %s; its stack, innermost call first: " + ", ".join(["%s"] * len(calls))
        self._log(template, self._node_id, finding, *calls)
