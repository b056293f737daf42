"""The files of the records. They are `replog.wal` segments whose sequence numbers are positions.

`wal.Reader` and `replog wal verify` can read them. The service does not use `wal.open`, which
verifies every entry, so that a restart would take longer as the log grows. The checkpoint says
where the files end, and each read verifies the entries that it returns.

The frames of all records form one sequence of bytes, which is equal on all nodes. Files begin at
fixed places in it, so nodes have equal files. Files from before cluster version 14 begin elsewhere,
but any node can produce another's file from its own bytes.

An erasure replaces a file in three steps: it writes `NAME.HASH.new`, commits the checkpoint with
that hash, and renames the file. After a crash, the hash decides which of the two files counts.
"""

from __future__ import annotations

import errno
import hashlib
import struct
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from operator import attrgetter
from typing import Final, NamedTuple

from replog import wal
from replog.errors import StateCorrupt
from replog.events.head import BLOCK_BYTES, Block
from replog.filesystem import OS_FILE_SYSTEM as FILES
from replog.filesystem import join, remove_if_present, write_all
from replog.statemachine import StateFile

CODEC: Final = wal.codec_of(wal.LengthEncoding.UINT32, wal.ChecksumType.CRC32, 1 << 30)
FRAME_BYTES: Final = CODEC.frame_size(0)
"""The length and the checksum around each entry."""
SEGMENT_BYTES = 8 << 20
"""A new file begins with the first record at or after each multiple of this offset."""
PIECE_BYTES: Final = 1 << 20
_HEADER: Final = struct.Struct("<4sHBBQ")


class Place(NamedTuple):
    """A record's position, and the total size of the records before it."""

    position: int
    offset: int

    @classmethod
    def of(cls, name: str) -> Place:
        """The start of the file that has this `StateFile.name`."""
        return cls(*map(int, name.split("-")[:2]))


