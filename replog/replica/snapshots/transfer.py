"""Chunked, resumable snapshot transfer between nodes.

The receiver answers each chunk with the next offset that it expects, and the sender resumes there
after a disconnect. `snapshot_chunks_in_flight` bounds the sender's memory and provides
backpressure, and `snapshot_bytes_per_second` limits the rate. Chunks are read in a thread, so a
slow disk delays only the transfer. That thread also compresses them while the link is slow.

TCP loses nothing, so silence alone is no reason to send a chunk again. But a receiver may drop one.
A leader sees that when a later heartbeat is answered first, and any other sender when the receiver
no longer reports that data is arriving.

The leader sends snapshots on its own initiative. Any node also sends one on request to a diverged
peer (`replog.replica.audit.quarantine`), for as long as the requests continue. A transfer outlasts
its leader's term in the same way (`replog.replica.snapshots.resumption`).

The cores see only the outcome: `snapshot_sent` or `snapshot_failed` on the sender, and an
`InstallSnapshot` on the receiver once the body is verified.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import BinaryIO, Final, Literal, Protocol

from msgspec.structs import replace

from replog.config import KIB, MIB, NodeConfig
from replog.errors import DiskFull, MalformedMessage, ReplogError, StorageError
from replog.raft.messages import InstallSnapshot
from replog.replica.context import ReplicaContext
from replog.replica.effects import AfterRead, ReadAndSend
from replog.replica.messages import Message, SnapshotChunk, SnapshotChunkReply, SnapshotRequest
from replog.replica.snapshots.backoff import Backoff
from replog.replica.snapshots.compression import compressed
from replog.replica.snapshots.pins import Pins
from replog.text.loggers import named_logger
from replog.types import INDEX_MAX, Index, NodeId, SnapshotMeta, Term

logger = named_logger("replog")

_RESEND_TICKS: Final = 50
"""The shortest time without progress after which chunks are sent again."""
_FAST_LINK_BYTES_PER_SECOND: Final = 16 * MIB
"""A faster link carries a chunk in about the time that its compression would take."""
_GIVE_UP_TICKS: Final = 3_000
"""A transfer is aborted after this long without a reply."""
_REQUEST_TICKS: Final = 100
"""A requested transfer stops unless the request is repeated within this time."""
NOTICE_TICKS: Final = 10
"""The interval at which a receiver tells its leader that it resumes another transfer."""
_NOTICES_MISSED: Final = 4
_PAUSE_TICKS: Final = 500
"""A transfer of an ended term keeps its file open for this long, in case it is resumed."""
_KEEP_TICKS: Final = 3_000
"""The longest that compaction is held back while a receiver installs a small snapshot."""
_INSTALL_BYTES_PER_SECOND: Final = 256 * KIB
"""A larger one gets more time, enough for a slow receiver to restore it and then catch up."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotProgress:
    """A snapshot that a node is writing for a peer, sending or restoring."""

    phase: Literal["writing", "sending", "restoring"]
    index: Index
    peer: NodeId | None = None
    """The receiver; None while restoring."""
    done_bytes: int = 0
    size_bytes: int = 0
    """0 while writing."""


