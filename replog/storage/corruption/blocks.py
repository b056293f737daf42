"""Finds the intact entries in a segment that is corrupt.

The log's own scan stops at the first bad frame. A Raft entry also records its index, so this scan
can resume after one: by the bad frame's length if that leads to a later entry, and otherwise by
searching for the next frame that verifies.
"""

from __future__ import annotations

from contextlib import closing
from typing import Final, NamedTuple

from replog.errors import MalformedMessage
from replog.filesystem import File, FileSystem
from replog.storage.codec import ENTRY_HEAD_BYTES
from replog.storage.corruption.lineage import ends_of
from replog.storage.entry_frames import DATA_BYTES_MAX, EntryFrameCodec, entry_end, find_entry, memberships_in
from replog.storage.files import IgnoreMediumErrors, is_medium_error
from replog.types import EntryFrames, EntryId, Index, Membership
from replog.wal.format import Codec, Stop, codec_of
from replog.wal.format.header import HEADER_BYTES, MAGIC, VERSION, Header, decode_header
from replog.wal.segment import BLOCK_BYTES, last_nonzero_end
from replog.wal.segment_set import Frames

FRAME_BYTES_MIN: Final = 1 + ENTRY_HEAD_BYTES + 4
_BLOCK_BYTES: Final = 256 * 1024
_PAGE_BYTES: Final = 4096
_PLAUSIBLE_VERSION_MAX: Final = 127


class Block(NamedTuple):
    """Consecutive intact entries, and the file offsets between which they lie."""

    first: Index
    last: Index
    start: int
    stop: int
    ends: list[EntryId]
    """The last entry of each term."""
    memberships: list[tuple[Index, Membership]]


class SegmentContents(NamedTuple):
    """What is left of one segment file."""

    path: str
    first: Index
    """According to the file's name."""
    codec: Codec
    has_header: bool
    is_newer: bool
    blocks: list[Block]
    written_bytes: int
    """The offset after the last byte that is not zero."""
    size_bytes: int


