"""One segment: its name, its sparse index, how it is made, and how it is read from end to end.

A segment becomes visible only when it is whole. It is written under a temporary name, given its
blocks and its header, synced, renamed, and the directory is synced. So a file with a segment's name
has a header, and a crash leaves at worst a temporary file.

::

    00000000000000000042.wal      a segment; nothing else is one
    new-00000000000000000042.tmp  one that was being made; `open` removes it
    prepared.tmp                  the next one, without its header; `open` removes it
    reset-00000000000000000099    an empty log that replaces everything here; `open` finishes that
    broken-00000000000000000042   what a repair or a recovery took out of the log
    00000000000000000042.wal.new  one that the Go library was making; `open` removes it

The Go library takes every name with 20 digits and ``.wal`` for a segment, and then cannot open the
directory. So no other name of ours contains both. Its own temporary file has such a name, and holds
no entry yet. It is removed for it.
"""

from __future__ import annotations

import re
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Sequence
from typing import Final

from replog.filesystem import File, FileSystem, join, write_all
from replog.wal.format import Codec, Scan, Stop, codec_of
from replog.wal.format.header import HEADER_BYTES, Header, HeaderFault, decode_header, encode_header

INDEX_STRIDE_BYTES: Final = 16384
BLOCK_BYTES: Final = 1 << 20
"""How much is read at once: few calls, and it fits into the processor's cache."""
PREPARED_NAME: Final = "prepared.tmp"
ZEROS: Final = bytes(BLOCK_BYTES)

_SEGMENT: Final = re.compile(r"([0-9]{20})\.wal")
# The last alternative of each is the name in data format 1, which a crash may have left.
_RESET: Final = re.compile(r"reset-([0-9]{20})|([0-9]{20})\.wal\.reset")
_TEMPORARY: Final = re.compile(
    r"new-[0-9]{20}\.tmp|prepared\.tmp|broken-[0-9]{20}(?:-[0-9]+)?\.tmp|[0-9]{20}\.wal\.new"
    r"|(?:[0-9]{20}|prepared)\.wal(?:\.reset)?\.tmp"
)


def segment_name(first_sequence: int) -> str:
    """The file name of the segment that begins with this sequence number."""
    return f"{first_sequence:020d}.wal"


def parse_segment_name(name: str) -> int | None:
    """The first sequence number of the segment with this name; None if it is no segment's."""
    match = _SEGMENT.fullmatch(name)
    return int(match[1]) if match and int(match[1]) < 2**64 else None


def reset_name(first_sequence: int) -> str:
    """The name of an empty log that replaces everything, and begins with this sequence number."""
    return f"reset-{first_sequence:020d}"


def free_broken_name(fs: FileSystem, directory: str, sequence: int) -> str:
    """A free name for what is taken out of the log at this sequence number."""
    name, number = f"broken-{sequence:020d}", 1
    candidate = name
    while fs.exists(join(directory, candidate)):
        number += 1
        candidate = f"{name}-{number}"
    return candidate


def parse_reset_name(name: str) -> int | None:
    """The sequence number at which the log was to begin anew; None for any other name."""
    match = _RESET.fullmatch(name)
    return first if match and (first := int(match[1] or match[2])) < 2**64 else None


def is_temporary_name(name: str) -> bool:
    """Whether this is a file that was being made, and holds nothing that is needed."""
    return _TEMPORARY.fullmatch(name) is not None


