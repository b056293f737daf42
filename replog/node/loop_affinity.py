"""The event loop that a node runs on. Its methods are for that one alone."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from threading import get_ident

from replog.types import NodeId


class LoopAffinity:
    """Keeps callers on other loops from waiting for ever, and from disturbing the node."""

    __slots__ = ("_loop", "_node_id", "is_running", "thread")

    def __init__(self, node_id: NodeId) -> None:
        self._node_id = node_id
        self._loop: asyncio.AbstractEventLoop | None = None
        """None before the start."""
        self.is_running: Callable[[], bool] = bool
        self.thread = 0
        """Where it runs; 0 before the start, and none in a forked child."""

    def begin(self) -> None:
        """The node starts on the loop that runs now."""
        self._loop, self.thread = asyncio.get_running_loop(), get_ident()
        self.is_running = self._loop.is_running

    def leave_to_parent(self) -> None:
        """A forked child has a copy of the node, and the parent's connections. It uses neither."""
        self.thread = -1

    def check(self) -> None:
        """Raise `RuntimeError` on another loop, and in a forked child.

        To ask which loop runs here would cost a system call before Python 3.12.
        """
        if self._loop is not None and (get_ident() != self.thread or not self.is_running()):
            raise RuntimeError(
                f"{self._node_id} was called from another event loop, or after a fork. Use"
                " replog.ThreadedNode, which every loop may use, or replog.blocking.Node for threads; and start a node"
                " in the process that uses it"
            )