@dataclass(slots=True)
class _Sending:
    """Invariant: acknowledged <= next_offset <= meta.size_bytes."""

    install: InstallSnapshot
    meta: SnapshotMeta
    body: BinaryIO
    body_checksum: int
    answered_tick: int
    resent_tick: int
    asked_tick: int | None
    """The tick of the receiver's latest request, or None if this node sends as the leader."""
    acknowledged: int = 0
    next_offset: int = 0
    done_sent: bool = False
    is_unreadable: bool = False
    is_reading: bool = False
    """Another thread is using `body`. Its chunks already count as sent."""
    sent_round: int = 0
    """The leader's latest heartbeat round when it last sent chunks."""
    wire_bytes: int = 0
    waited_ticks: int = 0
    """The time spent waiting for the receiver. With `wire_bytes` it gives the speed of the link."""

    def resend_from(self, offset: int, now_ticks: int) -> None:
        self.next_offset, self.done_sent, self.resent_tick = offset, False, now_ticks

    def read(self, offsets: range, make_chunk: Callable[..., SnapshotChunk], *, compresses: bool) -> list[Message]:
        """The chunks at `offsets`; fewer if the file is shorter than it was, or unreadable."""
        chunks: list[Message] = []
        with suppress(OSError):
            self.body.seek(offsets.start)
            for offset in offsets:
                end = min(offset + offsets.step, self.meta.size_bytes)
                if len(data := self.body.read(end - offset)) != end - offset:
                    break
                is_last = end == self.meta.size_bytes
                packed = compressed(data) if compresses else b""
                self.wire_bytes += len(packed or data)
                chunks.append(
                    make_chunk(offset=offset, data=data, checksum=zlib.crc32(data), done=is_last, compressed=packed)
                )
        return chunks


class Standing(Protocol):
    """What a transfer says of this node's state. `replog.replica.audit.verification` has it."""

    @property
    def reported_late_from(self) -> Index: ...


