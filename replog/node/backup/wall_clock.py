"""Records how cluster time maps to wall-clock time, for point-in-time restores.

Cluster time never runs faster than real time, so its offset from the wall clock only grows. A
sample is therefore an upper bound on the offset of every earlier entry, and replaces the earlier
samples that are higher. Followers take samples too, since a new leader uploads the last entries of
its predecessor.

A wall clock that steps back breaks that rule. The earlier samples are then kept, so that the step
shows in the backup and a restore can refuse the times that it makes ambiguous.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from itertools import pairwise
from typing import Final

from replog.backup.manifest import Anchor
from replog.types import Term, Time

_ANCHORS_MAX: Final = 256
_ROUNDING_MS: Final = 1
_STEP_SECONDS_MIN: Final = 1.0


class WallClock:
    """Invariant: the anchors ascend by term and time, and between steps by offset."""

    def __init__(self) -> None:
        self._anchors: list[Anchor] = []
        self._origin = self._origin_before_step = -math.inf
        """Wall-clock time minus monotonic time: now, and before the last step ahead."""
        self._sealed = (-1, -1)
        """The last anchor before the clock stepped back."""

    def check_step(self, unix_seconds: float, monotonic_seconds: float) -> None:
        """Detect a step back. One that only undoes a step ahead corrects the samples in between."""
        origin = unix_seconds - monotonic_seconds
        is_undone = abs(origin - self._origin_before_step) < _STEP_SECONDS_MIN
        if origin > self._origin + _STEP_SECONDS_MIN:
            self._origin_before_step = self._origin
        elif origin < self._origin - _STEP_SECONDS_MIN and self._anchors and not is_undone:
            self._sealed = self._anchors[-1][:2]
        self._origin = origin

    def record(self, term: Term, time: Time, unix_seconds: float) -> None:
        """The entries up to `time` in `term` were appended by `unix_seconds`."""
        anchors, offset_ms = self._anchors, math.ceil(unix_seconds * 1000) - time
        if anchors and (term, time) <= anchors[-1][:2]:
            return
        while anchors and anchors[-1][:2] > self._sealed and anchors[-1].offset_ms >= offset_ms - _ROUNDING_MS:
            offset_ms = min(offset_ms, anchors.pop().offset_ms)
        anchors.append(Anchor(term, time, offset_ms))
        if len(anchors) > _ANCHORS_MAX:  # drop the one that its successor approximates best
            errors = [abs(after.offset_ms - before.offset_ms) for before, after in pairwise(anchors)]
            del anchors[errors.index(min(errors))]

    def since(self, term: Term, time: Time) -> tuple[Anchor, ...]:
        """The anchors for the entries from that one on. There must have been a sample."""
        return tuple(self._anchors[min(bisect_left(self._anchors, (term, time)), len(self._anchors) - 1) :])
