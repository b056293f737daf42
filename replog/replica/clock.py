"""The cluster's clock, which a leader writes into every entry.

A leader goes on from the newest entry of its log, by its own monotonic clock. So the time never
goes back, and no wall clock can make it jump. It is never faster than real time, so nothing expires
early.

The clock stops while there is no working leader, because no lease, lock or session can be renewed
then. A leader that is frozen, waits for its disk or has lost its quorum still holds the role for a
while, so it counts only the time in which it takes turns and hears a quorum. Up to `grace_ms` of
each such outage pass before it is noticed.
"""

from __future__ import annotations

from typing import Final

from replog.config import ClusterConfig
from replog.types import Term, Time

_GRACE_MS_MIN: Final = 250
_GRACE_HEARTBEATS: Final = 3


def grace_ms(cluster: ClusterConfig) -> int:
    """The longest silence of a leader or its quorum that does not stop the clock."""
    return max(_GRACE_MS_MIN, _GRACE_HEARTBEATS * cluster.heartbeat_ticks * cluster.tick_ms)


class Clock:
    """Read by a leader for each batch that it appends."""

    def __init__(self, newest: Time, restored: Time = 0, *, grace_ms: int = _GRACE_MS_MIN) -> None:
        """`newest`: the time of the log's last entry. `restored`: that of the state."""
        self.is_stopped = False
        """This node leads, but does not hear a quorum."""
        self._grace_ms = grace_ms
        self._observed_ms = 0
        self._restored = restored
        self._newest = max(newest, restored)
        self._now_ms = 0
        """`_observed_ms` without the outages."""
        self._term: Term = 0
        self._began: Time = 0
        self._began_ms = 0

    def observe_time(self, now_ms: int) -> None:
        """`now_ms`: milliseconds that this node's monotonic clock has counted in full."""
        elapsed, self._observed_ms = now_ms - self._observed_ms, now_ms
        if not self.is_stopped:
            self._now_ms += min(elapsed, self._grace_ms)

    def ends_with(self, time: Time) -> None:
        """The last entry of the log is of this time.

        It may be older than the one before: a leader that was cut off has gone on by its own clock,
        and its entries were replaced. To go on from those would make the time jump.
        """
        self._newest = max(time, self._restored)

    def restored(self, time: Time, *, is_end: bool) -> None:
        """The state is that of a snapshot of this time. `is_end`: the log has nothing behind it."""
        self._restored = time
        if is_end:
            self._newest = time

    def now(self, term: Term) -> Time:
        """The time of an entry that the leader of `term` appends now."""
        if term != self._term:
            # The millisecond that is under way now has begun before. It does not count.
            self._term, self._began, self._began_ms = term, self._newest, self._now_ms + 1
        return self._began + max(0, self._now_ms - self._began_ms)
