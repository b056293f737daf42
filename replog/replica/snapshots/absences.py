"""Keeps log for a member that is absent or behind, while that is cheaper than a snapshot.

Every node does so, since any of them may be the leader when that member returns. A node that runs
short of disk space compacts fully all the same (`replog.replica.disk_space`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from replog.config import MIB
from replog.raft.core import RaftCore
from replog.types import Index, NodeId

STATE_SHARE: Final = 2
"""The log that is kept for a member is at most 1/n of the state, rounded up to whole segments."""
STATE_BYTES_MIN: Final = 4 * MIB
"""A snapshot of a smaller state costs too little to be avoided."""


class Absences:
    def __init__(self, node_id: NodeId, core: RaftCore, is_connected: Callable[[NodeId], bool]) -> None:
        self._node_id = node_id
        self._core = core
        self._is_connected = is_connected
        self._left_by: dict[NodeId, Index] = {}
        """For each absent member, an index that its log does not exceed."""

    def newest_needed(self, upto: Index) -> Index | None:
        """How far the log of the least outdated member may reach that could lack entries to `upto`.

        Only a leader knows where the others' logs end. A follower notes its own last index when it
        first finds a member disconnected. Call it at every compaction.
        """
        core = self._core
        absent = [node for node in core.membership.members if node != self._node_id and not self._is_connected(node)]
        self._left_by = {node: self._left_by.get(node, core.last_index) for node in absent}
        matches = {peer.node: peer.match_index for peer in core.status().peers if peer.match_index}
        ends = [end for node, end in self._left_by.items() if node not in matches]
        ends += [end for end in matches.values() if end < upto]
        return max((end for end in ends if end + 1 >= core.first_index), default=None)
