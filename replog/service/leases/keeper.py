"""The holder's side of a lock: renewing it, and detecting its loss before another holder gets it.

The holder measures the TTL from just before it sends a renewal. The cluster measures it from when
it receives the renewal, on a clock that never runs faster than real time. So the holder's deadline
comes first, whichever messages are lost. The holder also leaves a margin for clock drift.

No renewal is answered while the cluster is stalled, but its clock stands still then. The holder
moves its deadline by as much of a stall as the nodes have proven to it (`Stalls`).
"""

from __future__ import annotations

import asyncio
import math
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from replog.errors import LeaseLost, NodeStopped, ReplogError
from replog.service.leases.renewals import is_renewing
from replog.service.leases.stalls import HasStalls, Stalls
from replog.service.leases.tasks import LEAVE_SECONDS, PAUSE_SECONDS, in_background, shielded, until_done

_SHARE_USED: Final = 0.9
"""The fraction of the TTL that the holder relies on."""
RENEWALS: Final = 3
"""Renewals per TTL. All but one may fail."""
_LEAVE_SECONDS_MAX: Final = 60.0
"""Timeout for a release. If it fails, the lock expires."""
_STALL_SECONDS: Final = 60.0
"""A renewal waits this much beyond the deadline, which a stall may move. A loss cancels it."""


class Tenure:
    """What the keeper and the recipes know about one hold. Applications see it as a `Lease`."""

    def __init__(self, deadline: Callable[[], float], release: Callable[[], Awaitable[None]]) -> None:
        self.deadline = deadline
        """Returns the loop's time until which the lock is certainly held."""
        self.release: Callable[[], Awaitable[None]] | None = release
        """None once the hold has been released."""
        self.lost = asyncio.Event()
        self.is_in_block = False
        self.was_revoked = False
        """The release found that the cluster had ended the hold before its time."""
        self._has_expired = False

    def remaining_at(self, now: float) -> float:
        """Any thread may call this. A lease that was false stays so, whatever is proven later."""
        if (seconds := self.deadline() - now) <= 0:
            self._has_expired = True
        return 0.0 if self._has_expired or self.lost.is_set() else seconds


class Lease:
    """A held lock. It is true for as long as the lock is held: `while lease: ...`."""

    def __init__(self, name: str, token: int, seconds: Callable[[], float], tenure: Tenure) -> None:
        self.name = name
        self.token = token
        """A fencing token, larger than all earlier holders'. Pass it to the protected resource."""
        self.lost = tenure.lost
        """Set when the lock is lost or released."""
        self._seconds = seconds
        self._replog_tenure = tenure

    async def release(self) -> None:
        """End exactly this hold, from any task. Further calls do nothing."""
        if (release := self._replog_tenure.release) is not None:
            await release()

    @property
    def remaining(self) -> float:
        """Seconds for which the lock is certainly held, even if no further renewal succeeds."""
        return self._replog_tenure.remaining_at(self._seconds())

    def __bool__(self) -> bool:
        return self.remaining > 0

    def __repr__(self) -> str:
        return f"<Lease {self.name} token={self.token} {f'{self.remaining:.1f} s left' if self else 'lost'}>"


