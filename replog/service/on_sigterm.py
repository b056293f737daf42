"""Graceful shutdown on SIGTERM, for applications without their own handler.

By default Python exits immediately, and the other nodes notice only after an election timeout. So a
node started in the main thread installs a handler, which stops all nodes (a leader transfers
leadership first) and then re-raises the signal. A client that runs loops counts as a node here,
since its leases would otherwise have to expire.

A handler that the application installs, before or after, takes precedence.
"""

from __future__ import annotations

import asyncio
import os
import signal
import threading
from collections.abc import Awaitable, Callable
from types import FrameType

from replog.text.loggers import named_logger

logger = named_logger("replog")

Stop = Callable[[], Awaitable[None]]

_running: dict[Stop, asyncio.AbstractEventLoop] = {}
"""The stop function and the loop of each node in this process."""
_in_children: dict[Stop, Callable[[], None]] = {}
"""Each node's callback to run in a forked child."""
_tasks: set[asyncio.Task[None]] = set()
_received: list[bool] = []
"""Non-empty once the signal has arrived."""


def stop_on_sigterm(stop: Stop, in_children: Callable[[], None] | None = None) -> None:
    """Register a node to be stopped on SIGTERM. Call this on the node's loop.

    If that loop is not in the main thread, the main thread must also call `set_handler`.
    """
    _running[stop] = asyncio.get_running_loop()
    if in_children is not None:
        _in_children[stop] = in_children
    set_handler()


def set_handler() -> None:
    """Set our handler, if this is the main thread and the program has none."""
    if threading.current_thread() is threading.main_thread() and signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
        signal.signal(signal.SIGTERM, _on_sigterm)


def forget(stop: Stop) -> None:
    """Unregister a stopped node. The handler is removed with the last one."""
    _running.pop(stop, None)
    _in_children.pop(stop, None)
    if _received and not _alive():
        # Do it now: tasks that wait for the node might otherwise exit the program normally.
        signal.raise_signal(signal.SIGTERM)
    reset_handler()


def reset_handler() -> None:
    """Remove our handler, if no node runs any more and this is the main thread."""
    if (
        not _running
        and threading.current_thread() is threading.main_thread()
        and signal.getsignal(signal.SIGTERM) is _on_sigterm
    ):
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


def _on_sigterm(_number: int, _frame: FrameType | None) -> None:
    """This interrupts the main thread at any point, so it only schedules work on the loops."""
    signal.signal(signal.SIGTERM, signal.SIG_DFL)  # a second SIGTERM kills the process
    loops = _alive()
    if not loops:
        signal.raise_signal(signal.SIGTERM)
    _received.append(True)
    for loop in loops:
        loop.call_soon_threadsafe(_begin, loop)


def _alive() -> set[asyncio.AbstractEventLoop]:
    """The nodes' loops that are running. Any other would never stop its node."""
    return {loop for loop in _running.values() if loop.is_running()}


def _begin(loop: asyncio.AbstractEventLoop) -> None:
    task = loop.create_task(_stop_all(loop), name="replog-sigterm")
    _tasks.add(task)


async def _stop_all(loop: asyncio.AbstractEventLoop) -> None:
    stops = [stop for stop, its_loop in _running.items() if its_loop is loop]
    logger.info("SIGTERM: stopping %d node(s) or client(s) before the process exits", len(stops))
    for failure in await asyncio.gather(*(stop() for stop in stops), return_exceptions=True):
        if isinstance(failure, Exception):
            logger.warning("SIGTERM: a node did not stop cleanly: %s", failure)


def _after_fork() -> None:
    """A forked child inherits the registry and the handler, but runs no node."""
    for leave in _in_children.values():
        leave()
    _in_children.clear()
    _running.clear()
    if signal.getsignal(signal.SIGTERM) is _on_sigterm:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
