"""Who waits on this node for what is committed next: for a lock, a job, a change, a watched key.

A leader tells its followers of a new commit index with the next append or tick, which costs no
message of its own. Where somebody waits, that is too late: the followers say so in their answers,
and are told at once.
"""

from __future__ import annotations

import asyncio
from types import TracebackType
from typing import Final

from replog.node.driver.inbox import Inbox
from replog.raft.core import RaftCore

_STAYS_SECONDS: Final = 0.02
"""Who has got something usually waits for the next thing soon. Until then he counts as waiting."""


class CommitWaiters:
    """Use it as ``with audience:`` while you wait, or call `join` and `leave`."""

    def __init__(self, core: RaftCore, inbox: Inbox) -> None:
        self.is_there = False
        """Somebody waits, or has waited until lately."""
        self._core = core
        self._inbox = inbox
        self._waiting = 0
        self._timer: asyncio.TimerHandle | None = None

    def join(self) -> None:
        self._waiting += 1
        if not self.is_there:
            self.is_there = True
            if not self._core.is_leader:
                self._inbox.wake()  # the leader has to be told

    def leave(self) -> None:
        self._waiting -= 1
        if not self._waiting and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(_STAYS_SECONDS, self._look)

    def _look(self) -> None:
        self._timer = None
        self.is_there = self._waiting > 0

    def __enter__(self) -> None:
        self.join()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.leave()
