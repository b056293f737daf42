"""Cluster time, which the leader writes into every entry.

A leader continues from the time of its last entry, using its monotonic clock. Cluster time
therefore never goes back, is immune to wall clock jumps, and never runs faster than real time, so
nothing expires early.

The clock stops while there is no working leader, because no lease, lock or session can be renewed
then. A leader that is frozen, blocked on its disk or without a quorum keeps its role for a while,
so it counts only the time in which it runs and can commit and apply entries. Up to `grace_ms` of
each such outage still counts.

The time since the last entry is lost with the leader. So while a timer is pending, an idle leader
records its time in empty entries: every second, and more often early in its term, so that even a
succession of short terms keeps most of its time.
"""

from __future__ import annotations

from typing import Final

from replog.config import ClusterConfig
from replog.types import Term, Time

_GRACE_MS_MIN: Final = 250
_GRACE_HEARTBEATS: Final = 3
_UNRECORDED_MS_MAX: Final = 1_000
_UNRECORDED_SHARE_MAX: Final = 0.1
"""Of the time for which this node has led."""


def grace_ms(cluster: ClusterConfig) -> int:
    """The longest silence of a leader or its quorum that does not stop the clock."""
    return max(_GRACE_MS_MIN, _GRACE_HEARTBEATS * cluster.heartbeat_ticks * cluster.tick_ms)


def idle_ticks(cluster: ClusterConfig) -> int:
    """A log that has not grown for this long is idle. That fits between two records of the time."""
    return max(1, min(cluster.heartbeat_ticks, _UNRECORDED_MS_MAX // 2 // cluster.tick_ms))


class Clock:
    """Read by a leader for each batch that it appends."""

    def __init__(self, newest: Time, restored: Time = 0, *, grace_ms: int = _GRACE_MS_MIN) -> None:
        """`newest`: the time of the log's last entry. `restored`: that of the state."""
        self.is_stopped = False
        """This node leads, but cannot commit, or is far behind with applying."""
        self._grace_ms = grace_ms
        self._observed_ms = self._counted_until_ms = 0
        self._restored = restored
        self._newest = max(newest, restored)
        self._now_ms = 0
        """`_observed_ms` without the outages."""
        self._term: Term = 0
        self._began: Time = 0
        self._began_ms = 0

    def observe_time(self, now_ms: int) -> None:
        """Advance to `now_ms`, this node's monotonic time rounded down to milliseconds."""
        if now_ms == self._observed_ms:
            return
        elapsed, self._observed_ms = now_ms - self._observed_ms, now_ms
        if not self.is_stopped:
            counted = min(elapsed, self._grace_ms)
            self._now_ms += counted
            self._counted_until_ms = now_ms - elapsed + counted

    def skip(self, ms: int) -> None:
        """Count time that has not passed. Only a test cluster may do this, as leases end early."""
        self._now_ms += ms

    def set_stopped(self, *, is_stopped: bool) -> None:
        self.is_stopped = is_stopped

    @property
    def stands_since_ms(self) -> int:
        """The monotonic time from which the clock stands still; in the future if it is running.

        Any thread may read this. Of the time from then until the read, at most `grace_ms` will ever
        count: a turn may already have taken its time, and restart the clock from there.
        """
        return self._counted_until_ms if self.is_stopped else self._observed_ms + self._grace_ms

    def ends_with(self, time: Time) -> None:
        """Record the time of the log's last entry.

        It can decrease: a partitioned leader's entries may be replaced by ones with earlier times.
        Continuing from the old ones would make the time jump.
        """
        self._newest = max(time, self._restored)

    def restored(self, time: Time, *, is_end: bool) -> None:
        """Record the time of a restored snapshot. `is_end` means that no entries follow it."""
        self._restored = time
        if is_end:
            self._newest = time

    def now(self, term: Term) -> Time:
        """The time of an entry that the leader of `term` appends now."""
        if term != self._term:
            # Skip the current millisecond, which began before this term.
            self._term, self._began, self._began_ms = term, self._newest, self._now_ms + 1
            self._counted_until_ms = self._observed_ms
        return self._began + max(0, self._now_ms - self._began_ms)

    @property
    def newest(self) -> Time:
        """The time of the log's last entry."""
        return self._newest

    def is_record_due(self, term: Term) -> bool:
        """Whether too much time would be lost if the leader of `term` failed now."""
        now = self.now(term)
        return now - self._newest > min(_UNRECORDED_MS_MAX, _UNRECORDED_SHARE_MAX * (now - self._began))
