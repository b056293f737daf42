"""SIGTERM in a program that has no handler for it.

Python ends such a program at once. The other nodes would notice only after an election timeout. So
a node that starts in the program's main thread sets a handler. It stops the nodes, and a leader
hands over first. Then the signal ends the process as usual.

A program that sets its own handler, before or after, keeps it. Ours never runs then.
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
"""How to stop each node of this process, and the loop that the node is on."""
_in_children: dict[Stop, Callable[[], None]] = {}
"""What each node wants to have called in a process that is forked from this one."""
_tasks: set[asyncio.Task[None]] = set()
_received: list[bool] = []
"""Not empty once the signal has come."""


def stop_on_sigterm(stop: Stop, in_children: Callable[[], None]) -> None:
    """Have SIGTERM stop this node, unless there is another handler. Call it on the node's loop.

    Where that is in another thread than the main one, the main thread calls `set_handler` too.
    """
    _running[stop] = asyncio.get_running_loop()
    _in_children[stop] = in_children
    set_handler()


def set_handler() -> None:
    """Set our handler, if this is the main thread and the program has none."""
    if threading.current_thread() is threading.main_thread() and signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
        signal.signal(signal.SIGTERM, _on_sigterm)


def forget(stop: Stop) -> None:
    """The node has stopped. Our handler goes with the last node, if it is still in place."""
    _running.pop(stop, None)
    _in_children.pop(stop, None)
    if _received and not _alive():
        # At once, before those who waited for the node go on. They might end the program otherwise.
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
    """Runs between two instructions of the main thread, so it only asks the loops."""
    signal.signal(signal.SIGTERM, signal.SIG_DFL)  # a second one ends the process at once
    loops = _alive()
    if not loops:
        signal.raise_signal(signal.SIGTERM)
    _received.append(True)
    for loop in loops:
        loop.call_soon_threadsafe(_begin, loop)


def _alive() -> set[asyncio.AbstractEventLoop]:
    """The loops of our nodes that run; another one would never stop its node."""
    return {loop for loop in _running.values() if loop.is_running()}


def _begin(loop: asyncio.AbstractEventLoop) -> None:
    task = loop.create_task(_stop_all(loop), name="replog-sigterm")
    _tasks.add(task)


async def _stop_all(loop: asyncio.AbstractEventLoop) -> None:
    stops = [stop for stop, its_loop in _running.items() if its_loop is loop]
    logger.info("SIGTERM: stopping %d node(s) before the process exits", len(stops))
    for failure in await asyncio.gather(*(stop() for stop in stops), return_exceptions=True):
        if isinstance(failure, Exception):
            logger.warning("SIGTERM: a node did not stop cleanly: %s", failure)


def _after_fork() -> None:
    """A child has a copy of our table and of the handler, but no node runs in it."""
    for leave in _in_children.values():
        leave()
    _in_children.clear()
    _running.clear()
    if signal.getsignal(signal.SIGTERM) is _on_sigterm:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
