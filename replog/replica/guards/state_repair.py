"""Repairs a diverged state from the snapshot of a healthy node.

1. Each node sends its digests to all members, and compares those at the same index.
2. A node that differs from a majority of the voters stops serving (`quarantine`).
3. It repeatedly requests a snapshot from a healthy node. The snapshot must be newer than its own,
   which hold the diverged state.
4. It restores that snapshot, and reapplies the log after it. The log itself was always correct.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

from replog.errors import ReplogError
from replog.raft.core import RaftCore
from replog.replica.effects import Effect, Observe, Send
from replog.replica.events import StateDiverged, StateRepaired
from replog.replica.guards.state_digest import StateDigests, Verdict
from replog.replica.messages import SnapshotRequest, StateDigest
from replog.types import Index, NodeId

_ASK_TICKS: Final = 25
"""The interval between snapshot requests. The sender stops after 100 ticks without one."""
_ASKS_OF_ONE_NODE: Final = 8
"""After this many requests, another node is tried."""


class StateRepair:
    def __init__(self, node_id: NodeId, core: RaftCore, digests: StateDigests) -> None:
        self.wrong_since: Index | None = None
        """The index at which this node's divergence was detected, or None if it is healthy."""
        self.divergences = 0
        """The number of divergences detected, on any node."""
        self.repaired = 0
        self._node_id = node_id
        self._core = core
        self._digests = digests
        self._right: tuple[NodeId, ...] = ()
        self._asked_tick = 0
        self._asked = 0

    def report(self, digests: Sequence[tuple[Index, bytes]], applied_index: Index) -> Iterator[Effect]:
        """Send new digests of this node to all members, and compare them with theirs."""
        core = self._core
        members = core.membership.nodes
        self._digests.keep_only(members)
        for index, digest in digests:
            messages = [
                StateDigest(source=self._node_id, target=node, term=core.term, index=index, digest=digest)
                for node in members
                if node != self._node_id
            ]
            if messages and self.wrong_since is None:
                yield Send(messages)
            yield from self._compare(index, applied_index)

    def receive(self, message: StateDigest, applied_index: Index) -> Iterator[Effect]:
        if message.source in self._core.membership.nodes:
            self._digests.receive(message.source, message.index, message.digest)
            yield from self._compare(message.index, applied_index)

    def _compare(self, index: Index, applied_index: Index) -> Iterator[Effect]:
        verdict: Verdict = self._digests.compare(index, self._core.membership.all_voters)
        if not verdict.wrong:
            return
        self.divergences += 1
        yield Observe((StateDiverged(index=index, right=verdict.right, wrong=verdict.wrong),), applied_index)
        if verdict.right and self._node_id in verdict.wrong:
            self.diverged(index, tuple(node for node in verdict.right if node in self._core.membership.all_voters))

    def outvoted(self, index: Index, right: tuple[NodeId, ...], applied_index: Index) -> Iterator[Effect]:
        """The command at `index` failed here, but succeeded on the majority `right`."""
        self.divergences += 1
        self.diverged(index, right)
        yield Observe((StateDiverged(index=index, right=right, wrong=(self._node_id,)),), applied_index)

    def diverged(self, index: Index, right: tuple[NodeId, ...]) -> None:
        """Begin to repair the state from one of the nodes `right`."""
        self._right = right
        if self.wrong_since is None:
            self.wrong_since = index
            self._asked_tick = -_ASK_TICKS

    def tick(self, now_ticks: int, snapshot_index: Index) -> Iterator[Effect]:
        """While diverged, give up leadership and request a snapshot after `snapshot_index`."""
        if self.wrong_since is None:
            return
        core = self._core
        if core.is_leader:
            with suppress(ReplogError):
                core.transfer_leadership(self._right[0])
        if now_ticks - self._asked_tick < _ASK_TICKS:
            return
        self._asked_tick = now_ticks
        target = self._right[self._asked // _ASKS_OF_ONE_NODE % len(self._right)]
        self._asked += 1
        wanted = max(snapshot_index + 1, core.first_index)
        yield Send([SnapshotRequest(source=self._node_id, target=target, term=core.term, snapshot_index=wanted)])

    def restored(self, index: Index) -> Iterator[Effect]:
        """The state was replaced by a snapshot at `index`."""
        if self.wrong_since is not None:
            self.wrong_since = None
            self.repaired += 1
            yield Observe((StateRepaired(index=index),), index)
