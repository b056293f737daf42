"""Waits for the disk on behalf of the owner, and detects when it has stalled.

The owner works on during an append. It takes no input at a barrier, such as a vote or a compaction,
or once a write has stalled. Pulses then stand in for its messages (`replog.node.driver.pulses`).

A node whose disk stalls transfers its leadership and redirects its callers. But slow is relative:
if all disks are slow, a new leader would be no faster. So a write counts as stalled only once it
has taken an election timeout, and also far longer than it should. A leader compares it with the
time in which a voter acknowledges an append, and any other node with its own previous write. After
`_WRITE_TIMEOUTS_MAX` election timeouts, every write has stalled.

A write that finds the disk full is repeated until it succeeds, first with space from the reserve.
Meanwhile the disk counts as stalled.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from replog.errors import DiskFull, NotLeader, Unavailable
from replog.node.driver.inbox import Inbox
from replog.node.driver.log_writer import LogWriter
from replog.node.driver.persist_thread import Persister
from replog.node.driver.waiters import fail
from replog.raft.messages import Heartbeat, HeartbeatReply
from replog.replica.effects import DiskWork, Fail, Persist
from replog.replica.messages import Message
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
_WRITE_TIMEOUTS_MAX: Final = 10
_SLOWER_FACTOR: Final = 6
"""A write may take this many times as long as the one that it is compared with. An append needs one
sync, but a write that also replaces the hard state and begins a log segment needs several.
"""


class DiskMonitor:
    """Runs writes in the persist thread, and times them."""

    def __init__(
        self,
        replica: Replica,
        transport: PeerSender,
        persister: Persister,
        writer: LogWriter,
        inbox: Inbox,
        latency_of: Callable[[NodeId], float],
        on_failed: Callable[[Fail], None],
    ) -> None:
        """`latency_of` returns the seconds in which a follower acknowledges, or 0 if unknown.

        `on_failed` fails callers or proposes their commands again.
        """
        self.stalls = False
        """The current write has stalled; callers are sent to other nodes."""
        self.is_blocking = False
        """The owner is waiting in `run`, and takes no input."""
        self.full: DiskFull | None = None
        """Why the current write is waiting for space."""
        self.is_stopping = False
        """The node is stopping, so a write no longer waits for space."""
        self._replica = replica
        self._transport = transport
        self._persister = persister
        self._writer = writer
        self._inbox = inbox
        self._latency_of = latency_of
        self._fail = on_failed
        self._name = replica.config.node.node_id
        self._waited_ticks = 0
        """Ticks since the current write began. Ticks delivered together count as one: the loop was
        late, and the write may have ended long ago.
        """
        self._warned_ticks = 0
        self._led_ticks = 0
        """The part of the current write during which this node has been the leader."""
        self._answered_at: dict[NodeId, int] = {}
        """The tick of the current write at which each follower last answered a heartbeat."""
        self._successor: NodeId | None = None
        """The node to which leadership was offered because of the stall."""
        self._newest_term = 0
        """The term of the newest leader whose heartbeats have arrived during a write."""

    def begin_stop(self) -> None:
        self.is_stopping = True

    @property
    def must_block(self) -> bool:
        """Whether the owner must wait in `run` before it takes another turn.

        That silences a stalled leader, bounds the unsynced data, and keeps turns from reading a log
        that is being reopened after a full disk.
        """
        writer = self._writer
        return self.stalls or writer.error is not None or writer.queued_bytes > self._replica.config.node.turn_bytes_max

    @property
    def has_given_up(self) -> bool:
        """Whether peers should stop waiting for this disk. Any thread may read this.

        A stalled follower continues, because it cannot tell whether all disks have become slow. A
        blocked loop could not hand over if the disk were hung, so it gets no patience for a write.
        """
        cluster = self._replica.config.cluster
        if self._persister.blocked_seconds * 1000 > cluster.heartbeat_ticks * cluster.tick_ms:
            return True
        unwatched_ticks = self._persister.thread_seconds * 1000 / cluster.tick_ms - self._waited_ticks
        if unwatched_ticks > cluster.election_timeout_ticks_min:
            return True
        return self.stalls and (self._replica.core.is_leader or self._is_hopeless(self._waited_ticks))

    @property
    def has_abdicated(self) -> bool:
        """Whether a stalled leader has left its role to others. Its core learns that only later."""
        core = self._replica.core
        return self.stalls and core.is_leader and (self._successor is not None or self._newest_term > core.term)

    async def run(self, effect: Persist | DiskWork | None = None) -> None:
        """Wait until all appends are durable, and then carry out `effect`."""
        self.is_blocking = True
        try:
            await self._drain_writer()
            if isinstance(effect, Persist):
                try:
                    await self._persister.persist(effect.change)
                except DiskFull as error:
                    await self._retry(effect.change, error)
            elif effect is not None:
                await self._persister.in_thread(effect.work)
        finally:
            self.on_write_ended()
            self.stalls = self.is_blocking = False

    async def _drain_writer(self) -> None:
        writer = self._writer
        while writer.is_busy:
            writer.start()
            await writer.wait()
            if writer.error is not None:
                assert writer.write is not None
                await self._retry(writer.write, writer.error)
                writer.synced()
                self.on_write_ended()

    def on_write_ended(self) -> None:
        """The next write is timed from now on."""
        self.full = None
        self._waited_ticks = self._warned_ticks = self._led_ticks = 0
        self._answered_at.clear()

    async def _retry(self, change: Change, error: BaseException) -> None:
        """Repeat a write until the disk has space for it. Any other `error` is raised."""
        if not (isinstance(error, DiskFull) and self._persister.can_resume):
            raise error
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

    def observe(self, messages: Sequence[Message]) -> None:
        """Note which followers could take over, from replies that arrive during a write."""
        for message in messages:
            if type(message) is HeartbeatReply:
                self._answered_at[message.source] = self._waited_ticks
            elif type(message) is Heartbeat:
                self._newest_term = max(self._newest_term, message.term)

    def on_tick(self) -> None:
        """Check the duration of the current write, if any.

        Once the write has stalled, a leader falls silent and offers its leadership to a faster
        follower, and all callers are failed.
        """
        if not (self.is_blocking or self._writer.is_busy):
            return
        elapsed = self._waited_ticks = self._waited_ticks + 1
        cluster = self._replica.config.cluster
        if elapsed >= max(1000 // cluster.tick_ms, 2 * self._warned_ticks) and self.full is None:
            self._warned_ticks = elapsed
            logger.warning(
                "%s: a sync has taken %.1f s so far; check the disk", self._name, elapsed * cluster.tick_ms / 1000
            )
        core = self._replica.core
        self._led_ticks = self._led_ticks + 1 if core.is_leader else 0
        if not self.stalls and self._has_stalled(elapsed):
            self.stalls = True
            self._inbox.admit(-1)
            self._successor = None
            if (message := core.abdicate(self._faster_voters(elapsed))) is not None:
                self._successor = message.target
                logger.warning("%s: disk stalled; transferring leadership to %s", self._name, message.target)
                self._transport.send([message])
            self._send_away()

    def _has_stalled(self, elapsed: int) -> bool:
        """Decide by the rule in the module's docstring."""
        if elapsed < self._replica.config.cluster.election_timeout_ticks_min:
            return False
        if self._is_hopeless(elapsed):
            return True
        if self._replica.core.is_leader:
            # If the write began before the election, the followers have only just begun theirs.
            if self._led_ticks < self._replica.config.cluster.election_timeout_ticks_min:
                return False
            return bool(self._faster_voters(elapsed))
        return self._is_far_longer(elapsed, self._persister.log_write_seconds)

    def _is_hopeless(self, elapsed: int) -> bool:
        """Whether the write is not worth waiting for, however slow the other disks are."""
        timeout_ticks = self._replica.config.cluster.election_timeout_ticks_min
        return self.full is not None or elapsed >= _WRITE_TIMEOUTS_MAX * timeout_ticks

    def _faster_voters(self, elapsed: int) -> list[NodeId]:
        """The responsive voters that would have finished the current write long ago."""
        recently = elapsed - self._replica.config.cluster.election_timeout_ticks_min // 2
        return [
            node
            for node in self._replica.core.membership.voters
            if self._answered_at.get(node, -1) >= recently
            and self._is_far_longer(elapsed, self._latency_of(node) or self._persister.log_write_seconds)
        ]

    def _is_far_longer(self, elapsed: int, seconds: float) -> bool:
        return elapsed * self._replica.config.cluster.tick_ms / 1000 >= _SLOWER_FACTOR * seconds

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