class SnapshotStreams:
    """This node's outgoing snapshots, at most one per receiver, and its incoming one."""

    def __init__(
        self, context: ReplicaContext, standing: Standing, pins: Pins | None, on_suspect: Callable[[], None]
    ) -> None:
        self.pins = pins
        self.on_suspect = on_suspect
        """Called when a transfer has failed in a way that a corrupt file here would explain."""
        self._config = context.config
        self._core = context.core
        self._storage = context.storage
        self._capabilities = context.capabilities
        self._standing = standing
        self._tick_seconds = context.cluster.tick_ms / 1000
        self._sending: dict[NodeId, _Sending] = {}
        self._paused: dict[NodeId, _Sending] = {}
        """The transfers whose term has ended. Their files may be deleted, but are still open."""
        self._resuming: dict[NodeId, tuple[Index, int]] = {}
        """The peers that resume another node's transfer: its index, and their last notice."""
        self._installing: dict[NodeId, tuple[Index, int]] = {}
        """Peers that are installing a snapshot: its index, and the tick when they are due."""
        self._refusals: dict[NodeId, Backoff] = {}
        """The peers that have refused their last transfer."""
        self._unreported: set[NodeId] = set()
        """The core retries a failed transfer at once, so it learns of these after their backoff."""
        self.now_ticks = 0
        self._allowance_bytes = 0.0
        self._allowance_tick = 0
        self.chunks_sent = 0
        self.chunks_received = 0

    def reconfigure(self, config: NodeConfig) -> None:
        self._config = config

    def observe_time(self, now_ticks: int) -> None:
        self.now_ticks = now_ticks

    def can_send(self, meta: SnapshotMeta) -> bool:
        """Whether `meta` holds the state, or lists files that are still kept for it."""
        return self.pins is not None and self.pins.has(meta) if meta.needs_files else not meta.is_checkpoint

    @property
    def indexes(self) -> list[Index]:
        """The indexes of the snapshots that are being sent."""
        return [sending.meta.index for sending in (*self._sending.values(), *self._paused.values())]

    def keep_behind(self) -> Index:
        """The highest index that may be compacted.

        A snapshot that is in flight or being installed needs the entries after it. Without them,
        a receiver that restores slowly under load would need one snapshot after another.
        """
        match_index = {peer.node: peer.match_index for peer in self._core.status().peers}
        needed = self.indexes
        for node, (index, due_tick) in list(self._installing.items()):
            match = match_index.get(node, INDEX_MAX)
            if self.now_ticks >= due_tick + (_KEEP_TICKS if match < index else 0):
                del self._installing[node]
            else:
                needed.append(max(index, match))
        return min(needed, default=INDEX_MAX)

    def stop_waiting(self) -> None:
        """End the extra time for large snapshots, because the disk is running short."""
        for target in sorted(self._paused):
            self._close_paused(target)
        self._installing = {node: (index, min(due, self.now_ticks)) for node, (index, due) in self._installing.items()}

    def is_sending(self, target: NodeId) -> bool:
        return target in self._sending

    def progress(self) -> list[SnapshotProgress]:
        return [
            SnapshotProgress(
                phase="sending",
                index=sending.meta.index,
                peer=target,
                done_bytes=sending.acknowledged,
                size_bytes=sending.meta.size_bytes,
            )
            for target, sending in sorted(self._sending.items())
        ]

    # -- the sender -------------------------------------------------------------------------------

    def begin(
        self, install: InstallSnapshot, meta: SnapshotMeta, *, asked_tick: int | None = None
    ) -> list[ReadAndSend]:
        """Start sending `meta` to `install.target`, unless that transfer is already running.

        `asked_tick` is as in `_Sending`. Raises `SnapshotCorrupt` or `StorageFailed`.
        """
        if asked_tick is None:
            self._resuming.pop(install.target, None)
        running = self._sending.get(install.target)
        if running is not None and (running.meta.index, running.meta.term) == (meta.index, meta.term):
            running.install, running.asked_tick = install, asked_tick
            return []
        self._end(install.target)
        if asked_tick is None:  # the core has already started over
            self._unreported.discard(install.target)
        body, checksum, now = self._storage.open_snapshot(meta), self._storage.snapshot_checksum(meta), self.now_ticks
        sending = _Sending(install, meta, body, checksum, answered_tick=now, resent_tick=now, asked_tick=asked_tick)
        self._sending[install.target] = sending
        text = "%s: sends its snapshot at index %d to %s (%d bytes)"
        logger.info(text, self._config.node_id, meta.index, install.target, meta.size_bytes)
        return self._fill(sending)

    def tick(self) -> list[ReadAndSend]:
        """Resume throttled transfers, retransmit, and abort those that timed out."""
        reads: list[ReadAndSend] = []
        for target in sorted(self._sending):
            sending = self._sending[target]
            if sending.is_reading and sending.install.term >= self._core.term:
                if self.now_ticks - sending.answered_tick < _GIVE_UP_TICKS:
                    continue
                if self.now_ticks - sending.resent_tick >= _GIVE_UP_TICKS // 2:
                    self._hand_over(target)
            if sending.install.term != self._core.term or not self._is_wanted(sending):
                self._pause(target)
                continue
            is_pending = sending.done_sent or sending.is_unreadable or sending.is_reading
            if sending.next_offset == sending.acknowledged and not is_pending:
                sending.answered_tick = self.now_ticks  # the delay is the throttle's, not the receiver's
            elif sending.is_unreadable or self.now_ticks - sending.answered_tick >= _GIVE_UP_TICKS:
                self._end(target)
                self._core.snapshot_failed(target)
                continue
            sending.waited_ticks += 1
            if self._is_dropped(sending):
                sending.resend_from(sending.acknowledged, self.now_ticks)
            reads += self._fill(sending)
        for target in sorted(self._unreported):
            if self._may_retry(target):
                self._unreported.remove(target)
                self._core.snapshot_failed(target)
        if self._paused or self._resuming:
            self._end_waits()
        return reads

    def _pause(self, target: NodeId) -> None:
        self._close_paused(target)
        self._paused[target] = sending = self._sending.pop(target)
        sending.answered_tick = self.now_ticks

    def _close_paused(self, target: NodeId) -> None:
        if (sending := self._paused.pop(target, None)) is not None and not sending.is_reading:
            sending.body.close()

    def _end_waits(self) -> None:
        for target, sending in sorted(self._paused.items()):
            if self.now_ticks - sending.answered_tick >= _PAUSE_TICKS:
                self._close_paused(target)
        for target, (index, tick) in sorted(self._resuming.items()):
            if self.now_ticks - tick >= _NOTICES_MISSED * NOTICE_TICKS:  # it has finished, or given up
                del self._resuming[target]
                self._core.snapshot_replaced(target, index)

    def _on_notice(self, notice: SnapshotChunkReply) -> None:
        """Stop sending to a peer that resumes another snapshot, and keep the log after that one."""
        target, index = notice.source, notice.snapshot_index
        if not self._core.is_leader or notice.term != self._core.term or index + 1 < self._storage.first_index:
            return
        if (sending := self._sending.get(target)) is not None and sending.asked_tick is None:
            self._end(target)
        self._resuming[target] = index, self.now_ticks
        self._installing[target] = index, self.now_ticks + self._install_ticks(notice.next_offset)

    def _install_ticks(self, size_bytes: int) -> int:
        return int(size_bytes // _INSTALL_BYTES_PER_SECOND / self._tick_seconds)

    def resume(self, request: SnapshotRequest, stored: Sequence[SnapshotMeta]) -> list[ReadAndSend] | None:
        """Continue to send the snapshot that `request` names. None if it is no longer here."""
        target, index = request.source, request.snapshot_index
        if target in self._sending and self._sending[target].install.term < request.term:
            self._pause(target)
        if (running := self._sending.get(target)) is not None:
            if running.asked_tick is not None and running.meta.index == index:
                running.asked_tick = self.now_ticks
            return []  # this node's own offer as the leader ends with the peer's notice
        paused = self._paused.get(target)
        if paused is not None and paused.meta.index == index and not paused.is_unreadable:
            sending = self._sending[target] = self._paused.pop(target)
            sending.install = replace(sending.install, term=request.term)
            sending.asked_tick = sending.answered_tick = self.now_ticks
            sending.resend_from(sending.acknowledged, self.now_ticks)
            return self._fill(sending)
        for meta in stored:
            if meta.index == index and self.can_send(meta):
                install = InstallSnapshot(source=self._config.node_id, target=target, term=request.term, meta=meta)
                with suppress(StorageError):
                    return self.begin(install, meta, asked_tick=self.now_ticks)
        return None

    def _is_dropped(self, sending: _Sending) -> bool:
        """Whether the unacknowledged chunks must be sent again, by the module's rule."""
        if self.now_ticks - sending.resent_tick < _RESEND_TICKS:
            return False
        rounds = self._core.heartbeat_rounds(sending.install.target)
        return rounds is None or rounds[1] > sending.sent_round

    def peer_is_receiving(self, peer: NodeId) -> None:
        """Data is arriving at `peer`. After a later heartbeat's answer, that is not a chunk."""
        if (sending := self._sending.get(peer)) is not None and not sending.is_reading:
            rounds = self._core.heartbeat_rounds(peer)
            if rounds is None or rounds[1] <= sending.sent_round:
                sending.answered_tick = sending.resent_tick = self.now_ticks

    def _may_retry(self, target: NodeId) -> bool:
        return target not in self._refusals or self._refusals[target].is_over(self.now_ticks)

    def _is_wanted(self, sending: _Sending) -> bool:
        asked_tick = sending.asked_tick
        return self._core.is_leader if asked_tick is None else self.now_ticks - asked_tick < _REQUEST_TICKS

    def _hand_over(self, target: NodeId) -> None:
        """Under a leader that cannot read its snapshot, `target` would never catch up."""
        logger.warning("%s: reading the snapshot for %s has stalled; check the disk", self._config.node_id, target)
        with suppress(ReplogError):  # not the leader, or no successor
            self._core.transfer_leadership(None)

    def peer_lost(self, peer: NodeId) -> None:
        """Retransmit the unacknowledged chunks after a disconnect. A restart ends a backoff."""
        self._refusals.pop(peer, None)
        sending = self._sending.get(peer)
        if sending is not None:
            sending.resend_from(sending.acknowledged, self.now_ticks)

    def close(self) -> None:
        for target in sorted(self._sending):
            self._end(target)
        for target in sorted(self._paused):
            self._close_paused(target)

    def _end(self, target: NodeId) -> None:
        sending = self._sending.pop(target, None)
        if sending is not None and not sending.is_reading:
            sending.body.close()

    def _fill(self, sending: _Sending) -> list[ReadAndSend]:
        """Read as many chunks as the window and the throttle allow, unless a read is in flight."""
        if sending.is_reading or sending.is_unreadable or not self._is_wanted(sending):
            return []
        chunk_bytes, size_bytes = self._config.snapshot_chunk_bytes, sending.meta.size_bytes
        window_end = sending.acknowledged + self._config.snapshot_chunks_in_flight * chunk_bytes
        start = end = sending.next_offset
        while not sending.done_sent and end < window_end and self.is_allowed(min(chunk_bytes, size_bytes - end)):
            end += chunk_bytes
            sending.next_offset, sending.done_sent = min(end, size_bytes), end >= size_bytes
        if not (offsets := range(start, end, chunk_bytes)):
            return []
        sending.is_reading, late_from = True, self._standing.reported_late_from
        make_chunk = partial(
            SnapshotChunk,
            source=sending.install.source,
            target=sending.install.target,
            term=sending.install.term,
            meta=sending.meta,
            body_checksum=sending.body_checksum,
            requested=sending.asked_tick is not None,
            late_from=late_from if late_from <= sending.meta.index else 0,
            log_from=self._storage.first_index if self._may_be_resumed(sending) else 0,
        )
        read = partial(sending.read, offsets, make_chunk, compresses=self._should_compress(sending))
        return [ReadAndSend(read, partial(self._on_read, sending, len(offsets)))]

    def _may_be_resumed(self, sending: _Sending) -> bool:
        return self._capabilities.is_connected(sending.install.target)

    def _should_compress(self, sending: _Sending) -> bool:
        """A link counts as slow until it has proved to be fast."""
        fast_bytes = _FAST_LINK_BYTES_PER_SECOND * sending.waited_ticks * self._tick_seconds
        window_bytes = self._config.snapshot_chunks_in_flight * self._config.snapshot_chunk_bytes
        is_slow = sending.wire_bytes <= window_bytes + fast_bytes
        return is_slow and self._capabilities.is_connected(sending.install.target)

    def _on_read(self, sending: _Sending, count: int, chunks: Sequence[Message]) -> AfterRead:
        sending.is_reading, sending.resent_tick = False, self.now_ticks
        if self._sending.get(sending.install.target) is not sending:
            if self._paused.get(sending.install.target) is not sending:
                sending.body.close()
            return (), ()
        if len(chunks) < count:
            sending.is_unreadable = True
            self.on_suspect()
        self.chunks_sent += len(chunks)
        if (rounds := self._core.heartbeat_rounds(sending.install.target)) is not None:
            sending.sent_round = rounds[0]
        return chunks, self._fill(sending)

    def is_allowed(self, size_bytes: int) -> bool:
        """Take `size_bytes` from the rate limiter, a token bucket with a one-second burst."""
        limit = self._config.snapshot_bytes_per_second
        if not limit:
            return True
        elapsed = self.now_ticks - self._allowance_tick
        self._allowance_tick = self.now_ticks
        burst_bytes = max(limit, size_bytes, self._config.snapshot_chunk_bytes)
        self._allowance_bytes = min(float(burst_bytes), self._allowance_bytes + limit * elapsed * self._tick_seconds)
        if self._allowance_bytes < size_bytes:
            return False
        self._allowance_bytes -= size_bytes
        return True

    def on_reply(self, reply: SnapshotChunkReply) -> list[ReadAndSend]:
        if reply.is_resuming:
            self._on_notice(reply)
            return []
        sending = self._sending.get(reply.source)
        if sending is None or (sending.meta.index, sending.meta.term) != (reply.snapshot_index, reply.snapshot_term):
            return []
        if reply.refused:
            if sending.done_sent:  # only the receiver computes the body's checksum
                self.on_suspect()
            self._end(reply.source)
            self._refusals.setdefault(reply.source, Backoff()).failed(self.now_ticks)
            self._unreported.add(reply.source)
            return []
        if not 0 <= reply.next_offset <= sending.meta.size_bytes:
            return []
        sending.answered_tick = sending.resent_tick = self.now_ticks
        if reply.next_offset >= sending.meta.size_bytes and sending.done_sent:
            self._end(reply.source)
            self._refusals.pop(reply.source, None)
            text = "%s: has sent its snapshot at index %d to %s"
            logger.info(text, self._config.node_id, reply.snapshot_index, reply.source)
            size_bytes = sending.meta.size_bytes + (self.pins.size_bytes(sending.meta) if self.pins else 0)
            self._installing[reply.source] = (reply.snapshot_index, self.now_ticks + self._install_ticks(size_bytes))
            if sending.asked_tick is None:
                self._core.snapshot_sent(reply.source, reply.snapshot_index)
            return []
        if reply.next_offset < sending.acknowledged or reply.next_offset > sending.next_offset:
            # The receiver restarted or has an earlier partial file, so resume at its offset.
            sending.resend_from(reply.next_offset, self.now_ticks)
        sending.acknowledged = reply.next_offset
        return self._fill(sending)

    def on_request(self, request: SnapshotRequest) -> list[ReadAndSend]:
        """Send the latest snapshot if it is recent enough, or keep the running transfer alive."""
        if request.term < self._core.term or not self._may_retry(request.source):
            return []
        sending = self._sending.get(request.source)
        if sending is not None and sending.asked_tick is None:
            return []  # the leader's own transfer is already running
        meta = self._storage.newest_snapshot()
        if sending is not None and sending.install.term == request.term:
            sending.asked_tick = self.now_ticks
        elif meta is not None and self.can_send(meta) and meta.index >= request.snapshot_index:
            install = InstallSnapshot(source=self._config.node_id, target=request.source, term=request.term, meta=meta)
            try:
                return self.begin(install, meta, asked_tick=self.now_ticks)
            except StorageError:  # the peer will ask again, or try another node
                self.on_suspect()
        return []

    # -- the receiver ------------------------------------------------------------------------------

    def on_chunk(
        self, chunk: SnapshotChunk, committed_index: Index, term: Term
    ) -> tuple[SnapshotChunkReply | None, bool]:
        """Store `chunk`. Returns the reply, and whether the snapshot is complete and verified.

        A snapshot that ends at or before `committed_index` is refused.
        """
        if chunk.term < term:
            return None, False
        refused, offset, complete = "", 0, False
        if chunk.meta.index <= committed_index:
            refused = (
                f"snapshot ends at index {chunk.meta.index}, but entries up to {committed_index} are committed here"
            )
        else:
            try:
                offset, complete = self._storage.receive_chunk(
                    chunk.meta,
                    chunk.offset,
                    chunk.data,
                    checksum=chunk.checksum,
                    body_checksum=chunk.body_checksum,
                    done=chunk.done,
                )
                self.chunks_received += 1
            except MalformedMessage as error:
                refused = str(error)
            except DiskFull as error:
                # This is not fatal: the node can still vote, and the sender retries later.
                refused = f"no space for the snapshot: {error}"
        reply = SnapshotChunkReply(
            source=self._config.node_id,
            target=chunk.source,
            term=chunk.term,
            snapshot_index=chunk.meta.index,
            snapshot_term=chunk.meta.term,
            next_offset=offset,
            refused=refused,
        )
        return reply, complete