class SparseIndex:
    """The offset of one entry in every `INDEX_STRIDE_BYTES`, so that no read begins at the start.

    Others may read it while one thread adds to it: an offset is there before its position.
    """

    __slots__ = ("_offsets", "_positions", "next_point")

    def __init__(self) -> None:
        self._positions = array("Q")
        self._offsets = array("Q")
        self.next_point = HEADER_BYTES
        """The first entry that begins at or behind this offset is the next one to be noted."""

    def note(self, position: int, offset: int) -> None:
        """Note one entry: its position in the segment, and where its frame begins."""
        self._offsets.append(offset)
        self._positions.append(position)
        self.next_point = offset + INDEX_STRIDE_BYTES

    def add(self, position: int, base: int, ends: Sequence[int]) -> None:
        """Note what is due of the entries from `position` on.

        Their frames stand at the offset `base`, and end at ``base + end``.
        """
        if not ends:
            return
        if isinstance(ends, range):  # frames of one size: it is known where they begin
            size = ends.step
            skipped = max(0, -(-(self.next_point - base) // size))
            step = -(-INDEX_STRIDE_BYTES // size)
            if skipped < len(ends):
                self._offsets.extend(range(base + skipped * size, base + ends[-1], step * size))
                self._positions.extend(range(position + skipped, position + len(ends), step))
                self.next_point = self._offsets[-1] + INDEX_STRIDE_BYTES
            return
        if base >= self.next_point:
            self.note(position, base)
        while base + ends[-1] > self.next_point:
            before = bisect_left(ends, self.next_point - base)
            if before + 1 >= len(ends):
                return
            self.note(position + before + 1, base + ends[before])

    def find(self, position: int) -> tuple[int, int]:
        """(position, offset) of the last entry noted at or before `position`."""
        at = bisect_right(self._positions, position) - 1
        return (self._positions[at], self._offsets[at]) if at >= 0 else (0, HEADER_BYTES)

    def bound(self, position: int, end_offset: int) -> int:
        """An offset at or behind the end of the entry at `position`.

        It is where the next noted entry begins, or `end_offset` if there is none.
        """
        at = bisect_right(self._positions, position)
        return self._offsets[at] if at < len(self._positions) else end_offset

    def cut(self, position: int) -> None:
        """Forget the entries from `position` on."""
        keep = bisect_left(self._positions, position)
        del self._positions[keep:]
        del self._offsets[keep:]
        self.next_point = self._offsets[-1] + INDEX_STRIDE_BYTES if keep else HEADER_BYTES


class Segment:
    """What is known of a segment.

    While it is written, `next_sequence` and `end_offset` are old: the append position has them.
    """

    __slots__ = ("codec", "end_offset", "first_sequence", "index", "next_sequence", "path")

    def __init__(self, path: str, first_sequence: int, codec: Codec) -> None:
        self.path = path
        self.first_sequence = first_sequence
        self.codec = codec
        self.next_sequence = first_sequence
        self.end_offset = HEADER_BYTES
        """Behind the last entry. Once the segment is sealed, the size of the file."""
        self.index = SparseIndex()


def make_segment(
    fs: FileSystem, directory: str, header: Header, preallocate_bytes: int, *, name: str | None = None
) -> File:
    """Create the segment that `header` describes, durable with its name; returns it open to write.

    `name`: a file name instead of the segment's own.
    """
    file = make_blank(fs, join(directory, f"new-{header.first_sequence:020d}.tmp"), preallocate_bytes)
    return publish(fs, directory, file, header, name or segment_name(header.first_sequence))


def copy_aside(
    fs: FileSystem, directory: str, source: str, target: str, start: int = 0, stop: int | None = None
) -> None:
    """Copy the bytes ``start`` to ``stop`` of the file `source` to `target`, durably.

    The name `target` appears only when the copy is whole.
    """
    temporary = join(directory, target + ".tmp")
    if fs.exists(temporary):
        fs.remove(temporary)
    origin = fs.open(join(directory, source))
    try:
        copy = fs.create(temporary)
        try:
            offset = start
            while block := origin.pread(BLOCK_BYTES if stop is None else min(BLOCK_BYTES, stop - offset), offset):
                write_all(copy, block, offset - start)
                offset += len(block)
            copy.sync()
        finally:
            copy.close()
    finally:
        origin.close()
    fs.rename(temporary, join(directory, target))
    fs.sync_dir(directory)


def make_blank(fs: FileSystem, path: str, preallocate_bytes: int) -> File:
    """A temporary file with real blocks and no header."""
    if fs.exists(path):
        fs.remove(path)
    file = fs.create(path)
    try:
        if preallocate_bytes:
            file.allocate(preallocate_bytes)
        file.sync()
    except OSError:
        file.close()
        _remove_quietly(fs, path)
        raise
    return file


def publish(fs: FileSystem, directory: str, file: File, header: Header, name: str) -> File:
    """Make a blank file the segment `name`: header, sync, rename, directory sync, in this order."""
    path = file.path
    try:
        write_all(file, encode_header(header), 0)
        file.sync()
        fs.rename(path, join(directory, name))
        fs.sync_dir(directory)
    except OSError:
        file.close()
        _remove_quietly(fs, path)
        raise
    return file


def _remove_quietly(fs: FileSystem, path: str) -> None:
    try:
        fs.remove(path)
    except OSError:
        return  # it is a temporary file, and removed at the next open


class SegmentScan:
    """A segment read from end to end: its good entries, and what stands behind them."""

    __slots__ = ("fault", "fault_text", "header", "scan", "segment", "size_bytes")

    def __init__(self, size_bytes: int) -> None:
        self.header: Header | None = None
        self.fault: HeaderFault | None = None
        self.fault_text = ""
        self.segment: Segment | None = None
        """Ends behind the last good entry. None when the header is unusable."""
        self.scan = Scan(Stop.END, HEADER_BYTES, 0)
        """`position` is an offset in the file."""
        self.size_bytes = size_bytes


def scan_segment(
    file: File, path: str, first_sequence: int, entry_bytes_max: int, on_bytes: Callable[[int], None] | None = None
) -> SegmentScan:
    """Read and verify a whole segment, a block at a time; memory does not grow with it.

    `on_bytes` is called with the number of bytes of each block. Damage is in the result. Nothing is
    allocated for a length that the file cannot hold. Raises OSError.
    """
    size = file.size()
    result = SegmentScan(size)
    head = file.pread(HEADER_BYTES, 0)
    decoded = decode_header(head)
    if not isinstance(decoded, Header):
        result.fault, result.fault_text = decoded
        if result.fault is HeaderFault.MISSING and size > HEADER_BYTES and not is_zero(file, 0, size):
            result.fault, result.fault_text = (
                HeaderFault.MAGIC,
                "header is all zeros, but data follows it",
            )
        return result
    result.header = decoded
    codec = codec_of(decoded.length_encoding, decoded.checksum_type, entry_bytes_max)
    segment = result.segment = Segment(path, first_sequence, codec)
    offset, count, want = HEADER_BYTES, 0, BLOCK_BYTES
    while offset < size:
        buffer = file.pread(min(want, size - offset), offset)
        if not buffer:
            size = result.size_bytes = offset  # it was cut beside us
            break
        ends: list[int] = []
        scan = codec.scan(buffer, 0, len(buffer), ends)
        segment.index.add(count, offset, ends)
        count += len(ends)
        offset += scan.position
        result.scan = Scan(scan.stop, offset, scan.needed)
        if on_bytes is not None:
            on_bytes(scan.position)
        if scan.stop is Stop.SHORT:
            if offset + scan.needed > size:
                break
            want = max(BLOCK_BYTES, scan.needed)
        elif scan.stop is not Stop.END:
            break
    segment.next_sequence = first_sequence + count
    segment.end_offset = offset
    return result


def is_zero(file: File, start: int, stop: int) -> bool:
    """Whether every byte of ``start`` to ``stop`` is zero."""
    return first_nonzero(file, start, stop) < 0


def first_nonzero(file: File, start: int, stop: int) -> int:
    """Offset of the first byte that is not zero; -1 if there is none."""
    while start < stop:
        block = file.pread(min(BLOCK_BYTES, stop - start), start)
        if not block:
            return -1
        if block != ZEROS[: len(block)]:
            return start + len(block) - len(block.lstrip(b"\0"))
        start += len(block)
    return -1


def last_nonzero_end(file: File, start: int, stop: int) -> int:
    """Offset behind the last byte that is not zero; `start` if there is none."""
    while stop > start:
        low = max(start, stop - BLOCK_BYTES)
        block = file.pread(stop - low, low)
        kept = len(block.rstrip(b"\0"))
        if kept:
            return low + kept
        stop = low
    return start
