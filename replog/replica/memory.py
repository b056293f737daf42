"""The surplus of memory, on which `replog.replica.disk_space` acts as on that of the disk.

Python keeps the memory of small objects for reuse, so a process may not shrink after a deletion.
The number of its live objects does. Memory therefore counts as reusable in proportion to the fall
of that number from its peak. That is an estimate, so half of the margin must really be free.
"""

from __future__ import annotations

import math
from dataclasses import replace
from typing import Final, Protocol

from replog.config import MIB, NodeConfig
from replog.system.memory_budget import fitted_bytes

_MARGIN_BYTES_MAX: Final = 1024 * MIB
_EMPTY_NODE_BYTES: Final = 40 * MIB
_DECODED_FACTOR_MAX: Final = 32
"""Nested small containers take about this many times their encoding."""


class Meter(Protocol):
    def measure(self) -> tuple[int, int] | None:
        """The used bytes and the size of the limit that leaves the least; None without a limit."""
        ...

    def release(self, *, collects: bool) -> int | None:
        """Return free memory to the system, and count the live objects. None: it is too soon.

        `collects`: first run the garbage collector.
        """
        ...


class Memory:
    def __init__(self, meter: Meter | None) -> None:
        self.used_bytes = self.limit_bytes = 0
        """Both are 0 without a limit."""
        self.is_low = False
        self.surplus_bytes = math.inf
        self.headroom_bytes = math.inf
        """What the process may still grow before only a quarter of the margin is left."""
        self._meter = meter
        self._other_bytes = 0
        """What is not state, as of the start. It never rises, since a peak would hide state."""
        self._objects = self._peak_objects = self._peak_bytes = 0
        self.measure(0)

    def fitted(self, node: NodeConfig) -> NodeConfig:
        """`node`, with an entry cache that suits the limit."""
        cache_bytes = fitted_bytes("entry cache", node.cache_bytes, self.limit_bytes)
        return replace(node, cache_bytes=cache_bytes) if 0 < cache_bytes < node.cache_bytes else node

    @property
    def unit_bytes(self) -> int:
        """The granularity of the thresholds: an eighth of the margin."""
        return fitted_bytes("margin", _MARGIN_BYTES_MAX, self.limit_bytes) // 8 if self.limit_bytes else 0

    def measure(self, needed_bytes: int) -> None:
        """`needed_bytes` is what a snapshot or a deletion may take, beyond the margin."""
        self.used_bytes, self.limit_bytes = (self._meter.measure() if self._meter is not None else None) or (0, 0)
        free_bytes = self.limit_bytes - self.used_bytes if self.limit_bytes else math.inf
        unit_bytes = self.unit_bytes
        estimate_bytes = free_bytes + self._reusable_bytes() - needed_bytes - 8 * unit_bytes
        self.surplus_bytes = min(estimate_bytes, free_bytes - 4 * unit_bytes)
        self.headroom_bytes = free_bytes - 2 * unit_bytes
        self.is_low = self.surplus_bytes < (unit_bytes if self.is_low else 0)

    def spend(self, size_bytes: int) -> None:
        """Account for data that the next measurement will show."""
        self.headroom_bytes -= size_bytes

    def can_grow(self, size_bytes: int) -> bool:
        """Whether this much more would leave a quarter of the margin, by a new measurement."""
        found = self._meter.measure() if self._meter is not None and self.limit_bytes else None
        return found is None or found[0] + size_bytes + 2 * self.unit_bytes <= found[1]

    def decoded_bytes(self, encoded_bytes: int) -> int:
        """Estimate a second copy of the state from the memory that the first one takes."""
        live_bytes, most_bytes = self.used_bytes - self._reusable_bytes(), _DECODED_FACTOR_MAX * encoded_bytes
        self._other_bytes = min(live_bytes, self._other_bytes or max(_EMPTY_NODE_BYTES, live_bytes - most_bytes))
        return max(encoded_bytes, min(most_bytes, live_bytes - self._other_bytes))

    def _reusable_bytes(self) -> int:
        if not self._peak_objects:
            return 0
        live_bytes = self._peak_bytes * self._objects // self._peak_objects
        return max(0, min(self.used_bytes, self._peak_bytes) - live_bytes)

    def release(self, *, collects: bool) -> bool:
        """Release memory if it is short, and update the estimate. Returns whether it did."""
        if self._meter is None or not (self.surplus_bytes < 2 * self.unit_bytes or self._reusable_bytes()):
            self._peak_objects = 0
            return False
        if (objects := self._meter.release(collects=collects)) is None:
            return False
        self._objects = objects
        if objects >= self._peak_objects:
            self._peak_objects, self._peak_bytes = objects, self.used_bytes
        return True

    def reason(self) -> str:
        """A message with the cause and remedy if memory is low; otherwise empty."""
        if not self.is_low:
            return ""
        return (
            f"memory is nearly full: {self.used_bytes:,} of {self.limit_bytes:,} bytes are used, and snapshots "
            "and deletions need the rest; raise the limit, or delete data"
        )
