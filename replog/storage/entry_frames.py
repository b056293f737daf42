"""Batch encoding of Raft entries, shared by the log and the network.

The leader encodes a batch once, and each follower verifies it once::

    | length 1..10 | term u64 | index u64 | kind u8 | origin 24 | payload ... | checksum 4 or 8 |
      `wal.format`   `replog.storage.codec`, 41 bytes                                   `wal.format`

This is the system's hottest path, so per-entry work is pushed into C:

* With equal-length payloads, the buffer is one `gap.join(payloads)`, where the gap is a checksum
  and the next head. Indexes and checksums are then filled in by column (`replog.storage.columns`).
* The heads' checksums are computed in bulk (`head_checksums`).
* One CRC over a whole frame verifies it (`replog.wal.format`), and heads are compared by column.

Small and mixed-length batches use a plain loop. Both paths produce the same bytes.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from itertools import pairwise
from operator import sub
from struct import Struct
from typing import Final

from replog.cluster_version import VERSION_2
from replog.config import MIB, ClusterConfig
from replog.errors import MalformedMessage
from replog.storage import columns
from replog.storage.codec import ENTRY_HEAD_BYTES, ORIGIN, UnknownEntryKind, decode_cluster_version, decode_membership
from replog.types import (
    INDEX_MAX,
    NO_NUMBERS,
    TERM_MAX,
    EntryFrames,
    EntryKind,
    Index,
    Membership,
    Numbers,
    Origin,
    Term,
    Time,
)
from replog.wal.format.codec import UNSIGNED, Codec, Stop, codec_of, fill_checksums, is_intact_run
from replog.wal.options import ChecksumType, LengthEncoding
from replog.wal.segment_set import Frames

DATA_BYTES_MAX: Final = 64 * MIB + ENTRY_HEAD_BYTES
"""The maximum data length: the highest allowed `entry_bytes_max` plus the entry head."""

_COLUMNS_ENTRIES_MIN: Final = 12
_COLUMNS_DECODED_MIN: Final = 32
"""Below these counts the plain loops are faster than the columns."""
_LONG_RUN_BYTES_MIN: Final = _COLUMNS_DECODED_MIN * ENTRY_HEAD_BYTES
"""A shorter buffer cannot hold `_COLUMNS_DECODED_MIN` entries."""
_COLUMNS_PAYLOAD_BYTES_MAX: Final = 512
"""Above it the two copies of the buffer that the columns need cost more than they save."""
_ENTRY_KINDS: Final = bytes(EntryKind)
_INTERNAL_KIND: Final = re.compile(b"[%b]" % bytes((EntryKind.MEMBERSHIP, EntryKind.SYSTEM)))
_HEADS: Final = {
    LengthEncoding.UINT16: Struct("<HQQB24s"),
    LengthEncoding.UINT32: Struct("<IQQB24s"),
    LengthEncoding.UINT64: Struct("<QQQB24s"),
}
"""Length and entry head in one call, where the length has a fixed size. The origin stays bytes."""
_VARINT_HEAD: Final = Struct("<QQB24s")
_TERM_OFFSET, _INDEX_OFFSET, _KIND_OFFSET, _ORIGIN_OFFSET = 0, 8, 16, 17
_TERM_AND_INDEX: Final = re.compile(rb"(?=(?!\0{5}).{5}\0{3}(?!\0{6}).{6}\0\0)", re.DOTALL)
"""Matches where an entry's head may begin: at a plausible term, followed by a plausible index."""
_VARINT_WIDTHS: Final = range(1, 5)


