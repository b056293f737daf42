"""`Codec`: encodes, verifies and decodes frames."""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterable, Sequence
from enum import IntEnum
from functools import lru_cache
from itertools import accumulate, repeat
from operator import itemgetter
from struct import Struct, pack
from typing import Final, NamedTuple

from replog.errors import WalEntryTooLarge
from replog.filesystem import Bytes
from replog.wal.format import checksum
from replog.wal.options import ChecksumType, LengthEncoding

FRAME_OVERHEAD_BYTES_MAX: Final = 10 + 8
"""The maximum size of a frame's length and checksum."""

LENGTH_STRUCTS: Final = {
    LengthEncoding.UINT16: Struct("<H"),
    LengthEncoding.UINT32: Struct("<I"),
    LengthEncoding.UINT64: Struct("<Q"),
}
UNSIGNED: Final = {1: "B", 2: "H", 4: "I", 8: "Q"}
"""`struct` format characters by width in bytes."""
RUN_FRAMES_MIN: Final = 32
"""The minimum number of equal-length frames that are handled as a run."""

_CHECK_STRUCTS: Final = {ChecksumType.CRC32: Struct("<I"), ChecksumType.CRC64: Struct("<Q")}
_HEADS_KEPT_MAX: Final = 4096
_PACKED_BYTES_MAX: Final = 4096
_UVARINT_BYTES_MAX: Final = 10
_RUN_FRAMES_MAX: Final = 8192
_MIXED_FRAMES_MIN: Final = 16
_MIXED_FRAMES_MAX: Final = 256


class Stop(IntEnum):
    """Why `Codec.scan` has stopped."""

    END = 0
    """All bytes belong to valid frames."""
    SHORT = 1
    """The frame at the position is truncated."""
    CHECKSUM = 2
    """The frame at the position does not match its checksum."""
    LENGTH = 3
    """The length at the position exceeds the limit, or is not a 64-bit integer."""


class Scan(NamedTuple):
    """Where and why `Codec.scan` has stopped."""

    stop: Stop
    position: int
    """The first byte that is not part of a valid frame."""
    needed: int
    """For `SHORT`, the size of the truncated frame as far as it is known; otherwise 0."""


class _Heads(dict[int, tuple[bytes, int, int]]):
    """A bounded cache from data length to (encoded length, its checksum, frame size)."""

    __slots__ = ("_codec",)

    def __init__(self, codec: Codec) -> None:
        super().__init__()
        self._codec = codec

    def __missing__(self, length: int) -> tuple[bytes, int, int]:
        codec = self._codec
        if length > codec.data_bytes_max:
            raise WalEntryTooLarge(length, codec.data_bytes_max)
        head = codec.encode_length(length)
        value = (head, codec.crc(head), len(head) + length + codec.check_bytes)
        if len(self) >= _HEADS_KEPT_MAX:
            self.clear()
        self[length] = value
        return value


Packer = tuple[Callable[[int, Bytes, int], bytes], int, int, int]
"""Builds frames for one data length.

Given `pack, number, seed, size`, the frame is `pack(number, data, crc(data, seed))`.
"""


