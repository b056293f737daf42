"""The segments of an open log: random-access reads, and preparation of the next segment.

Any thread may read while another appends. One lock guards the segment list and the open files, and
is held during a read, so a descriptor cannot be closed and reused under a reader. Appends do not
take it: they only advance the append position, which a read samples once at its start.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Sequence
from threading import Lock, Thread
from typing import Final, NamedTuple

from replog.errors import WalClosed, WalEntryCorrupt, WalSequenceUnknown
from replog.filesystem import File, FileSystem, join
from replog.wal.format.codec import Codec, Stop, frame_end
from replog.wal.segment import BLOCK_BYTES, PREPARED_NAME, Segment, discard_blank, make_blank

_FILES_OPEN_MAX: Final = 8
_SINGLE_READ_BYTES: Final = 4096


class Frames(NamedTuple):
    """A batch of verified entries in their on-disk encoding.

    Frame `i` is `buffer[ends[i-1]:ends[i]]`; the first starts at 0.
    """

    first_sequence: int
    buffer: bytes
    ends: Sequence[int]
    codec: Codec

    @property
    def next_sequence(self) -> int:
        """The sequence number after the last entry."""
        return self.first_sequence + len(self.ends)

    def datas(self) -> list[bytes]:
        """The data of each entry."""
        return self.codec.split(self.buffer, 0, self.ends)


class SegmentSet:
    """The segments and their open files.

    Invariant: segments are contiguous, and the last one is the one being written.
    """

    def __init__(self, fs: FileSystem, segments: Sequence[Segment], end: Callable[[], tuple[int, int]]) -> None:
        """``end()`` gives the log's next sequence and end offset (`AppendPosition.place`)."""
        self._fs = fs
        self._end = end
        self._lock = Lock()
        self._files: dict[str, File] = {}
        """Open for reading, least recently used first."""
        self._is_closed = False
        self._adopt(segments)

    @property
    def first_sequence(self) -> int:
        return self._firsts[0]

    def __len__(self) -> int:
        return len(self._segments)

    def all(self) -> tuple[Segment, ...]:
        """A copy of the list, oldest first."""
        with self._lock:
            return tuple(self._segments)

    def with_end(self) -> tuple[tuple[Segment, ...], tuple[int, int]]:
        """The result of `all`, and the log's next sequence and end offset at that moment."""
        with self._lock:
            return tuple(self._segments), self._end()

    # -- the list of segments --

    def add(self, segment: Segment) -> None:
        """Append a new segment. Its predecessor must be sealed."""
        with self._lock:
            sealed = self._segments[-1]
            assert segment.first_sequence == sealed.next_sequence
            if sealed.path in self._files:
                self._files.pop(sealed.path).close()
            self._segments.append(segment)
            self._firsts.append(segment.first_sequence)
            self.sealed_bytes += sealed.end_offset

    def replace(self, segments: Sequence[Segment]) -> None:
        """Replace the segment list, and close all cached files."""
        with self._lock:
            self._adopt(segments)

    def take_before(self, sequence: int) -> list[Segment]:
        """Forget the segments whose entries are all before `sequence`; never the last one.

        Returns them. The caller removes their files.
        """
        with self._lock:
            taken = self._segments[: max(0, bisect_right(self._firsts, sequence) - 1)]
            if taken:
                self._adopt(self._segments[len(taken) :])
            return taken

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
            self._adopt(self._segments)

    def _adopt(self, segments: Sequence[Segment]) -> None:
        assert segments
        while self._files:
            self._files.popitem()[1].close()
        self._segments: list[Segment] = list(segments)
        self._firsts: list[int] = [segment.first_sequence for segment in segments]
        self._cursor: tuple[int, int, Segment | None] = (-1, 0, None)
        """The end of the last read as (sequence, offset, segment), for sequential reads."""
        self.sealed_bytes: int = sum(segment.end_offset for segment in segments[:-1])
        """The total size of all segments but the last."""

    def _file(self, path: str) -> File:
        """The segment's file, open for reading; the lock is held."""
        if self._is_closed:
            raise WalClosed("the log is closed")
        files = self._files
        if path not in files and len(files) >= _FILES_OPEN_MAX:
            files.pop(next(iter(files))).close()
        files[path] = files.pop(path) if path in files else self._fs.open(path)
        return files[path]

    # -- reading --

    def locate(self, sequence: int) -> tuple[Segment, int]:
        """The segment and file offset of an entry.

        Raises `WalSequenceUnknown`, `WalCorrupt` or `OSError`.
        """
        with self._lock:
            return self._locate(sequence, *self._end())[:2]

    def _locate(self, sequence: int, next_sequence: int, log_end: int) -> tuple[Segment, int, int]:
        """Segment, offset of the frame, end of the segment's entries. The lock is held."""
        if not self._firsts[0] <= sequence < next_sequence:
            raise WalSequenceUnknown(sequence, self._firsts[0], next_sequence)
        at = bisect_right(self._firsts, sequence) - 1
        segment = self._segments[at]
        end = log_end if at == len(self._segments) - 1 else segment.end_offset
        if self._cursor[0] == sequence and self._cursor[2] is segment:
            return segment, self._cursor[1], end
        wanted = sequence - segment.first_sequence
        position, offset = segment.index.find(wanted)
        if position == wanted:
            return segment, offset, end
        bound = min(segment.index.bound(wanted, end), end)
        file = self._file(segment.path)
        while True:
            # This usually runs once, between two index points. Large entries and the tail after the
            # last point can take more iterations.
            buffer = file.pread(min(bound - offset, BLOCK_BYTES), offset)
            position, relative = segment.codec.skip(buffer, position, wanted)
            offset += relative
            if position == wanted:
                return segment, offset, end
            if not relative:
                size = frame_end(segment.codec, buffer)
                if size is None or offset + size > bound:
                    reason = "its length has changed since it was verified"
                    raise WalEntryCorrupt(segment.path, offset, segment.first_sequence + position, reason)
                offset += size
                position += 1

    def read_frames(self, first: int, last: int, bytes_max: int) -> Frames:
        """See `Log.read_frames`. Raises `OSError` untranslated."""
        assert last >= first
        with self._lock:
            next_sequence, log_end = self._end()
            segment, offset, end = self._locate(first, next_sequence, log_end)
            file = self._file(segment.path)
            codec = segment.codec
            bound = min(segment.index.bound(last - segment.first_sequence, end), end)
            # An entry may have been appended since the end was sampled, so `bound` may fall inside
            # it. The excess is dropped below.
            want = min(bound - offset, max(bytes_max, _SINGLE_READ_BYTES))
            while True:
                buffer = file.pread(want, offset)
                ends: list[int] = []
                stop = len(buffer)
                if first == last:  # verify only the requested entry
                    stop = min(stop, frame_end(codec, buffer) or stop)
                scan = codec.scan(buffer, 0, stop, ends)
                if ends or scan.stop is not Stop.SHORT or len(buffer) < want or offset + scan.needed > end:
                    break
                want = scan.needed
            if not ends:
                raise WalEntryCorrupt(segment.path, offset, first, "it no longer matches its checksum")
            del ends[last - first + 1 :]
            del ends[bisect_right(ends, bytes_max) or 1 :]
            # An invalid frame after valid ones raises only when it is requested.
            self._cursor = (first + len(ends), offset + ends[-1], segment)
            return Frames(first, buffer if ends[-1] == len(buffer) else buffer[: ends[-1]], ends, codec)