class LeaseKeeper(ABC):
    """Renews a lock until it is released, and cancels the block of ``async with`` if it is lost.

    Subclasses acquire the lock, and call `_watch_stalls` and `_hold`.
    """

    def __init__(self, name: str, ttl: float, description: str) -> None:
        """`description` names the lock in `LeaseLost`."""
        self.name = name
        self.lease: Lease | None = None
        """None while the lock is not held."""
        self.on_release: Callable[[], None] | None = None
        self._ttl = ttl
        self.description = description
        self._tasks: list[asyncio.Task[None]] = []
        """Background tasks that run while the lock is held."""
        self._stalls: Stalls | None = None
        self._clock_offset = math.inf
        """`Stalls.now` minus the loop's time. uvloop's time can lag, so the least sample counts."""
        self._timer: asyncio.TimerHandle | None = None
        self._first_renewal: asyncio.TimerHandle | None = None
        self._block: asyncio.Task[object] | None = None
        """The task inside `async with`, which is cancelled when the lock is lost."""
        self._cancelling = 0
        self._has_cancelled = False

    @abstractmethod
    async def _renew_once(self, timeout: float) -> bool:
        """Returns False if the cluster no longer has the lock. Raises `ReplogError`."""

    @abstractmethod
    async def _leave(self, timeout: float) -> bool:
        """Leave the lock or its queue. Returns False if it was in neither. Raises `ReplogError`."""

    async def _watch_stalls(self, access: HasStalls, spent_seconds: float = 0.0) -> None:
        self._stalls = stalls = access._replog_stalls()
        if stalls is not None:
            await stalls.prepare(spent_seconds)

    def _hold(self, token: int, sent: float) -> Lease:
        loop = asyncio.get_running_loop()
        tenure = Tenure(self._deadline_after(sent, loop.time), self.release)
        lease = self.lease = Lease(self.name, token, loop.time, tenure)
        self._await_deadline(lease)
        self._first_renewal = loop.call_at(sent + self._ttl / RENEWALS, self._begin_renewing, lease, sent)
        return lease

    # -- renewal ----------------------------------------------------------------------------------

    def _begin_renewing(self, lease: Lease, sent: float) -> None:
        """Most holds end before their first renewal, and so need no task."""
        if not lease.lost.is_set():
            self._tasks.append(asyncio.create_task(self._renew(lease, sent), name=f"replog-lock-{self.name}"))

    def _stop_renewing(self) -> None:
        for each in filter(None, (self._timer, self._first_renewal, *self._tasks)):
            each.cancel()

    def _deadline_after(self, sent: float, seconds: Callable[[], float]) -> Callable[[], float]:
        """Return the deadline that a successful request, sent at the time `sent`, gives."""
        ends, stalls = sent + _SHARE_USED * self._ttl, self._stalls
        if stalls is None:
            return lambda: ends
        self._clock_offset = min(self._clock_offset, -seconds() + stalls.now())
        since = sent + self._clock_offset
        return lambda: ends + stalls.seconds_since(since)

    def _extend(self, lease: Lease, sent: float) -> None:
        lease._replog_tenure.deadline = self._deadline_after(sent, lease._seconds)
        self._await_deadline(lease)

    def _await_deadline(self, lease: Lease) -> None:
        if self._stalls is not None:
            self._stalls.watch(self._ttl)
        if self._timer is not None:
            self._timer.cancel()
        deadline = lease._replog_tenure.deadline()
        self._timer = asyncio.get_running_loop().call_at(deadline, self._at_deadline, lease, deadline)

    def _at_deadline(self, lease: Lease, deadline: float) -> None:
        if lease and lease._replog_tenure.deadline() > deadline:
            self._await_deadline(lease)
        else:
            self._lose()

    async def _renew(self, lease: Lease, sent: float) -> None:
        """`sent` is when the last renewal was sent."""
        is_renewing.set(True)
        clock = asyncio.get_running_loop().time
        while not lease.lost.is_set():
            await asyncio.sleep(max(sent + self._ttl / RENEWALS - clock(), 0.0))
            while not lease.lost.is_set():
                sent = clock()
                try:
                    # After a stall the holder may have seen the lease false, so it stays false.
                    if not await self._renew_once(lease.remaining + _STALL_SECONDS) or not lease:
                        self._lose()
                        return
                except NodeStopped:
                    self._lose()  # it can no longer be renewed
                    return
                except ReplogError:
                    await asyncio.sleep(min(PAUSE_SECONDS, self._ttl / 10))
                    continue
                self._extend(lease, sent)
                break

    def _lose(self) -> None:
        """Mark the lock as lost, because another contender may get it soon."""
        if self.lease is None or self.lease.lost.is_set():
            return
        self.lease.lost.set()
        for task in self._tasks:
            task.cancel()
        if self._block is not None:
            self._has_cancelled = True
            self._block.cancel()

    # -- release ----------------------------------------------------------------------------------

    async def release(self) -> None:
        """Release the lock. If no node is reachable, it expires after its TTL."""
        if self.on_release is not None:
            self.on_release()
        await shielded(self._release())

    async def _release(self) -> None:
        lease, self.lease = self.lease, None
        self._stop_renewing()
        tasks, self._tasks = self._tasks, []
        if tasks:
            await asyncio.wait(tasks)
        if lease is not None:
            lease._replog_tenure.release = None
            lease.lost.set()
        await until_done(in_background(self._try_to_leave(lease)), LEAVE_SECONDS)

    async def _try_to_leave(self, lease: Lease | None) -> None:
        with suppress(ReplogError):
            if not await self._leave(min(self._ttl, _LEAVE_SECONDS_MAX)) and lease is not None:
                # After its deadline it may merely have expired while the release was in flight.
                lease._replog_tenure.was_revoked = lease._seconds() < lease._replog_tenure.deadline()

    def enter_block(self) -> None:
        """Arrange for the current task to be cancelled if the lock is lost."""
        self._block = asyncio.current_task()
        self._has_cancelled = False
        self._cancelling = self._block.cancelling() if self._block is not None else 0
        assert self.lease is not None
        self.lease._replog_tenure.is_in_block = True

    def continue_block(self, earlier: LeaseKeeper) -> None:
        """Take over the block that has released `earlier` and acquired the lock again."""
        self.enter_block()
        self._block, self._cancelling, self._has_cancelled = earlier._block, earlier._cancelling, earlier._has_cancelled

    async def leave_block(self, error: BaseException | None) -> None:
        """Release the lock. Raises `LeaseLost` if it was lost before."""
        lease = self.lease
        # The block may have stalled the event loop, so that it could not be cancelled.
        was_lost = lease is not None and not lease
        block, self._block = self._block, None
        cancelled = self._has_cancelled and block is not None and block.uncancel() <= self._cancelling
        if cancelled and error is None:
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(0)  # the block ended just before the cancellation reached it
        await self.release()
        was_lost |= lease is not None and lease._replog_tenure.was_revoked
        if cancelled and (error is None or isinstance(error, asyncio.CancelledError)):
            raise LeaseLost(self.description) from error
        if was_lost and error is None:
            raise LeaseLost(self.description)
