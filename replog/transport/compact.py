"""A fixed-layout encoding of the four latency-critical messages, one message per frame.

    append            | 1 | term | prev_index | prev_term | committed_index | the log's frames ...
    acknowledgement   | 2 | term | match_index | last_index | wants_commit u8
    heartbeat         | 3 | term | committed_index | round | confirmed_round | newest_index | echo
    heartbeat reply   | 4 | term | round | clock

A heartbeat that waives the lease has kind 5. It is sent only from cluster version 4 on.

The kind is one byte; numbers are little-endian u64. No protobuf envelope starts with such a byte,
as it would denote field 0. Peers older than `SHORT_VERSION` receive only envelopes.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator, Sequence
from itertools import groupby
from typing import Final

from replog.errors import MalformedMessage
from replog.raft.messages import AppendEntries, AppendEntriesReply, EntryRange, Heartbeat, HeartbeatReply
from replog.replica.messages import Message
from replog.transport.encode import encode_envelope, size_of
from replog.transport.fields import check_entries, check_position, check_term, checked_index
from replog.transport.interface import DecodeFrames
from replog.transport.limits import WireLimits
from replog.transport.progress_bounds import ProgressBounds, anywhere, bad
from replog.types import INDEX_MAX, EntryFrames, Index, NodeId, Term

Pieces = Sequence[bytes]
"""Buffers whose concatenation is the payload of one frame."""

PIECE_BYTES_MIN: Final = 16 * 1024
"""Entries of at least this size are written as a separate buffer. Smaller ones are cheaper to
copy.
"""
_APPEND, _ACKNOWLEDGEMENT, _HEARTBEAT, _HEARTBEAT_REPLY, _HEARTBEAT_WITHOUT_LEASE = SHORT_KINDS = (1, 2, 3, 4, 5)
_APPEND_HEAD: Final = struct.Struct("<BQQQQ")
_ACKNOWLEDGEMENT_FORM: Final = struct.Struct("<BQQQ?")
_HEARTBEAT_FORM: Final = struct.Struct("<BQQQQQQ")
_HEARTBEAT_REPLY_FORM: Final = struct.Struct("<BQQQ")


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


class CompactGateway:
    """The part of `replog.transport.decode.Gateway` that validates these four, in either encoding.

    One comparison accepts a valid message. The detailed checks run only to find out what is wrong.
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
        self._limits = limits
        self._decode_frames = decode_frames
        self._reach = ProgressBounds(reach)

    def _decode_short(self, data: bytes) -> Message:
        kind = data[0]
        try:
            if kind == _APPEND:
                _, term, prev_index, prev_term, committed_index = _APPEND_HEAD.unpack_from(data)
                return self._checked_append(term, prev_index, prev_term, committed_index, data[_APPEND_HEAD.size :])
            if kind == _ACKNOWLEDGEMENT:
                _, term, match_index, last_index, wants_commit = _ACKNOWLEDGEMENT_FORM.unpack(data)
                return self._checked_acknowledgement(term, match_index, last_index, wants_commit)
            if kind != _HEARTBEAT_REPLY:
                _, term, committed_index, number, confirmed, newest_index, echo = _HEARTBEAT_FORM.unpack(data)
                return self._checked_heartbeat(
                    term, committed_index, number, confirmed, newest_index, echo, waives_lease=kind != _HEARTBEAT
                )
            _, term, number, clock = _HEARTBEAT_REPLY_FORM.unpack(data)
        except struct.error as error:
            raise MalformedMessage(f"compact message of kind {kind} with {len(data)} bytes: {error}") from None
        return self._checked_heartbeat_reply(term, number, clock)

    def _check_reach(self, kind: str, term: Term, **indexes: Index) -> None:
        self._reach.check_term(kind, term)
        check_term(kind, term)
        for field, index in indexes.items():
            self._reach.check_index(kind, field, index)

    def _checked_append(
        self, term: Term, prev_index: Index, prev_term: Term, committed_index: Index, buffer: bytes
    ) -> AppendEntries:
        kind, reach = "append_entries", self._reach
        reached = reach.index_max
        if not (0 < prev_term <= term <= reach.term_max and 0 < prev_index <= reached and committed_index <= reached):
            self._check_reach(kind, term, prev_index=prev_index, committed_index=committed_index)
            check_position(kind, "prev", prev_index, prev_term, term)
        entries: EntryRange | None = None
        frames: EntryFrames | None = None
        if buffer:
            if len(buffer) > self._limits.frames_bytes_max:
                raise bad(kind, "frames", f"{len(buffer)} bytes", f"at most {self._limits.frames_bytes_max}")
            if prev_index == INDEX_MAX:
                raise bad(kind, "prev_index", prev_index, f"less than {INDEX_MAX} when entries follow")
            frames = self._decode_frames(buffer, prev_index + 1)
            entries = check_entries(frames, prev_index, prev_term, term)
        return AppendEntries(
            source=self.source,
            target=self.target,
            term=term,
            prev_index=prev_index,
            prev_term=prev_term,
            committed_index=committed_index,
            entries=entries,
            frames=frames,
        )

    def _checked_acknowledgement(
        self, term: Term, match_index: Index, last_index: Index, wants_commit: bool
    ) -> AppendEntriesReply:
        reach = self._reach
        if not (0 < term <= reach.term_max and match_index <= last_index <= reach.index_max):
            self._check_reach("append_entries_reply", term, match_index=match_index, last_index=last_index)
        return AppendEntriesReply(
            source=self.source,
            target=self.target,
            term=term,
            match_index=match_index,
            last_index=last_index,
            wants_commit=wants_commit,
        )

    def _checked_heartbeat(
        self,
        term: Term,
        committed_index: Index,
        number: int,
        confirmed: int,
        newest_index: Index,
        echo: int,
        *,
        waives_lease: bool,
    ) -> Heartbeat:
        kind, reach = "heartbeat", self._reach
        if not (
            0 < term <= reach.term_max
            and committed_index <= reach.index_max
            and newest_index <= reach.index_max
            and confirmed <= number <= INDEX_MAX
            and echo <= INDEX_MAX
        ):
            self._check_reach(kind, term, committed_index=committed_index, newest_index=newest_index)
            checked_index(kind, "round", number)
            checked_index(kind, "confirmed_round", confirmed)
            checked_index(kind, "echo", echo)
        return Heartbeat(
            source=self.source,
            target=self.target,
            term=term,
            committed_index=committed_index,
            round=number,
            confirmed_round=confirmed,
            newest_index=newest_index,
            echo=echo,
            waives_lease=waives_lease,
        )

    def _checked_heartbeat_reply(self, term: Term, number: int, clock: int) -> HeartbeatReply:
        kind = "heartbeat_reply"
        if not (0 < term <= self._reach.term_max and number <= INDEX_MAX and clock <= INDEX_MAX):
            self._check_reach(kind, term)
            checked_index(kind, "round", number)
            checked_index(kind, "clock", clock)
        return HeartbeatReply(source=self.source, target=self.target, term=term, round=number, clock=clock)
