"""Segment files: naming, creation, the sparse index, and sequential scanning.

A segment is created under a temporary name, preallocated, given its header, synced and renamed, and
then the directory is synced. So a file with a segment's name always has a header, and a crash
leaves at most a temporary file::

    00000000000000000042.wal      a segment
    new-00000000000000000042.tmp  a segment being created; `open` removes it
    prepared.tmp                  the next segment, without a header; `open` removes it
    reset-00000000000000000099    an empty segment that replaces all others; `open` completes that
    broken-00000000000000000042   bytes that a repair or recovery removed from the log
    00000000000000000042.wal.new  the Go library's temporary file; `open` removes it

The Go library treats any name that contains 20 digits and `.wal` as a segment, and then fails to
open the directory. So no other name here contains both, and its own temporary file, which holds no
entries, is removed.
"""

from __future__ import annotations

import re
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from typing import Final

from replog.errors import WalMissing
from replog.filesystem import File, FileSystem, join, remove_if_present, write_all
from replog.wal.format import Codec, Scan, Stop, codec_of
from replog.wal.format.header import HEADER_BYTES, Header, HeaderFault, decode_header, encode_header

INDEX_STRIDE_BYTES: Final = 16384
BLOCK_BYTES: Final = 1 << 20
"""The read size: large enough to need few calls, small enough for the CPU cache."""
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


def firsts_among(names: Iterable[str]) -> list[int]:
    """The first sequence numbers of the segments among these file names, ascending."""
    return sorted(first for name in names if (first := parse_segment_name(name)) is not None)


def segment_firsts(fs: FileSystem, directory: str) -> list[int]:
    """Those of the segments in `directory`. Raises `WalMissing` if there is none."""
    with suppress(FileNotFoundError):
        if firsts := firsts_among(fs.list(directory)):
            return firsts
    raise WalMissing(directory)


def reset_name(first_sequence: int) -> str:
    """The file name of a pending reset to `first_sequence`."""
    return f"reset-{first_sequence:020d}"


def free_broken_name(fs: FileSystem, directory: str, sequence: int) -> str:
    """An unused file name for bytes removed from the log at `sequence`."""
    name, number = f"broken-{sequence:020d}", 1
    candidate = name
    while fs.exists(join(directory, candidate)):
        number += 1
        candidate = f"{name}-{number}"
    return candidate


def parse_reset_name(name: str) -> int | None:
    """The first sequence number in the name of a reset file, or None for other names."""
    match = _RESET.fullmatch(name)
    return first if match and (first := int(match[1] or match[2])) < 2**64 else None


def is_temporary_name(name: str) -> bool:
    """Whether this is a temporary file that can be deleted."""
    return _TEMPORARY.fullmatch(name) is not None


class SparseIndex:
    """Maps entry positions to file offsets, with one point per `INDEX_STRIDE_BYTES`.

    Readers may run concurrently with one writer, because an offset is appended before its position.
    """

    __slots__ = ("_offsets", "_positions", "next_point")

    def __init__(self) -> None:
        self._positions = array("Q")
        self._offsets = array("Q")
        self.next_point = HEADER_BYTES
        """The next point is the first entry that starts at or after this offset."""

    def note(self, position: int, offset: int) -> None:
        """Add a point: an entry's position in the segment, and its frame's offset."""
        self._offsets.append(offset)
        self._positions.append(position)
        self.next_point = offset + INDEX_STRIDE_BYTES

    def add(self, position: int, base: int, ends: Sequence[int]) -> None:
        """Add the points that are due among the entries from `position` on.

        Their frames start at offset `base`, and end at `base + end`.
        """
        if not ends:
            return
        if isinstance(ends, range):  # equal-sized frames: offsets can be computed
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
        """The last point at or before `position`, as (position, offset)."""
        at = bisect_right(self._positions, position) - 1
        return (self._positions[at], self._offsets[at]) if at >= 0 else (0, HEADER_BYTES)

    def bound(self, position: int, end_offset: int) -> int:
        """An upper bound on the end of the entry at `position`: the next point, or `end_offset`."""
        at = bisect_right(self._positions, position)
        return self._offsets[at] if at < len(self._positions) else end_offset

    def at_or_after(self, offset: int) -> tuple[int, int] | None:
        """The first point at or after a file offset, as (position, offset)."""
        at = bisect_left(self._offsets, offset)
        return (self._positions[at], self._offsets[at]) if at < len(self._positions) else None

    def cut(self, position: int) -> None:
        """Forget the entries from `position` on."""
        keep = bisect_left(self._positions, position)
        del self._positions[keep:]
        del self._offsets[keep:]
        self.next_point = self._offsets[-1] + INDEX_STRIDE_BYTES if keep else HEADER_BYTES


class Segment:
    """In-memory metadata of a segment.

    For the active segment, `next_sequence` and `end_offset` are stale; the append position tracks
    them.
    """

    __slots__ = ("codec", "end_offset", "first_sequence", "index", "next_sequence", "path")

    def __init__(self, path: str, first_sequence: int, codec: Codec) -> None:
        self.path = path
        self.first_sequence = first_sequence
        self.codec = codec
        self.next_sequence = first_sequence
        self.end_offset = HEADER_BYTES
        """The offset after the last entry, which is the file size once the segment is sealed."""
        self.index = SparseIndex()


