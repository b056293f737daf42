"""Refuses large messages while a burst of them exhausts the memory of the process.

The quotas are larger than many containers, and smaller ones would refuse bursts that fit. A single
message passes even if memory is full, so that the data can still be read and deleted.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from itertools import accumulate
from typing import Final

from replog.config import KIB, MIB
from replog.errors import Busy
from replog.net.backlogs import BacklogGuard
from replog.net.quotas import Quota

UNCHECKED_BYTES: Final = 16 * KIB
"""Smaller messages need no check."""
BURST_BYTES: Final = 9 * MIB
_BURST_SECONDS: Final = 0.02


class BurstGuard:
    """One per node. It refuses nothing until it has `can_grow`."""

    def __init__(self) -> None:
        self.can_grow: Callable[[int], bool] | None = None
        """Measures whether this much memory is left."""
        self.quotas: list[Quota] = []
        """Those in which messages wait."""
        self.reserved_bytes = 0
        """The part of their usage that is not for messages."""
        self.unsent: Callable[[], Iterable[int]] = tuple
        """The sizes of all write buffers, which are in no quota."""
        self.backlogs = BacklogGuard()
        self._unmeasured_bytes = 0
        self._recent_bytes = 0
        """Within `_BURST_SECONDS`. These messages may be on their way between two quotas."""

    def begin_guarding(
        self, *, can_grow: Callable[[int], bool], unsent: Callable[[], Iterable[int]], quotas: Iterable[Quota]
    ) -> None:
        self.can_grow, self.unsent = can_grow, unsent
        self.quotas += quotas

    def check(self, added_bytes: int, encoded_bytes: int = 0) -> None:
        """Raise `Busy` if a buffer must not grow. It measures about once per MiB."""
        self._unmeasured_bytes += added_bytes
        if self._unmeasured_bytes < MIB or self.can_grow is None:
            return
        pending_bytes = max(self._recent_bytes, sum(each.used for each in self.quotas) - self.reserved_bytes)
        if not self.can_grow(max(0, pending_bytes - encoded_bytes) // 2):  # for decoding or encoding them
            for buffered_bytes in accumulate(self.unsent(), initial=pending_bytes):
                if buffered_bytes > BURST_BYTES:
                    self._unmeasured_bytes = MIB
                    raise Busy("memory is full, and the size of all buffers", buffered_bytes, BURST_BYTES)
        if not self._recent_bytes:
            asyncio.get_running_loop().call_later(_BURST_SECONDS, self._end_burst)
        self._recent_bytes += min(self._unmeasured_bytes, 2 * MIB)  # a large response is reported again in parts
        self._unmeasured_bytes = 0

    def _end_burst(self) -> None:
        self._recent_bytes = 0
