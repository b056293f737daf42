"""Runs the sender of pulses where a blocked event loop cannot delay it.

The interpreter switches threads every few milliseconds, so a thread runs on time beside any Python
code. But a garbage collection stops all threads. A long one is therefore announced beforehand.
"""

from __future__ import annotations

import asyncio
import gc
import sys
import threading
from collections.abc import Callable
from functools import partial
from typing import Final, Protocol, runtime_checkable

from replog.system.stacks import Stack, stack_of

_OLDEST_GENERATION: Final = 2
_PAUSE_SECONDS_PER_BLOCK: Final = 2e-6
"""Bounds a full collection by the size of the heap. An idle machine needs a tenth of this."""
_LARGE_HEAP_BLOCKS: Final = 1_000_000
"""A smaller heap is collected quickly, so the process is spared the collector's callback."""
_POLLS_PER_HEAP_CHECK: Final = 10
_LONG_STEP_SECONDS: Final = 0.01


@runtime_checkable
class _SimulatesThreads(Protocol):
    def _repeat_in_thread(self, seconds: float, step: Callable[[], None], is_over: Callable[[], bool]) -> None: ...

    def _blocking_stack(self) -> Stack: ...


class _Collections:
    """Calls `on_start` before each full garbage collection.

    The collector's callback is `setattr` on this object, with the phase `start` or `stop`. So no
    Python code runs after a collection. It would raise the `KeyboardInterrupt` of a signal that
    has arrived meanwhile, and the collector would discard that.
    """

    def __init__(self, on_start: Callable[[], None]) -> None:
        self.stop: object = True
        """None during a full collection."""
        self._on_start = on_start

    def _start(self, info: dict[str, int]) -> None:
        if info["generation"] == _OLDEST_GENERATION:
            self.stop = None
            self._on_start()

    start = property(fset=_start)


class PulseThread:
    """Calls `poll` every `seconds`, from its creation on the event loop until `stop`."""

    def __init__(self, seconds: float, poll: Callable[[], None], announce_pause: Callable[[float], None]) -> None:
        """`announce_pause` gets the seconds for which all threads may stop."""
        self._seconds = seconds
        self._seconds_to_poll = seconds
        self._poll = poll
        self._announce_pause = announce_pause
        self._loop = asyncio.get_running_loop()
        self._stopping = threading.Event()
        self._thread: threading.Thread | None = None
        self.loop_stack: Callable[[], Stack] = partial(stack_of, threading.get_ident())
        if isinstance(self._loop, _SimulatesThreads):
            self.loop_stack = self._loop._blocking_stack
            self._loop._repeat_in_thread(seconds, poll, self._stopping.is_set)
        else:
            self._thread = threading.Thread(target=self._run, name="replog-pulses", daemon=True)
            self._thread.start()

    def stop(self) -> None:
        self._stopping.set()
        if self._thread is not None:
            self._thread.join()

    def is_in_long_step(self) -> bool:
        """Wait a moment, and return whether the blocked loop is still in the same task."""
        if self._thread is None:
            return True  # simulated steps take no time unless they block
        task = asyncio.current_task(self._loop)
        self._stopping.wait(_LONG_STEP_SECONDS)
        self._seconds_to_poll -= _LONG_STEP_SECONDS
        return asyncio.current_task(self._loop) is task

    def _before_collection(self) -> None:
        # The thread is gone in a forked child, which must not write to the sockets that it shares.
        if self._thread is not None and self._thread.is_alive():
            self._announce_pause(sys.getallocatedblocks() * _PAUSE_SECONDS_PER_BLOCK)

    def _run(self) -> None:
        collections = _Collections(self._before_collection)
        callback, polls = partial(setattr, collections), 0
        try:
            while not self._stopping.wait(self._seconds_to_poll) and not self._loop.is_closed():
                self._seconds_to_poll = self._seconds
                is_check_due = polls % _POLLS_PER_HEAP_CHECK == 0 and callback not in gc.callbacks
                if is_check_due and sys.getallocatedblocks() >= _LARGE_HEAP_BLOCKS:
                    gc.callbacks.append(callback)
                polls += 1
                # A pulse during a collection would cancel the announcement of its pause.
                if collections.stop is not None and self._loop.is_running():
                    self._poll()
        finally:
            if callback in gc.callbacks:
                gc.callbacks.remove(callback)
