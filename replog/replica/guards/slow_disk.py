"""What a node can still do while its disk is slow.

These methods may be called while a turn is suspended in `Persist`, so nothing that they send may
depend on that write.
"""

from __future__ import annotations

from collections.abc import Iterator

from replog.errors import Unavailable
from replog.raft.core import RaftCore
from replog.raft.messages import CoreMessage, Heartbeat
from replog.replica.effects import Fail
from replog.replica.pending import PendingProposals, PendingReads


class SlowDisk:
    def __init__(self, core: RaftCore, proposals: PendingProposals, reads: PendingReads) -> None:
        self._core = core
        self._proposals = proposals
        self._reads = reads

    def keepalive(self) -> list[CoreMessage]:
        """A leader's heartbeats, to prevent an election.

        They rely only on durable state: the term was persisted before the election, and committed
        entries are on a majority's disks.
        """
        core = self._core
        if not core.is_leader:
            return []
        status = core.status()
        return [
            Heartbeat(
                source=status.node,
                target=peer.node,
                term=status.term,
                committed_index=min(peer.match_index, status.committed_index),
            )
            for peer in status.peers
        ]

    def hand_over(self) -> list[CoreMessage]:
        """A leader asks the best follower to campaign; empty on other nodes."""
        message = self._core.abdicate()
        return [message] if message is not None else []

    def fail_pending(self) -> Iterator[Fail]:
        """Fail all requests that are waiting for this disk."""
        yield from self._proposals.interrupt("the disk stalled before the command was committed here")
        yield from self._reads.fail_reads(
            Unavailable("the disk stalled before the read was confirmed; try another node")
        )