class Codec:
    """Encodes and verifies frames for one length encoding and checksum type. Thread-safe."""

    def __init__(self, length_encoding: LengthEncoding, checksum_type: ChecksumType, entry_bytes_max: int) -> None:
        self.length_encoding = length_encoding
        self.checksum_type = checksum_type
        self.crc: checksum.Crc = checksum.crc32 if checksum_type is ChecksumType.CRC32 else checksum.crc64
        check = _CHECK_STRUCTS[checksum_type]
        self.check_bytes = check.size
        self._pack_check: Callable[..., bytes] = check.pack
        length = LENGTH_STRUCTS.get(length_encoding)
        self.head_bytes = length.size if length else 0
        """The size of an encoded length, or 0 if it varies (uvarint)."""
        limit = 2 ** (8 * self.head_bytes) - 1 if length else 2**64 - 1
        self.data_bytes_max = min(limit, entry_bytes_max)
        """The maximum data length: the lower of the encoding's limit and `entry_bytes_max`."""
        self._heads = _Heads(self)
        self.packers: dict[int, Packer] = {}
        """The packers that `packer` has cached, by data length."""
        self.residue: int = self.crc(bytes(4) + self._pack_check(self.crc(bytes(4))))
        """The CRC of any valid frame, including its checksum."""
        self._unpack_length = length.unpack_from if length else None

    # -- encoding --

    def head(self, length: int) -> tuple[bytes, int, int]:
        """The encoded length, its checksum and the frame size for `length` bytes of data.

        Raises `WalEntryTooLarge`.
        """
        return self._heads[length]

    def packer(self, length: int) -> Packer:
        """The packer for `length` bytes of data. Raises `WalEntryTooLarge`.

        Short data uses a precompiled `Struct`; for long data a join is as fast.
        """
        head, seed, size = self.head(length)
        if length > _PACKED_BYTES_MAX:
            return (self.join, length, seed, size)
        layout = f"<{UNSIGNED[len(head)]}{length}s{UNSIGNED[self.check_bytes]}"
        packer = self.packers[length] = (Struct(layout).pack, int.from_bytes(head, "little"), seed, size)
        return packer

    def join(self, length: int, data: Bytes, check: int) -> bytes:
        """The frame of one entry whose checksum is known."""
        return b"".join((self._heads[length][0], data, self._pack_check(check)))

    def encode_length(self, length: int) -> bytes:
        """Encode the length prefix of a frame."""
        if self.length_encoding is not LengthEncoding.UVARINT:
            return length.to_bytes(self.head_bytes, "little")
        encoded = bytearray()
        while length > 0x7F:
            encoded.append(length & 0x7F | 0x80)
            length >>= 7
        encoded.append(length)
        return bytes(encoded)

    def frame_size(self, length: int) -> int:
        """The frame size for `length` bytes of data. Raises `WalEntryTooLarge`."""
        return self._heads[length][2]

    def encode_frame(self, data: Bytes) -> bytes:
        """Encode one entry. Raises `WalEntryTooLarge`."""
        return self.join(len(data), data, self.crc(data, self._heads[len(data)][1]))

    def encode_frames(self, datas: Sequence[Bytes]) -> tuple[bytes, Sequence[int]]:
        """Like `encode_batch`, but the buffer is `bytes`."""
        buffer, ends = self.encode_batch(datas)
        return bytes(buffer), ends

    def encode_batch(self, datas: Sequence[Bytes]) -> tuple[Bytes, Sequence[int]]:
        """Encode entries into one buffer, and return it with the end offset of each frame.

        Frame `i` is `buffer[ends[i-1]:ends[i]]`; the first starts at 0. Raises `WalEntryTooLarge`.
        """
        count = len(datas)
        if not count:
            return b"", ()
        lengths = list(map(len, datas))
        if count >= RUN_FRAMES_MIN and lengths.count(lengths[0]) == count:
            return self._encode_run(datas, lengths[0])
        rows = list(map(self._heads.__getitem__, lengths))
        parts: list[Bytes] = [b""] * (3 * count)
        parts[0::3] = list(map(itemgetter(0), rows))
        parts[1::3] = datas
        parts[2::3] = list(map(self._pack_check, map(self.crc, datas, map(itemgetter(1), rows))))
        return b"".join(parts), list(accumulate(map(itemgetter(2), rows)))

    def _encode_run(self, datas: Sequence[Bytes], length: int) -> tuple[bytearray, range]:
        """Encode entries of equal length.

        The data are joined with a separator made of a zeroed checksum and the next length.
        """
        head, seed, _ = self._heads[length]
        placeholder = bytes(self.check_bytes)
        pieces = list(datas)
        pieces[0] = head + pieces[0]
        pieces[-1] = b"".join((pieces[-1], placeholder))
        buffer = bytearray(placeholder + head).join(pieces)
        return buffer, fill_checksums(self, buffer, datas, repeat(seed))

    # -- decoding --

    def decode_length(self, buffer: Bytes, position: int, stop: int) -> tuple[int, int] | None:
        """Decode the length at `position` as (length, width), or `None` if `stop` truncates it.

        The length is -1 if it is not a 64-bit integer.
        """
        if self.head_bytes:
            head_end = position + self.head_bytes
            return None if head_end > stop else (int.from_bytes(buffer[position:head_end], "little"), self.head_bytes)
        length = 0
        for width in range(min(_UVARINT_BYTES_MAX, stop - position)):
            byte = buffer[position + width]
            length |= (byte & 0x7F) << (7 * width)
            if byte < 0x80:
                return (length, width + 1) if length < 2**64 else (-1, width + 1)
        return None if stop - position < _UVARINT_BYTES_MAX else (-1, _UVARINT_BYTES_MAX)

    def scan(self, buffer: bytes, position: int, stop: int, ends: list[int], datas: list[bytes] | None = None) -> Scan:
        """Verify the frames in `buffer[position:stop]`, up to the first invalid one.

        Appends each valid frame's end offset to `ends`, and its data to `datas` if given.
        """
        check_bytes, limit = self.check_bytes, self.data_bytes_max
        # Batch sizes for the two strategies. Each grows while its strategy applies.
        run, mixed = RUN_FRAMES_MIN, _MIXED_FRAMES_MIN
        while position < stop:
            decoded = self.decode_length(buffer, position, stop)
            if decoded is None:
                return Scan(
                    Stop.SHORT, position, self.head_bytes + check_bytes if self.head_bytes else stop - position + 1
                )
            length, width = decoded
            if not 0 <= length <= limit:
                return Scan(Stop.LENGTH, position, 0)
            size = width + length + check_bytes
            if position + size > stop:
                return Scan(Stop.SHORT, position, size)
            count = _run_length(buffer, position, stop, size, width, run)
            good = self._scan_run(buffer, position, width, length, count, datas)
            ends.extend(range(position + size, position + good * size + 1, size))
            position += good * size
            if good < count:
                return Scan(Stop.CHECKSUM, position, 0)
            if count >= RUN_FRAMES_MIN:
                run, mixed = min(2 * run, _RUN_FRAMES_MAX), _MIXED_FRAMES_MIN
            else:
                run = RUN_FRAMES_MIN
                position = self._scan_mixed(buffer, position, stop, ends, datas, mixed)
                mixed = min(2 * mixed, _MIXED_FRAMES_MAX)
        return Scan(Stop.END, position, 0)

    def _scan_mixed(
        self, buffer: bytes, position: int, stop: int, ends: list[int], datas: list[bytes] | None, count: int
    ) -> int:
        """Verify up to `count` frames of any length, one by one.

        Returns the position after the valid ones. `scan` diagnoses what stopped it.
        """
        crc, residue, check_bytes, limit, unpack = (
            self.crc,
            self.residue,
            self.check_bytes,
            self.data_bytes_max,
            self._unpack_length,
        )
        head_bytes = self.head_bytes
        if stop - position < count * FRAME_OVERHEAD_BYTES_MAX:
            # Ensures that each frame's length fits, so the loop needs no bounds check.
            count = (stop - position) // FRAME_OVERHEAD_BYTES_MAX
        for _ in range(count):
            if unpack is not None:
                length: int = unpack(buffer, position)[0]
                data_start = position + head_bytes
            else:
                length, data_start = buffer[position], position + 1
                if length >= 0x80:
                    decoded = self.decode_length(buffer, position, stop)
                    if decoded is None or decoded[0] < 0:
                        return position
                    length, data_start = decoded[0], position + decoded[1]
            end = data_start + length + check_bytes
            if length > limit or end > stop - FRAME_OVERHEAD_BYTES_MAX or crc(buffer[position:end]) != residue:
                return position
            ends.append(end)
            if datas is not None:
                datas.append(buffer[data_start : end - check_bytes])
            position = end
        return position

    def _scan_run(
        self, buffer: bytes, position: int, width: int, length: int, count: int, datas: list[bytes] | None
    ) -> int:
        """Verify `count` frames of equal length; return how many precede the first invalid one.

        Their data are appended to `datas`.
        """
        size = width + length + self.check_bytes
        view, stop = memoryview(buffer), position + count * size
        if count < RUN_FRAMES_MIN or not is_intact_run(self, view[position:stop], size):
            crc, residue = self.crc, self.residue
            for start in range(position, stop, size):
                if crc(view[start : start + size]) != residue:
                    stop = start
                    break
        if datas is not None:
            datas += [buffer[start : start + length] for start in range(position + width, stop, size)]
        return (stop - position) // size

    def split(self, buffer: bytes, start: int, ends: Sequence[int]) -> list[bytes]:
        """The data of the verified frames that begin at `start` and end at `ends`."""
        if not ends:
            return []
        starts = [start, *ends[:-1]]
        check_bytes, head_bytes = self.check_bytes, self.head_bytes
        if head_bytes:
            return [buffer[first + head_bytes : end - check_bytes] for first, end in zip(starts, ends, strict=True)]
        datas = []
        for first, end in zip(starts, ends, strict=True):
            data_start = first + 1
            while buffer[data_start - 1] >= 0x80:
                data_start += 1
            datas.append(buffer[data_start : end - check_bytes])
        return datas

    def skip(self, buffer: bytes, position: int, wanted: int) -> tuple[int, int]:
        """Skip verified frames by their lengths, from entry `position` to entry `wanted`.

        Returns the entry number reached, which is lower if the buffer ends first, and its offset.
        """
        at, stop = 0, len(buffer)
        check_bytes, unpack, head_bytes = self.check_bytes, self._unpack_length, self.head_bytes
        while position < wanted:
            if unpack is not None:
                if at + head_bytes > stop:
                    break
                end = at + head_bytes + unpack(buffer, at)[0] + check_bytes
            else:
                decoded = self.decode_length(buffer, at, stop)
                if decoded is None or decoded[0] < 0:
                    break
                end = at + decoded[0] + decoded[1] + check_bytes
            if end > stop:
                break
            at = end
            position += 1
        return position, at


