"""When and how the leader reads its newest backup back."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable
from typing import Final

from replog.backup.interface import BackupStore
from replog.backup.layout import BackupPart
from replog.backup.shared_files import Copy
from replog.backup.verify import verify_without_key
from replog.backup.worker import Worker

_PAUSE_FACTOR: Final = 9
"""The pause after a block as a multiple of its CPU time, which the node's writes compete for."""
_RETRY_SECONDS_MIN: Final = 60.0
_OVERDUE_SECONDS: Final = 3600.0


class Verifier:
    """Lasts one tenure. It is due from the start, or leader changes could postpone it forever."""

    def __init__(self, store: BackupStore, period_seconds: float, clock: Callable[[], float]) -> None:
        self._store, self._period_seconds, self._clock = store, period_seconds, clock
        self._due_at = clock() if period_seconds < math.inf else math.inf
        self._verified_at: float | None = None
        self._retry_seconds = 0.0
        self._intact: set[Copy] = set()
        """The shared files that were read since the last verification began."""

    @property
    def is_due(self) -> bool:
        return self._clock() >= self._due_at

    @property
    def is_failing(self) -> bool:
        return bool(self._retry_seconds) or self._clock() > self._due_at + _OVERDUE_SECONDS

    @property
    def age_seconds(self) -> float | None:
        return None if self._verified_at is None else self._clock() - self._verified_at

    def record(self, *, is_intact: bool) -> None:
        """Failures back off exponentially, because each attempt may upload a snapshot."""
        if is_intact:
            self._verified_at, self._retry_seconds = self._clock(), 0.0
        else:
            self._retry_seconds = min(self._period_seconds, max(_RETRY_SECONDS_MIN, 2 * self._retry_seconds))
        self._due_at = self._clock() + (self._retry_seconds or self._period_seconds)

    def forget(self) -> None:
        """Make the next `read` include the shared files that were read before."""
        self._intact = set()

    async def read(self, parts: list[BackupPart]) -> set[str]:
        """Read a chain, and return the fingerprints of its recipients. Raises `BackupCorrupt`."""
        steps, found = verify_without_key(self._store, parts, self._intact), set[str]()

        def step() -> tuple[str | None, float]:
            began = time.thread_time()
            return next(steps, None), time.thread_time() - began

        with Worker() as worker:
            while True:
                recipients, cpu_seconds = await worker.run(step)
                if recipients is None:
                    return found
                found.add(recipients)
                await asyncio.sleep(_PAUSE_FACTOR * cpu_seconds)
