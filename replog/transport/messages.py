"""The wire encodings of peer messages. `_KINDS` has one row for each message.

A frame holds either a protobuf envelope of messages (`replog/rpc/raft.proto`), or one of the four
latency-critical messages in a compact layout::

    append            | 1 | term | prev_index | prev_term | committed_index | the log's frames ...
    acknowledgement   | 2 | term | match_index | last_index | wants_commit u8
    heartbeat         | 3 | term | committed_index | round | confirmed_round | newest_index | echo
    heartbeat reply   | 4 | term | round | clock

A heartbeat that waives the lease has kind 5. It is sent only from cluster version 4 on.

The kind is one byte; numbers are little-endian u64. No protobuf envelope starts with such a byte,
as it would denote field 0.

`source` and `target` are not on the wire. They come from the connection's handshake.
`InstallSnapshot` is never sent as one message. The replica streams it in chunks, and the receiver
reconstructs it once the body is verified.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import groupby
from typing import Any, Final

import msgspec
from google.protobuf.message import DecodeError

from replog import history
from replog.errors import MalformedMessage
from replog.raft import messages as raft
from replog.raft.messages import AppendEntries, AppendEntriesReply, Heartbeat, HeartbeatReply
from replog.replica import messages as replica
from replog.replica.claims import Claim
from replog.replica.messages import Message
from replog.replica.snapshots.compression import decompressed
from replog.rpc import raft_pb2 as pb
from replog.transport.fields import WRITERS, Check, ProgressBounds, anywhere, bad, check_claim, check_entries
from replog.transport.interface import DecodeFrames
from replog.transport.limits import WireLimits
from replog.types import INDEX_MAX, EntryFrames, Index, NodeId, Term

Pieces = Sequence[bytes]
"""Buffers whose concatenation is the payload of one frame."""

PIECE_BYTES_MIN: Final = 16 * 1024
"""Entries of this size or more are written as a separate buffer. Less is cheaper to copy."""
_MESSAGE_OVERHEAD_BYTES: Final = 64
_APPEND, _ACKNOWLEDGEMENT, _HEARTBEAT, _HEARTBEAT_REPLY, _HEARTBEAT_WITHOUT_LEASE = SHORT_KINDS = (1, 2, 3, 4, 5)
_APPEND_HEAD: Final = struct.Struct("<BQQQQ")
_ACKNOWLEDGEMENT_FORM: Final = struct.Struct("<BQQQ?")
_HEARTBEAT_FORM: Final = struct.Struct("<BQQQQQQ")
_HEARTBEAT_REPLY_FORM: Final = struct.Struct("<BQQQ")
_FRAMES: Final = slice(_APPEND_HEAD.size, None)


class _Kind:
    """Maps a class to the member `name` of `pb.Message`. Their fields correspond by name."""

    def __init__(self, name: str, cls: type[Message], /, **checks: Callable[[Check, str, Any], Any]) -> None:
        """`checks` validate and convert incoming fields, in this order. Others take any value."""
        self.name, self.cls, self._checks = name, cls, checks
        body = pb.Message.DESCRIPTOR.fields_by_name[name].message_type
        fields = [each for each in body.fields if each.name in cls.__struct_fields__] if body else []
        self._names = [each.name for each in fields]
        self._optional = [each.name for each in fields if each.containing_oneof]
        self._writers = [(field, WRITERS[check]) for field, check in checks.items() if check in WRITERS]

    def write(self, message: Any) -> Any:
        """The value of the member, as protobuf's constructors take it."""
        values = {name: getattr(message, name) for name in self._names}
        for name, convert in self._writers:
            values[name] = convert(values[name])
        return values

    def read(self, gateway: Gateway, term: Term, body: Any) -> Message | None:
        """The inverse of `write`; None for a message to ignore. Raises `MalformedMessage`."""
        values = {name: getattr(body, name) for name in self._names}
        for name in self._optional:
            if not body.HasField(name):
                values[name] = None
        values["term"] = term
        self.check(gateway, values)
        return self.cls(source=gateway.source, target=gateway.target, **values)

    def check(self, gateway: Gateway, values: dict[str, Any]) -> None:
        """Validate the fields `values`, and convert them in place."""
        context = Check(self.name, values, gateway.limits, gateway.bounds)
        for name, check in self._checks.items():
            if (value := values[name]) is not None:
                values[name] = check(context, name, value)


