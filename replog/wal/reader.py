"""Lock-free reading of a log, concurrently with its writer.

A reader finds segments by name. At the end of the last segment it may see an entry that is still
being written; this looks like a torn write, and is retried later. Invalid bytes in a sealed segment
are corruption.

The writer may also remove entries:

* Compaction removes the oldest segments. A reader finishes the one that it has open, and raises
  `WalSequenceUnknown` if the next one is gone.
* Truncation may discard entries that were already returned. The reader remembers the tail of its
  last frame, and raises `WalDiscarded` if those bytes have changed when it resumes.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from threading import Event
from types import TracebackType
from typing import TYPE_CHECKING, Final, Self

from replog.errors import WalClosed, WalCorrupt, WalDiscarded, WalFailed, WalMissing, WalSequenceUnknown
from replog.filesystem import OS_FILE_SYSTEM, File, FileSystem, StrPath, anchored, join
from replog.wal.format import Codec, Stop, codec_of
from replog.wal.format.header import HEADER_BYTES, Header, decode_header
from replog.wal.options import ENTRY_BYTES_MAX_DEFAULT, WalOptions
from replog.wal.recovery import inspect
from replog.wal.recovery.decisions import ROWS, Action, Location, Symptom
from replog.wal.segment import BLOCK_BYTES, SparseIndex, firsts_among, is_zero, segment_name
from replog.wal.segment_set import Frames

if TYPE_CHECKING:
    from replog.wal.metrics import WalMetrics

_IDLE_READ_BYTES: Final = 4096
_KEPT_BYTES: Final = 64
_ZEROS_BYTES: Final = 65536
"""This many zeros after the last entry mark the end of the log.

