"""Records how cluster time maps to wall-clock time, for point-in-time restores.

Cluster time never runs faster than real time, so its offset from the wall clock only grows. A
sample is therefore an upper bound on the offset of every earlier entry, and replaces the earlier
samples that are higher. Followers take samples too, since a new leader uploads the last entries of
its predecessor.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from typing import Final

from replog.backup.manifest import Anchor
from replog.types import Term, Time

_ANCHORS_MAX: Final = 256
_ROUNDING_MS: Final = 1


class WallClock:
    """Invariant: the anchors ascend by term and time, and by offset."""

    def __init__(self) -> None:
        self._anchors: list[Anchor] = []

    def record(self, term: Term, time: Time, unix_seconds: float) -> None:
        """The entries up to `time` in `term` were appended by `unix_seconds`."""
        anchors, offset_ms = self._anchors, math.ceil(unix_seconds * 1000) - time
        if anchors and (term, time) <= anchors[-1][:2]:
            return
        while anchors and anchors[-1].offset_ms >= offset_ms - _ROUNDING_MS:
            offset_ms = min(offset_ms, anchors.pop().offset_ms)
        anchors.append(Anchor(term, time, offset_ms))
        if len(anchors) > _ANCHORS_MAX:  # drop the one that its successor approximates best
            del anchors[min(range(_ANCHORS_MAX), key=lambda at: anchors[at + 1].offset_ms - anchors[at].offset_ms)]

    def since(self, term: Term, time: Time) -> tuple[Anchor, ...]:
        """The anchors for the entries from that one on. There must have been a sample."""
        return tuple(self._anchors[min(bisect_left(self._anchors, (term, time)), len(self._anchors) - 1) :])
