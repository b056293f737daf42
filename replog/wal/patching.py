"""Repairs the files of an open log, for a caller that has another copy of its entries.

The log remembers where its entries belong even if a file has been corrupted since. Writing the
same entries again yields the same bytes, so a patch is idempotent, and a crash during one harms no
entry beside it.
"""

from __future__ import annotations

from contextlib import closing
from typing import NamedTuple

from replog.filesystem import File, FileSystem, join, write_all
from replog.wal.format import Codec
from replog.wal.format.header import HEADER_BYTES, Header, encode_header
from replog.wal.log import Log
from replog.wal.segment import BLOCK_BYTES, Segment, make_blank, make_segment, publish, segment_name


class Window(NamedTuple):
    """Consecutive entries of one segment, and the offsets between which they belong."""

    path: str
    header: Header
    codec: Codec
    sealed_bytes: int
    """The size that the file must have; 0 for the last segment."""
    first: int
    next_sequence: int
    start: int
    stop: int

    def frames_file(self, file: File) -> bool:
        """Whether `file` has the right header, and no bytes after the end of a sealed segment."""
        is_padded = 0 < self.sealed_bytes < file.size()
        return not is_padded and file.pread(HEADER_BYTES, 0) == encode_header(self.header)


class LogPatcher:
    """Only `window` may be called concurrently with the log's writer. Errors are `OSError`."""

    def __init__(self, fs: FileSystem, log: Log) -> None:
        self._fs = fs
        self._log = log

    @property
    def first_sequence(self) -> int:
        return self._log.first_sequence

    @property
    def next_sequence(self) -> int:
        return self._log.next_sequence

    def window(self, sequence: int, size_bytes: int) -> Window | None:
        """About `size_bytes` of entries that include `sequence`; None if it is not in the log."""
        log = self._log
        with log._append_lock:
            segments = log._set.all()
            next_sequence, end_offset = log._append_position.place()
            if not segments[0].first_sequence <= sequence < next_sequence:
                return None
            segment = next(each for each in reversed(segments) if each.first_sequence <= sequence)
            is_sealed = segment is not segments[-1]
            if is_sealed:
                next_sequence, end_offset = segment.next_sequence, segment.end_offset
            first, codec = segment.first_sequence, segment.codec
            position, start = segment.index.find(sequence - first)
            following = segment.index.at_or_after(start + max(1, size_bytes))
            count, stop = following or (next_sequence - first, end_offset)
        header = Header(codec.length_encoding, codec.checksum_type, first)
        sealed_bytes = end_offset if is_sealed else 0
        return Window(segment.path, header, codec, sealed_bytes, first + position, first + count, start, stop)

    def is_framed(self, window: Window) -> bool:
        """As `Window.frames_file`. An unreadable header is a wrong one."""
        with closing(self._fs.open(window.path)) as file:
            try:
                return window.frames_file(file)
            except OSError:
                return False

    def reframe(self, window: Window) -> None:
        """Give the segment its file, header and size back. Durable on return."""
        if not self._fs.exists(window.path):
            self._seal(window)  # appends would go to the deleted file
            make_segment(self._fs, self._log.directory, window.header, 0).close()
        elif not self.is_framed(window):
            with closing(self._fs.open(window.path, writable=True)) as file:
                write_all(file, encode_header(window.header), 0)
                if 0 < window.sealed_bytes < file.size():
                    file.truncate(window.sealed_bytes)
                file.sync()
        self._forget_reads()

    def overwrite(self, window: Window, offset: int, frames: bytes) -> None:
        """Write `frames` where they belong, at `offset`. Durable on return."""
        assert window.start <= offset <= offset + len(frames) <= window.stop
        with closing(self._fs.open(window.path, writable=True)) as file:
            write_all(file, frames, offset)
            file.sync()
        self._forget_reads()

    def drop_before(self, window: Window, sequence: int, offset: int, sequence_max: int) -> None:
        """Let the log begin with the entry `sequence`, which is at `offset` of `window`'s segment.

        If the whole segment is before `sequence_max`, it is removed. Otherwise its rest is copied.
        Durable on return. A crash may leave the corrupt segment beside the copy.
        """
        log, fs = self._log, self._fs
        if not fs.exists(window.path):
            self.reframe(window)
        self._seal(window)
        log.truncate_before(window.header.first_sequence)
        old, *later = log._set.all()
        if old.next_sequence <= sequence_max:
            log.truncate_before(old.next_sequence)
            return
        new = Segment(join(log.directory, segment_name(sequence)), sequence, old.codec)
        shift = offset - HEADER_BYTES
        new.next_sequence, new.end_offset = old.next_sequence, old.end_offset - shift
        point = old.index.at_or_after(offset)
        while point is not None:
            new.index.note(point[0] + old.first_sequence - sequence, point[1] - shift)
            point = old.index.at_or_after(point[1] + 1)
        blank = make_blank(fs, join(log.directory, f"new-{sequence:020d}.tmp"), 0)
        with closing(blank), closing(fs.open(old.path)) as source:
            for start in range(offset, old.end_offset, BLOCK_BYTES):
                write_all(blank, source.pread(min(BLOCK_BYTES, old.end_offset - start), start), start - shift)
            publish(fs, log.directory, blank, window.header._replace(first_sequence=sequence), segment_name(sequence))
        log._set.replace([new, *later])
        fs.remove(old.path)
        fs.sync_dir(log.directory)

    def _seal(self, window: Window) -> None:
        log = self._log
        with log._append_lock:
            if log._active.path == window.path:
                log._roll()

    def _forget_reads(self) -> None:
        """Readers may hold a deleted file, or a position that a corrupt length led them to."""
        self._log._set.replace(self._log._set.all())
