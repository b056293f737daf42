"""S9: a leader's match_index is true, and never goes back in a term. next_index is above it.

It may go back in one case. A follower rejects the very index that it has acknowledged, because its
log ends before it. Then it has lost the end of its log, and the leader starts over from nothing.
(An old rejection that is delivered again looks the same. Starting over is harmless then.)
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from replog.raft.messages import AppendEntriesReply
from replog.testing.properties.base import Property
from replog.testing.properties.ledger import NodeRecord

if TYPE_CHECKING:
    from replog.replica.replica import Replica


class MatchIndex(Property):
    name = "S9"
    title = "match_index is monotonic and true"
    source = "paper figure 2: matchIndex increases monotonically; 5.3"

    def on_acknowledged(self, record: NodeRecord, replica: Replica, reply: AppendEntriesReply) -> None:
        progress = replica.core._s.peers.get(reply.source)
        if progress is None or reply.source not in replica.core.membership.members:
            record.match_seen.pop(reply.source, None)
            return
        match, following = progress.match_index, progress.next_index
        before = record.match_seen.get(reply.source, 0)
        rejected = reply.rejected_prev_index
        starts_over = rejected is not None and rejected >= before and rejected > reply.last_index
        if starts_over:
            before = 0
        if match < before:
            self.broken(
                f"{record.node} takes the match index of {reply.source} back from {before} to {match} in term"
                f" {record.term}"
            )
        record.match_seen[reply.source] = 0 if starts_over else match  # it does so when it takes this reply
        if following <= match:
            self.broken(
                f"{record.node} has next index {following} of {reply.source}, not above its match index {match}"
            )
        peer = self.ledger.records.get(reply.source)
        if peer is None or (peer.writing_state or peer.durable_state).term > record.term:
            return  # a later leader may have truncated what it acknowledged to this one
        if match > max(peer.snapshot_index, *(log.durable_last for log in (peer.log, *peer.split_logs))):
            self.broken(
                f"{record.node} has match index {match} of {reply.source}, which has synced only up to"
                f" {peer.log.durable_last}"
            )