class SegmentPreparer:
    """Creates the next segment's file in the background.

    Preallocating and syncing a file takes milliseconds. So once a segment is half full, a thread
    creates `prepared.tmp`, and the rollover only writes the header, syncs and renames. Must be
    called under the log's append lock.
    """

    __slots__ = ("_directory", "_file", "_fs", "_preallocation", "_thread")

    def __init__(self, fs: FileSystem, directory: str, preallocation: int) -> None:
        self._fs = fs
        self._directory = directory
        self._preallocation = preallocation
        self._file: File | None = None
        self._thread: Thread | None = None

    def start(self) -> None:
        """Start preparing a file, unless one is ready or in progress."""
        if self._thread is None:
            self._thread = Thread(target=self._make, name="replog-wal-prepare", daemon=True)
            self._thread.start()

    def take(self) -> File | None:
        """Wait for the prepared file and pass its ownership to the caller; None if there is
        none.
        """
        if self._thread is not None:
            self._thread.join()
            self._thread = None
        file, self._file = self._file, None
        return file

    def discard(self) -> None:
        """Remove the prepared file."""
        file = self.take()
        if file is not None:
            discard_blank(self._fs, file, file.path)

    def _make(self) -> None:
        try:
            self._file = make_blank(self._fs, join(self._directory, PREPARED_NAME), self._preallocation)
        except OSError:
            return  # the rollover will retry, and raise the error
