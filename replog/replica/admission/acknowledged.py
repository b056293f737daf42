"""Tells a directory that has moved from an outdated copy of it, by what the member had stored.

A directory that has moved has everything that its member ever acknowledged. A copy lacks what the
member has stored since, so it is no reason to give up the member's address, however silent that is.
"""

from __future__ import annotations

from replog.replica.admission.directories import Directories
from replog.replica.claims import Claim
from replog.replica.context import ReplicaContext
from replog.types import Index, NodeId, Term


class Acknowledged:
    """For each peer, a committed entry that this process knows to be on that peer's disk."""

    def __init__(self, context: ReplicaContext, directories: Directories, period_ticks: int) -> None:
        """`period_ticks` must exceed the time for which a node can lead with a stalled disk."""
        self._core = context.core
        self._directories = directories
        self._period_ticks = period_ticks
        self._due_tick = 0
        self._indexes: dict[tuple[NodeId, int | None], Index] = {}
        """By node and incarnation. They outlast this node's leadership, but not its process."""
        self._followed: tuple[Term, Index] = 0, 0
        """The term and the commit index of the leader, one period ago."""

    def tick(self, now_ticks: int) -> None:
        if now_ticks < self._due_tick:
            return
        self._due_tick = now_ticks + self._period_ticks
        core = self._core
        self._indexes = {key: self._indexes[key] for key in map(self._key, core.peers) if key in self._indexes}
        self._note_followers()
        if core.leader is not None and not (core.is_leader or core.is_cut_off):
            # A leader acknowledges nothing, and its followers can commit an entry before it has
            # synced that. So only the entries of the previous period count.
            (term, index), self._followed = self._followed, (core.term, core.committed_index)
            if term == core.term:
                self._indexes[self._key(core.leader)] = index

    def is_outdated(self, peer: Claim) -> bool:
        """Whether `peer` lacks a process start or a committed entry that its member has stored."""
        self._note_followers()
        last_run = self._directories.last_run(peer.node, peer.incarnation)
        lacks_run = last_run is not None and not peer.run.follows(last_run)
        lacks_entries = peer.promised_index < self._indexes.get(self._key(peer.node), 0)
        return lacks_run or lacks_entries

    def _note_followers(self) -> None:
        status = self._core.status()
        for peer in status.peers:
            if peer.match_index:
                self._indexes[self._key(peer.node)] = min(peer.match_index, status.committed_index)

    def _key(self, node: NodeId) -> tuple[NodeId, int | None]:
        return node, self._directories.expected(node)