Reading all of a preallocated segment on every poll would be too slow. `open` checks the rest.
"""
_ATTEMPTS: Final = 3


class Reader:
    """Iterates over a log's `(sequence, data)` pairs without locking it.

    Starts at `from_sequence`, by default the oldest entry. Stops at the end of the log, or with
    `follow` polls for new entries every `poll_seconds`. Entries may not be durable yet. Not
    thread-safe, except that another thread may call `close` to end a `follow`.

    Raises `WalMissing`, `WalCorrupt`, `WalDiscarded`, `WalFailed`, or `WalSequenceUnknown` if
    `from_sequence` is neither in the log nor its next sequence number.
    """

    def __init__(
        self,
        directory: StrPath,
        from_sequence: int | None = None,
        *,
        follow: bool = False,
        poll_seconds: float = 0.01,
        entry_bytes_max: int = ENTRY_BYTES_MAX_DEFAULT,
        metrics: WalMetrics | None = None,
        fs: FileSystem = OS_FILE_SYSTEM,
    ) -> None:
        self._directory = anchored(fs, directory)
        self._follow = follow
        self._poll_seconds = poll_seconds
        self._entry_bytes_max = entry_bytes_max
        self._metrics = metrics
        self._fs = fs
        self._closed = Event()
        self._file: File | None = None
        self._idle = False
        self._kept = b""
        self._first = self._sequence = 0
        self._index = SparseIndex()
        self.seek(from_sequence)

    @property
    def next_sequence(self) -> int:
        """Sequence number of the entry that is returned next."""
        return self._sequence

    def seek(self, sequence: int | None) -> None:
        """Continue at `sequence`, or at the oldest entry if it is `None`."""
        firsts = self._firsts()
        if not firsts:
            raise WalMissing(self._directory)
        sequence = firsts[0] if sequence is None else sequence
        if sequence < firsts[0]:
            raise WalSequenceUnknown(sequence, firsts[0], firsts[-1])
        first = firsts[bisect_right(firsts, sequence) - 1]
        if self._file is None or first != self._first or sequence > self._sequence:
            self._enter(first)
        else:
            position, self._offset = self._index.find(sequence - first)
            self._sequence, self._kept = first + position, b""
        while self._sequence < sequence:
            if self._read(sequence - self._sequence) is None:
                raise WalSequenceUnknown(sequence, firsts[0], self._sequence)

    def __iter__(self) -> Iterator[tuple[int, bytes]]:
        while True:
            datas: list[bytes] = []
            frames = self._read(None, datas)
            if frames is not None:
                if self._metrics is not None:
                    self._metrics.read(len(datas), sum(map(len, datas)))
                yield from enumerate(datas, frames.first_sequence)
            elif not self._follow or self._closed.wait(self._poll_seconds):
                return

    def read_batch(self) -> Frames | None:
        """The next verified entries, about 1 MiB from one segment; `None` at the end of the log."""
        frames = self._read(None)
        if frames is not None and self._metrics is not None:
            self._metrics.read(len(frames.ends), sum(map(len, frames.datas())))
        return frames

    def close(self) -> None:
        """Close the file. Idempotent."""
        self._closed.set()
        if self._file is not None:
            self._file.close()
            self._file = None

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    # -- one segment --

    def _enter(self, first: int) -> None:
        """Begin a segment."""
        self._path = join(self._directory, segment_name(first))
        file = self._reopen()
        decoded = decode_header(file.pread(HEADER_BYTES, 0))
        if not isinstance(decoded, Header) or decoded.first_sequence != first:
            errors = (finding.error() for finding in self._corruption() if finding.path == self._path)
            raise next(errors, WalCorrupt(self._path, 0, first, "its header is unusable"))
        self._codec: Codec = codec_of(decoded.length_encoding, decoded.checksum_type, self._entry_bytes_max)
        self._first = self._sequence = first
        self._offset = HEADER_BYTES
        self._index = SparseIndex()
        self._kept = b""

    def _corruption(self) -> tuple[inspect.Finding, ...]:
        return inspect.inspect(self._fs, self._directory, WalOptions(entry_bytes_max=self._entry_bytes_max)).corruption

    def _reopen(self) -> File:
        """Reopen the segment by name, since the file may have been replaced."""
        if self._file is not None:
            self._file.close()
            self._file = None
        if self._closed.is_set():
            raise WalClosed(f"{self._directory}: the reader is closed")
        self._file = self._fs.open(self._path)
        return self._file

    def _read(self, count_max: int | None, datas: list[bytes] | None = None) -> Frames | None:
        """Up to `count_max` further entries, or None at the end of the log.

        Their data are appended to `datas`, which requires `count_max` to be None.
        """
        assert count_max is None or datas is None
        try:
            return self._read_on(count_max, datas)
        except FileNotFoundError:
            raise self._gone() from None
        except OSError as error:
            raise WalFailed(f"{self._path}: reading sequence {self._sequence}: {error}") from error

    def _read_on(self, count_max: int | None, datas: list[bytes] | None) -> Frames | None:
        attempts = 0
        while True:
            if self._sequence == self._first:
                # Nothing has been read from this segment, and it may have been replaced by one with
                # other settings.
                self._enter(self._first)
            file = self._reopen() if self._idle or self._file is None else self._file
            # Checked before reading: if a successor exists, this segment is complete.
            successor = join(self._directory, segment_name(self._sequence))
            sealed = self._sequence > self._first and self._fs.exists(successor)
            self._check_kept(file)
            buffer, ends, stop = self._scan(file, datas)
            if ends:
                self._idle = False
                return self._take(buffer, ends, count_max)
            offset, size = self._offset, file.size()
            if sealed and offset >= size:
                self._enter(self._sequence)
                continue
            if not sealed and offset < size and is_zero(file, offset, min(size, offset + _ZEROS_BYTES)):
                found = Symptom.ZEROS
            else:
                found, _ = inspect.classify_end(file, self._codec, stop, offset, size)
            row = ROWS[found, Location.SEALED if sealed else Location.LAST]
            if row.action is not Action.REFUSE:
                self._idle = True
                if sealed or found not in (Symptom.CLEAN_END, Symptom.ZEROS) or not self._is_passed():
                    return None
            # Retry, since the segment may have been written or sealed during the read.
            self._idle = True
            attempts += 1
            if attempts == _ATTEMPTS:
                if row.error is None:
                    raise self._gone()
                raise row.error(self._path, offset, self._sequence, f"{row.meaning}: {found.value}")

    def _scan(self, file: File, datas: list[bytes] | None) -> tuple[bytes, list[int], Stop]:
        want = _IDLE_READ_BYTES if self._idle else BLOCK_BYTES
        while True:
            buffer = file.pread(want, self._offset)
            ends: list[int] = []
            scan = self._codec.scan(buffer, 0, len(buffer), ends, datas)
            if ends or scan.stop is not Stop.SHORT or len(buffer) < want or self._offset + scan.needed > file.size():
                return buffer, ends, scan.stop
            want = max(scan.needed, BLOCK_BYTES)

    def _take(self, buffer: bytes, ends: list[int], count_max: int | None) -> Frames:
        if count_max is not None:
            del ends[count_max:]
        frames = Frames(self._sequence, buffer[: ends[-1]], ends, self._codec)
        self._index.add(self._sequence - self._first, self._offset, ends)
        self._sequence += len(ends)
        self._offset += ends[-1]
        self._kept = frames.buffer[-_KEPT_BYTES:]
        return frames

    def _check_kept(self, file: File) -> None:
        """Raise `WalDiscarded` if the tail of the last frame read has changed."""
        kept = self._kept
        if kept and self._idle and file.pread(len(kept), self._offset - len(kept)) != kept:
            raise WalDiscarded(self._path, self._sequence - 1)

    # -- the directory --

    def _firsts(self) -> list[int]:
        try:
            names = self._fs.list(self._directory)
        except FileNotFoundError:
            raise WalMissing(self._directory) from None
        except OSError as error:
            raise WalFailed(f"{self._directory}: {error}") from error
        return firsts_among(names)

    def _is_passed(self) -> bool:
        """Whether later segments exist, but none starts at the reader's position."""
        later = [first for first in self._firsts() if first > self._first]
        return bool(later) and self._sequence not in later

    def _gone(self) -> WalSequenceUnknown | WalDiscarded | WalCorrupt:
        """The error that explains why the next entry's segment is missing."""
        firsts = self._firsts()
        if not firsts or firsts[-1] <= self._sequence:
            return WalDiscarded(self._path, self._sequence - 1)
        if firsts[0] <= self._sequence and (corruption := self._corruption()):
            return corruption[0].error()
        return WalSequenceUnknown(self._sequence, firsts[0], firsts[-1])
