"""The gate in front of the state: every read, watch, backup, wait and probe passes it.

=============================================  ===============  ================================
the node                                       error            requests, streams and waits
=============================================  ===============  ================================
has stopped or failed, or is stopping          `NodeStopped`    are refused and end immediately
was removed, or is fenced                      `NodeStopped`    likewise
has diverged, or cannot restore its snapshot   `Unavailable`    likewise
is *behind*: it restores a snapshot, replays   `Unavailable`    wait for a grace period, and are
its log, or lacks a leader's confirmation                       refused and end after it
=============================================  ===============  ================================

The grace period hides an ordinary start and a small snapshot from clients. The application that
embeds the node has no other node to turn to, so it uses `wait`, which has more patience.

A stopping node still answers the queries that only continue a read (`lets_finish`).

A lost quorum does not close the gate: the state is old then, but it is the newest that this node
has served.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from typing import Protocol

from replog.errors import NodeStopped, ReplogError, Unavailable
from replog.replica.audit.trust import Use
from replog.replica.replica import Replica
from replog.types import Index


class _Owner(Protocol):
    """What the gate needs of `replog.node.driver.owner.Owner`."""

    replica: Replica
    has_ended: bool
    failure: Exception | None

    def queue_read(self, waiter: asyncio.Future[Index]) -> None: ...


class Gate:
    """Decides whether the state may be read. A permission holds until the next `await`."""

    def __init__(self, owner: _Owner, continues_read: Callable[[bytes], bool]) -> None:
        cluster = owner.replica.config.cluster
        self._continues_read = continues_read
        self._watchers: list[Callable[[], None]] = []
        self._owner = owner
        self._replica = owner.replica
        self.is_stopping = False
        self._is_replaying = False
        self._grace_seconds = cluster.election_timeout_ticks_min * cluster.tick_ms / 1000
        self._election_seconds = 2 * cluster.election_timeout_ticks_max * cluster.tick_ms / 1000
        """The grace period at the start, when there may be no leader yet."""
        self._grace_ends: float | None = asyncio.get_running_loop().time() + self._election_seconds
        """By the loop's clock. None: the node was not behind at the last `poll`."""
        self._had_leader = False
        self._is_closed = False
        """At the last `poll` the node refused, and no grace period was running."""
        self._asking: asyncio.Future[Index] | None = None
        """The gate's own read, while one is in flight."""
        self._polled = asyncio.Event()
        self._guarded: dict[asyncio.Timeout, ReplogError | None] = {}
        """The blocks in `guard`, each with the error that ends it."""

    def stop(self) -> None:
        """The node begins to stop."""
        self.is_stopping = True
        self.poll()

    @contextmanager
    def replaying(self) -> Iterator[None]:
        """Keep the node behind until the state machine has done the work that it has deferred.

        A read could otherwise force all of that work at once, and block the event loop.
        """
        self._is_replaying = True
        try:
            yield
        finally:
            self._is_replaying = False

    # -- for entry points -------------------------------------------------------------------------

    def refusal(self) -> ReplogError | None:
        """Why the state must not be read now; None if it may."""
        owner = self._owner
        if owner.has_ended or self.is_stopping or owner.failure is not None:
            return self._stopped()
        refusal = self._replica.read_refusal()
        if refusal is None and self._is_replaying:
            node = self._replica.config.node.node_id
            return Unavailable(f"{node} is replaying its log; try again, or use another node")
        return refusal

    def lets_finish(self, requests: Sequence[bytes]) -> bool:
        """Whether a node that `is_stopping` may answer these queries, which continue reads."""
        if self._owner.has_ended or self._owner.failure is not None:
            return False
        return bool(requests) and self._replica.read_refusal() is None and all(map(self._continues_read, requests))

    def check(self) -> None:
        """Raise the `refusal`, if there is one."""
        refusal = self.refusal()
        if refusal is not None:
            raise refusal

    def admit(self, *, is_embedded: bool = False) -> None:
        """Reject a request that would ask the leader and then be refused anyway.

        Without a leader it is admitted even after the grace period, as it waits for an election.
        """
        if self._is_closed and self._is_still_closed():
            waits = self._is_behind() and (is_embedded or not self._had_leader)
            if not waits:
                self.check()

    async def enter(self, seconds: float = math.inf) -> None:
        """Return when the state may be read. It waits during a grace period, at most `seconds`."""
        if self.refusal() is None:
            return
        ends = asyncio.get_running_loop().time() + seconds
        self.poll()
        while self._is_behind() and not self._is_closed and asyncio.get_running_loop().time() < ends:
            await self._polled.wait()
        self.check()

    async def wait(self) -> None:
        """As `enter`, for the embedding application. It waits for as long as the node catches up.

        It raises `Unavailable` when that needs a leader, and none is known for two election
        timeouts.
        """
        if self.refusal() is None:
            return
        replica, clock = self._replica, asyncio.get_running_loop().time
        ends = clock() + self._election_seconds
        while self._is_behind() and clock() < ends:
            if replica.application.loader.view is not None and replica.state.restoring.snapshot is None:
                if replica.state.trust.has_unreadable_view:
                    break
                if replica.state.trust.allows(Use.READ):
                    return  # a suspended node comes no further than this
            if replica.core.leader is not None or replica.has_work or replica.state.restoring.snapshot is not None:
                ends = clock() + self._election_seconds
            await self._polled.wait()
        self.check()

    async def repaired(self) -> bool:
        """Whether the state had diverged, and was repaired within two election timeouts."""
        repair, clock = self._replica.state.repair, asyncio.get_running_loop().time
        has_diverged = repair.diverged_since is not None
        ends = clock() + self._election_seconds
        while repair.wrong_since is not None and clock() < ends and not isinstance(self.refusal(), NodeStopped):
            await self._polled.wait()
        return has_diverged and repair.wrong_since is None

    @asynccontextmanager
    async def guard(self) -> AsyncIterator[None]:
        """Run a stream or a wait. If the gate closes, it is cancelled and raises the refusal.

        The block may begin during a grace period, so it calls `enter` before it reads.
        """
        if self._is_closed and self._is_still_closed():
            self.check()
        block = asyncio.timeout(None)
        try:
            async with block:
                self._guarded[block] = None
                yield
        except TimeoutError:
            refusal = self._guarded[block]
            if refusal is None:
                raise
            raise refusal from None
        finally:
            self._guarded.pop(block, None)

    # -- following the node -----------------------------------------------------------------------

    def watch(self, watcher: Callable[[], None]) -> None:
        """Call `watcher` at each `poll`."""
        self._watchers.append(watcher)

    def poll(self) -> None:
        """Wake waiters, and end streams if the gate has closed. Called each tick and at the end."""
        self._polled.set()
        self._polled.clear()
        for watcher in self._watchers:
            watcher()
        if self.refusal() is None:
            self._grace_ends, self._is_closed = None, False
            return
        self._ask_leader()
        was_closed, self._is_closed = self._is_closed, not (self._is_behind() and self._is_in_grace())
        if self._is_closed and not was_closed:
            for block in [block for block, refusal in self._guarded.items() if refusal is None]:
                self._guarded[block] = self.refusal()  # one each, as a raised error keeps its frames
                block.reschedule(0)

    def _is_still_closed(self) -> bool:
        """The last tick may be outdated by now."""
        self.poll()
        return self._is_closed

    def _ask_leader(self) -> None:
        """A read index confirms the state in one round trip; heartbeats take three intervals."""
        is_unconfirmed = self._replica.core.leader is not None and self._replica.state.fresh_tick is None
        decides = self._replica.state.trust.decides  # otherwise a read could cost a snapshot
        if self._asking is None and is_unconfirmed and self._is_behind() and decides:
            self._asking = asyncio.get_running_loop().create_future()
            self._asking.add_done_callback(self._answered)
            self._owner.queue_read(self._asking)

    def _answered(self, asking: asyncio.Future[Index]) -> None:
        self._asking = None
        if asking.exception() is None and self.refusal() is None:
            self.poll()

    def _is_in_grace(self) -> bool:
        """A grace period begins when the node falls behind, and again when it finds a leader."""
        now, has_leader = asyncio.get_running_loop().time(), self._replica.core.leader is not None
        if self._grace_ends is None or (has_leader and not self._had_leader):
            self._grace_ends = max(self._grace_ends or now, now + self._grace_seconds)
        self._had_leader = has_leader
        return now < self._grace_ends

    def _is_behind(self) -> bool:
        """Whether the node refuses reads for a transient reason."""
        refusal = self.refusal()
        return refusal is not None and not isinstance(refusal, NodeStopped) and self._replica.refusal() is None

    def _stopped(self) -> NodeStopped:
        failure = self._owner.failure
        if failure is None:
            return NodeStopped("the node is not running, or is stopping; use another node")
        stopped = NodeStopped(f"the node has failed: {failure}")
        stopped.__cause__ = failure
        return stopped
