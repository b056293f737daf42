"""`Lease`: a thread's view of a lock that the background loop renews."""

from __future__ import annotations

import asyncio
import threading
import time
from contextlib import suppress
from typing import Self

from replog.blocking.loop_thread import LoopThread
from replog.errors import LeaseLost, ReplogError
from replog.service.leases import keeper


class Lease:
    """A held lock. It is true for as long as the lock is held: `while lease: ...`."""

    def __init__(self, held: keeper.Lease, description: str = "") -> None:
        """Must be called on the loop that renews `held`."""
        self.name = held.name
        self.token = held.token
        """A fencing token, larger than all earlier holders'. Pass it to the protected resource."""
        self.lost = threading.Event()
        """Set when the lock is lost or released. `lease.lost.wait(5)` is an interruptible sleep."""
        self._held, self._tenure = held, held._replog_tenure
        self._description = description or f"the lock {held.name!r}"
        self._thread: LoopThread | None = None
        self._loss_watcher: asyncio.Task[None] | None = None
        self._ahead = time.monotonic() - asyncio.get_running_loop().time()
        """The offset of `time.monotonic` from the loop's clock, which only the loop may read."""

    @classmethod
    def _following(cls, held: keeper.Lease, description: str = "") -> Self:
        """Return a lease whose `lost` is set with that of `held`."""
        mine = cls(held, description)
        mine._loss_watcher = asyncio.get_running_loop().create_task(_propagate_loss(held, mine))
        return mine

    @property
    def remaining(self) -> float:
        """Seconds for which the lock is certainly held, even if no further renewal succeeds."""
        return 0.0 if self.lost.is_set() else self._tenure.remaining_at(time.monotonic() - self._ahead)

    def release(self) -> None:
        """End exactly this hold, from any thread. Further calls do nothing."""
        if self._thread is not None:
            with suppress(ReplogError):  # the node has stopped
                self._thread.run_to_end(self._held.release)

    def check(self) -> None:
        """Raise `LeaseLost` unless the lock is still held. Call it between steps of long work."""
        if not self:
            raise LeaseLost(self._description)

    def __bool__(self) -> bool:
        return self.remaining > 0

    def __repr__(self) -> str:
        return f"<Lease {self.name} token={self.token} {f'{self.remaining:.1f} s left' if self else 'lost'}>"


async def _propagate_loss(held: keeper.Lease, mine: Lease) -> None:
    """Propagate the loss of the lock to the thread, including when the loop shuts down."""
    try:
        await held.lost.wait()
    finally:
        mine.lost.set()
