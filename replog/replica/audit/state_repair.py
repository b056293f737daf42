"""Repairs a diverged state from the snapshot of a healthy node.

1. A node that is found to be wrong (`replog.replica.audit`) stops serving (`quarantine`).
2. It repeatedly requests a snapshot from a healthy node. The snapshot must cover the difference,
   and be newer than its own, which may hold the diverged state.
3. It restores that snapshot, and reapplies the log after it. The log itself was always correct.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from replog.raft.core import RaftCore
from replog.replica.effects import Effect, Observe, Send, StateRepaired
from replog.replica.messages import SnapshotRequest
from replog.storage.suspects import SuspectsFile
from replog.types import Index, NodeId

_ASK_TICKS: Final = 25
"""The interval between snapshot requests. The sender stops after 100 ticks without one."""
_ASKS_OF_ONE_NODE: Final = 8
"""After this many requests, another node is tried."""


class StateRepair:
    def __init__(self, node_id: NodeId, core: RaftCore, file: SuspectsFile | None, applied_index: Index) -> None:
        self.wrong_since: Index | None = None
        """The index at which this node's divergence was detected, or None if it is healthy."""
        self.divergences = 0
        """The number of divergences detected, on any node."""
        self.repaired = 0
        self._node_id = node_id
        self._core = core
        self._file = file
        self.donors: tuple[NodeId, ...] = ()
        self._asked_tick = 0
        self._asked = 0
        self.outvoted_index = file.load() if file is not None else 0
        """Where a majority has contradicted this state, or 0. A restart preserves it."""
        others = tuple(sorted(core.membership.all_voters - {node_id}))
        if self.outvoted_index and applied_index and others:
            self.diverged(self.outvoted_index, others)
        else:
            self.acquit()

    def _store(self, index: Index) -> None:
        if index != self.outvoted_index and self._file is not None:
            self._file.store(index)
        self.outvoted_index = index

    def outvoted(self, index: Index, right: tuple[NodeId, ...]) -> None:
        """As `diverged`, and also after a restart, since a snapshot may hold the wrong state."""
        self.diverged(index, right)
        self._store(index)

    def diverged(self, index: Index, right: tuple[NodeId, ...]) -> None:
        """Repair the state from one of the nodes `right`, once there is one."""
        self.donors = right
        if self.wrong_since is None:
            self.wrong_since = index
            self._asked_tick = -_ASK_TICKS

    def cancel(self) -> None:
        """Serve again, since no peer is known to have a better state. This one stays outvoted."""
        self.wrong_since = None

    def acquit(self) -> None:
        """The state was replaced or confirmed."""
        self.wrong_since = None
        self._store(0)

    def wanted_index(self, snapshot_index: Index) -> Index:
        """The lowest index of a snapshot that would repair the state; 0 if that is healthy."""
        return max(snapshot_index + 1, self._core.first_index, self.wrong_since) if self.wrong_since else 0

    def tick(self, now_ticks: int, snapshot_index: Index) -> Iterator[Effect]:
        """While diverged, request a snapshot after `snapshot_index`."""
        if self.wrong_since is None or not self.donors:
            return
        core = self._core
        if now_ticks - self._asked_tick < _ASK_TICKS:
            return
        self._asked_tick = now_ticks
        target = self.donors[self._asked // _ASKS_OF_ONE_NODE % len(self.donors)]
        self._asked += 1
        wanted = self.wanted_index(snapshot_index)
        yield Send([SnapshotRequest(source=self._node_id, target=target, term=core.term, snapshot_index=wanted)])

    def restored(self, index: Index) -> Iterator[Effect]:
        """The state was replaced by a snapshot at `index`."""
        was_wrong = self.wrong_since is not None
        self.acquit()
        if was_wrong:
            self.repaired += 1
            yield Observe((StateRepaired(index=index),), index)