def read_around_errors(file: File, start: int, stop: int) -> bytes:
    """The bytes from `start` to `stop`. Pages that the disk cannot read are filled with 0xFF."""
    pieces = []
    for low in range(start, stop, BLOCK_BYTES):
        high = min(stop, low + BLOCK_BYTES)
        try:
            pieces.append(file.pread(high - low, low))
        except OSError as error:
            if not is_medium_error(error):
                raise
            middle = (low + high) // 2 // _PAGE_BYTES * _PAGE_BYTES
            if middle <= low:
                middle = (low // _PAGE_BYTES + 1) * _PAGE_BYTES
            if middle >= high:
                pieces.append(b"\xff" * (high - low))
            else:
                pieces += (read_around_errors(file, low, middle), read_around_errors(file, middle, high))
    return b"".join(pieces)


def read_range(fs: FileSystem, path: str, start: int, stop: int) -> bytes:
    """As `read_around_errors`, up to the end of the file. Raises `OSError`."""
    with closing(fs.open(path)) as file:
        return read_around_errors(file, start, min(stop, file.size()))


def read_written(fs: FileSystem, path: str) -> bytes:
    """A segment without its preallocated zeros. Raises `OSError`."""
    with closing(fs.open(path)) as file:
        stop = file.size()
        with IgnoreMediumErrors():
            stop = min(stop, last_nonzero_end(file, 0, stop) + HEADER_BYTES)  # a checksum may end in zeros
        return read_around_errors(file, 0, stop)


def scan_file(fs: FileSystem, path: str, first: Index, entries: EntryFrameCodec) -> SegmentContents:
    """Scan the segment at `path`, which should begin with the entry `first`. Raises `OSError`."""
    data, size_bytes = read_written(fs, path), fs.size(path)
    written_bytes = len(data.rstrip(b"\0"))
    header = decode_header(data)
    has_header = isinstance(header, Header) and header.first_sequence == first
    codec = entries.codec
    if isinstance(header, Header):
        codec = codec_of(header.length_encoding, header.checksum_type, DATA_BYTES_MAX)
    blocks = find_blocks(data, HEADER_BYTES, first, codec, entries)
    if not blocks and codec is not entries.codec and written_bytes > HEADER_BYTES:
        # The header has no checksum, and one flipped bit can name another valid encoding.
        codec, has_header = entries.codec, False
        blocks = find_blocks(data, HEADER_BYTES, first, codec, entries)
    return SegmentContents(path, first, codec, has_header, looks_newer(data), blocks, written_bytes, size_bytes)


def looks_newer(data: bytes) -> bool:
    """Whether a segment's version is more likely that of a newer release than a corrupt one."""
    version = int.from_bytes(data[len(MAGIC) : len(MAGIC) + 2], "little")
    is_one_flip = (version ^ VERSION).bit_count() == 1
    return data.startswith(MAGIC) and VERSION < version <= _PLAUSIBLE_VERSION_MAX and not is_one_flip


def find_blocks(data: bytes, position: int, first: Index, codec: Codec, entries: EntryFrameCodec) -> list[Block]:
    """The intact entries in `data`. The entry `first` should begin at `position`."""
    written = len(data.rstrip(b"\0"))
    blocks: list[Block] = []
    certain = 0
    """The number of blocks that were reached without a search."""
    is_searched = False
    expected = first
    while position < written:
        block = _block_at(data, position, expected, codec, entries)
        if block is None:
            floor = blocks[certain - 1].last + 1 if certain else first
            following = entry_end(data, position, codec)
            if following is not None and _index_at(data, following, codec) == expected + 1:
                position, expected = following, expected + 1
                continue
            indexes = range(floor, expected + 1 + (written - position) // FRAME_BYTES_MIN + 1)
            found = find_entry(data, position + 1, written, indexes, codec)
            if found is None:
                break
            position, _, expected = found
            is_searched = True
            # A command may contain log frames. Those that a later entry contradicts were such.
            while len(blocks) > certain and blocks[-1].last >= expected:
                blocks.pop()
            continue
        blocks.append(block)
        certain += not is_searched
        position, expected = block.stop, block.last + 1
    return blocks


def read_block(fs: FileSystem, file: SegmentContents, block: Block, entries: EntryFrameCodec) -> EntryFrames:
    """The entries that still verify at the start of `block`. Raises `MalformedMessage`, OSError."""
    data = read_range(fs, file.path, block.start, block.stop)
    ends: list[int] = []
    stop = file.codec.scan(data, 0, len(data), ends).position
    return entries.from_wal(Frames(block.first, data[:stop], ends, file.codec))


def frames_upto_end(data: bytes, codec: Codec) -> int | None:
    """The number of frames in `data` if their lengths lead to its last nonzero byte; else None."""
    position, count, written = 0, 0, len(data.rstrip(b"\0"))
    while position < written:
        following = entry_end(data, position, codec)
        if following is None:
            return None
        position, count = following, count + 1
    return count if position < written + codec.check_bytes else None


def _block_at(data: bytes, position: int, first: Index, codec: Codec, entries: EntryFrameCodec) -> Block | None:
    ends: list[int] = []
    scan = codec.scan(data, position, min(len(data), position + _BLOCK_BYTES), ends)
    if not ends and scan.stop is Stop.SHORT:
        codec.scan(data, position, min(len(data), position + scan.needed), ends)
    while ends:
        found = Frames(first, data[position : ends[-1]], [end - position for end in ends], codec)
        try:
            frames = entries.from_wal(found)
            return Block(first, frames.last_index, position, ends[-1], ends_of(frames), memberships_in(frames))
        except MalformedMessage:  # valid frames that do not belong here: a misdirected write
            del ends[len(ends) // 2 :]
    return None


def _index_at(data: bytes, position: int, codec: Codec) -> Index | None:
    """The index that the frame at `position` claims."""
    decoded = codec.decode_length(data, position, len(data)) if position < len(data) else None
    if decoded is None:
        return None
    head = position + decoded[1]
    return int.from_bytes(data[head + 8 : head + 16], "little")
