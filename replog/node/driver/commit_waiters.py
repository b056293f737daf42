"""Tracks whether any caller on this node waits for the next commit, as for a lock or a watch.

A leader normally piggybacks its commit index on the next append or heartbeat. That is too late for
a waiter, so a follower that has one says so in its replies, and is notified immediately.
"""

from __future__ import annotations

import asyncio
from typing import Final

from replog.node.driver.inbox import Inbox
from replog.raft.core import RaftCore

_STAYS_SECONDS: Final = 0.02
"""A caller that was just served usually waits again soon, so it lingers for this long."""


class CommitWaiters:
    """Use it as a context manager while waiting, or call `join` and `leave`."""

    def __init__(self, core: RaftCore, inbox: Inbox) -> None:
        self.is_there = False
        """A caller is waiting, or was very recently."""
        self._core = core
        self._inbox = inbox
        self._waiting = 0
        self._timer: asyncio.TimerHandle | None = None

    def join(self) -> None:
        self._waiting += 1
        if not self.is_there:
            self.is_there = True
            if not self._core.is_leader:
                self._inbox.wake()  # to inform the leader

    def leave(self) -> None:
        self._waiting -= 1
        if not self._waiting and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(_STAYS_SECONDS, self._refresh)

    def _refresh(self) -> None:
        self._timer = None
        self.is_there = self._waiting > 0

    def __enter__(self) -> None:
        self.join()

    def __exit__(self, *_: object) -> None:
        self.leave()
