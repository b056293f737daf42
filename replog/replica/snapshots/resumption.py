"""`Resumption`: finishes a snapshot with its first sender when another leader offers its own.

Each node has snapshots of its own, so a new leader cannot continue its predecessor's transfer. If
its log reaches back to the partly received snapshot, the receiver ignores the offer, and asks the
former leader for the rest. It tells the new leader so, which keeps that log and sends nothing.

The receiver gives up when the sender no longer has the file, or has been silent for as long as the
received part has taken. Starting over then at most doubles the time that is lost. Writes may need a
voter, so that waits only for a connected sender, and only as long as a few chunks usually take.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from replog.replica.context import ReplicaContext
from replog.replica.effects import Send
from replog.replica.inputs import Inputs
from replog.replica.messages import Message, SnapshotChunk, SnapshotChunkReply, SnapshotRequest
from replog.replica.snapshots.transfer import NOTICE_TICKS, SnapshotStreams
from replog.text.loggers import named_logger
from replog.types import NodeId, SnapshotMeta, Term

logger = named_logger("replog")

_CHUNKS_AWAITED: Final = 8
"""They arrive in bursts of a send window, and the new leader's offer shares the link."""


@dataclass(slots=True, kw_only=True)
class _Partial:
    """A snapshot of which a part has arrived."""

    source: NodeId
    meta: SnapshotMeta
    term: Term
    received_bytes: int
    progressed_tick: int
    spent_ticks: int = 0
    """The time that the received part has taken."""
    chunks: int = 0
    """The number of chunks that have arrived in that time."""
    is_resuming: bool = False
    """A leader has offered another snapshot, and this one is being requested from `source`."""
    is_voter: bool = False


class Resumption:
    def __init__(self, context: ReplicaContext, streams: SnapshotStreams) -> None:
        self._node_id = context.node_id
        self._core = context.core
        self._agenda = context.agenda
        self._capabilities = context.capabilities
        self._streams = streams
        self._election_ticks = context.cluster.election_timeout_ticks_max
        self._partial: _Partial | None = None
        self._given_up: tuple[NodeId, SnapshotMeta] | None = None
        """Late chunks of this transfer would discard what the leader has sent since."""

    def ignores(self, chunk: SnapshotChunk) -> bool:
        """Whether `chunk` must not be stored, because another transfer comes first."""
        if chunk.requested:
            return (chunk.source, chunk.meta) == self._given_up
        partial = self._partial
        if partial is None or chunk.meta == partial.meta or chunk.term < self._core.term:
            return False
        partial.is_voter = any(each.is_voter(self._node_id) for each in (chunk.meta.membership, self._core.membership))
        if not (_is_continued_by(partial.meta, chunk) and self._is_worth_waiting(partial)):
            self.give_up()
            return False
        if not partial.is_resuming:
            partial.is_resuming = True
            text = "%s: continues the snapshot at index %d with %s, at %d of %d bytes"
            logger.info(
                text, self._node_id, partial.meta.index, partial.source, partial.received_bytes, partial.meta.size_bytes
            )
        if self._ask not in self._agenda.on_tick:
            self._agenda.on_tick.add(self._ask)
        return True

    def is_resumed(self, chunk: SnapshotChunk) -> bool:
        partial = self._partial
        return partial is not None and partial.is_resuming and chunk.requested and chunk.meta == partial.meta

    def stored(self, chunk: SnapshotChunk, received_bytes: int) -> None:
        """After `chunk`, this node has `received_bytes` of its snapshot."""
        partial, now_ticks = self._partial, self._streams.now_ticks
        if not received_bytes:
            return
        if received_bytes == chunk.meta.size_bytes or (chunk.requested and not self.is_resumed(chunk)):
            self._partial = None
        elif partial is not None and partial.meta == chunk.meta:
            if received_bytes > partial.received_bytes:
                if chunk.term == partial.term:  # otherwise the time includes an election
                    partial.spent_ticks += now_ticks - partial.progressed_tick
                    partial.chunks += 1
                partial.progressed_tick, partial.term = now_ticks, chunk.term
            partial.source, partial.received_bytes, partial.is_resuming = chunk.source, received_bytes, chunk.requested
        elif chunk.log_from and not chunk.meta.needs_files:  # the files of such a snapshot come from any member
            self._partial = _Partial(
                source=chunk.source,
                meta=chunk.meta,
                term=chunk.term,
                received_bytes=received_bytes,
                progressed_tick=now_ticks,
            )
        else:
            self._partial = None

    def on_reply(self, reply: SnapshotChunkReply) -> None:
        """The sender refuses a request if it no longer has the snapshot."""
        if (partial := self._partial) is not None and reply.refused and reply.source == partial.source:
            self.give_up()

    def give_up(self) -> None:
        if (partial := self._partial) is not None and partial.is_resuming:
            self._given_up = partial.source, partial.meta
        self._partial = None

    def reset(self) -> None:
        """A repair requests snapshots now, and may get any of them."""
        self._partial = self._given_up = None

    def _is_worth_waiting(self, partial: _Partial) -> bool:
        if partial.meta.index <= self._core.committed_index:
            return False
        patience_ticks = partial.spent_ticks
        if partial.is_voter:
            if not self._capabilities.is_connected(partial.source):
                return False
            chunk_ticks = partial.spent_ticks // max(1, partial.chunks)
            patience_ticks = min(patience_ticks, 2 * self._election_ticks + _CHUNKS_AWAITED * chunk_ticks)
        return self._streams.now_ticks - partial.progressed_tick < patience_ticks

    def _ask(self, inputs: Inputs) -> Iterator[Send]:
        """Repeat the request to the sender, and the notice to the leader."""
        partial, term, leader = self._partial, self._core.term, self._core.leader
        if partial is None or not partial.is_resuming:
            return
        if not self._is_worth_waiting(partial):
            self.give_up()
            return
        self._agenda.on_tick.add(self._ask, inputs.now_ticks + NOTICE_TICKS)
        index, messages = partial.meta.index, list[Message]()
        if leader is not None and self._capabilities.is_connected(leader):
            messages.append(
                SnapshotChunkReply(
                    source=self._node_id,
                    target=leader,
                    term=term,
                    snapshot_index=index,
                    snapshot_term=partial.meta.term,
                    next_offset=partial.meta.size_bytes,
                    is_resuming=True,
                )
            )
        if self._capabilities.is_connected(partial.source):
            messages.append(
                SnapshotRequest(
                    source=self._node_id, target=partial.source, term=term, snapshot_index=index, resumes=True
                )
            )
        if messages:
            yield Send(messages)


def _is_continued_by(meta: SnapshotMeta, offer: SnapshotChunk) -> bool:
    """Whether the log of the leader that sends `offer` has all entries after `meta`."""
    ours, theirs = meta.membership, offer.meta.membership
    return 0 < offer.log_from <= meta.index + 1 and (ours.epoch, ours.origin) == (theirs.epoch, theirs.origin)
