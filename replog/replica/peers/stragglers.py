"""Finds the followers that answer their leader, but do not store its entries.

Such a follower keeps the leader in office, yet no write could be committed with its help. Its disk
or memory may be full, it may wait for a snapshot, or it may be too slow for the rate of writes.
"""

from __future__ import annotations

from typing import Final

from replog.raft.core import RaftCore
from replog.types import Index, NodeId

STUCK_TIMEOUTS: Final = 2
"""The period, in maximum election timeouts, by which a straggler counts as stuck."""


class Stragglers:
    def __init__(self, core: RaftCore, period_ticks: int) -> None:
        """A follower has one to two periods to store a committed entry."""
        self._core = core
        self._period_ticks = period_ticks
        self._led_ticks = 0
        self._due_index: Index = 0
        self._next_due_index: Index = 0
        """The commit indexes at the start of the previous period and of the present one."""

    def tick(self) -> None:
        if not self._core.is_leader:
            self._led_ticks = self._due_index = self._next_due_index = 0
            return
        if not self._led_ticks % self._period_ticks:
            self._due_index, self._next_due_index = self._next_due_index, self._core.committed_index
        self._led_ticks += 1

    def nodes(self) -> set[NodeId]:
        """Return the responsive followers that lack an entry which was committed long ago."""
        peers = self._core.status().peers
        return {peer.node for peer in peers if peer.recently_active and peer.match_index < self._due_index}
