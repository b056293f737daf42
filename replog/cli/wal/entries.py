"""Batched iteration over a log in bounded memory, for `dump` and `rewrite`.

Corruption raises no error: the walk stops at the last readable entry and reports whether it reached
the end. `replog.wal.recovery.inspect` diagnoses the cause.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator, Sequence
from contextlib import closing
from typing import Final, NamedTuple

from replog.filesystem import File, FileSystem, join
from replog.wal.format import Codec, Stop, codec_of
from replog.wal.format.header import HEADER_BYTES, Header, decode_header
from replog.wal.segment import BLOCK_BYTES, is_zero, segment_firsts, segment_name

_DUMP_BATCH_ENTRIES_MAX: Final = 4096


class Batch(NamedTuple):
    """Entries that follow each other in one segment."""

    segment: str
    """The file's name."""
    first_sequence: int
    offsets: Sequence[int]
    """Where each frame begins in the file."""
    datas: Sequence[bytes]


class Walk:
    """One pass over a log.

    After the iteration, `is_whole` says whether every byte of the log was part of an entry.
    """

    def __init__(self, fs: FileSystem, directory: str, entry_bytes_max: int) -> None:
        self._fs = fs
        self._directory = directory
        self._entry_bytes_max = entry_bytes_max
        self.firsts = segment_firsts(fs, directory)
        self.is_whole = False
        self.next_sequence = self.firsts[0]
        """The sequence number after the last yielded entry."""

    def batches(self, first: int = 0, last: int | None = None) -> Iterator[Batch]:
        """The entries `first` to `last` (included; None: all), in order."""
        start = max(0, next((at for at, value in enumerate(self.firsts) if value > first), len(self.firsts)) - 1)
        self.next_sequence = self.firsts[start]
        for at in range(start, len(self.firsts)):
            if last is not None and self.next_sequence > last:
                break
            if self.firsts[at] != self.next_sequence:
                return
            name = segment_name(self.firsts[at])
            with closing(self._fs.open(join(self._directory, name))) as file:
                is_last = at == len(self.firsts) - 1
                is_clean = yield from self._segment(
                    file, name, self.firsts[at], is_last=is_last, first=first, last=last
                )
            if not is_clean:
                return
        self.is_whole = True

    def _segment(
        self, file: File, name: str, sequence: int, *, is_last: bool, first: int, last: int | None
    ) -> Generator[Batch, None, bool]:
        """The entries of one segment. Returns whether it reached `last` or a clean end."""
        header = decode_header(file.pread(HEADER_BYTES, 0))
        if not isinstance(header, Header) or header.first_sequence != sequence:
            return False
        codec = codec_of(header.length_encoding, header.checksum_type, self._entry_bytes_max)
        offset, size, want = HEADER_BYTES, file.size(), BLOCK_BYTES
        while offset < size:
            buffer = file.pread(min(want, size - offset), offset)
            ends: list[int] = []
            scan = codec.scan(buffer, 0, len(buffer), ends)
            yield from _cut(codec, buffer, ends, offset, name, sequence, first, last)
            sequence += len(ends)
            offset += scan.position
            self.next_sequence = sequence
            if last is not None and sequence > last:
                return True
            if scan.stop is Stop.SHORT and offset + scan.needed <= size:
                want = max(BLOCK_BYTES, scan.needed)
            elif scan.stop is not Stop.END or not buffer:
                return is_last and is_zero(file, offset, size)
        return True


def _cut(
    codec: Codec, buffer: bytes, ends: list[int], base: int, name: str, sequence: int, first: int, last: int | None
) -> Iterator[Batch]:
    """The scanned entries from `first` to `last` in batches of bounded length."""
    low = max(0, first - sequence)
    high = len(ends) if last is None else min(len(ends), last + 1 - sequence)
    for at in range(low, high, _DUMP_BATCH_ENTRIES_MAX):
        part = ends[at : min(high, at + _DUMP_BATCH_ENTRIES_MAX)]
        start = ends[at - 1] if at else 0
        offsets = [base + start, *(base + end for end in part[:-1])]
        yield Batch(name, sequence + at, offsets, codec.split(buffer, start, part))
