"""Batched iteration over a log in bounded memory, for `dump` and `rewrite`.

Corruption raises no error: the walk stops at the last readable entry and reports whether it reached
the end. `replog.wal.recovery.inspect` diagnoses the cause.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Generator, Iterator
from contextlib import closing
from itertools import count
from typing import Final

from replog.filesystem import File, FileSystem, join
from replog.wal.format import codec_of
from replog.wal.format.header import HEADER_BYTES, Header, decode_header
from replog.wal.segment import is_zero, scan_blocks, segment_firsts, segment_name

_BATCH_ENTRIES_MAX: Final = 4096

Batch = list[tuple[int, str, int, bytes]]
"""For each entry: its sequence number, its segment's name, its frame's offset, and its data."""


class Walk:
    """One pass over a log.

    After the iteration, `is_whole` says whether every byte of the log was part of an entry.
    """

    def __init__(self, fs: FileSystem, directory: str, entry_bytes_max: int) -> None:
        self._fs = fs
        self.directory = directory
        self._entry_bytes_max = entry_bytes_max
        self.firsts = segment_firsts(fs, directory)
        self.is_whole = False
        self.next_sequence = self.firsts[0]
        """The sequence number after the last yielded entry."""

    def batches(self, first: int = 0, last: int | None = None) -> Iterator[Batch]:
        """The entries `first` to `last` (included; None: all), in order."""
        firsts = self.firsts[max(0, bisect_right(self.firsts, first) - 1) :]
        stop = math.inf if last is None else last + 1
        self.next_sequence = firsts[0]
        for sequence in firsts:
            if self.next_sequence >= stop:
                break
            if sequence != self.next_sequence:
                return
            name = segment_name(sequence)
            with closing(self._fs.open(join(self.directory, name))) as file:
                if not (yield from self._segment(file, name, first, stop)):
                    return
        self.is_whole = True

    def _segment(self, file: File, name: str, first: int, stop: float) -> Generator[Batch, None, bool]:
        """The entries of one segment. Returns whether it reached `stop` or a clean end."""
        header = decode_header(file.pread(HEADER_BYTES, 0))
        if not isinstance(header, Header) or header.first_sequence != self.next_sequence:
            return False
        codec = codec_of(header.length_encoding, header.checksum_type, self._entry_bytes_max)
        end, size = HEADER_BYTES, file.size()
        for offset, buffer, ends, scan in scan_blocks(file, codec, size):
            for at in range(max(0, first - self.next_sequence), len(ends), _BATCH_ENTRIES_MAX):
                bounds = [ends[at - 1] if at else 0, *ends[at : at + _BATCH_ENTRIES_MAX]]
                found = zip(count(self.next_sequence + at), bounds, codec.split(buffer, bounds[0], bounds[1:]))
                yield [(sequence, name, offset + start, data) for sequence, start, data in found if sequence < stop]
            self.next_sequence, end = self.next_sequence + len(ends), offset + scan.position
            if self.next_sequence >= stop:
                return True
        return end == size or (header.first_sequence == self.firsts[-1] and is_zero(file, end, size))
