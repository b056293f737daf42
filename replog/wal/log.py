"""The log as its users have it: `LogWriter`, and reading, truncating, awaiting, closing."""

from __future__ import annotations

from collections.abc import Sequence
from threading import Lock
from types import TracebackType
from typing import TYPE_CHECKING, Final, Self

from replog.compat import attributes
from replog.errors import WalFailed, WalSequenceUnknown
from replog.filesystem import Bytes, File, FileSystem, join
from replog.filesystem import Lock as DirectoryLock
from replog.wal.format import Codec
from replog.wal.format.header import Header
from replog.wal.options import SEQUENCE_MAX, WalOptions
from replog.wal.recovery.apply import Recovery, cut_and_zero, finish_reset
from replog.wal.segment import Segment, make_segment, reset_name, segment_name
from replog.wal.segment_set import Frames
from replog.wal.sync import SyncPolicy
from replog.wal.writer import LogWriter, RolloverCallback

if TYPE_CHECKING:
    from asyncio import Future

    from replog.wal.async_append import AsyncAppends
    from replog.wal.metrics import WalMetrics


@attributes.of_log
class Log(LogWriter):
    """A log that is open for appending: locked, recovered, every entry verified.

    Made by `replog.wal.open`. Any thread may call it. Every method raises WalClosed after `close`,
    and WalFailed or DiskFull once a write or sync has failed.
    """

    __slots__ = ("_async", "_lock_file", "_shape_lock", "recovery")

    def __init__(
        self,
        fs: FileSystem,
        directory: str,
        options: WalOptions,
        codec: Codec,
        segments: Sequence[Segment],
        file: File,
        lock: DirectoryLock,
        recovery: Recovery,
        policy: SyncPolicy,
        on_rollover: RolloverCallback | None = None,
        metrics: WalMetrics | None = None,
    ) -> None:
        super().__init__(fs, directory, options, codec, segments, file, policy, on_rollover, metrics)
        self.recovery: Final = recovery
        """What was done to the log when it was opened."""
        self._lock_file = lock
        self._shape_lock = Lock()
        self._async: AsyncAppends | None = None
        policy.start(self)
        if metrics is not None:
            metrics.observe(self, recovery)

    def __repr__(self) -> str:
        state = "failed" if self._failure is not None else "closed" if self._closed else "open"
        return f"<Log {self.directory!r} {state}, entries {self.first_sequence} to {self.last_sequence}>"

    # -- asyncio --

    def append_async(self, data: Bytes) -> Future[int]:
        """As `append`, to be awaited.

        What is handed over in one turn of the event loop is one write. All that wait share a sync,
        in a thread beside the loop.
        """
        appends = self._async if self._async is not None else self._make_async()
        return appends.append(data)

    def append_many_async(self, datas: Sequence[Bytes]) -> Future[int]:
        """As `append_many`, to be awaited."""
        appends = self._async if self._async is not None else self._make_async()
        return appends.append_many(datas)

    def _make_async(self) -> AsyncAppends:
        from replog.wal.async_append import AsyncAppends

        with self._append_lock:
            self.check_usable()
            if self._async is None:
                self._async = AsyncAppends(self)
            return self._async

    # -- reading --

    def read(self, sequence: int) -> bytes:
        """The data of one entry, verified. Raises WalSequenceUnknown, WalDamaged."""
        return self.read_range(sequence, sequence, 0)[0]

    def read_range(self, first: int, last: int, bytes_max: int) -> list[bytes]:
        """The data of the entries that `read_frames` gives."""
        frames = self.read_frames(first, last, bytes_max)
        return frames.datas()

    def read_frames(self, first: int, last: int, bytes_max: int) -> Frames:
        """Entries from `first` on as they are on the disk, verified; at least one.

        They end with `last`, with `bytes_max` bytes of frames, or with the segment, whichever comes
        first. Entries that are written and not yet durable are read too. This works after a
        failure.

        Raises WalSequenceUnknown when `first` is not in the log; WalDamaged; WalFailed when the
        disk cannot read it.
        """
        try:
            frames = self._set.read_frames(first, last, bytes_max)
        except FileNotFoundError:  # truncated beside us
            raise WalSequenceUnknown(first, self._set.first_sequence, self._append_position.next_sequence) from None
        except OSError as error:
            raise WalFailed(f"{self.directory}: reading sequence {first}: {error}") from error
        if self._metrics is not None:
            self._metrics.read(len(frames.ends), sum(map(len, frames.datas())))
        return frames

    # -- truncating --

    def truncate_behind(self, sequence: int) -> None:
        """Discard every entry behind `sequence` (``first_sequence - 1`` discards all).

        Durable on return. A crash in between leaves a log that ends somewhere behind `sequence`,
        without a gap: whole segments go first, from the newest to the oldest, and the cut comes
        last. Raises WalSequenceUnknown when `sequence` is not in the log.
        """
        cut = sequence + 1
        with self._shape_lock, self._append_lock, self._sync_lock:
            self.check_usable()
            if not self._set.first_sequence <= cut <= self._append_position.next_sequence:
                raise WalSequenceUnknown(sequence, self._set.first_sequence, self._append_position.next_sequence)
            if cut == self._append_position.next_sequence:
                return
            try:
                segment, offset = self._set.locate(cut)
            except OSError as error:
                raise self._fail(error, "truncate") from error
            with self._all_or_fail("truncate"):
                self._begin_cut(cut)
                segments = list(self._set.all())
                while segments[-1] is not segment:
                    self._remove(segments.pop().path)
                file = self._append_position.file
                if segment is not self._active:
                    self._append_position.file.close()
                    file = self._fs.open(segment.path, writable=True)
                cut_and_zero(file, offset, self.options.preallocation)
            segment.next_sequence, segment.end_offset = cut, offset
            segment.index.cut(cut - segment.first_sequence)
            # The sequence moves before `_enter` moves the offset: a reader beside us must not look
            # for an entry behind the new offset.
            self._append_position.move(cut, self._append_position.end_offset)
            self._durable = cut
            self._enter(segment, file)
            self._set.replace(segments)

    def truncate_before(self, sequence: int) -> None:
        """Remove the segments whose entries are all before `sequence`; never the last one.

        Durable on return. They go from the oldest to the newest, so a crash in between leaves no
        gap.
        """
        with self._shape_lock:
            self.check_usable()
            with self._all_or_fail("truncate"):
                for segment in self._set.take_before(sequence):
                    self._remove(segment.path)

    def reset(self, next_sequence: int) -> None:
        """Discard everything; the next entry gets `next_sequence`.

        Durable on return. After a crash it is either done or not begun: the empty log is made
        beside the old one, under a name that recovery knows. Once that name is durable, the old
        segments go.
        """
        if not 0 <= next_sequence < SEQUENCE_MAX:
            raise WalSequenceUnknown(next_sequence, 0, SEQUENCE_MAX)
        with self._shape_lock, self._append_lock, self._sync_lock:
            self.check_usable()
            header = Header(self.codec.length_encoding, self.codec.checksum_type, next_sequence)
            with self._all_or_fail("reset"):
                file = make_segment(
                    self._fs, self.directory, header, self.options.preallocation, name=reset_name(next_sequence)
                )
                self._begin_cut(self._set.first_sequence)
                self._append_position.file.close()
                finish_reset(self._fs, self.directory)
            segment = Segment(join(self.directory, segment_name(next_sequence)), next_sequence, self.codec)
            self._append_position.move(next_sequence, self._append_position.end_offset)
            self._durable = next_sequence
            self._enter(segment, file)
            self._set.replace([segment])

    def _begin_cut(self, cut: int) -> None:
        """From now on nobody is promised an entry from `cut` on, even if the cut fails half-way."""
        self._append_lock.era = self._append_lock.era.end(cut)
        self._durable = min(self._durable, cut)

    def _remove(self, path: str) -> None:
        self._fs.remove(path)
        self._fs.sync_dir(self.directory)

    # -- closing --

    def close(self) -> None:
        """Sync what is written, end the threads, release the directory. Closing again does nothing.

        An append that is waiting when this begins returns durable, or gets the error. Raises
        WalFailed if this sync fails; everything is released then too.
        """
        with self._shape_lock:
            with self._append_lock:
                if self._closed:
                    return
                self._closed = True
                self._append_position.attention = -1
            try:
                if self._failure is None:
                    self.sync_written()
            finally:
                self.policy.stop()
                if self._async is not None:
                    self._async.stop()
                if self._preparer is not None:
                    self._preparer.discard()
                with self._append_lock, self._sync_lock:
                    self._set.close()
                    try:
                        self._append_position.file.close()
                    finally:
                        self._lock_file.release()
        if self._rolled:
            self._announce()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()
