"""An open log: appending, syncing, rollover, reading and truncation.

Three locks are always taken in this order:

1. `_shape_lock` serializes truncation, reset and close.
2. `_append_lock` orders the entries.
3. `_sync_lock` serializes syncs, and guards which file is the active one.

A sync holds only the last lock, so appends continue during it. A rollover holds it too, and syncs
the segment that it seals, so a sync never needs any file but the active one.

The append position advances after the write. Any entry before `next_sequence` is therefore in the
file, and is covered by a sync that starts later.

A failed write or sync is permanent. The log raises the error to every waiter and every later write,
and earlier entries stay readable. Reopening the log rereads it from disk.

An asynchronous exception (Ctrl-C, a signal handler) can interrupt an append between the write and
the position update, leaving stray bytes after the end. The next append clears them first, because
after a shorter entry their remainder would look like corruption.
"""

from __future__ import annotations

import errno
from array import array
from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from threading import Lock
from types import TracebackType
from typing import TYPE_CHECKING, Final, NamedTuple, Self

from replog.errors import (
    DiskFull,
    ReplogError,
    StorageError,
    WalAppendDiscarded,
    WalClosed,
    WalFailed,
    WalSequenceUnknown,
)
from replog.filesystem import Bytes, File, FileSystem, OsFile, is_disk_full, join
from replog.filesystem import Lock as DirectoryLock
from replog.system import platform
from replog.text.loggers import named_logger
from replog.wal.append_fast import AppendPosition
from replog.wal.fair_lock import FairLock
from replog.wal.format import FRAME_OVERHEAD_BYTES_MAX, Codec
from replog.wal.format.header import HEADER_BYTES, Header
from replog.wal.options import SEQUENCE_MAX, WalOptions
from replog.wal.recovery.apply import Recovery, cut_and_zero, finish_reset
from replog.wal.segment import Segment, make_segment, publish, reset_name, segment_name
from replog.wal.segment_set import Frames, SegmentPreparer, SegmentSet
from replog.wal.sync import Era, NoSync, SyncPolicy

if TYPE_CHECKING:
    from asyncio import Future

    from replog.wal.async_append import AsyncAppends
    from replog.wal.metrics import WalMetrics


RolloverCallback = Callable[[int, int], None]
"""Called after a rollover with the first sequence numbers of the sealed and the new segment.

No lock is held during the call.
"""
_NEVER: Final = 2**63
_WRITE_BYTES_MAX: Final = 1 << 30
"""A soft limit per write, because the kernel accepts at most 2 GiB."""
_ZEROS_AHEAD_BYTES: Final = 128 * 1024
_RELEASED_BYTES: Final = 1024 * 1024


def disk_error(error: OSError, doing: str) -> StorageError:
    """Translate an `OSError` to `DiskFull` or `WalFailed`."""
    return DiskFull(f"{doing}: no space left") if is_disk_full(error) else WalFailed(f"{doing}: {error}")


def _next_piece(buffer: Bytes, ends: Sequence[int], first: int, bytes_max: int) -> tuple[Bytes, Sequence[int]]:
    """The frames from number `first` up to the one that reaches `bytes_max`, and their ends."""
    base = ends[first - 1] if first else 0
    taken = ends[first : bisect_left(ends, base + bytes_max, first) + 1]
    return memoryview(buffer)[base : taken[-1]], array("Q", [end - base for end in taken])


class SegmentInfo(NamedTuple):
    """A segment, as reported by `Log.segments`."""

    path: str
    first_sequence: int
    next_sequence: int
    """The sequence number after its last entry."""
    end_offset: int
    """The file offset after its last entry."""
    codec: Codec