class EntryFrameCodec:
    """The thread-safe `FrameCodec` for one length encoding and checksum type."""

    __slots__ = ("_pack_check", "_pack_head", "_unpack_head", "codec")

    def __init__(self, length_encoding: str | LengthEncoding, checksum_type: str | ChecksumType) -> None:
        """The names are those of `ClusterConfig`: uint16, uint32, uint64, uvarint; crc32, crc64."""
        encoding = LengthEncoding[length_encoding.upper()] if isinstance(length_encoding, str) else length_encoding
        checksum = ChecksumType[checksum_type.upper()] if isinstance(checksum_type, str) else checksum_type
        self.codec: Codec = codec_of(encoding, checksum, DATA_BYTES_MAX)
        head = _HEADS.get(encoding)
        self._pack_head: Callable[[int, Term, Index, int, bytes], bytes] = head.pack if head else self._pack_varint_head
        self._unpack_head = head.unpack_from if head else None
        self._pack_check: Callable[[int], bytes] = Struct("<" + UNSIGNED[self.codec.check_bytes]).pack

    @classmethod
    def of(cls, cluster: ClusterConfig) -> EntryFrameCodec:
        """The codec that the cluster's nodes agreed on."""
        return cls(cluster.length_encoding, cluster.checksum_type)

    def _pack_varint_head(self, length: int, term: Term, index: Index, kind: int, origin: bytes) -> bytes:
        return self.codec.encode_length(length) + _VARINT_HEAD.pack(term, index, kind, origin)

    # -- encoding --

    def encode(
        self,
        first_index: Index,
        term: Term,
        kind: EntryKind,
        payloads: Sequence[bytes],
        time: Time = 0,
        numbers: Numbers = NO_NUMBERS,
    ) -> EntryFrames:
        """Frame and checksum a batch of one kind and term.

        A list of `payloads` is retained, so the caller must not modify it. Raises
        `WalEntryTooLarge` if a payload exceeds the length encoding's limit.
        """
        count = len(payloads)
        assert 1 <= first_index <= INDEX_MAX - count
        assert 0 <= term <= TERM_MAX
        kept = payloads if isinstance(payloads, list) else list(payloads)
        if not count:
            return EntryFrames(first_index, (), (), b"", b"", (), kept)
        session = numbers.session
        origin = Origin(first_index, time, session, first_index - numbers.first if session else 0)
        packed = ORIGIN.pack(*origin[1:])
        lengths = set(map(len, kept))
        length = max(lengths)
        self.codec.frame_size(length + ENTRY_HEAD_BYTES)
        buffer: bytes
        ends: Sequence[int]
        if count >= _COLUMNS_ENTRIES_MIN and length <= _COLUMNS_PAYLOAD_BYTES_MAX and len(lengths) == 1:
            buffer, ends = self._encode_columns(first_index, term, kind, packed, kept, length)
        else:
            buffer, ends = self._encode_each(first_index, term, kind, packed, kept)
        kinds = kind.to_bytes(1, "little") * count
        return EntryFrames(first_index, ((first_index, term),), (origin,), kinds, buffer, ends, kept)

    def _encode_each(
        self, first_index: Index, term: Term, kind: int, origin: bytes, payloads: list[bytes]
    ) -> tuple[bytes, Sequence[int]]:
        pack_head, pack_check, crc = self._pack_head, self._pack_check, self.codec.crc
        entry_head_bytes, check_bytes = ENTRY_HEAD_BYTES, self.codec.check_bytes
        parts: list[bytes] = []
        ends: list[int] = []
        position = 0
        for index, payload in enumerate(payloads, first_index):
            length = len(payload)
            head = pack_head(length + entry_head_bytes, term, index, kind, origin)
            parts += (head, payload, pack_check(crc(payload, crc(head))))
            position += len(head) + length + check_bytes
            ends.append(position)
        return b"".join(parts), ends

    def _encode_columns(
        self, first_index: Index, term: Term, kind: int, origin: bytes, payloads: list[bytes], length: int
    ) -> tuple[bytes, Sequence[int]]:
        head = self._pack_head(length + ENTRY_HEAD_BYTES, term, first_index, kind, origin)
        buffer = _without_checksums(head, payloads, self.codec.check_bytes, first_index)
        seeds = columns.head_checksums(self.codec, first_index, len(payloads), head)
        ends = fill_checksums(self.codec, buffer, payloads, seeds)
        return bytes(buffer), ends

    # -- decoding --

    def decode(self, buffer: bytes, first_index: Index) -> EntryFrames:
        """See `FrameCodec.decode`. A `MalformedMessage` names the entry and its defect."""
        stride = self._stride_of_long_run(buffer) if len(buffer) >= _LONG_RUN_BYTES_MIN else 0
        if stride:
            if is_intact_run(self.codec, buffer, stride):
                run = range(stride, len(buffer) + 1, stride)
                return self._decode_alike(buffer, first_index, run) or self._extract(buffer, first_index, run)
        elif self._unpack_head is not None:
            frames = self._decode_one(buffer, first_index) or self._decode_each(buffer, first_index)
            if frames is not None:
                return frames
        ends: list[int] = []
        scan = self.codec.scan(buffer, 0, len(buffer), ends)
        if scan.stop is not Stop.END:
            reason = _STOPS[scan.stop]
            raise MalformedMessage(
                f"entry {first_index + len(ends)} at byte {scan.position} of {len(buffer)}: {reason}"
            )
        return self._extract(buffer, first_index, ends)

    def _stride_of_long_run(self, buffer: bytes) -> int:
        """The frame size if the buffer is a long run of equal-sized frames, or else 0."""
        decoded = self.codec.decode_length(buffer, 0, len(buffer))
        if decoded is None:
            return 0
        length, head_bytes = decoded
        stride = head_bytes + length + self.codec.check_bytes
        count, rest = divmod(len(buffer), stride)
        is_run = not rest and count >= _COLUMNS_DECODED_MIN and columns.are_equal(buffer, head_bytes, stride, count)
        return stride if is_run else 0

    def _decode_alike(self, buffer: bytes, first_index: Index, ends: range) -> EntryFrames | None:
        """Decode verified frames whose heads differ only in the index; otherwise return None.

        Re-encoding the payloads and comparing is faster than checking 41 columns.
        """
        stride, width = ends.step, self.codec.check_bytes
        before = self.codec.head_bytes + ENTRY_HEAD_BYTES
        if self._unpack_head is None or stride - before - width > _COLUMNS_PAYLOAD_BYTES_MAX:
            return None
        first = self._decode_one(buffer[:stride], first_index)
        if first is None or first_index > INDEX_MAX - len(ends):
            return None
        payloads = columns.cut_out(buffer, before, stride - before - width, width)
        again = _without_checksums(buffer[:before], payloads, width, first_index)
        for column in range(stride - width, stride):
            again[column::stride] = buffer[column::stride]
        if again != buffer:
            return None
        return EntryFrames(first_index, first.terms, first.origins, first.kinds * len(ends), buffer, ends, payloads)

    def _decode_one(self, buffer: bytes, first_index: Index) -> EntryFrames | None:
        """Decode a valid batch of exactly one entry; otherwise return None."""
        codec, size = self.codec, len(buffer)
        payload_offset = codec.head_bytes + ENTRY_HEAD_BYTES
        if size < payload_offset + codec.check_bytes:
            return None
        assert self._unpack_head is not None
        length, term, index, kind, origin = self._unpack_head(buffer)
        if (
            codec.head_bytes + length + codec.check_bytes != size
            or codec.crc(buffer) != codec.residue
            or index != first_index
            or not 0 < index < INDEX_MAX
            or term > TERM_MAX
            or kind not in _ENTRY_KINDS
        ):
            return None
        return EntryFrames(
            index,
            ((index, term),),
            (Origin(index, *ORIGIN.unpack(origin)),),
            bytes((kind,)),
            buffer,
            (size,),
            [buffer[payload_offset : size - codec.check_bytes]],
        )

    def _decode_each(self, buffer: bytes, first_index: Index) -> EntryFrames | None:
        """Decode a small or mixed batch. Returns None on any defect, which `decode` diagnoses."""
        unpack, crc, residue = self._unpack_head, self.codec.crc, self.codec.residue
        assert unpack is not None
        entry_head_bytes, check_bytes = ENTRY_HEAD_BYTES, self.codec.check_bytes
        payload_offset = self.codec.head_bytes + entry_head_bytes
        overhead = self.codec.head_bytes + check_bytes
        ends: list[int] = []
        payloads: list[bytes] = []
        kinds = bytearray()
        runs: list[tuple[Index, Term]] = []
        origins: list[Origin] = []
        last_origin = b""
        position, last_term, expected, size = 0, -1, first_index, len(buffer)
        while position < size:
            if size - position < payload_offset:
                return None
            length, term, index, kind, origin = unpack(buffer, position)
            position_next = position + length + overhead
            frame = buffer[position:position_next]
            if crc(frame) != residue or index != expected or length < entry_head_bytes:
                return None
            if term != last_term:
                if term < last_term:
                    return None
                runs.append((index, term))
                last_term = term
            if origin != last_origin:
                origins.append(Origin(index, *ORIGIN.unpack(origin)))
                last_origin = origin
            payloads.append(frame[payload_offset:-check_bytes])
            kinds.append(kind)
            ends.append(position_next)
            position = position_next
            expected += 1
        if (
            position != size
            or kinds.translate(None, _ENTRY_KINDS)
            or last_term > TERM_MAX
            or first_index < 1
            or expected > INDEX_MAX
        ):
            return None
        return EntryFrames(first_index, tuple(runs), tuple(origins), bytes(kinds), buffer, ends, payloads)

    def from_wal(self, frames: Frames) -> EntryFrames:
        """Convert verified frames from the log, re-encoding them if their segment's codec differs.

        Raises `MalformedMessage` if they are not Raft entries, or have the wrong indexes.
        """
        buffer, ends = self._reencoded(frames)
        return self._extract(buffer, frames.first_sequence, ends)

    def outline(self, frames: Frames) -> tuple[tuple[tuple[Index, Term], ...], list[EntryFrames]]:
        """The runs of equal term in `frames`, and each MEMBERSHIP or SYSTEM entry on its own.

        It validates like `from_wal`, but does not copy the commands. `frames` must not be empty.
        """
        buffer, ends = self._reencoded(frames)
        first_index = frames.first_sequence
        heads, offset, stride, ends = self._heads(buffer, ends)
        terms, kinds = _terms_and_kinds(heads, offset, stride, first_index, len(ends))
        return terms, [
            self.decode(buffer[ends[at - 1] if at else 0 : ends[at]], first_index + at)
            for at in [found.start() for found in _INTERNAL_KIND.finditer(kinds)]
        ]

    def _reencoded(self, frames: Frames) -> tuple[bytes, Sequence[int]]:
        codec = frames.codec
        if (codec.length_encoding, codec.checksum_type) == (self.codec.length_encoding, self.codec.checksum_type):
            return frames.buffer, frames.ends
        return self.codec.encode_frames(codec.split(frames.buffer, 0, frames.ends))

    def _extract(self, buffer: bytes, first_index: Index, ends: Sequence[int]) -> EntryFrames:
        """Parse frames whose lengths and checksums are already verified."""
        count = len(ends)
        if not count:
            return EntryFrames(first_index, (), (), b"", buffer, (), [])
        heads, offset, stride, ends = self._heads(buffer, ends)
        terms, kinds = _terms_and_kinds(heads, offset, stride, first_index, count)
        origins = columns.origin_runs(heads, offset + _ORIGIN_OFFSET, stride, first_index)
        before, behind = (offset or self.codec.head_bytes) + ENTRY_HEAD_BYTES, self.codec.check_bytes
        if offset:
            payloads = columns.cut_out(buffer, before, stride - before - behind, behind)
        elif self.codec.head_bytes:
            payloads = [buffer[start + before : end - behind] for start, end in pairwise([0, *ends])]
        else:
            payloads = [data[ENTRY_HEAD_BYTES:] for data in self.codec.split(buffer, 0, ends)]
        return EntryFrames(first_index, terms, origins, kinds, buffer, ends, payloads)

    def _heads(self, buffer: bytes, ends: Sequence[int]) -> tuple[bytes, int, int, Sequence[int]]:
        """The entry heads (bytes, offset of the first, stride), and the ends.

        If all frames have one length, the heads stay in `buffer`, and the ends are a range.
        Otherwise the heads are joined, and the offset is 0.
        """
        count, stride = len(ends), ends[0]
        decoded = self.codec.decode_length(buffer, 0, len(buffer))
        assert decoded is not None
        head_bytes = decoded[1]
        behind = head_bytes + ENTRY_HEAD_BYTES
        least = behind + self.codec.check_bytes
        if stride * count == len(buffer) and stride >= least and columns.are_equal(buffer, head_bytes, stride, count):
            return buffer, head_bytes, stride, range(stride, len(buffer) + 1, stride)
        if self.codec.head_bytes:
            starts = [0, *ends[:-1]]
            heads = b"".join([buffer[start + head_bytes : start + behind] for start in starts])
            shortest = min(map(sub, ends, starts)) - least + ENTRY_HEAD_BYTES
        else:
            datas = self.codec.split(buffer, 0, ends)
            heads = b"".join([data[:ENTRY_HEAD_BYTES] for data in datas])
            shortest = min(map(len, datas))
        if shortest < ENTRY_HEAD_BYTES:
            raise MalformedMessage(f"entry data of {shortest} bytes; at least {ENTRY_HEAD_BYTES} are needed")
        return heads, 0, ENTRY_HEAD_BYTES, ends


