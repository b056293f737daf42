"""Runs a `LoopThread` under gevent, whose monkey patching makes every thread a greenlet.

The loop waits in gevent's selector, so other greenlets run meanwhile. uvloop cannot be used,
because it would block them all. asyncio tracks the running loop per operating system thread, so
each switch between greenlets must set it.
"""

from __future__ import annotations

import asyncio
import os
import sys
from typing import Any

_loops: dict[object, asyncio.AbstractEventLoop] = {}
"""Our running loops, by their greenlets."""


def is_patched() -> bool:
    """Whether gevent has replaced threads by greenlets."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("threading"))


def new_loop() -> asyncio.AbstractEventLoop:
    """An event loop that counts as running only in its own greenlet."""
    import gevent
    import greenlet
    from gevent.selectors import GeventSelector

    process = os.getpid()

    class Selector(GeventSelector):  # type: ignore[misc]  # gevent has no annotations
        def select(self, timeout: float | None = None) -> Any:
            ready = super().select(timeout)
            if os.getpid() != process:
                # A greenlet survives a fork, and must not read the parent's sockets.
                self.close()
                gevent.get_hub().switch()  # nothing switches back
            return ready

    class Loop(asyncio.SelectorEventLoop):
        def run_forever(self) -> None:
            if not isinstance(greenlet.gettrace(), _Switch):
                greenlet.settrace(_Switch(greenlet.gettrace()))
            current = greenlet.getcurrent()
            _loops[current] = self
            try:
                super().run_forever()
            finally:
                del _loops[current]

    return Loop(Selector())


class _Switch:
    """A greenlet tracer that hides each loop from all greenlets except its own."""

    def __init__(self, previous: Any) -> None:
        self._previous = previous
        self._displaced: asyncio.AbstractEventLoop | None = None
        """The application's own running loop, while one of ours runs."""

    def __call__(self, event: str, greenlets: tuple[Any, Any]) -> None:
        origin, target = greenlets
        if origin in _loops:
            asyncio._set_running_loop(self._displaced)
        if target in _loops:
            self._displaced = asyncio._get_running_loop()
            asyncio._set_running_loop(_loops[target])
        if self._previous is not None:
            self._previous(event, greenlets)
