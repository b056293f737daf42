"""`Backlog`: notices that this node would need a long time to apply its committed entries."""

from __future__ import annotations

from replog.config import ClusterConfig
from replog.replica.apply import Applier


class Backlog:
    """A backlog is long if it takes more than an election timeout, at the present rate.

    A new leader returns no result until it has applied all earlier entries. Beyond that time, the
    callers are better off with another election.
    """

    def __init__(self, applier: Applier, cluster: ClusterConfig) -> None:
        self.is_long = False
        self._applier = applier
        self._period_ticks = cluster.heartbeat_ticks
        self._periods_max = cluster.election_timeout_ticks_min / cluster.heartbeat_ticks
        self._ticks = 0
        """For how long there have been unapplied entries at every tick."""
        self._period_began_at = 0

    def tick(self) -> None:
        """Call it on every tick from one with unapplied entries up to one without."""
        applier = self._applier
        if not applier.unapplied_entries:
            self.is_long, self._ticks = False, 0
            return
        if not self._ticks % self._period_ticks:
            applied = applier.applied_index - self._period_began_at
            self.is_long = bool(self._ticks) and applier.unapplied_entries > applied * self._periods_max
            self._period_began_at = applier.applied_index
        self._ticks += 1