@dataclass(frozen=True, slots=True)
class Segments:
    """The files as of one checkpoint. A flush makes a new instance, so readers need no lock."""

    directory: str
    starts: tuple[Place, ...]
    end: Place
    hashes: tuple[bytes, ...] = ()
    """The SHA-256 of each file. It is empty for one that was written before cluster version 14."""
    erasures: Mapping[Place, int] = field(default_factory=dict)
    """The last erasure that has changed a file. It is part of the name of the new contents."""
    _running: hashlib._Hash | None = field(default=None, compare=False)
    """The state of the last file's hash, unless that file has to be read for it."""

    def path(self, start: Place) -> str:
        return join(self.directory, f"{start.position:020d}.wal")

    def end_of(self, number: int) -> Place:
        return self.starts[number + 1] if number + 1 < len(self.starts) else self.end

    def file(self, number: int) -> StateFile:
        start = self.starts[number]
        return StateFile(
            name=f"{start.position}-{start.offset}" + (f"-{erasure}" if (erasure := self.erasures.get(start)) else ""),
            path=self.path(start),
            size_bytes=_HEADER.size + self.end_of(number).offset - start.offset,
            sha256=self.hashes[number],
        )

    def files(self) -> tuple[StateFile, ...]:
        return tuple(map(self.file, range(len(self.starts))))

    def recover(self) -> list[StateFile]:
        """Remove what an unfinished flush has added, and return the files that are incomplete."""
        self.install_replacements()
        incomplete = []
        for listed in self.files():
            if (size := _size(listed.path)) < listed.size_bytes:
                if not listed.sha256:  # without a hash, no peer could repair it
                    raise StateCorrupt(f"{listed.path} has {size} bytes, but {listed.size_bytes} were stored")
                incomplete.append(listed)
            elif size > listed.size_bytes:
                with closing(FILES.open(listed.path, writable=True)) as file:
                    file.truncate(listed.size_bytes)
        self.remove_other_files()
        return incomplete

    def remove_other_files(self) -> None:
        kept = set(map(self.path, self.starts))
        for name in FILES.list(self.directory):
            if name.endswith(".wal") and (path := join(self.directory, name)) not in kept:
                remove_if_present(FILES, path)

    # -- writing --

    def append(self, entries: Sequence[bytes], *, keeps_hashes: bool = False) -> Segments:
        """Write and sync `entries`. After a failure, the call can be repeated on this instance."""
        frames, ends = CODEC.encode_batch(entries)
        segments, done = self, 0
        while done < len(entries):
            room = SEGMENT_BYTES - segments.end.offset % SEGMENT_BYTES
            first = ends[done - 1] if done else 0
            count = min(len(entries), bisect_left(ends, first + room) + 1) - done
            segments = segments._extend(memoryview(frames)[first : ends[done + count - 1]], count, keeps_hashes)
            done += count
        return segments

    def _extend(self, frames: memoryview, count: int, keeps_hashes: bool) -> Segments:
        """Add `count` records that belong in one file."""
        last, running = len(self.starts) - 1, None
        is_new = not self.starts or self.end.offset // SEGMENT_BYTES != self.starts[-1].offset // SEGMENT_BYTES
        if keeps_hashes and not is_new:
            known = self._running if FILES.exists(self.path(self.starts[-1])) else None
            running = known.copy() if known is not None else self._verified(last)
            is_new = running is None  # a corrupt file keeps its hash, by which it is repaired
        starts = (*self.starts, self.end) if is_new else self.starts
        path = self.path(starts[-1])
        if is_new:
            remove_if_present(FILES, path)
            running = hashlib.sha256(_header(self.end)) if keeps_hashes else None
        with closing(FILES.create(path) if is_new else FILES.open(path, writable=True)) as file:
            if is_new:
                write_all(file, _header(self.end), 0)
            write_all(file, frames, _HEADER.size + self.end.offset - starts[-1].offset)
            file.sync()
        if is_new:
            FILES.sync_dir(self.directory)
        if running is not None:
            running.update(frames)
        hashes = (*self.hashes[: len(starts) - 1], running.digest() if running is not None else b"")
        end = Place(self.end.position + count, self.end.offset + len(frames))
        return Segments(self.directory, starts, end, hashes, self.erasures, running)

    def with_hash(self, number: int) -> Segments | None:
        """This instance with the missing hash of a file; None if that file is corrupt."""
        if (running := self._verified(number)) is None:
            return None
        return replace(self, hashes=(*self.hashes[:number], running.digest(), *self.hashes[number + 1 :]))

    def _verified(self, number: int) -> hashlib._Hash | None:
        """Read and hash a file. Without a stored hash, its records' checksums vouch for it."""
        listed, start, end = self.file(number), self.starts[number], self.end_of(number)
        running = hashlib.sha256(_header(start))

        def hashed() -> Iterator[bytes]:
            for piece in self.pieces(start.offset, end.offset):
                running.update(piece)
                yield piece

        with suppress(FileNotFoundError, ValueError):
            if listed.sha256:
                is_complete = sum(map(len, hashed())) == end.offset - start.offset
                return running if is_complete and running.digest() == listed.sha256 else None
            with closing(FILES.open(listed.path)) as file:
                has_header = file.pread(_HEADER.size, 0) == _header(start)
            if has_header and sum(map(len, entries_in(hashed()))) == end.position - start.position:
                return running
        return None

    def without_hash(self, number: int) -> Segments:
        return replace(self, hashes=(*self.hashes[:number], b"", *self.hashes[number + 1 :]), _running=None)

    def rewritten(self, number: int, erasure: int, change: Callable[[list[bytes]], list[bytes]]) -> Segments | None:
        """Write a replacement for a file if `change` alters its entries. None: it is corrupt."""
        start, end = self.starts[number], self.end_of(number)
        contents, count, is_changed = bytearray(_header(start)), 0, False
        try:
            for entries in filter(None, entries_in(self.pieces(start.offset, end.offset))):
                changed = change(entries)
                count, is_changed = count + len(entries), is_changed or changed != entries
                contents += CODEC.encode_batch(changed)[0]
        except (ValueError, OSError) as error:
            if isinstance(error, OSError) and error.errno not in (errno.ENOENT, errno.EIO):
                raise
            return None
        if (count, len(contents)) != (end.position - start.position, self.file(number).size_bytes):
            return None
        if not is_changed:
            return self
        digest = hashlib.sha256(contents).digest()
        remove_if_present(FILES, path := _replacement(self.path(start), digest))
        with closing(FILES.create(path)) as file:
            write_all(file, memoryview(contents), 0)
            file.sync()
        FILES.sync_dir(self.directory)
        hashes = (*self.hashes[:number], digest, *self.hashes[number + 1 :])
        return Segments(self.directory, self.starts, self.end, hashes, {**self.erasures, start: erasure})

    def install_replacements(self) -> None:
        """Rename the replacements that this checkpoint lists, and remove any others."""
        if found := [join(self.directory, name) for name in FILES.list(self.directory) if name.endswith(".new")]:
            targets = {_replacement(each.path, each.sha256): each.path for each in self.files()}
            for path in found:
                if path in targets:
                    FILES.rename(path, targets[path])
                else:
                    FILES.remove(path)
            FILES.sync_dir(self.directory)

    def count_before(self, position: int) -> int:
        """The number of files that hold only records before `position`."""
        if position >= self.end.position:
            return len(self.starts)
        return max(0, bisect_right(self.starts, position, key=attrgetter("position")) - 1)

    def without_before(self, position: int) -> Segments:
        count = self.count_before(position)
        return replace(self, starts=self.starts[count:], hashes=self.hashes[count:])

    # -- reading --

    def pieces(self, offset: int, end: int) -> Iterator[bytes]:
        """The unverified frames between two offsets, as far as the files have them."""
        while self.starts and self.starts[0].offset <= offset < min(end, self.end.offset):
            number = bisect_right(self.starts, offset, key=attrgetter("offset")) - 1
            start, wanted = self.starts[number], min(PIECE_BYTES, min(end, self.end_of(number).offset) - offset)
            with closing(FILES.open(self.path(start))) as file:
                if not (piece := file.pread(wanted, _HEADER.size + offset - start.offset)):
                    return
            yield piece
            offset += len(piece)

    def read_file(self, start: Place, offset: int, size_bytes: int) -> bytes:
        """A part of the file that begins at `start`, wherever this node's own files begin."""
        first, end = (start.offset + max(0, each - _HEADER.size) for each in (offset, offset + size_bytes))
        frames = b"".join(self.pieces(first, end))
        return _header(start)[offset : offset + size_bytes] + frames if frames or first == end else b""

    def read(self, block: Block, position: int, bytes_wanted: int) -> list[bytes]:
        """The verified entry at `position`, which is in `block`, and about `bytes_wanted` more."""
        number = self.count_before(position)
        start, end = self.starts[number], self.end_of(number)
        first = max(start, Place(block.position, block.offset))  # a block may begin in an earlier file
        skipped, available = position - first.position, end.offset - first.offset
        wanted = min(available, BLOCK_BYTES + bytes_wanted)
        with closing(FILES.open(self.path(start))) as file:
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


def entries_in(pieces: Iterable[bytes]) -> Iterator[list[bytes]]:
    """The entries of consecutive frames, a piece at a time. Raises `ValueError`."""
    rest = b""
    for piece in pieces:
        entries: list[bytes] = []
        rest += piece
        scan = CODEC.scan(rest, 0, len(rest), [], entries)
        yield entries
        rest = rest[scan.position :]
        if rest and not scan.needed:
            raise ValueError("a record does not match its checksum")


def _header(start: Place) -> bytes:
    return _HEADER.pack(b"WAL\0", 1, CODEC.length_encoding, CODEC.checksum_type, start.position)


def _replacement(path: str, sha256: bytes) -> str:
    return f"{path}.{sha256.hex()}.new"


def _size(path: str) -> int:
    return FILES.size(path) if FILES.exists(path) else 0
