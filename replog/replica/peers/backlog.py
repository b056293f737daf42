"""`Backlog`: notices that this node would need a long time to apply its committed entries."""

from __future__ import annotations

from typing import Final

from replog.config import ClusterConfig
from replog.raft.core import RaftCore
from replog.replica.apply import Applier
from replog.replica.inputs import Inputs

_SILENT_HEARTBEATS: Final = 2
_ELECTION_TIMEOUTS_MAX: Final = 4
"""A node that has no leader for longer applies its backlog all the same."""


class Backlog:
    """A backlog is long if it takes more than an election timeout, at the present rate.

    A new leader returns no result until it has applied all earlier entries. Beyond that time, the
    callers are better off with another election.
    """

    def __init__(self, applier: Applier, cluster: ClusterConfig) -> None:
        self.is_long = False
        self._applier = applier
        self._period_ticks = cluster.heartbeat_ticks
        self._timeout_ticks = cluster.election_timeout_ticks_min
        self._period_began: int | None = None
        """The tick of real time, or None while there are no unapplied entries."""
        self._applied_then = 0
        self._leader_heard = 0
        """The tick of the leader's last message. It is only kept while the backlog is long."""

    def tick(self, now_ticks: int) -> None:
        """Call it on every tick from one with unapplied entries up to one without."""
        applier = self._applier
        if not applier.unapplied_entries:
            self.is_long, self._period_began = False, None
            return
        if self._period_began is not None:
            if (ticks := now_ticks - self._period_began) < self._period_ticks:
                return
            if not self.is_long:
                self._leader_heard = now_ticks
            applied = applier.applied_index - self._applied_then
            self.is_long = applier.unapplied_entries * ticks > applied * self._timeout_ticks
        self._period_began, self._applied_then = now_ticks, applier.applied_index

    def waits_for_election(self, inputs: Inputs, core: RaftCore) -> bool:
        """Whether a follower with a long backlog applies nothing in this turn.

        A slow command delays each vote, and counts as a single tick of the election timeout. So
        the commands pause from a leader's silence until its successor has committed an entry.
        """
        leader = core.leader if core.term_at(core.committed_index) == core.term else None
        if any(message.source == leader for message in inputs.messages):
            self._leader_heard = inputs.now_ticks
        silent_ticks = inputs.now_ticks - self._leader_heard
        is_silent = leader is None or silent_ticks >= _SILENT_HEARTBEATS * self._period_ticks
        return is_silent and silent_ticks < _ELECTION_TIMEOUTS_MAX * self._timeout_ticks
