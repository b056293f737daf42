"""Requests a snapshot from a peer, to replace a diverged state or corrupt files.

A node receives one snapshot at a time, and the peers' snapshots differ. So all repairs share one
donor, and a switch to another discards what has been received.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from typing import Final

from replog.raft.core import RaftCore
from replog.replica.audit.quarantine import StateRepair
from replog.replica.effects import Send
from replog.replica.messages import SnapshotChunk, SnapshotRequest
from replog.replica.snapshots.backoff import Backoff
from replog.types import Index, NodeId

_REQUEST_TICKS: Final = 25
"""The interval between requests. The sender stops after 100 ticks without one."""
_PATIENCE_REQUESTS: Final = 8
"""After this many requests without progress, another donor is tried."""
_PATIENCE_REQUESTS_MAX: Final = 128


class SnapshotRequester:
    def __init__(self, node_id: NodeId, core: RaftCore, divergence: StateRepair) -> None:
        self.corrupt_index: Index = 0
        """The lowest index of a snapshot that would replace corrupt files; 0 if none is wanted."""
        self._node_id = node_id
        self._core = core
        self._divergence = divergence
        self._donor: NodeId = ""
        self._switches = self._requests = self._wanted_tick = self._now_ticks = 0
        self._backoff = Backoff()
        self._reset()

    def _reset(self) -> None:
        """Forget the transfers of an earlier repair."""
        self._requested_tick: int | None = None
        """None between repairs."""
        self._patience = _PATIENCE_REQUESTS
        self._has_received = self._is_leader_sending = False
        self._received_bytes = 0
        """The furthest that the donor's transfer has come. Starting over is no progress."""

    def tick(self, now_ticks: int, snapshot_index: Index) -> Iterator[Send]:
        """While the state is diverged, request a snapshot after `snapshot_index`."""
        divergence, self._now_ticks = self._divergence, now_ticks
        if divergence.wrong_since is not None:
            yield from self._request(divergence.wanted_index(snapshot_index), divergence.donors, now_ticks)
        elif self._requested_tick is not None and not self.corrupt_index:
            self._reset()

    def want(self, index: Index, peers: Sequence[NodeId], now_ticks: int) -> Iterator[Send]:
        """Request a snapshot that includes `index`. Call it on every tick while that is needed."""
        if peers:
            self.corrupt_index, self._wanted_tick = index, now_ticks
        # Any snapshot would replace a diverged state too, so its donors take precedence.
        if self._divergence.wrong_since is None or not self._divergence.donors:
            yield from self._request(index, peers, now_ticks)

    def expire(self, now_ticks: int) -> None:
        """Stop accepting snapshots once the calls of `want` have ended."""
        if now_ticks - self._wanted_tick > 2 * _REQUEST_TICKS:
            self.corrupt_index = 0

    def restored(self, *, has_failed: bool) -> None:
        """A peer's snapshot was given to the state machine. After a failure, try another donor."""
        if has_failed:
            self._requests, self._has_received = self._patience, False
            self._backoff.failed(self._now_ticks)
        else:
            self._backoff = Backoff()

    def _request(self, index: Index, donors: Sequence[NodeId], now_ticks: int) -> Iterator[Send]:
        is_early = self._requested_tick is not None and now_ticks - self._requested_tick < _REQUEST_TICKS
        if not donors or is_early or not self._backoff.is_over(now_ticks):
            return
        self._requested_tick, term = now_ticks, self._core.term
        if (target := self._next_target(donors)) is not None:
            yield Send([SnapshotRequest(source=self._node_id, target=target, term=term, snapshot_index=index)])

    def _next_target(self, donors: Sequence[NodeId]) -> NodeId | None:
        """Count a request, and return its target; None while a leader outside `donors` sends."""
        if self._requests >= self._patience:
            if self._has_received:  # a slow link or the throttle may need longer for one chunk
                self._patience = min(2 * self._patience, _PATIENCE_REQUESTS_MAX)
            self._switches, self._donor, self._has_received = self._switches + 1, "", False
            self._is_leader_sending = False
        if self._donor not in donors and not self._is_leader_sending:
            self._switch_to(donors[self._switches % len(donors)])
        self._requests += 1
        return self._donor if self._donor in donors else None

    def received(self, chunk: SnapshotChunk, size_bytes: int) -> None:
        """After `chunk`, this node holds `size_bytes` of its snapshot."""
        if not size_bytes or self._requested_tick is None:
            return
        self._has_received = True
        if not chunk.requested and chunk.source != self._donor:
            self._switch_to(chunk.source)  # the leader's transfer and another would reset each other
        if chunk.source == self._donor:
            self._is_leader_sending = not chunk.requested
        if chunk.source == self._donor and size_bytes > self._received_bytes:
            self._requests, self._received_bytes = 0, size_bytes
            if size_bytes == chunk.meta.size_bytes:
                # If the repair continues, this snapshot was useless. A larger one is no progress.
                self._received_bytes = sys.maxsize

    def is_fetching_files(self, source: NodeId) -> None:
        """The snapshot of `source` has arrived, and its files are on their way."""
        if source == self._donor:
            self._requests = 0

    def _switch_to(self, donor: NodeId) -> None:
        self._donor, self._requests, self._received_bytes = donor, 0, 0
