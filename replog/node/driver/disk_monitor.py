"""Detects a stalled disk while the owner waits for a write.

The owner can serve no request during a write. So a node whose disk stalls transfers its leadership
and redirects its callers.

A write that finds the disk full is repeated until it succeeds, first with space from the reserve.
Meanwhile the disk counts as stalled.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from replog.errors import DiskFull, NotLeader, Unavailable
from replog.node.driver.inbox import Inbox
from replog.node.driver.persist_thread import Persister
from replog.node.driver.waiters import fail
from replog.replica.effects import DiskWork, Fail, Persist
from replog.replica.replica import Replica
from replog.storage.changes import Change
from replog.storage.repairs import RepairKind
from replog.text.loggers import named_logger
from replog.transport.interface import PeerSender
from replog.types import NodeId

logger = named_logger("replog")

_PAUSE_SECONDS_MIN: Final = 0.02
_PAUSE_SECONDS_MAX: Final = 1.0
"""The range of the exponential backoff while the disk is full."""


class DiskMonitor:
    """Runs writes in the persist thread, and times them."""

    def __init__(
        self,
        replica: Replica,
        transport: PeerSender,
        persister: Persister,
        inbox: Inbox,
        on_failed: Callable[[Fail], None],
    ) -> None:
        """`on_failed` fails callers or proposes their commands again."""
        self.stalls = False
        """The current write has taken an election timeout; callers are sent to other nodes."""
        self.full: DiskFull | None = None
        """Why the current write is waiting for space."""
        self.is_stopping = False
        """The node is stopping, so a write no longer waits for space."""
        self._replica = replica
        self._transport = transport
        self._persister = persister
        self._inbox = inbox
        self._fail = on_failed
        self._name = replica.config.node.node_id
        self._waited_ticks: int | None = None
        """Ticks since the current write began. Ticks delivered together count as one: the loop was
        late, and the write may have ended long ago.
        """
        self._next_warning_ticks = 0
        self._next_keepalive_ticks = 0
        self._successor: NodeId | None = None
        """The node to which leadership was offered because of the stall."""

    async def run(self, effect: Persist | DiskWork) -> None:
        self._waited_ticks = 0
        self._next_warning_ticks = max(1, 1000 // self._replica.config.cluster.tick_ms)
        self._next_keepalive_ticks = 1
        try:
            if isinstance(effect, Persist):
                await self._persister.persist(effect.change)
            else:
                await self._persister.in_thread(effect.work)
        except DiskFull as error:
            if not (isinstance(effect, Persist) and self._persister.can_resume):
                raise
            await self._wait_for_space(effect.change, error)
        finally:
            self._waited_ticks = self.full = None
            self.stalls = False

    async def _wait_for_space(self, change: Change, error: DiskFull) -> None:
        text = f"{error}; retrying the write with the reserve, and then until there is space."
        self._replica.repairs.report(RepairKind.DISK_FULL, text)
        pause_seconds = _PAUSE_SECONDS_MIN
        while True:
            try:
                await self._persister.resume(change)
            except DiskFull as again:
                if self.is_stopping:
                    raise
                self.full = again
            else:
                return
            await asyncio.sleep(pause_seconds)
            pause_seconds = min(2 * pause_seconds, _PAUSE_SECONDS_MAX)

    def on_tick(self) -> None:
        """Check the duration of the current write, if any.

        Heartbeats continue, so that a short stall causes no election. After an election timeout
        they stop, leadership is offered to the best follower, and all callers are failed.
        """
        if self._waited_ticks is None:
            return
        elapsed = self._waited_ticks = self._waited_ticks + 1
        cluster = self._replica.config.cluster
        if elapsed >= self._next_warning_ticks and self.full is None:
            self._next_warning_ticks *= 2
            logger.warning(
                "%s: a sync has taken %.1f s so far; check the disk", self._name, elapsed * cluster.tick_ms / 1000
            )
        if elapsed < cluster.election_timeout_ticks_min:
            if elapsed >= self._next_keepalive_ticks:
                self._next_keepalive_ticks = elapsed + cluster.heartbeat_ticks
                self._transport.send(self._replica.keepalive())
        elif not self.stalls:
            self.stalls = True
            self._inbox.admit(-1)
            self._successor = None
            if (message := self._replica.core.abdicate()) is not None:
                self._successor = message.target
                logger.warning("%s: disk stalled; transferring leadership to %s", self._name, message.target)
                self._transport.send([message])
            self._send_away()

    def _send_away(self) -> None:
        """Fail all callers.

        Commands in the log have an unknown outcome; the others were never appended.
        """
        for effect in self._replica.fail_pending():
            self._fail(effect)
        for asked in (self._replica.take_unstarted(), self._inbox.take_requests()):
            self._fail(Fail(asked.waiters, self.not_leader(), asked.payloads))
            fail([group[1] for group in asked.groups], self.not_leader())
            asked.waiters, asked.groups = [], []
            fail(asked.all_waiters(), self.error())

    def not_leader(self) -> NotLeader:
        """The redirect for callers. A stalled leader names its chosen successor."""
        if not self.stalls or self._replica.core.leader != self._name:
            return self._replica.not_leader()
        member = self._replica.core.membership.members.get(self._successor or "")
        return NotLeader(self._successor, member.address) if member is not None else NotLeader()

    def error(self) -> Unavailable:
        state = "has stalled" if self.full is None else "is full"
        return Unavailable(f"the disk of {self._name} {state}; nothing was done, use another node")
