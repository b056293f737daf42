"""Fetches a snapshot from any peer, for a node that cannot reach some index by its own log.

A snapshot holds only committed entries, so it is safe to adopt without a leader.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from replog.raft.core import RaftCore
from replog.replica.donor_choice import DonorChoice
from replog.replica.effects import Effect, Persist, Send
from replog.replica.messages import SnapshotRequest
from replog.replica.state import ReplicatedState
from replog.storage.corruption.repairer import Repairer
from replog.storage.interface import Write
from replog.storage.repairs import PublishReceived
from replog.types import EntryId, Index, NodeId, SnapshotMeta

_ASK_TICKS: Final = 25
"""The interval between requests. The sender stops after 100 ticks without one."""


class SnapshotFetch:
    """Call `want` on every tick for as long as a snapshot is needed."""

    def __init__(self, node_id: NodeId, core: RaftCore, repairer: Repairer, state: ReplicatedState) -> None:
        self.index: Index = 0
        """The lowest index of a useful snapshot, or 0 if none is wanted."""
        self.arrived: SnapshotMeta | None = None
        """A snapshot that `adopt` has yet to use."""
        self._node_id = node_id
        self._core = core
        self._repairer = repairer
        self._snapshots = state.snapshots
        self._state = state
        self._asked_tick = -_ASK_TICKS
        self.choice = DonorChoice()

    def want(self, index: Index, peers: Sequence[NodeId], now_ticks: int) -> Iterator[Send]:
        """Request a snapshot that includes `index` from one of `peers`."""
        if not peers or now_ticks - self._asked_tick < _ASK_TICKS:
            return
        if not self.index:
            self.choice.restart()
        self.index, self._asked_tick = index, now_ticks
        target = self.choice.next_target(peers)
        if target is None:
            return
        yield Send([SnapshotRequest(source=self._node_id, target=target, term=self._core.term, snapshot_index=index)])

    def expire(self, now_ticks: int) -> None:
        """Stop accepting snapshots that are no longer asked for."""
        if now_ticks - self._asked_tick > 2 * _ASK_TICKS:
            self.index = 0

    def adopt(self) -> Iterator[Effect]:
        """Take the next step in using `arrived`. The core's `Ready` must follow before another."""
        core, meta, self.arrived = self._core, self.arrived, None
        if (
            meta is None
            or not self._repairer.has_received(meta)
            or meta.index < self._snapshots.index
            or meta.term > core.term
        ):
            return
        if meta.index > core.committed_index:
            if core.holds(EntryId(meta.term, meta.index)):
                self.arrived = meta
            core.adopt_snapshot(meta)
        elif meta.index + 1 >= core.first_index:
            yield Persist(Write(repair=PublishReceived(meta)))
            yield from self._state.installed(meta)
            core.compacted(core.first_index, meta)