def fill_checksums(codec: Codec, run: bytearray, datas: Sequence[Bytes], seeds: Iterable[int]) -> range:
    """Complete frames of one size, and return their ends. A seed is the CRC before a frame's data.

    All checksums are packed in one call, and copied into place with strided assignments.
    """
    width, size = codec.check_bytes, len(run) // len(datas)
    checks = pack(f"<{len(datas)}{UNSIGNED[width]}", *map(codec.crc, datas, seeds))
    for column in range(width):
        run[size - width + column :: size] = checks[column::width]
    return range(size, len(run) + 1, size)


def frame_end(codec: Codec, buffer: Bytes, position: int = 0) -> int | None:
    """Where the frame at `position` ends according to its length; None if that is unreadable."""
    decoded = codec.decode_length(buffer, position, len(buffer))
    return position + sum(decoded) + codec.check_bytes if decoded is not None and decoded[0] >= 0 else None


def is_intact_run(codec: Codec, run: Bytes, size: int) -> bool:
    """Verify frames of `size` bytes each with a single CRC.

    A CRC is linear, and each valid frame ends in its own. So the CRC of a run of valid frames
    depends only on their sizes, and is that of as many zero-filled frames. Corruption of one
    frame is detected exactly when its own CRC would detect it.
    """
    count = len(run) // size
    return codec.crc(run) == _checksums_of_runs(codec, size, 1 << (count - 1).bit_length())[count]


