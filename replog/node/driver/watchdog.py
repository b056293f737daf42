"""Logs where a node's event loop is stuck, for example in a command that never returns.

A blocked loop can report nothing until it runs again, so a thread probes it once a second. The
thread counts its own polls instead of reading a clock: a suspension of the whole process then
counts as one poll, however long it lasts.
"""

from __future__ import annotations

import asyncio
import gc
import inspect
import sys
import threading
import traceback
from collections.abc import Callable
from types import FrameType
from typing import Final

from replog.replica.apply import Applier
from replog.text.loggers import named_logger
from replog.types import Index, NodeId

logger = named_logger("replog")

_POLL_SECONDS: Final = 1.0
_POLLS_BEFORE_WARNING: Final = 5
_POLLS_BETWEEN_WARNINGS: Final = 300
_FRAMES_MAX: Final = 40


class Watchdog:
    """Watches the loop on which it was created, from `start` to `stop`."""

    def __init__(
        self, node_id: NodeId, applied_index: Callable[[], Index], warn: Callable[..., object] | None = None
    ) -> None:
        """`warn` replaces the logger. It gets a message template and its arguments."""
        self._log = warn or logger.warning
        self._node_id = node_id
        self._applied_index = applied_index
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

    def _watch(self) -> None:
        missed = 0
        while not self._stopping.wait(_POLL_SECONDS) and not self._loop.is_closed():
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

    def _warn(self, seconds: float) -> None:
        innermost = _current_frame(self._loop_thread)
        if innermost is None:
            return
        stack = [(frame.f_code, line) for frame, line in traceback.walk_stack(innermost)]
        is_applying = any(code is Applier.apply_some.__code__ for code, _ in stack)
        # Commands are applied in batches, so the one that is stuck may be a later one.
        activity = f", applying the log from index {self._applied_index() + 1}" if is_applying else ""
        places = [f"{code.co_name} ({code.co_filename}:{line})" for code, line in stack[:_FRAMES_MAX]]
        # The logger truncates each argument, so every frame is an argument of its own.
        template = "%s: the event loop has been stuck for %.0f s%s; its stack, innermost call first: "
        template += ", ".join(["%s"] * len(places))
        self._log(template, self._node_id, seconds, activity, *places)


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