class Log:
    """A write-ahead log that is open for appending, as returned by `replog.wal.open`.

    It is thread-safe, and a context manager that closes the log. Operations raise `WalClosed` after
    `close`. After a failed write or sync, all that write raise `WalFailed` or `DiskFull`.
    """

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
        on_shrink: Callable[[], None] | None = None,
    ) -> None:
        append_lock = FairLock()
        append_position = AppendPosition(
            append_lock,
            append_other=self._append_other,
            attend=self._attend,
            finish_write=self._finish_write,
            fail=self._fail,
            interrupted=self._interrupt,
            after=self._after_append,
        )
        self.directory: Final = directory
        self.options: Final = options
        self.codec: Final = codec
        """The codec for new segments and for `append_frames`."""
        self._fs = fs
        self._metrics = metrics
        self._append_lock = append_lock
        self._sync_lock = Lock()
        self._append_position = append_position
        self._set = SegmentSet(fs, segments, append_position.place)
        self._active = segments[-1]
        """The segment being written."""
        self._durable = segments[-1].next_sequence
        """The next sequence at the start of the last successful sync."""
        self._failure: StorageError | None = None
        self._closed = False
        self.policy: Final = policy
        self._on_rollover = on_rollover
        self._on_shrink = on_shrink or (lambda: None)
        self._interrupted = False
        """An append was interrupted, and may have left bytes after the append position."""
        self._rolled: deque[tuple[int, int]] = deque()
        """Rollovers not yet reported to `on_rollover`."""
        self._preparer = SegmentPreparer(fs, directory, options.preallocation) if options.prepare_next else None
        self._enter(segments[-1], file)
        self.append: Callable[[Bytes], int] = append_position.append
        """`append(data)` appends one entry and returns its sequence number.

        It returns once the sync policy is satisfied. Raises `WalEntryTooLarge`, or
        `WalAppendDiscarded` if the entry was truncated while it waited for a sync.
        """
        self._waits = None if isinstance(policy, NoSync) else policy.appended
        if metrics is not None or self._waits is not None or on_rollover is not None:
            append_lock.add_duty()
        self.recovery: Final = recovery
        """What recovery did when the log was opened."""
        self._lock_file = lock
        self._shape_lock = Lock()
        self._async: AsyncAppends | None = None
        policy.start(self)
        if metrics is not None:
            metrics.observe(self, recovery)

    def __repr__(self) -> str:
        state = "failed" if self._failure is not None else "closed" if self._closed else "open"
        return f"<Log {self.directory!r} {state}, entries {self.first_sequence} to {self.last_sequence}>"

    # -- positions --

    @property
    def first_sequence(self) -> int:
        """The sequence number of the oldest entry; `next_sequence` if the log is empty."""
        return self._set.first_sequence

    @property
    def last_sequence(self) -> int:
        """The sequence number of the newest entry; `first_sequence - 1` if the log is empty."""
        return self._append_position.place()[0] - 1

    @property
    def next_sequence(self) -> int:
        """The sequence number of the next entry. Earlier ones are written, but maybe not synced."""
        return self._append_position.next_sequence

    @property
    def durable_sequence(self) -> int:
        """All entries before this sequence number are durable."""
        return self._durable

    @property
    def end_offset(self) -> int:
        """The file offset after the last entry in the last segment."""
        return self._append_position.end_offset

    @property
    def size_bytes(self) -> int:
        """The total size of the segments, including headers but not preallocated space."""
        return self._set.sealed_bytes + self._append_position.end_offset

    @property
    def segment_count(self) -> int:
        """The number of segment files."""
        return len(self._set)

    def segments(self) -> tuple[SegmentInfo, ...]:
        """The log's segments, oldest first."""
        with self._append_lock:
            return self._replog_peek_segments()

    def _replog_peek_segments(self) -> tuple[SegmentInfo, ...]:
        """As `segments`, without waiting for an append, which holds its lock during a rollover.

        No truncation may be running.
        """
        segments, (next_sequence, end_offset) = self._set.with_end()
        infos = [SegmentInfo(s.path, s.first_sequence, s.next_sequence, s.end_offset, s.codec) for s in segments]
        if next_sequence > infos[-1].first_sequence:  # otherwise the offset may still be the sealed segment's
            infos[-1] = infos[-1]._replace(next_sequence=next_sequence, end_offset=end_offset)
        return tuple(infos)

    # -- syncing --

    def sync(self) -> int:
        """Make all written entries durable, and return the new `durable_sequence`."""
        self.check_usable()
        return self.sync_written()

    def sync_written(self) -> int:
        """`sync` for use by sync policies. It does not raise `WalClosed`."""
        with self._sync_lock:
            target = self._append_position.place()[0]
            if target <= self._durable:
                return self._durable
            if self._failure is not None:
                raise self._failure
            started = self._metrics.now() if self._metrics is not None else 0.0
            try:
                self._append_position.file.sync()
            except OSError as error:
                raise self._fail(error, "sync") from error
            self._durable = target
        if self._metrics is not None:
            self._metrics.synced(started)
        return target

    # -- failure --

    @property
    def failure(self) -> ReplogError | None:
        """The error that failed the log, or `None` if it is healthy."""
        return self._failure

    def check_usable(self) -> None:
        """Raise if the log has failed or is closed."""
        if self._failure is not None:
            raise self._failure
        if self._closed:
            raise WalClosed(f"{self.directory}: the log is closed")

    def _fail(self, error: OSError, doing: str) -> StorageError:
        """Mark the log as failed, and return the exception to raise."""
        if self._failure is None:
            self._failure = disk_error(error, f"{self._active.path}: {doing}")
            if self._metrics is not None:
                self._metrics.failed()
        self._append_position.attend_from(-1)
        return self._failure

    @contextmanager
    def _all_or_fail(self, doing: str) -> Iterator[None]:
        """Fail the log unless the block completes, because a partial change cannot be resumed."""
        try:
            yield
        except OSError as error:
            raise self._fail(error, doing) from error
        except BaseException:
            self._fail(OSError(errno.EINTR, "interrupted"), doing)
            raise

    # -- appending --

    def _enter(self, segment: Segment, file: File) -> None:
        """Make `segment` the active one.

        Its `next_sequence` and `end_offset` go stale; the append position tracks them.
        """
        self._active = segment
        self._zeroed_upto = self._released_upto = 0
        self._append_position.enter(file, segment.codec, segment.end_offset, segment.next_sequence)
        self._roll_at = max(self.options.segment_bytes_max, HEADER_BYTES + 1)
        self._prepare_at = self._roll_at // 2 if self._preparer is not None else _NEVER
        self._watch()

    def _watch(self) -> None:
        """Set the offset from which appends take the slow path.

        This cannot miss a concurrent failure: `_fail` records the failure before it sets
        `attention`, and this method sets `attention` before it checks for one.
        """
        self._append_position.attend_from(min(self._roll_at, self._active.index.next_point))
        if self._failure is not None or self._interrupted:
            self._append_position.attend_from(-1)

    def append_many(self, datas: Sequence[Bytes]) -> int:
        """Append a batch of entries, and return the sequence number of the first.

        An empty batch returns `next_sequence`. The batch is not atomic: a crash may keep any prefix
        of it. Raises `WalEntryTooLarge` before writing anything, or `WalAppendDiscarded` if entries
        were truncated while they waited for a sync.
        """
        first, era = self.write_many(datas)
        if self._waits is not None and datas:
            self._wait_for_promise(first + len(datas), era)
        return first

    def write_many(self, datas: Sequence[Bytes]) -> tuple[int, Era]:
        """Like `append_many`, but does not wait for a sync.

        Also returns the `Era`, which can tell later whether the entries were truncated.
        """
        with self._append_lock:
            era = self._append_lock.era
            if self._append_position.end_offset >= self._append_position.attention():
                self._attend()
            first, codec = self._append_position.next_sequence, self._active.codec
            if codec is not self.codec:
                # The next segment uses another codec. Reject entries that are too large for it
                # before writing anything.
                self.codec.encode_batch(datas)
            buffer, ends = codec.encode_batch(datas)
            done = self._store(buffer, ends)
            if done < len(ends):
                self._store(*self.codec.encode_batch(datas[done:]))
        if self._rolled:
            self._announce()
        if self._metrics is not None:
            self._metrics.appended(len(datas), sum(map(len, datas)))
        return first, era

    def append_frames(self, buffer: Bytes, ends: Sequence[int], *, wait: bool = True) -> int:
        """Like `append_many`, for entries already framed by `codec`. They are not verified.

        With `wait=False` it returns after the write, regardless of the sync policy; a later `sync`
        makes the entries durable.
        """
        with self._append_lock:
            era = self._append_lock.era
            if self._active.codec is not self.codec:
                self.check_usable()
                self._roll()  # the log was opened with other settings
            if not ends:
                self.check_usable()
            first = self._append_position.place()[0]
            done = self._store(buffer, ends)
            assert done == len(ends)
        if self._rolled:
            self._announce()
        if self._metrics is not None:
            self._metrics.appended(len(ends), sum(map(len, self.codec.split(bytes(buffer), 0, ends))))
        if self._waits is not None and ends and wait:
            self._wait_for_promise(first + len(ends), era)
        return first

    def zero_ahead(self) -> None:
        """Write zeros into the preallocated blocks after the end of the log, if not yet done.

        The first sync of a preallocated block must also update filesystem metadata, which doubles
        its latency. This lets one sync pay for many blocks. Call it before a sync when each sync
        covers only a few blocks.
        """
        with self._append_lock:
            self.check_usable()
            offset = self._append_position.end_offset
            upto = min(offset + _ZEROS_AHEAD_BYTES, self.options.preallocation, self._roll_at)
            if self._zeroed_upto <= offset < upto and not self._interrupted:
                self._zeroed_upto = upto
                with self._all_or_fail("writing zeros ahead"):
                    self._append_position.file.pwrite(bytes(upto - offset), offset)  # a short write is harmless

    def release_memory(self) -> None:
        """Evict written entries from the page cache, in steps of 1 MiB. Call it after a sync.

        Otherwise a busy log fills the page cache, and every write has to use cold pages.
        """
        with self._append_lock:
            file, offset = self._append_position.file, self._append_position.end_offset
            upto = offset - offset % _RELEASED_BYTES
            if upto > self._released_upto and isinstance(file, OsFile):
                self._released_upto = upto
                platform.drop_cache(file.descriptor, upto)

    def _store(self, buffer: Bytes, ends: Sequence[int]) -> int:
        """Write framed entries, rolling over between them as needed.

        Returns the number written, which is short only if the next segment has another codec.
        """
        append_position, codec, count = self._append_position, self._active.codec, len(ends)
        done = 0
        while done < count:
            next_sequence, offset = append_position.place()
            if offset >= append_position.attention():
                self._attend()
                if self._active.codec is not codec:
                    return done
                next_sequence, offset = append_position.place()
            piece, piece_ends, end = buffer, ends, offset + len(buffer)
            if done or end > self._roll_at or end - offset > _WRITE_BYTES_MAX:
                piece, piece_ends = _next_piece(buffer, ends, done, min(self._roll_at - offset, _WRITE_BYTES_MAX))
                end = offset + len(piece)
            try:
                if append_position.file.pwrite(piece, offset) != end - offset:
                    self._finish_write(piece, offset)
                append_position.move(next_sequence + len(piece_ends), end)
            except OSError as error:
                raise self._fail(error, "append") from error
            except BaseException:
                self._interrupt()
                raise
            if end > self._active.index.next_point:
                self._active.index.add(next_sequence - self._active.first_sequence, offset, piece_ends)
                self._watch()
            done += len(piece_ends)
        return done

    def _append_other(self, data: Bytes) -> int:
        """Append an entry whose length has no cached packer, and cache one if it is short."""
        with self._append_lock:
            era = self._append_lock.era
            if self._append_position.end_offset >= self._append_position.attention():
                self._attend()
            first, codec = self._append_position.next_sequence, self._active.codec
            codec.packer(len(data))
            frame = codec.encode_frame(data)
            self._store(frame, (len(frame),))
        self._after_append(first + 1, len(data), era)
        return first

    def _after_append(self, next_sequence: int, data_bytes: int, era: Era) -> None:
        """The follow-up to a single append. No lock is held."""
        self._append_lock.wake()
        if self._rolled:
            self._announce()
        if self._metrics is not None:
            self._metrics.appended(1, data_bytes)
        if self._waits is not None:
            self._wait_for_promise(next_sequence, era)

    def _wait_for_promise(self, next_sequence: int, era: Era) -> None:
        """Wait until the sync policy is satisfied for the entries before `next_sequence`.

        A truncation may discard them and reuse their numbers, so `era` is checked after the wait.
        Entries that exist then also existed during the sync.
        """
        assert self._waits is not None
        self._waits(next_sequence)
        # A non-blocking policy guarantees only the write.
        if self.policy.waits and not era.has_kept(next_sequence):
            raise WalAppendDiscarded(next_sequence - 1, self._append_position.next_sequence)

    def _attend(self) -> None:
        """The slow path before a write; see `AppendPosition.attend_from`."""
        self.check_usable()
        if self._interrupted:
            self._clear_interrupted()
        append_position = self._append_position
        if append_position.end_offset >= self._roll_at:
            self._roll()
        active, offset = self._active, append_position.end_offset
        if offset >= active.index.next_point:
            active.index.note(append_position.next_sequence - active.first_sequence, offset)
        self._watch()
        if offset >= self._prepare_at:
            assert self._preparer is not None
            self._preparer.start()

    def _interrupt(self) -> None:
        """An append was interrupted; its thread still holds the append lock."""
        self._interrupted = True
        self._append_position.attend_from(-1)

    def _clear_interrupted(self) -> None:
        """Remove the bytes that an interrupted append left after the append position."""
        append_position = self._append_position
        with self._all_or_fail("clearing an interrupted append"):
            # No frame starts with this many zeros.
            if any(append_position.file.pread(FRAME_OVERHEAD_BYTES_MAX, append_position.end_offset)):
                self._on_shrink()
                cut_and_zero(append_position.file, append_position.end_offset, self.options.preallocation)
        self._interrupted = False

    def _finish_write(self, data: Bytes, offset: int) -> None:
        """Complete a short write, or raise the `OSError` that explains it.

        The number of bytes written is unknown here, so everything is rewritten. A full disk accepts
        the same prefix again, and only writing the remainder raises ENOSPC.
        """
        written = self._append_position.file.pwrite(data, offset)
        if written < len(data):
            written += self._append_position.file.pwrite(memoryview(data)[written:], offset + written)
        if written != len(data):
            raise OSError(
                errno.EIO, f"short write: {written} of {len(data)} bytes at offset {offset}", self._active.path
            )

    # -- rollover --

    def _replog_roll_now(self) -> None:
        """Start the next segment early, so that `truncate_before` can remove every entry."""
        with self._append_lock:
            if self._interrupted:
                self._clear_interrupted()
            self._roll()
        self._announce()

    def _roll(self) -> None:
        """Seal the active segment and start the next one. The append lock is held.

        The old segment is trimmed and synced before the new one is named, so a segment with a
        successor is always complete.
        """
        started = self._metrics.now() if self._metrics is not None else 0.0
        with self._sync_lock:
            self.check_usable()
            sealed, file = self._active, self._append_position.file
            next_sequence, end_offset = self._append_position.place()
            if next_sequence >= SEQUENCE_MAX:
                raise self._fail(OSError(errno.EOVERFLOW, "no sequence numbers are left"), "rollover")
            header = Header(self.codec.length_encoding, self.codec.checksum_type, next_sequence)
            with self._all_or_fail("rollover"):
                if end_offset < self._roll_at:
                    self._on_shrink()
                if file.size() != end_offset:
                    file.truncate(end_offset)
                file.sync()
                self._durable = max(self._durable, next_sequence)
                if sealed.first_sequence == next_sequence:
                    # The new segment replaces this empty one, which some filesystems refuse while
                    # it is open.
                    file.close()
                    self._set.replace(self._set.all())
                blank = self._preparer.take() if self._preparer is not None else None
                if blank is not None:
                    next_file = publish(self._fs, self.directory, blank, header, segment_name(next_sequence))
                else:
                    next_file = make_segment(self._fs, self.directory, header, self.options.preallocation)
                file.close()
            sealed.next_sequence, sealed.end_offset = next_sequence, end_offset
            segment = Segment(join(self.directory, segment_name(next_sequence)), next_sequence, self.codec)
            if sealed.first_sequence == next_sequence:  # it was empty, and the new one replaced it
                self._set.replace([*self._set.all()[:-1], segment])
            else:
                self._set.add(segment)
                if self._on_rollover is not None:
                    self._rolled.append((sealed.first_sequence, next_sequence))
            self._enter(segment, next_file)
        if self._metrics is not None:
            self._metrics.rolled_over(started)

    def _announce(self) -> None:
        """Report pending rollovers to `on_rollover`. No lock is held."""
        while self._rolled:
            try:
                previous, following = self._rolled.popleft()
            except IndexError:
                return  # another thread took it
            if self._on_rollover is not None:
                self._on_rollover(previous, following)

    # -- asyncio --

    def append_async(self, data: Bytes) -> Future[int]:
        """Like `append`, but returns a future.

        Appends from one event loop iteration share a write. Waiting appends share an fsync, which
        runs in a helper thread.
        """
        appends = self._async if self._async is not None else self._make_async()
        return appends.append(data)

    def append_many_async(self, datas: Sequence[Bytes]) -> Future[int]:
        """Like `append_many`, but returns a future."""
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
        """Read and verify one entry. Raises `WalSequenceUnknown` or `WalCorrupt`."""
        return self.read_range(sequence, sequence, 0)[0]

    def read_range(self, first: int, last: int, bytes_max: int) -> list[bytes]:
        """Like `read_frames`, but returns the data of each entry."""
        frames = self.read_frames(first, last, bytes_max)
        return frames.datas()

    def read_frames(self, first: int, last: int, bytes_max: int) -> Frames:
        """Read and verify the raw frames from `first` on, at least one.

        The result ends at `last`, at `bytes_max` bytes or at the end of the segment, whichever
        comes first. It may include entries that are not yet durable. Reading still works after the
        log has failed.

        Raises `WalSequenceUnknown` if `first` is not in the log, `WalCorrupt` on corruption, and
        `WalFailed` on an I/O error.
        """
        try:
            frames = self._set.read_frames(first, last, bytes_max)
        except FileNotFoundError:  # truncated concurrently
            raise WalSequenceUnknown(first, self._set.first_sequence, self._append_position.next_sequence) from None
        except OSError as error:
            raise WalFailed(f"{self.directory}: reading sequence {first}: {error}") from error
        if self._metrics is not None:
            self._metrics.read(len(frames.ends), sum(map(len, frames.datas())))
        return frames

    # -- truncating --

    def truncate_behind(self, sequence: int) -> None:
        """Discard all entries after `sequence`; `first_sequence - 1` discards everything.

        Durable on return. Segments are removed newest first, so a crash leaves a gapless log that
        ends at or after `sequence`. Raises `WalSequenceUnknown` if `sequence` is not in the log.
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
                self._on_shrink()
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
            # Lower the sequence before `_enter` lowers the offset, so that a concurrent reader
            # never looks for an entry beyond the new offset.
            self._append_position.move(cut, self._append_position.end_offset)
            self._durable = cut
            self._enter(segment, file)
            self._set.replace(segments)

    def truncate_before(self, sequence: int) -> None:
        """Remove the segments that hold only entries before `sequence`, except the last one.

        Durable on return. Segments are removed oldest first, so a crash leaves no gap. A
        `sequence` beyond the end counts as the end, and is logged, since it is usually a mistake.
        """
        with self._shape_lock:
            self.check_usable()
            if sequence > self.next_sequence:
                text = "%s: truncate_before(%d) is beyond the end at %d, and removes all segments but the last"
                named_logger("replog").warning(text, self.directory, sequence, self.next_sequence)
            with self._all_or_fail("truncate"):
                for segment in self._set.take_before(sequence):
                    self._remove(segment.path)

    def reset(self, next_sequence: int) -> None:
        """Discard all entries, and continue at `next_sequence`.

        Atomic, and durable on return. The empty segment is first made durable under a name that
        recovery recognizes, and only then are the old segments removed.
        """
        if not 0 <= next_sequence < SEQUENCE_MAX:
            raise WalSequenceUnknown(next_sequence, 0, SEQUENCE_MAX)
        with self._shape_lock, self._append_lock, self._sync_lock:
            self.check_usable()
            header = Header(self.codec.length_encoding, self.codec.checksum_type, next_sequence)
            with self._all_or_fail("reset"):
                self._on_shrink()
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
        """Stop acknowledging entries from `cut` on, even if the truncation fails midway."""
        self._append_lock.era = self._append_lock.era.end(cut)
        self._durable = min(self._durable, cut)

    def _remove(self, path: str) -> None:
        with suppress(FileNotFoundError):  # it was lost, and is no longer needed
            self._fs.remove(path)
        self._fs.sync_dir(self.directory)

    # -- closing --

    def close(self) -> None:
        """Sync the log, stop its threads and unlock the directory. Idempotent.

        Waiting appends either return as durable or raise. Raises `WalFailed` if the final sync
        fails; all resources are released regardless.
        """
        with self._shape_lock:
            with self._append_lock:
                if self._closed:
                    return
                self._closed = True
                self._append_position.attend_from(-1)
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
        self._announce()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()
