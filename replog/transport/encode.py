"""Encodes Raft messages into protobuf envelopes. The inverse is `replog.transport.decode`.

`InstallSnapshot` is never sent as one message. The replica streams it in chunks, and the receiver
reconstructs it once the body is verified.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, assert_never

import msgspec

from replog import history
from replog.cluster_version import VERSION_2
from replog.codec import encode_membership
from replog.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    PreVoteReply,
    PreVoteRequest,
    ReadIndexReply,
    ReadIndexRequest,
    TimeoutNow,
    VoteReply,
    VoteRequest,
)
from replog.replica.messages import (
    AuditReport,
    ClaimMessage,
    LeadershipRequest,
    LowSpace,
    Message,
    RepairReply,
    RepairRequest,
    SnapshotChunk,
    SnapshotChunkReply,
    SnapshotRequest,
)
from replog.rpc import raft_pb2 as pb
from replog.types import EntryFrames, SnapshotMeta

_MESSAGE_OVERHEAD_BYTES: Final = 64
_REFUSED_CHARACTERS_MAX: Final = 256
_NO_DIGEST: Final = bytes(8)


def size_of(message: Message) -> int:
    """The approximate wire size of `message`, which is also its size in an outbox."""
    if type(message) is AppendEntries:
        return _MESSAGE_OVERHEAD_BYTES + (message.entries.size_bytes if message.entries is not None else 0)
    if type(message) is SnapshotChunk:
        return _MESSAGE_OVERHEAD_BYTES + len(message.data)
    if type(message) is RepairReply:
        return _MESSAGE_OVERHEAD_BYTES + len(message.frames)
    return _MESSAGE_OVERHEAD_BYTES


def encode_envelope(messages: Iterable[Message]) -> bytes:
    """Serialize one envelope. Log frames are copied without being parsed."""
    envelope = pb.Envelope()
    add = envelope.messages.add
    for message in messages:
        encode_message(message, add())
    return envelope.SerializeToString()


def encode_message(message: Message, into: pb.Message) -> None:
    """Fill the empty `into`."""
    into.term = message.term
    match message:
        case AppendEntries():
            append = into.append_entries
            append.prev_index = message.prev_index
            append.prev_term = message.prev_term
            append.committed_index = message.committed_index
            if message.entries is not None:
                frames = message.frames
                assert isinstance(frames, EntryFrames), "the frames of an AppendEntries are attached before it is sent"
                assert frames.first_index == message.prev_index + 1
                append.frames = frames.buffer
        case AppendEntriesReply():
            reply = into.append_entries_reply
            reply.match_index = message.match_index
            if message.rejected_prev_index is not None:
                reply.rejected_prev_index = message.rejected_prev_index
                reply.hint_index = message.hint_index
                reply.hint_term = message.hint_term
            reply.last_index = message.last_index
            if message.wants_commit:
                reply.wants_commit = True
        case Heartbeat():
            into.heartbeat.SetInParent()
            into.heartbeat.committed_index = message.committed_index
            into.heartbeat.round = message.round
            into.heartbeat.confirmed_round = message.confirmed_round
            into.heartbeat.newest_index = message.newest_index
            into.heartbeat.echo = message.echo
            into.heartbeat.waives_lease = message.waives_lease
        case HeartbeatReply():
            into.heartbeat_reply.SetInParent()
            into.heartbeat_reply.round = message.round
            into.heartbeat_reply.clock = message.clock
        case PreVoteRequest():
            into.pre_vote_request.SetInParent()
            into.pre_vote_request.last_index = message.last_index
            into.pre_vote_request.last_term = message.last_term
        case PreVoteReply():
            into.pre_vote_reply.SetInParent()
            into.pre_vote_reply.granted = message.granted
            into.pre_vote_reply.conditional = message.conditional
        case VoteRequest():
            into.vote_request.SetInParent()
            into.vote_request.last_index = message.last_index
            into.vote_request.last_term = message.last_term
            into.vote_request.transfer = message.transfer
        case VoteReply():
            into.vote_reply.SetInParent()
            into.vote_reply.granted = message.granted
            into.vote_reply.conditional = message.conditional
        case InstallSnapshot():
            raise AssertionError("a snapshot leaves as chunks")
        case TimeoutNow():
            into.timeout_now.SetInParent()
        case ReadIndexRequest():
            into.read_index_request.SetInParent()
            into.read_index_request.context = message.context
        case ReadIndexReply():
            into.read_index_reply.SetInParent()
            into.read_index_reply.context = message.context
            if message.read_index is not None:
                into.read_index_reply.read_index = message.read_index
        case SnapshotChunk():
            chunk = into.snapshot_chunk
            _encode_meta(message.meta, chunk.meta)
            chunk.offset = message.offset
            chunk.data = message.data
            chunk.checksum = message.checksum
            chunk.body_checksum = message.body_checksum
            chunk.done = message.done
            chunk.requested = message.requested
            chunk.late_from = message.late_from
        case SnapshotChunkReply():
            answer = into.snapshot_chunk_reply
            answer.snapshot_index = message.snapshot_index
            answer.snapshot_term = message.snapshot_term
            answer.next_offset = message.next_offset
            answer.refused = message.refused[:_REFUSED_CHARACTERS_MAX]
        case SnapshotRequest():
            into.snapshot_request.SetInParent()
            into.snapshot_request.snapshot_index = message.snapshot_index
        case LeadershipRequest():
            into.leadership_request.priority = message.priority
        case ClaimMessage():
            into.claim = history.encode(message.claim)
        case LowSpace():
            into.low_space.SetInParent()
        case AuditReport():
            into.state_digest.digest = _NO_DIGEST
            into.state_digest.report = msgspec.msgpack.encode(message.report)
        case RepairRequest():
            request = into.repair_request
            request.context = message.context
            request.first_index = message.first_index
            request.last_index = message.last_index
            request.lineage.extend(pb.EntryId(term=term, index=index) for term, index in message.lineage)
        case RepairReply():
            offer = into.repair_reply
            offer.context = message.context
            offer.first_index = message.first_index
            offer.frames = message.frames
            offer.lineage.extend(pb.EntryId(term=term, index=index) for term, index in message.lineage)
            offer.snapshot_index = message.snapshot_index
            offer.last.term, offer.last.index = message.last
            offer.is_leader = message.is_leader
            offer.was_leader = message.was_leader
            offer.is_damaged = message.is_damaged
            offer.membership = encode_membership(message.membership)
        case _:
            assert_never(message)


def _encode_meta(meta: SnapshotMeta, into: pb.SnapshotMeta) -> None:
    into.index = meta.index
    into.term = meta.term
    into.membership = encode_membership(meta.membership)
    into.size_bytes = meta.size_bytes
    if meta.cluster_version != VERSION_2:
        into.cluster_version = meta.cluster_version
    if meta.timeline is not None:
        into.timeline = history.encode(meta.timeline)