class _AppendKind(_Kind):
    """The receiver derives `entries` from the frames."""

    def write(self, message: AppendEntries) -> Any:
        values = {
            "prev_index": message.prev_index,
            "prev_term": message.prev_term,
            "committed_index": message.committed_index,
        }
        if message.entries is not None:
            assert message.frames is not None, "the frames of an AppendEntries are attached before it is sent"
            assert message.frames.first_index == message.prev_index + 1
            values["frames"] = message.frames.buffer
        return values

    def read(self, gateway: Gateway, term: Term, body: pb.AppendEntries) -> Message:
        return gateway.append((_APPEND, term, body.prev_index, body.prev_term, body.committed_index), body.frames)


class _ReplyKind(_Kind):
    """Under load an envelope holds many acknowledgements, so they are checked like compact ones."""

    def read(self, gateway: Gateway, term: Term, body: pb.AppendEntriesReply) -> Message | None:
        if body.hint_index or body.hint_term or body.HasField("rejected_prev_index"):
            return super().read(gateway, term, body)
        return gateway.acknowledgement((_ACKNOWLEDGEMENT, term, body.match_index, body.last_index, body.wants_commit))


class _ChunkKind(_Kind):
    """A chunk travels either plain or compressed, and is always delivered plain."""

    def write(self, message: replica.SnapshotChunk | replica.FileReply) -> Any:
        return super().write(message) | ({"data": b""} if message.compressed else {})

    def check(self, gateway: Gateway, values: dict[str, Any]) -> None:
        if packed := values.pop("compressed"):
            values["data"] = decompressed(packed, gateway.limits.chunk_bytes_max)
        super().check(gateway, values)


class _ReportKind(_Kind):
    """A report travels in `pb.StateDigest`, whose other fields are unused."""

    def write(self, message: replica.AuditReport) -> Any:
        return {"digest": bytes(8), "report": msgspec.msgpack.encode(message.report)}

    def read(self, gateway: Gateway, term: Term, body: pb.StateDigest) -> Message | None:
        return super().read(gateway, term, body) if body.report else None


class _ClaimKind(_Kind):
    """The member is JSON instead of a protobuf message."""

    def write(self, message: replica.ClaimMessage) -> bytes:
        return history.encode(message.claim)

    def read(self, gateway: Gateway, term: Term, body: bytes) -> Message:
        claim = check_claim(history.decode(body, Claim), gateway.source, gateway.bounds)
        return replica.ClaimMessage(source=gateway.source, target=gateway.target, term=term, claim=claim)


# Term 0 is valid only in messages that can be sent before the first election.
_KINDS: Final = (
    _AppendKind(
        "append_entries",
        AppendEntries,
        term=Check.positive,
        prev_index=Check.index,
        committed_index=Check.index,
        prev_term=Check.entry_term,
    ),
    _ReplyKind(
        "append_entries_reply",
        AppendEntriesReply,
        term=Check.positive,
        rejected_prev_index=Check.rejected_index,
        match_index=Check.index,
        hint_index=Check.index,
        hint_term=Check.number,
        last_index=Check.index,
    ),
    _Kind(
        "heartbeat",
        Heartbeat,
        term=Check.positive,
        committed_index=Check.index,
        newest_index=Check.index,
        round=Check.number,
        confirmed_round=Check.number,
        echo=Check.number,
    ),
    _Kind("heartbeat_reply", HeartbeatReply, term=Check.positive, round=Check.number, clock=Check.number),
    _Kind(
        "pre_vote_request", raft.PreVoteRequest, term=Check.positive, last_index=Check.index, last_term=Check.entry_term
    ),
    _Kind("pre_vote_reply", raft.PreVoteReply),
    _Kind("vote_request", raft.VoteRequest, term=Check.positive, last_index=Check.index, last_term=Check.entry_term),
    _Kind("vote_reply", raft.VoteReply, term=Check.positive),
    _Kind("timeout_now", raft.TimeoutNow, term=Check.positive),
    _Kind("read_index_request", raft.ReadIndexRequest, context=Check.number),
    _Kind("read_index_reply", raft.ReadIndexReply, read_index=Check.index, context=Check.number),
    _ChunkKind("snapshot_chunk", replica.SnapshotChunk, term=Check.positive, meta=Check.meta, data=Check.chunk),
    _Kind(
        "snapshot_chunk_reply",
        replica.SnapshotChunkReply,
        refused=Check.text,
        snapshot_index=Check.index,
        snapshot_term=Check.number,
        next_offset=Check.number,
    ),
    _Kind("snapshot_request", replica.SnapshotRequest, term=Check.positive, snapshot_index=Check.index),
    _ReportKind("state_digest", replica.AuditReport, report=Check.report),
    _Kind(
        "repair_request",
        replica.RepairRequest,
        first_index=Check.entry_index,
        last_index=Check.number,
        lineage=Check.entry_ids,
    ),
    _Kind(
        "repair_reply",
        replica.RepairReply,
        frames=Check.frames,
        first_index=Check.index,
        lineage=Check.entry_ids,
        snapshot_index=Check.index,
        last=Check.entry_id,
        membership=Check.membership,
    ),
    _Kind("file_request", replica.FileRequest, name=Check.file_name, offset=Check.number, size_bytes=Check.number),
    _ChunkKind("file_reply", replica.FileReply, offset=Check.number),
    _Kind("leader_priority", replica.LeaderPriority),
    _Kind("leadership_request", replica.LeadershipRequest),
    _Kind("low_space", replica.LowSpace),
    _Kind("member_intent", replica.MemberIntent),
    _Kind("standby_accepted", replica.StandbyAccepted),
    _ClaimKind("claim", replica.ClaimMessage),
)
"""The other members of `pb.Message` are unused, and are ignored."""
_BY_CLASS: Final = {kind.cls: kind for kind in _KINDS}
_BY_NAME: Final = {kind.name: kind for kind in _KINDS}