def make_segment(
    fs: FileSystem, directory: str, header: Header, preallocate_bytes: int, *, name: str | None = None
) -> File:
    """Durably create the segment for `header`, and return it open for writing.

    `name` overrides the file name.
    """
    file = make_blank(fs, join(directory, f"new-{header.first_sequence:020d}.tmp"), preallocate_bytes)
    return publish(fs, directory, file, header, name or segment_name(header.first_sequence))


def copy_aside(
    fs: FileSystem, directory: str, source: str, target: str, start: int = 0, stop: int | None = None
) -> None:
    """Durably and atomically copy the bytes `start` to `stop` of `source` to the file `target`."""
    temporary = join(directory, target + ".tmp")
    remove_if_present(fs, temporary)
    with closing(fs.open(join(directory, source))) as origin, closing(fs.create(temporary)) as copy:
        offset = start
        while block := origin.pread(BLOCK_BYTES if stop is None else min(BLOCK_BYTES, stop - offset), offset):
            write_all(copy, block, offset - start)
            offset += len(block)
        copy.sync()
    fs.rename(temporary, join(directory, target))
    fs.sync_dir(directory)


def make_blank(fs: FileSystem, path: str, preallocate_bytes: int) -> File:
    """Create a preallocated temporary file without a header."""
    remove_if_present(fs, path)
    file = fs.create(path)
    try:
        if preallocate_bytes:
            file.allocate(preallocate_bytes)
        file.sync()
    except OSError:
        discard_blank(fs, file, path)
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
        discard_blank(fs, file, path)
        raise
    return file


def discard_blank(fs: FileSystem, file: File, path: str) -> None:
    file.close()
    with suppress(OSError):  # the next open removes it
        fs.remove(path)


class SegmentScan:
    """The result of scanning a segment: its valid entries, and why the scan stopped."""

    __slots__ = ("fault", "fault_text", "header", "scan", "segment", "size_bytes")

    def __init__(self, size_bytes: int) -> None:
        self.header: Header | None = None
        self.fault: HeaderFault | None = None
        self.fault_text = ""
        self.segment: Segment | None = None
        """Covers the valid entries. None if the header is invalid."""
        self.scan = Scan(Stop.END, HEADER_BYTES, 0)
        """`position` is an offset in the file."""
        self.size_bytes = size_bytes


def scan_segment(
    file: File, path: str, first_sequence: int, entry_bytes_max: int, on_bytes: Callable[[int], None] | None = None
) -> SegmentScan:
    """Verify a whole segment block by block, in bounded memory.

    `on_bytes` is called with the size of each block. Corruption is reported in the result, and no
    buffer is allocated for a length that exceeds the file. Raises `OSError`.
    """
    size = file.size()
    result = SegmentScan(size)
    head = file.pread(HEADER_BYTES, 0)
    decoded = decode_header(head)
    if not isinstance(decoded, Header):
        result.fault, result.fault_text = decoded
        if result.fault is HeaderFault.MISSING and size > HEADER_BYTES and not is_zero(file, 0, size):
            result.fault, result.fault_text = HeaderFault.MAGIC, "header is all zeros, but data follows it"
        return result
    result.header = decoded
    codec = codec_of(decoded.length_encoding, decoded.checksum_type, entry_bytes_max)
    result.segment = Segment(path, first_sequence, codec)
    continue_scan(file, result, size, on_bytes)
    return result


def continue_scan(file: File, result: SegmentScan, size: int, on_bytes: Callable[[int], None] | None = None) -> None:
    """Add the valid entries after the last one of `result`, in a file that now has `size` bytes."""
    segment, result.size_bytes = result.segment, size
    assert segment is not None
    for offset, buffer, ends, scan in scan_blocks(file, segment.codec, size, segment.end_offset):
        if not buffer:
            result.size_bytes = offset  # truncated concurrently
            break
        segment.index.add(segment.next_sequence - segment.first_sequence, offset, ends)
        segment.next_sequence += len(ends)
        segment.end_offset = offset + scan.position
        result.scan = scan._replace(position=segment.end_offset)
        if on_bytes is not None:
            on_bytes(scan.position)


def scan_blocks(
    file: File, codec: Codec, size: int, start: int = HEADER_BYTES
) -> Iterator[tuple[int, bytes, list[int], Scan]]:
    """Each block of a segment up to its first invalid frame: offset, bytes, frame ends and scan."""
    offset, needed = start, 0
    while offset < size:
        buffer = file.pread(min(max(BLOCK_BYTES, needed), size - offset), offset)
        ends: list[int] = []
        scan = codec.scan(buffer, 0, len(buffer), ends)
        yield offset, buffer, ends, scan
        offset, needed = offset + scan.position, scan.needed or needed
        if not buffer or scan.stop not in (Stop.END, Stop.SHORT) or offset + scan.needed > size:
            return


def is_zero(file: File, start: int, stop: int) -> bool:
    """Whether every byte of ``start`` to ``stop`` is zero."""
    while start < stop and (block := file.pread(min(BLOCK_BYTES, stop - start), start)):
        if block != ZEROS[: len(block)]:
            return False
        start += len(block)
    return True


def last_nonzero_end(file: File, start: int, stop: int) -> int:
    """The offset after the last nonzero byte, or `start` if there is none."""
    while stop > start:
        low = max(start, stop - BLOCK_BYTES)
        block = file.pread(stop - low, low)
        kept = 0 if block == ZEROS[: len(block)] else len(block.rstrip(b"\0"))  # comparing is much faster
        if kept:
            return low + kept
        stop = low
    return start