def _terms_and_kinds(
    heads: bytes, offset: int, stride: int, first_index: Index, count: int
) -> tuple[tuple[tuple[Index, Term], ...], bytes]:
    """Raises `MalformedMessage` if an index, a kind or a term is invalid."""
    if first_index < 1 or first_index > INDEX_MAX - count:
        raise MalformedMessage(f"entries {first_index} to {first_index + count - 1}; indexes are from 1 to {INDEX_MAX}")
    columns.check_indexes(heads, offset + _INDEX_OFFSET, stride, first_index, count)
    kinds = heads[offset + _KIND_OFFSET :: stride]
    unknown = kinds.translate(None, _ENTRY_KINDS)
    if unknown:
        raise UnknownEntryKind(f"entry {first_index + kinds.index(unknown[0])}", unknown[0])
    return columns.term_runs(heads, offset + _TERM_OFFSET, stride, first_index), kinds


def cluster_version_in(frames: EntryFrames, where: str) -> int:
    """The highest cluster version that these entries set; else 2. Raises `FormatUnknown`."""
    version, at = VERSION_2, -1
    while (at := frames.kinds.find(EntryKind.SYSTEM, at + 1)) >= 0:
        version = max(version, decode_cluster_version(frames.payloads[at], where) or VERSION_2)
    return version