@lru_cache(maxsize=256)
def _checksums_of_runs(codec: Codec, size: int, count_max: int) -> Sequence[int]:
    """The CRC of n valid frames of `size` bytes, indexed by n."""
    zeros = bytes(size - codec.check_bytes)
    frame = zeros + codec.crc(zeros).to_bytes(codec.check_bytes, "little")
    checksums = array("Q", [0])
    for _ in range(count_max):
        checksums.append(codec.crc(frame, checksums[-1]))
    return checksums


def _run_length(buffer: bytes, position: int, stop: int, size: int, head_bytes: int, count_max: int) -> int:
    """How many frames from `position` on have the same encoded length, at most `count_max`."""
    count = min((stop - position) // size, count_max)
    if count == 1:  # as in every read of a single entry
        return 1
    end = position + count * size
    for offset in range(head_bytes):
        column = buffer[position + offset : end : size]
        if column != column[:1] * count:  # comparing is much faster than stripping
            count -= len(column.lstrip(column[:1]))
            end = position + count * size
    return count


@lru_cache(maxsize=64)
def codec_of(length_encoding: LengthEncoding, checksum_type: ChecksumType, entry_bytes_max: int) -> Codec:
    """The shared `Codec` for these settings."""
    return Codec(length_encoding, checksum_type, entry_bytes_max)