# -- encoding -------------------------------------------------------------------------------------


def size_of(message: Message) -> int:
    """The approximate wire size of `message`, which is also its size in an outbox."""
    if type(message) is AppendEntries:
        return _MESSAGE_OVERHEAD_BYTES + (message.entries.size_bytes if message.entries is not None else 0)
    if type(message) is replica.SnapshotChunk or type(message) is replica.FileReply:
        return _MESSAGE_OVERHEAD_BYTES + len(message.data)
    if type(message) is replica.RepairReply:
        return _MESSAGE_OVERHEAD_BYTES + len(message.frames)
    return _MESSAGE_OVERHEAD_BYTES


def encode_envelope(messages: Iterable[Message]) -> bytes:
    """Serialize one envelope. Log frames are copied without being parsed."""
    envelope = pb.Envelope()
    for message in messages:
        kind = _BY_CLASS[type(message)]
        envelope.messages.add(term=message.term, **{kind.name: kind.write(message)})
    return envelope.SerializeToString()


def encode_one(message: Message) -> Pieces:
    """The compact encoding of `message`, or an envelope if it has none."""
    term = message.term
    if type(message) is AppendEntries:
        head = _APPEND_HEAD.pack(_APPEND, term, message.prev_index, message.prev_term, message.committed_index)
        if message.entries is None:
            return (head,)
        frames: EntryFrames = message.frames
        assert frames.first_index == message.prev_index + 1
        return (head + frames.buffer,) if frames.size_bytes < PIECE_BYTES_MIN else (head, frames.buffer)
    if type(message) is AppendEntriesReply and message.rejected_prev_index is None:
        data = _ACKNOWLEDGEMENT_FORM.pack(
            _ACKNOWLEDGEMENT, term, message.match_index, message.last_index, message.wants_commit
        )
    elif type(message) is Heartbeat:
        data = _HEARTBEAT_FORM.pack(
            _HEARTBEAT_WITHOUT_LEASE if message.waives_lease else _HEARTBEAT,
            term,
            message.committed_index,
            message.round,
            message.confirmed_round,
            message.newest_index,
            message.echo,
        )
    elif type(message) is HeartbeatReply:
        data = _HEARTBEAT_REPLY_FORM.pack(_HEARTBEAT_REPLY, term, message.round, message.clock)
    else:
        data = encode_envelope((message,))
    return (data,)


def encode_many(messages: Sequence[Message]) -> Iterator[Pieces]:
    """One frame per large message, and one envelope for each run of small ones."""
    for is_large, run in groupby(messages, key=lambda message: size_of(message) >= PIECE_BYTES_MIN):
        if is_large:
            yield from map(encode_one, run)
        else:
            yield (encode_envelope(run),)


# -- decoding -------------------------------------------------------------------------------------


def parse_envelope(data: bytes) -> pb.Envelope:
    """Raises `MalformedMessage` if `data` is not an envelope."""
    try:
        return pb.Envelope.FromString(data)
    except DecodeError:
        raise MalformedMessage(f"envelope of {len(data)} bytes does not parse as protobuf") from None


