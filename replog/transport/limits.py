"""Size limits of the peer protocol.

They depend only on `ClusterConfig`, so all nodes agree on them.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, Self

from replog.config import KIB, MIB, ClusterConfig, NodeConfig, check_range
from replog.net.quotas import check_fits

ENVELOPE_BYTES_TARGET: Final = 2 * MIB
"""Messages are batched up to this size: enough to amortize an envelope, but not so much as to delay
the next heartbeat.
"""
CONNECTIONS_INBOUND_MAX: Final = 64
"""Limit on open inbound peer connections, so that non-members cannot pile them up."""
OUTBOX_UNCONNECTED_BYTES_MAX: Final = MIB
OUTBOX_UNCONNECTED_MESSAGES_MAX: Final = 64
"""The outbox of a disconnected peer holds a vote request, but no backlog."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WireLimits:
    """Enforced on incoming messages. `check` ensures that outgoing ones fit."""

    frames_bytes_max: int
    """Bytes of frames in one AppendEntries."""
    chunk_bytes_max: int
    """Body bytes of one SnapshotChunk."""
    membership_bytes_max: int = 64 * KIB
    text_bytes_max: int = KIB
    notice_bytes_max: int = 64 * KIB
    """The reply to a hello."""

    @classmethod
    def of(cls, cluster: ClusterConfig) -> Self:
        most = max(16 * MIB, cluster.entry_bytes_max + 4 * KIB)
        return cls(frames_bytes_max=most, chunk_bytes_max=most)

    @property
    def envelope_bytes_max(self) -> int:
        """A full envelope plus the message that overflowed it."""
        return ENVELOPE_BYTES_TARGET + max(self.frames_bytes_max, self.chunk_bytes_max) + 128 * KIB

    def check(self, node: NodeConfig) -> None:
        """Raise `ConfigError` if this node would send more than peers accept, or cannot buffer
        it.
        """
        check_fits(self.envelope_bytes_max, node.caller_bytes_max)
        check_range("append_bytes_max", node.append_bytes_max, 1, self.frames_bytes_max)
        check_range("snapshot_chunk_bytes", node.snapshot_chunk_bytes, 1, self.chunk_bytes_max)
