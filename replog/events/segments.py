"""The files of the records. They are `replog.wal` segments whose sequence numbers are positions.

`wal.Reader` and `replog wal verify` can read them. The service does not use `wal.open`, which
verifies every entry, so that a restart would take longer as the log grows. The checkpoint says
where the files end, and each read verifies the entries that it returns.
"""

from __future__ import annotations

import struct
from bisect import bisect_right
from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from itertools import pairwise
from operator import attrgetter
from typing import Final, NamedTuple

from replog import wal
from replog.errors import StateCorrupt
from replog.events.head import BLOCK_BYTES, Block
from replog.filesystem import OS_FILE_SYSTEM as FILES
from replog.filesystem import join, remove_if_present, write_all

CODEC: Final = wal.codec_of(wal.LengthEncoding.UINT32, wal.ChecksumType.CRC32, 1 << 30)
FRAME_BYTES: Final = CODEC.frame_size(0)
"""The length and the checksum around each entry."""
SEGMENT_BYTES = 32 << 20
"""A flush begins a new file once the last one has this size."""
_HEADER: Final = struct.Struct("<4sHBBQ")


class Place(NamedTuple):
    """A record's position, and the total size of the records before it."""

    position: int
    offset: int


@dataclass(frozen=True, slots=True)
class Segments:
    """The files as of one checkpoint. A flush makes a new instance, so readers need no lock."""

    directory: str
    starts: tuple[Place, ...]
    end: Place

    def _path(self, start: Place) -> str:
        return join(self.directory, f"{start.position:020d}.wal")

    def recover(self) -> None:
        """Check that the files are complete, and remove what an unfinished flush has added."""
        for start, end in pairwise([*self.starts, self.end]):
            path, expected = self._path(start), _HEADER.size + end.offset - start.offset
            if (size := FILES.size(path)) < expected:
                raise StateCorrupt(f"{path} has {size} bytes, but {expected} were stored")
            if size > expected:
                with closing(FILES.open(path, writable=True)) as file:
                    file.truncate(expected)
        self.remove_other_files()

    def remove_other_files(self) -> None:
        kept = set(map(self._path, self.starts))
        for name in FILES.list(self.directory):
            if name.endswith(".wal") and (path := join(self.directory, name)) not in kept:
                remove_if_present(FILES, path)

    def append(self, entries: Sequence[bytes]) -> Segments:
        """Write and sync `entries`. After a failure, the call can be repeated on this instance."""
        if not entries:
            return self
        is_new = not self.starts or self.end.offset - self.starts[-1].offset >= SEGMENT_BYTES
        starts = (*self.starts, self.end) if is_new else self.starts
        path, (frames, _) = self._path(starts[-1]), CODEC.encode_batch(entries)
        if is_new:
            remove_if_present(FILES, path)
        with closing(FILES.create(path) if is_new else FILES.open(path, writable=True)) as file:
            if is_new:
                header = _HEADER.pack(b"WAL\0", 1, CODEC.length_encoding, CODEC.checksum_type, self.end.position)
                write_all(file, header, 0)
            write_all(file, frames, _HEADER.size + self.end.offset - starts[-1].offset)
            file.sync()
        if is_new:
            FILES.sync_dir(self.directory)
        return replace(self, starts=starts, end=Place(self.end.position + len(entries), self.end.offset + len(frames)))

    def count_before(self, position: int) -> int:
        """The number of files that hold only records before `position`."""
        if position >= self.end.position:
            return len(self.starts)
        return max(0, bisect_right(self.starts, position, key=attrgetter("position")) - 1)

    def without_before(self, position: int) -> Segments:
        return replace(self, starts=self.starts[self.count_before(position) :])

    def read(self, block: Block, position: int, bytes_wanted: int) -> list[bytes]:
        """The verified entry at `position`, which is in `block`, and about `bytes_wanted` more."""
        number = self.count_before(position)
        start = self.starts[number]
        end = self.starts[number + 1] if number + 1 < len(self.starts) else self.end
        first = max(start, Place(block.position, block.offset))  # a block may begin in an earlier file
        skipped, available = position - first.position, end.offset - first.offset
        wanted = min(available, BLOCK_BYTES + bytes_wanted)
        with closing(FILES.open(self._path(start))) as file:
            while True:
                buffer = file.pread(wanted, _HEADER.size + first.offset - start.offset)
                entries: list[bytes] = []
                scan = CODEC.scan(buffer, 0, len(buffer), [], entries)
                if len(entries) > skipped:
                    return entries[skipped:]
                if not wanted < scan.position + scan.needed <= available:
                    raise StateCorrupt(
                        f"{file.path}: the record at position {first.position + len(entries)} is corrupt"
                    )
                wanted = scan.position + scan.needed  # the buffer ends inside the entry
