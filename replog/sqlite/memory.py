"""Bounds the memory of SQL that is not in the log: queries and dry runs.

Each may take half of the free memory that is not reserved for another one. A logged command has no
such limit, because its result must not depend on the node.
"""

from __future__ import annotations

import _sqlite3
import math
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from threading import Lock
from typing import Any, Final

OUT_OF_MEMORY: Final = "out of memory: the statement needs more than the node can spare; use fewer or smaller values"
_SHARE_BYTES_MIN: Final = 32 << 20
_HEAP_BYTES_MIN: Final = 80 << 20
"""The page cache and one sort must fit, or a node that is short could not delete rows."""
_MEASURE_SECONDS: Final = 0.1


class SpareMemory:
    """Of one node. Thread-safe."""

    def __init__(self, measure: Callable[[], float]) -> None:
        self._measure = measure
        self._free_bytes, self._measured_at = math.inf, -math.inf
        self._shares: list[float] = []
        self._lock = Lock()

    @property
    def is_shared(self) -> bool:
        return bool(self._shares)

    def free_bytes(self) -> float:
        if (now := time.monotonic()) > self._measured_at + _MEASURE_SECONDS:
            self._free_bytes, self._measured_at = self._measure(), now
        return self._free_bytes

    @contextmanager
    def share(self) -> Iterator[float]:
        """Reserve bytes for one request. They are infinite if the free memory is unknown."""
        with self._lock:
            share = max(_SHARE_BYTES_MIN, (self.free_bytes() - sum(filter(math.isfinite, self._shares))) / 2)
            self._shares.append(share)
        try:
            yield share
        finally:
            with self._lock:
                self._shares.remove(share)


class _Heap:
    """SQLite has one limit for the whole process. Of overlapping requests, the highest holds."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._limits: list[int] = []
        self._hard = self._soft = 0
        """The application's own limits."""

    @contextmanager
    def limited(self, added_bytes: float) -> Iterator[None]:
        """SQLite raises `MemoryError` before it grows by more."""
        if added_bytes == math.inf or (functions := heap_functions()) is None:
            yield
            return
        used, hard, soft = functions
        with self._lock:
            if not self._limits:
                self._hard, self._soft = hard(-1), soft(-1)
            limit = used() + max(int(added_bytes), _HEAP_BYTES_MIN)
            self._limits.append(limit := min(limit, self._hard or limit))
            hard(max(self._limits))
        try:
            yield
        finally:
            with self._lock:
                self._limits.remove(limit)
                hard(max(self._limits, default=self._hard))
                soft(self._soft)


HEAP: Final = _Heap()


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
