"""Logs where a node is stuck, for example in a command that never returns.

A blocked loop can report nothing until it runs again, so a thread probes it once a second. The
thread counts its own polls instead of reading a clock: a suspension of the whole process then
counts as one poll, however long it lasts. A state machine that runs its commands in another thread
leaves the loop responsive, so each poll also checks whether that thread is still in the same call.
"""

from __future__ import annotations

import asyncio
import gc
import inspect
import sys
import threading
import traceback
from collections.abc import Callable
from types import CodeType, FrameType
from typing import Final

from replog.replica.apply import Applier
from replog.statemachine import BuiltInStateMachine, StateMachine
from replog.text.loggers import named_logger
from replog.types import Entry, Index, NodeId

logger = named_logger("replog")

_POLL_SECONDS: Final = 1.0
_POLLS_BEFORE_WARNING: Final = 5
_POLLS_BETWEEN_WARNINGS: Final = 300
_FRAMES_MAX: Final = 40
_Stack = list[tuple[CodeType, int]]


class Watchdog:
    """Watches the loop on which it was created, from `start` to `stop`."""

    def __init__(
        self,
        node_id: NodeId,
        applied_index: Callable[[], Index],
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

    def _watch(self) -> None:
        missed = 0
        while not self._stopping.wait(_POLL_SECONDS) and not self._loop.is_closed():
            self._poll_machine()
            if self._has_answered:
                missed, self._has_answered = 0, False
                try:
                    self._loop.call_soon_threadsafe(self._answer)
                except RuntimeError:  # the loop has just been closed
                    return
            elif not self._loop.is_running():
                missed = 0
            else:
                missed += 1
                if missed % _POLLS_BETWEEN_WARNINGS == _POLLS_BEFORE_WARNING:
                    self._warn(missed * _POLL_SECONDS)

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
        subject = f"the command at index {work.index}" if isinstance(work, Entry) else "a query"
        self.slow_call = f"{subject} has been running for {self._call_polls * _POLL_SECONDS:.0f} s"
        if self._call_polls % _POLLS_BETWEEN_WARNINGS == _POLLS_BEFORE_WARNING:
            self._report(self.slow_call, _stack(thread))

    def _warn(self, seconds: float) -> None:
        stack = _stack(self._loop_thread)
        is_applying = any(code is Applier.apply_some.__code__ for code, _ in stack)
        # Commands are applied in batches, so the one that is stuck may be a later one.
        activity = f", applying the log from index {self._applied_index() + 1}" if is_applying else ""
        self._report(f"the event loop has been stuck for {seconds:.0f} s{activity}", stack)

    def _report(self, finding: str, stack: _Stack) -> None:
        if not stack:
            return
        places = [f"{code.co_name} ({code.co_filename}:{line})" for code, line in stack[:_FRAMES_MAX]]
        # The logger truncates each argument, so every frame is an argument of its own.
        template = "%s: %s; its stack, innermost call first: " + ", ".join(["%s"] * len(places))
        self._log(template, self._node_id, finding, *places)


def _stack(thread: int) -> _Stack:
    """The calls of `thread` and their lines, innermost first. Empty if the thread has ended."""
    innermost = _current_frame(thread)
    return [(frame.f_code, line) for frame, line in traceback.walk_stack(innermost)] if innermost else []


def _current_frame(thread: int) -> FrameType | None:
    # Python 3.11 can deadlock if it collects garbage inside `_current_frames`.
    must_pause = sys.version_info < (3, 12) and gc.isenabled()
    if must_pause:
        gc.disable()
    try:
        return sys._current_frames().get(thread)
    finally:
        if must_pause:
            gc.enable()
