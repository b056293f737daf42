"""Binds a node to the event loop on which it was started."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from threading import get_ident

from replog.types import NodeId


class LoopAffinity:
    """Rejects calls from other loops, which would hang or corrupt the node's state."""

    __slots__ = ("_loop", "_node_id", "is_running", "thread")

    def __init__(self, node_id: NodeId) -> None:
        self._node_id = node_id
        self._loop: asyncio.AbstractEventLoop | None = None
        """None before the start."""
        self.is_running: Callable[[], bool] = bool
        self.thread = 0
        """The loop's thread id; 0 before the start, and -1 in a forked child."""

    def begin(self) -> None:
        """Bind to the running loop."""
        self._loop, self.thread = asyncio.get_running_loop(), get_ident()
        self.is_running = self._loop.is_running

    def leave_to_parent(self) -> None:
        """Disable the copy of the node in a forked child, which shares the parent's sockets."""
        self.thread = -1

    def check(self) -> None:
        """Raise `RuntimeError` on another loop or in a forked child.

        This avoids `get_running_loop`, which makes a system call before Python 3.12.
        """
        if self._loop is not None and (get_ident() != self.thread or not self.is_running()):
            raise RuntimeError(
                f"{self._node_id} was called from another event loop, or after a fork. Use"
                " replog.ThreadedNode, which every loop may use, or replog.blocking.Node for threads; and start a node"
                " in the process that uses it"
            )
