"""Bounds the memory of SQL that is not in the log: queries and dry runs.

Each reserves a share, whose size `replog.system.memory_budget` decides. A logged command has no
limit, because its result must not depend on the node.
"""

from __future__ import annotations

import _sqlite3
import math
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cache
from threading import Lock
from typing import Any, Final, NamedTuple

from replog.system.memory import MemoryMeter, resident_bytes, trim_heap
from replog.system.memory_budget import SQL_AVAILABLE_BYTES_MIN, SQL_SHORT_BYTES, sql_heap_bytes, sql_share_bytes

OUT_OF_MEMORY: Final = "out of memory: the statement needs more than the node can spare; use fewer or smaller values"
_TRIMMED_BYTES_MAX: Final = 512 << 20
"""Trimming a larger process may take long."""
_MEASURE_SECONDS: Final = 0.1


class Measurement(NamedTuple):
    free_bytes: float = math.inf
    """Within all limits."""
    available_bytes: float = math.inf
    """Within those that the kernel enforces."""

    def share_bytes(self, reserved_bytes: float = 0) -> float:
        return sql_share_bytes(self.free_bytes - reserved_bytes, self.available_bytes)


@dataclass(slots=True, eq=False)
class MemoryShare:
    """Both sizes are infinite if the free memory is unknown."""

    size_bytes: float
    available_bytes: float

    def heap_bytes(self, *, writes: bool) -> float:
        return sql_heap_bytes(self.size_bytes, self.available_bytes, writes=writes)


class SpareMemory:
    """Of one node. Thread-safe."""

    def __init__(self, meter: MemoryMeter | None) -> None:
        self.meter = meter
        self.shares: set[MemoryShare] = set()
        self.evictable: set[int] = set()
        """The processes that exit when memory is short, so that theirs counts as free."""
        self._measured, self._measured_at = Measurement(), -math.inf
        self._trims_at = -math.inf
        self._lock = Lock()

    def measured(self, age_seconds: float = _MEASURE_SECONDS) -> Measurement:
        if self.meter is not None and (now := time.monotonic()) >= self._measured_at + age_seconds:
            available = self.meter.available_bytes()
            if available < SQL_SHORT_BYTES and now >= self._trims_at and 0 < resident_bytes() < _TRIMMED_BYTES_MAX:
                trim_heap()  # what earlier statements have freed would count as used
                available, self._trims_at = self.meter.available_bytes(), now + _MEASURE_SECONDS
            available += sum(map(resident_bytes, self.evictable.copy()))
            free = min(available, self.meter.allowed_bytes())
            self._measured, self._measured_at = Measurement(free, max(available, SQL_AVAILABLE_BYTES_MIN)), now
        return self._measured

    @contextmanager
    def share(self, bytes_min: float = 0) -> Iterator[MemoryShare]:
        """Reserve memory for one request."""
        with self._lock:
            reserved = sum([each.size_bytes for each in self.shares if each.size_bytes != math.inf])
            measured = self.measured()
            self.shares.add(
                share := MemoryShare(max(bytes_min, measured.share_bytes(reserved)), measured.available_bytes)
            )
        try:
            yield share
        finally:
            with self._lock:
                self.shares.remove(share)


class _Heap:
    """SQLite has one limit for the whole process. Of overlapping requests, the highest holds."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._limits: list[int] = []
        self._soft_limits: list[int] = []
        """Of these, the lowest holds."""
        self._hard = self._soft = 0
        """The application's own limits."""

    @contextmanager
    def limited(self, added_bytes: float, *, spills: bool = True) -> Iterator[None]:
        """SQLite raises `MemoryError` before it grows by more.

        With `spills`, temporary tables move to disk first. A dry run must not do that, since its
        command would keep them in memory.
        """
        if added_bytes == math.inf or (functions := heap_functions()) is None:
            yield
            return
        used, hard, soft = functions
        with self._lock:
            if not self._limits:
                self._hard, self._soft = hard(-1), soft(-1)
            limit = int(min(used() + added_bytes, self._hard or math.inf))
            soft_limit = min(limit - int(min(added_bytes, limit) / 4) if spills else limit, self._soft or limit)
            self._limits.append(limit)
            self._soft_limits.append(soft_limit)
            hard(max(self._limits))
            soft(min(self._soft_limits))
        try:
            yield
        finally:
            with self._lock:
                self._limits.remove(limit)
                self._soft_limits.remove(soft_limit)
                hard(max(self._limits) if self._limits else self._hard)
                soft(min(self._soft_limits) if self._limits else self._soft)


HEAP: Final = _Heap()


def heap_bytes() -> int:
    """What SQLite has allocated in this process; 0 if that is unknown."""
    return functions[0]() if (functions := heap_functions()) else 0


@cache
def heap_functions() -> list[Any] | None:
    """None if this Python hides them. `PRAGMA hard_heap_limit` could never lift a limit again."""
    with suppress(ImportError, OSError, AttributeError):
        from ctypes import PyDLL, c_int64

        library = PyDLL(vars(_sqlite3).get("__file__", ""))
        used, hard, soft = (library[f"sqlite3_{n}"] for n in ("memory_used", "hard_heap_limit64", "soft_heap_limit64"))
        used.restype = hard.restype = soft.restype = c_int64
        hard.argtypes = soft.argtypes = [c_int64]
        return [used, hard, soft]
    return None
