"""Chooses the peer from which a repair requests a snapshot."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Final

from replog.replica.messages import SnapshotChunk
from replog.types import NodeId

_PATIENCE_REQUESTS: Final = 8
"""After this many requests without progress, another donor is tried."""
_PATIENCE_REQUESTS_MAX: Final = 128


class DonorChoice:
    """The peers' snapshots differ, so a switch discards what has been received."""

    def __init__(self) -> None:
        self._donor: NodeId = ""
        self._switches = self._requests = 0
        self.restart()

    def restart(self) -> None:
        """Forget the transfers of an earlier repair."""
        self._patience = _PATIENCE_REQUESTS
        self._has_received = self._is_leader_sending = False
        self._received_bytes = 0
        """The furthest that the donor's transfer has come. Starting over is no progress."""

    def next_target(self, donors: Sequence[NodeId]) -> NodeId | None:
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
        if not size_bytes:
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

    def _switch_to(self, donor: NodeId) -> None:
        self._donor, self._requests, self._received_bytes = donor, 0, 0