def memberships_in(frames: EntryFrames) -> list[tuple[Index, Membership]]:
    """The membership entries in `frames`, with their indexes. Raises `MalformedMessage`."""
    kind = int(EntryKind.MEMBERSHIP)
    if kind not in frames.kinds:
        return []
    return [
        (frames.first_index + at, decode_membership(frames.payloads[at]))
        for at, found in enumerate(frames.kinds)
        if found == kind
    ]


def entry_end(data: bytes, position: int, codec: Codec, head_bytes: int = ENTRY_HEAD_BYTES) -> int | None:
    """Where the frame at `position` ends according to its length; None if that is implausible."""
    decoded = codec.decode_length(data, position, len(data))
    if decoded is None or not head_bytes <= decoded[0] <= codec.data_bytes_max:
        return None
    return position + sum(decoded) + codec.check_bytes


def find_entry(
    data: bytes, start: int, stop: int, indexes: range, codec: Codec, head_bytes: int = ENTRY_HEAD_BYTES
) -> tuple[int, int, Index] | None:
    """The start, end and index of the first valid frame from `start` on with one of `indexes`."""
    for match in _TERM_AND_INDEX.finditer(data, start, stop):
        head = match.start()
        if (index := int.from_bytes(data[head + 8 : head + 16], "little")) not in indexes:
            continue
        for width in (codec.head_bytes,) if codec.head_bytes else _VARINT_WIDTHS:
            position = head - width
            end = entry_end(data, position, codec, head_bytes) if position >= start else None
            if end is not None and end <= len(data) and codec.crc(data[position:end]) == codec.residue:
                return position, end, index
    return None


def _without_checksums(head: bytes, payloads: list[bytes], check_bytes: int, first_index: Index) -> bytearray:
    """Frames of `payloads` of one length, with zeros for checksums. `head` is the first one's."""
    buffer = bytearray(bytes(check_bytes) + head).join([b"", *payloads, b""])  # one copy; both ends are trimmed below
    del buffer[:check_bytes], buffer[-len(head) :]
    count = len(payloads)
    columns.fill_indexes(buffer, len(head) - ENTRY_HEAD_BYTES + _INDEX_OFFSET, len(buffer) // count, first_index, count)
    return buffer


_STOPS: Final = {
    Stop.SHORT: "it is truncated",
    Stop.CHECKSUM: "it does not match its checksum",
    Stop.LENGTH: f"its length is over the limit of {DATA_BYTES_MAX} bytes or is not a 64-bit integer",
}