class Gateway:
    """Decodes and validates the messages of one peer connection.

    One comparison accepts a valid compact message. The checks of its row run only if that fails.
    """

    def __init__(
        self,
        source: NodeId,
        target: NodeId,
        limits: WireLimits,
        decode_frames: DecodeFrames,
        reach: Callable[[], tuple[Term, Index]] = anywhere,
    ) -> None:
        """`source` and `target` come from the handshake. `reach` supplies the `ProgressBounds`."""
        self.source = source
        self.target = target
        self.limits = limits
        self.bounds = ProgressBounds(reach)
        self._decode_frames = decode_frames

    def decode(self, data: bytes) -> list[Message]:
        """The messages of one frame, in order.

        If any is invalid, this raises `MalformedMessage` and none is delivered.
        """
        kind = data and data[0]
        try:
            if kind == _APPEND:
                return [self.append(_APPEND_HEAD.unpack_from(data), data[_FRAMES])]
            if kind == _ACKNOWLEDGEMENT:
                return [self.acknowledgement(_ACKNOWLEDGEMENT_FORM.unpack(data))]
            if kind in SHORT_KINDS:
                return [self._heartbeat_reply(data) if kind == _HEARTBEAT_REPLY else self._heartbeat(data)]
        except struct.error as error:
            raise MalformedMessage(f"compact message of kind {data[0]} with {len(data)} bytes: {error}") from None
        return self._envelope(parse_envelope(data))

    def _envelope(self, envelope: pb.Envelope) -> list[Message]:
        if envelope.HasField("hello"):
            raise MalformedMessage(f"hello from {self.source} after the first envelope of its stream")
        decoded: list[Message] = []
        for message in envelope.messages:
            name, term = message.WhichOneof("content"), message.term
            if name is None:
                raise MalformedMessage(f"message from {self.source} has an unknown type")
            self.bounds.check_term(name, term)
            if name in _BY_NAME and (found := _BY_NAME[name].read(self, term, getattr(message, name))) is not None:
                decoded.append(found)
        return decoded

    def append(self, head: tuple[int, ...], buffer: bytes) -> AppendEntries:
        """An append of either encoding. `head` has the fields of `_APPEND_HEAD`."""
        _, term, prev_index, prev_term, committed = head
        bounds = self.bounds
        if not (0 < prev_term <= term <= bounds.term_max and 0 < prev_index <= bounds.index_max >= committed):
            self._check(AppendEntries, term=term, prev_index=prev_index, prev_term=prev_term, committed_index=committed)
        entries = frames = None
        if buffer:
            kind = "append_entries"
            if len(buffer) > self.limits.frames_bytes_max:
                raise bad(kind, "frames", f"{len(buffer)} bytes", f"at most {self.limits.frames_bytes_max}")
            if prev_index == INDEX_MAX:
                raise bad(kind, "prev_index", prev_index, f"less than {INDEX_MAX} when entries follow")
            frames = self._decode_frames(buffer, prev_index + 1)
            entries = check_entries(frames, prev_term, term)
        return AppendEntries(
            source=self.source,
            target=self.target,
            term=term,
            prev_index=prev_index,
            prev_term=prev_term,
            committed_index=committed,
            entries=entries,
            frames=frames,
        )

    def acknowledgement(self, fields: tuple[Any, ...]) -> Message:
        _, term, match, last, wants = fields
        reply = AppendEntriesReply(
            source=self.source, target=self.target, term=term, match_index=match, last_index=last, wants_commit=wants
        )
        if 0 < term <= self.bounds.term_max and match <= last <= self.bounds.index_max:
            return reply
        return self._checked(reply)

    def _heartbeat(self, data: bytes) -> Message:
        kind, term, committed, number, confirmed, newest, echo = _HEARTBEAT_FORM.unpack(data)
        beat = Heartbeat(
            source=self.source,
            target=self.target,
            term=term,
            committed_index=committed,
            round=number,
            confirmed_round=confirmed,
            newest_index=newest,
            echo=echo,
            waives_lease=kind != _HEARTBEAT,
        )
        is_reached = 0 < term <= self.bounds.term_max and committed <= self.bounds.index_max >= newest
        return beat if is_reached and confirmed <= number <= INDEX_MAX >= echo else self._checked(beat)

    def _heartbeat_reply(self, data: bytes) -> Message:
        _, term, number, clock = _HEARTBEAT_REPLY_FORM.unpack(data)
        reply = HeartbeatReply(source=self.source, target=self.target, term=term, round=number, clock=clock)
        return reply if 0 < term <= self.bounds.term_max and number <= INDEX_MAX >= clock else self._checked(reply)

    def _checked(self, message: Message) -> Message:
        self._check(type(message), **msgspec.structs.asdict(message))
        return message

    def _check(self, cls: type[Message], **values: Any) -> None:
        kind = _BY_CLASS[cls]
        self.bounds.check_term(kind.name, values["term"])
        kind.check(self, values)
