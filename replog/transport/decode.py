"""Decodes and validates every field of incoming peer messages.

A violation raises `MalformedMessage`, naming the message type, the field, and the found and allowed
values; the connection is then dropped. Only rules that a correct node can never break are checked
here: value ranges, consistent terms and size limits. Checks that depend on the receiver's state
(stale terms, unknown senders, log gaps) belong to the Raft core.

`source` and `target` are not on the wire. They come from the connection's handshake.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec
from google.protobuf.message import DecodeError

from replog import history
from replog.cluster_version import NEWEST_VERSION, VERSION_2
from replog.errors import MalformedMessage
from replog.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    Heartbeat,
    HeartbeatReply,
    PreVoteReply,
    PreVoteRequest,
    ReadIndexReply,
    ReadIndexRequest,
    TimeoutNow,
    VoteReply,
    VoteRequest,
)
from replog.replica.claims import Claim
from replog.replica.messages import (
    AuditReport,
    ClaimMessage,
    LeadershipRequest,
    LowSpace,
    Message,
    RepairReply,
    RepairRequest,
    Report,
    SnapshotChunk,
    SnapshotChunkReply,
    SnapshotRequest,
)
from replog.rpc import raft_pb2 as pb
from replog.transport.compact import SHORT_KINDS, CompactGateway
from replog.transport.fields import (
    check_claim,
    check_position,
    check_term,
    checked_index,
    checked_membership,
    checked_term,
)
from replog.transport.progress_bounds import bad
from replog.types import EntryId, Index, SnapshotMeta, Term


def parse_envelope(data: bytes) -> pb.Envelope:
    """Raises `MalformedMessage` if `data` is not an envelope."""
    try:
        return pb.Envelope.FromString(data)
    except DecodeError:
        raise MalformedMessage(f"envelope of {len(data)} bytes does not parse as protobuf") from None


class Gateway(CompactGateway):
    """Decodes and validates the messages of one peer connection."""

    def decode(self, data: bytes) -> list[Message]:
        """The messages of one frame, in order.

        If any is invalid, this raises `MalformedMessage` and none is delivered.
        """
        if data and data[0] in SHORT_KINDS:
            return [self._decode_short(data)]
        envelope = parse_envelope(data)
        if envelope.HasField("hello"):
            raise MalformedMessage(f"hello from {self.source} after the first envelope of its stream")
        reach = self._reach
        decoded: list[Message] = []
        for message in envelope.messages:
            kind = message.WhichOneof("content")
            decoder = _DECODERS.get(kind)
            if decoder is None:
                raise MalformedMessage(f"message from {self.source} has an unknown type")
            term = message.term
            if term > reach.term_max:
                reach.check_term(kind, term)
            if (found := decoder(self, message, term)) is not None:
                decoded.append(found)
        return decoded

    # -- one method per type, in the order of the proto file --------------------------------------

    def _append_entries(self, message: pb.Message, term: Term) -> AppendEntries:
        append = message.append_entries
        return self._checked_append(term, append.prev_index, append.prev_term, append.committed_index, append.frames)

    def _append_entries_reply(self, message: pb.Message, term: Term) -> AppendEntriesReply:
        kind, reply = "append_entries_reply", message.append_entries_reply
        if not (reply.hint_index or reply.hint_term or reply.HasField("rejected_prev_index")):
            return self._checked_acknowledgement(term, reply.match_index, reply.last_index, reply.wants_commit)
        check_term(kind, term)
        rejected: Index | None = None
        if reply.HasField("rejected_prev_index"):
            rejected = self._reach.check_index(kind, "rejected_prev_index", reply.rejected_prev_index)
            if reply.hint_index > rejected:
                raise bad(kind, "hint_index", reply.hint_index, f"at most rejected_prev_index, {rejected}")
        return AppendEntriesReply(
            source=self.source,
            target=self.target,
            term=term,
            match_index=self._reach.check_index(kind, "match_index", reply.match_index),
            rejected_prev_index=rejected,
            hint_index=self._reach.check_index(kind, "hint_index", reply.hint_index),
            hint_term=checked_term(kind, "hint_term", reply.hint_term),
            last_index=self._reach.check_index(kind, "last_index", reply.last_index),
            wants_commit=reply.wants_commit,
        )

    def _heartbeat(self, message: pb.Message, term: Term) -> Heartbeat:
        beat = message.heartbeat
        return self._checked_heartbeat(
            term,
            beat.committed_index,
            beat.round,
            beat.confirmed_round,
            beat.newest_index,
            beat.echo,
            waives_lease=beat.waives_lease,
        )

    def _heartbeat_reply(self, message: pb.Message, term: Term) -> HeartbeatReply:
        return self._checked_heartbeat_reply(term, message.heartbeat_reply.round, message.heartbeat_reply.clock)

    def _pre_vote_request(self, message: pb.Message, term: Term) -> PreVoteRequest:
        last_index, last_term = self._campaign("pre_vote_request", message.pre_vote_request, term)
        return PreVoteRequest(
            source=self.source, target=self.target, term=term, last_index=last_index, last_term=last_term
        )

    def _pre_vote_reply(self, message: pb.Message, term: Term) -> PreVoteReply:
        granted, conditional = message.pre_vote_reply.granted, message.pre_vote_reply.conditional
        return PreVoteReply(source=self.source, target=self.target, term=term, granted=granted, conditional=conditional)

    def _vote_request(self, message: pb.Message, term: Term) -> VoteRequest:
        last_index, last_term = self._campaign("vote_request", message.vote_request, term)
        transfer = message.vote_request.transfer
        return VoteRequest(
            source=self.source,
            target=self.target,
            term=term,
            last_index=last_index,
            last_term=last_term,
            transfer=transfer,
        )

    def _vote_reply(self, message: pb.Message, term: Term) -> VoteReply:
        check_term("vote_reply", term)
        granted, conditional = message.vote_reply.granted, message.vote_reply.conditional
        return VoteReply(source=self.source, target=self.target, term=term, granted=granted, conditional=conditional)

    def _timeout_now(self, _message: pb.Message, term: Term) -> TimeoutNow:
        check_term("timeout_now", term)
        return TimeoutNow(source=self.source, target=self.target, term=term)

    def _read_index_request(self, message: pb.Message, term: Term) -> ReadIndexRequest:
        context = checked_index("read_index_request", "context", message.read_index_request.context)
        return ReadIndexRequest(source=self.source, target=self.target, term=term, context=context)

    def _read_index_reply(self, message: pb.Message, term: Term) -> ReadIndexReply:
        kind, reply = "read_index_reply", message.read_index_reply
        read_index: Index | None = None
        if reply.HasField("read_index"):
            read_index = self._reach.check_index(kind, "read_index", reply.read_index)
        context = checked_index(kind, "context", reply.context)
        return ReadIndexReply(source=self.source, target=self.target, term=term, context=context, read_index=read_index)

    def _snapshot_chunk(self, message: pb.Message, term: Term) -> SnapshotChunk:
        kind, chunk = "snapshot_chunk", message.snapshot_chunk
        check_term(kind, term)
        meta = self._meta(kind, chunk.meta, term)
        data, offset, done = chunk.data, chunk.offset, chunk.done
        if len(data) > self._limits.chunk_bytes_max:
            raise bad(kind, "data", f"{len(data)} bytes", f"at most {self._limits.chunk_bytes_max}")
        end = offset + len(data)
        if end > meta.size_bytes:
            raise bad(kind, "offset", f"{offset} and {len(data)} bytes", f"an end within the size, {meta.size_bytes}")
        if done != (end == meta.size_bytes):
            raise bad(
                kind, "done", f"{done} at {end}", f"true where the body ends, at {meta.size_bytes}, and only there"
            )
        if not data and not done:
            raise bad(kind, "data", "0 bytes", "at least 1 in every chunk but the last")
        if chunk.late_from > meta.index:
            raise bad(kind, "late_from", str(chunk.late_from), f"at most the snapshot's index, {meta.index}")
        return SnapshotChunk(
            source=self.source,
            target=self.target,
            term=term,
            meta=meta,
            offset=offset,
            data=data,
            checksum=chunk.checksum,
            body_checksum=chunk.body_checksum,
            done=done,
            requested=chunk.requested,
            late_from=chunk.late_from,
        )

    def _snapshot_chunk_reply(self, message: pb.Message, term: Term) -> SnapshotChunkReply:
        kind, reply = "snapshot_chunk_reply", message.snapshot_chunk_reply
        if len(reply.refused) > self._limits.text_bytes_max:
            raise bad(kind, "refused", f"{len(reply.refused)} characters", f"at most {self._limits.text_bytes_max}")
        return SnapshotChunkReply(
            source=self.source,
            target=self.target,
            term=term,
            snapshot_index=self._reach.check_index(kind, "snapshot_index", reply.snapshot_index),
            snapshot_term=checked_term(kind, "snapshot_term", reply.snapshot_term),
            next_offset=checked_index(kind, "next_offset", reply.next_offset),
            refused=reply.refused,
        )

    def _snapshot_request(self, message: pb.Message, term: Term) -> SnapshotRequest:
        kind, request = "snapshot_request", message.snapshot_request
        check_term(kind, term)
        return SnapshotRequest(
            source=self.source,
            target=self.target,
            term=term,
            snapshot_index=self._reach.check_index(kind, "snapshot_index", request.snapshot_index),
        )

    def _state_digest(self, message: pb.Message, term: Term) -> AuditReport | None:
        kind, data = "state_digest", message.state_digest.report
        if not data:
            return None  # of an earlier release
        try:
            report = msgspec.msgpack.decode(data, type=Report)
        except (ValueError, RecursionError) as error:
            raise MalformedMessage(f"{kind}: report: {error}") from None
        for field in ("verified_index", "refuted_index", "wanted_index"):
            self._reach.check_index(kind, field, getattr(report, field))
        for point in report.points:
            self._reach.check_index(kind, "index", point.index)
        return AuditReport(source=self.source, target=self.target, term=term, report=report)

    def _leadership_request(self, message: pb.Message, term: Term) -> LeadershipRequest:
        priority = message.leadership_request.priority
        return LeadershipRequest(source=self.source, target=self.target, term=term, priority=priority)

    def _claim(self, message: pb.Message, term: Term) -> ClaimMessage:
        claim = check_claim(history.decode(message.claim, Claim), self.source, self._reach)
        return ClaimMessage(source=self.source, target=self.target, term=term, claim=claim)

    def _low_space(self, _message: pb.Message, term: Term) -> LowSpace:
        return LowSpace(source=self.source, target=self.target, term=term)

    def _obsolete(self, _message: pb.Message, _term: Term) -> None:
        """Only earlier releases use this message."""

    def _repair_request(self, message: pb.Message, term: Term) -> RepairRequest:
        kind, request = "repair_request", message.repair_request
        if not request.first_index:
            raise bad(kind, "first_index", 0, "at least 1")
        return RepairRequest(
            source=self.source,
            target=self.target,
            term=term,
            context=request.context,
            first_index=self._reach.check_index(kind, "first_index", request.first_index),
            last_index=checked_index(kind, "last_index", request.last_index),
            lineage=tuple(self._entry_id(kind, "lineage", each, term) for each in request.lineage),
        )

    def _repair_reply(self, message: pb.Message, term: Term) -> RepairReply:
        kind, reply, limits = "repair_reply", message.repair_reply, self._limits
        for field, data, bytes_max in (
            ("frames", reply.frames, limits.frames_bytes_max),
            ("membership", reply.membership, limits.membership_bytes_max),
        ):
            if len(data) > bytes_max:
                raise bad(kind, field, f"{len(data)} bytes", f"at most {bytes_max}")
        return RepairReply(
            source=self.source,
            target=self.target,
            term=term,
            context=reply.context,
            first_index=self._reach.check_index(kind, "first_index", reply.first_index),
            frames=reply.frames,
            lineage=tuple(self._entry_id(kind, "lineage", each, term) for each in reply.lineage),
            snapshot_index=self._reach.check_index(kind, "snapshot_index", reply.snapshot_index),
            last=self._entry_id(kind, "last", reply.last, term),
            is_leader=reply.is_leader,
            was_leader=reply.was_leader,
            is_damaged=reply.is_damaged,
            membership=checked_membership(kind, reply.membership),
        )

    def _entry_id(self, kind: str, field: str, entry: pb.EntryId, term: Term) -> EntryId:
        check_position(kind, field, entry.index, entry.term, term)
        return EntryId(entry.term, self._reach.check_index(kind, field, entry.index))

    def _campaign(self, kind: str, campaign: pb.Campaign, term: Term) -> tuple[Index, Term]:
        check_term(kind, term)
        last_index = self._reach.check_index(kind, "last_index", campaign.last_index)
        check_position(kind, "last", last_index, campaign.last_term, term)
        return last_index, campaign.last_term

    def _meta(self, kind: str, meta: pb.SnapshotMeta, term: Term) -> SnapshotMeta:
        index = self._reach.check_index(kind, "meta.index", meta.index)
        if not index:
            raise bad(kind, "meta.index", index, "at least 1")
        check_position(kind, "meta", index, meta.term, term)
        if len(meta.membership) > self._limits.membership_bytes_max:
            raise bad(
                kind, "meta.membership", f"{len(meta.membership)} bytes", f"at most {self._limits.membership_bytes_max}"
            )
        size_bytes = checked_index(kind, "meta.size_bytes", meta.size_bytes)
        version = meta.cluster_version or VERSION_2
        if not VERSION_2 <= version <= NEWEST_VERSION:
            raise bad(
                kind, "meta.cluster_version", version, f"{VERSION_2} to {NEWEST_VERSION}; a newer one needs an upgrade"
            )
        return SnapshotMeta(
            index=index,
            term=meta.term,
            membership=checked_membership(kind, meta.membership),
            size_bytes=size_bytes,
            cluster_version=version,
            timeline=history.decode(meta.timeline, history.Timeline) if meta.timeline else None,
        )


_DECODERS: Final[dict[str | None, Callable[[Gateway, pb.Message, Term], Message | None]]] = {
    "append_entries": Gateway._append_entries,
    "append_entries_reply": Gateway._append_entries_reply,
    "heartbeat": Gateway._heartbeat,
    "heartbeat_reply": Gateway._heartbeat_reply,
    "pre_vote_request": Gateway._pre_vote_request,
    "pre_vote_reply": Gateway._pre_vote_reply,
    "vote_request": Gateway._vote_request,
    "vote_reply": Gateway._vote_reply,
    "timeout_now": Gateway._timeout_now,
    "read_index_request": Gateway._read_index_request,
    "read_index_reply": Gateway._read_index_reply,
    "snapshot_chunk": Gateway._snapshot_chunk,
    "snapshot_chunk_reply": Gateway._snapshot_chunk_reply,
    "snapshot_request": Gateway._snapshot_request,
    "state_digest": Gateway._state_digest,
    "repair_request": Gateway._repair_request,
    "repair_reply": Gateway._repair_reply,
    "leadership_request": Gateway._leadership_request,
    "claim": Gateway._claim,
    "low_space": Gateway._low_space,
    "outcome_query": Gateway._obsolete,
    "outcome_reply": Gateway._obsolete,
}
