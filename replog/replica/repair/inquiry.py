"""Asks the peers for missing entries, one peer at a time, so that they are transferred once."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from replog.errors import MalformedMessage
from replog.replica.context import ReplicaContext
from replog.replica.effects import Send
from replog.replica.messages import RepairReply, RepairRequest
from replog.storage.corruption.lineage import LogLineage
from replog.types import EntryFrames, EntryId, Index, NodeId


class Inquiry:
    """The search for one range of entries."""

    def __init__(self, context: ReplicaContext, now_ticks: int) -> None:
        self.refusals: dict[NodeId, RepairReply] = {}
        """The latest reply of each peer that has had nothing to offer since the last progress."""
        self.callers: set[NodeId] = set()
        """Nodes to ask beside the members, since a shortened log may have an old membership."""
        self._node_id = context.node_id
        self._core = context.core
        self._codec = context.log.codec
        self._retry_ticks = 2 * context.cluster.heartbeat_ticks
        self._patience_ticks = context.cluster.election_timeout_ticks_min
        self._progress_tick = now_ticks
        self._next_tick = 0
        self._asked: NodeId = ""
        self._preferred: NodeId | None = None

    @property
    def peers(self) -> list[NodeId]:
        return sorted({*self._core.peers, *self.callers})

    def ask(self, first: Index, last: Index, lineage: LogLineage, now_ticks: int) -> Iterator[Send]:
        """Ask the next peer for the entries `first` to `last` of `lineage`, if that is due."""
        peers = self.peers
        if now_ticks < self._next_tick or not peers:
            return
        self._asked = self._preferred or next((peer for peer in peers if peer > self._asked), peers[0])
        self._preferred, self._next_tick = None, now_ticks + self._retry_ticks
        yield self._request(self._asked, first, last, lineage.entries(first))

    def ask_leader(self, entry: EntryId, now_ticks: int) -> Iterator[Send]:
        """Ask the leader for its copy of `entry`, if that is due."""
        if self._core.leader is not None and now_ticks >= self._next_tick:
            self._next_tick = now_ticks + self._retry_ticks
            yield self._request(self._core.leader, entry.index, entry.index, (entry,))

    def _request(self, target: NodeId, first: Index, last: Index, lineage: tuple[EntryId, ...]) -> Send:
        request = RepairRequest(
            source=self._node_id,
            target=target,
            term=self._core.term,
            context=self._core.process_run,
            first_index=first,
            last_index=last,
            lineage=lineage,
        )
        return Send([request])

    def accept(self, reply: RepairReply, first: Index, lineage: LogLineage) -> EntryFrames | None:
        """The entries from `first` on that `reply` proves to be of `lineage`, which learns from it.

        A reply without any is recorded in `refusals`.
        """
        if reply.first_index != first:
            return None
        shared = lineage.shared_with(reply.lineage)
        lineage.add(entry for entry in reply.lineage if entry < shared)
        frames = self._decoded(reply)
        if frames is not None and shared.index >= first:
            self._preferred = reply.source
            return frames.slice(first, min(frames.last_index, shared.index))
        if reply.source not in self.refusals:
            self._next_tick = 0
        self.refusals[reply.source] = reply
        return None

    def _decoded(self, reply: RepairReply) -> EntryFrames | None:
        try:
            return self._codec.decode(reply.frames, reply.first_index) if reply.frames else None
        except MalformedMessage:
            return None

    def progressed(self, now_ticks: int) -> None:
        """Some entries were found, so the next ones are asked for immediately."""
        self.refusals.clear()
        self._progress_tick, self._next_tick = now_ticks, 0

    def is_overdue(self, now_ticks: int) -> bool:
        """Whether there has been no progress for an election timeout."""
        return now_ticks - self._progress_tick >= self._patience_ticks

    def is_refused_by(self, nodes: Iterable[NodeId], first: Index) -> bool:
        """Whether each of `nodes` but this one has said that it lacks the entry `first`."""
        refused = {node for node, reply in self.refusals.items() if reply.first_index == first}
        return set(nodes) <= {self._node_id, *refused}

    def with_snapshot(self, index: Index) -> list[NodeId]:
        """The peers that lack the entries, but have a snapshot that includes `index`."""
        return sorted(node for node, reply in self.refusals.items() if reply.snapshot_index >= index)

    def outcome(self) -> str:
        """What the peers have said, for the operator."""
        lacking, silent = sorted(self.refusals), [peer for peer in self.peers if peer not in self.refusals]
        parts = [f"no good copy on {', '.join(lacking)}"] if lacking else []
        parts += [f"no answer from {', '.join(silent)}"] if silent else []
        return "; ".join(parts) or "no other member is known"
