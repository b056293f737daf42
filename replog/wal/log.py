"""An open log: appending, syncing, rollover, reading and truncation.

Three locks, always taken in this order:

1. `Log._shape_lock`: one truncation, reset or close at a time.
2. `_append_lock`: the order of entries.
3. `_sync_lock`: one sync at a time, and which file is the last one.

A sync holds only the last of them, so appends go on beside it. A rollover holds it too. So no sync
can be of the wrong file: what is not in the last segment was synced when that segment was sealed.

The append position moves after the write. So whoever reads `next_sequence` finds those entries in
the file, and a sync that begins afterwards covers them.

A failed write or sync is final. The log keeps the error, gives it to every waiter and every later
call, and does not write again. What was written before stays readable. To go on, open the log
again: that reads the disk afresh.

An interruption (Ctrl-C, or a signal handler that raises) can end an append between its write and
the move of the append position. Then bytes stand behind the append position that are no entry. The
next append clears them away first, because behind a shorter entry their rest would look like
damage.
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

from replog.compat import attributes
from replog.errors import (
    DiskFull,
    ReplogError,
    StorageError,
    WalAppendDiscarded,
    WalClosed,
    WalFailed,
    WalSequenceUnknown,
)
from replog.filesystem import Bytes, File, FileSystem, OsFile, join
from replog.filesystem import Lock as DirectoryLock
from replog.system.syscalls import drop_cache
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
"""Called after a rollover with the first sequence of the sealed segment, and that of the new one.

No lock is held.
"""
_NEVER: Final = 2**63
_WRITE_BYTES_MAX: Final = 1 << 30
"""No write is much larger: the system takes at most 2 GiB at once."""
_ZEROS_AHEAD_BYTES: Final = 128 * 1024
_RELEASED_BYTES: Final = 1024 * 1024


def disk_error(error: OSError, doing: str) -> StorageError:
    """The named error for what the disk said: DiskFull, or WalFailed."""
    full = error.errno in (errno.ENOSPC, errno.EDQUOT)
    return DiskFull(f"{doing}: no space left") if full else WalFailed(f"{doing}: {error}")


class SegmentInfo(NamedTuple):
    """One segment as `Log.segments` reports it."""

    path: str
    first_sequence: int
    next_sequence: int
    """Behind its last entry."""
    end_offset: int
    """Behind its last entry, in bytes from the beginning of the file."""
    codec: Codec


@attributes.of_log
class Log:
    """A log that is open for appending: locked, recovered, every entry verified.

    Made by `replog.wal.open`. Any thread may call it. Every method raises WalClosed after `close`,
    and WalFailed or DiskFull once a write or sync has failed.
    """

    __slots__ = (
        "_active",
        "_append_lock",
        "_append_position",
        "_async",
        "_closed",
        "_durable",
        "_failure",
        "_fs",
        "_interrupted",
        "_lock_file",
        "_metrics",
        "_on_rollover",
        "_prepare_at",
        "_preparer",
        "_released_upto",
        "_roll_at",
        "_rolled",
        "_set",
        "_shape_lock",
        "_sync_lock",
        "_waits",
        "_zeroed_upto",
        "append",
        "codec",
        "directory",
        "options",
        "policy",
        "recovery",
    )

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
        """How entries are framed from the next segment on, and in `append_frames`."""
        self._fs = fs
        self._metrics = metrics
        self._append_lock = append_lock
        self._sync_lock = Lock()
        self._append_position = append_position
        self._set = SegmentSet(fs, segments, append_position.place)
        self._active = segments[-1]
        """The segment that is written."""
        self._durable = segments[-1].next_sequence
        """Where the log ended before the last sync that succeeded."""
        self._failure: StorageError | None = None
        self._closed = False
        self.policy: Final = policy
        self._on_rollover = on_rollover
        self._interrupted = False
        """An append was interrupted: there may be bytes behind the append position."""
        self._rolled: deque[tuple[int, int]] = deque()
        """Rollovers for which `on_rollover` has still to be called."""
        self._preparer = SegmentPreparer(fs, directory, options.preallocation) if options.prepare_next else None
        self._enter(segments[-1], file)
        self.append: Callable[[Bytes], int] = append_position.append
        """``append(data) -> sequence``: append one entry.

        Returns when the sync policy's promise holds. Raises WalEntryTooLarge; WalAppendDiscarded
        when the entry was cut off while it waited.
        """
        self._waits = None if isinstance(policy, NoSync) else policy.appended
        if metrics is not None or self._waits is not None or on_rollover is not None:
            append_lock.add_duty()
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

    # -- how far it reaches --

    @property
    def first_sequence(self) -> int:
        """Of the oldest entry; equals `next_sequence` in an empty log."""
        return self._set.first_sequence

    @property
    def last_sequence(self) -> int:
        """Of the newest entry; `first_sequence` - 1 in an empty log."""
        return self._append_position.next_sequence - 1

    @property
    def next_sequence(self) -> int:
        """What the next entry gets. All entries before it are with the operating system."""
        return self._append_position.next_sequence

    @property
    def durable_sequence(self) -> int:
        """All entries before it survive a power cut."""
        return self._durable

    @property
    def end_offset(self) -> int:
        """Behind the last entry, in the last segment."""
        return self._append_position.end_offset

    @property
    def size_bytes(self) -> int:
        """Bytes of all segments, headers included and preallocation not."""
        return self._set.sealed_bytes + self._append_position.end_offset

    @property
    def segment_count(self) -> int:
        return len(self._set)

    def segments(self) -> tuple[SegmentInfo, ...]:
        """What the log consists of, oldest first."""
        with self._append_lock:
            infos = [
                SegmentInfo(s.path, s.first_sequence, s.next_sequence, s.end_offset, s.codec) for s in self._set.all()
            ]
            next_sequence, end_offset = self._append_position.place()
            infos[-1] = infos[-1]._replace(next_sequence=next_sequence, end_offset=end_offset)
            return tuple(infos)

    # -- syncing --

    def sync(self) -> int:
        """Data-sync all that is written; returns the new `durable_sequence`."""
        self.check_usable()
        return self.sync_written()

    def sync_written(self) -> int:
        """As `sync`, for the policies: on a closed log it returns what is durable."""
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

    # -- failing --

    @property
    def failure(self) -> ReplogError | None:
        """The error of every call since a write or sync has failed; None while all is well."""
        return self._failure

    def check_usable(self) -> None:
        """Raise what every call raises once the log has failed or is closed."""
        if self._failure is not None:
            raise self._failure
        if self._closed:
            raise WalClosed(f"{self.directory}: the log is closed")

    def _fail(self, error: OSError, doing: str) -> StorageError:
        """From now on the log is not written any more; returns what to raise."""
        if self._failure is None:
            self._failure = disk_error(error, f"{self._active.path}: {doing}")
            if self._metrics is not None:
                self._metrics.failed()
        self._append_position.attention = -1
        return self._failure

    @contextmanager
    def _all_or_fail(self, doing: str) -> Iterator[None]:
        """What begins in here ends, or the log has failed: nobody can go on from the middle."""
        try:
            yield
        except OSError as error:
            raise self._fail(error, doing) from error
        except BaseException:
            self._fail(OSError(errno.EINTR, "interrupted"), doing)
            raise

    # -- appending --

    def _enter(self, segment: Segment, file: File) -> None:
        """Write to this segment from now on.

        Its `next_sequence` and `end_offset` are old from here on: the append position has them.
        """
        self._active = segment
        self._zeroed_upto = self._released_upto = 0
        self._append_position.enter(file, segment.codec, segment.end_offset, segment.next_sequence)
        self._roll_at = max(self.options.segment_bytes_max, HEADER_BYTES + 1)
        self._prepare_at = self._roll_at // 2 if self._preparer is not None else _NEVER
        self._watch()

    def _watch(self) -> None:
        """Set from which offset on an append has more to do than to write.

        A failure in another thread is not overlooked. It is noted first, and sets `attention`
        after that. Here `attention` is set first, and failures are looked for after that.
        """
        self._append_position.attention = min(self._roll_at, self._active.index.next_point)
        if self._failure is not None or self._interrupted:
            self._append_position.attention = -1

    def append_many(self, datas: Sequence[Bytes]) -> int:
        """Append entries as one batch; returns the sequence number of the first.

        Without entries, that of the next one. After a crash any number of them may be there, from
        the first on. Raises WalEntryTooLarge, then none is written; WalAppendDiscarded when some
        were cut off while they waited.
        """
        first, era = self.write_many(datas)
        if self._waits is not None and datas:
            self._wait_for_promise(first + len(datas), era)
        return first

    def write_many(self, datas: Sequence[Bytes]) -> tuple[int, Era]:
        """As `append_many`, but returns when the operating system has the bytes.

        The era knows later whether the entries are still there.
        """
        with self._append_lock:
            era = self._append_lock.era
            if self._append_position.end_offset >= self._append_position.attention:
                self._attend()
            first, codec = self._append_position.next_sequence, self._active.codec
            if codec is not self.codec:
                # Other settings were chosen at open. What is too large for the next segment is
                # refused before anything is written.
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
        """As `append_many`, for entries that `codec` has framed. They are not verified again.

        `wait=False`: return once the operating system has the bytes, whatever the sync policy. A
        later `sync` makes them durable.
        """
        with self._append_lock:
            era = self._append_lock.era
            if self._active.codec is not self.codec:
                self.check_usable()
                self._roll()  # other settings were chosen at open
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
        """Write zeros into the reserved blocks behind the log's end, unless that was done.

        The file reads the same afterwards. But the first sync of a reserved block also has to
        record that the block is in use, which doubles its time. This way one sync does so for many.
        Call it before a sync, where each sync has a few blocks.
        """
        with self._append_lock:
            self.check_usable()
            offset = self._append_position.end_offset
            upto = min(offset + _ZEROS_AHEAD_BYTES, self.options.preallocation, self._roll_at)
            if self._zeroed_upto <= offset < upto and not self._interrupted:
                self._zeroed_upto = upto
                with self._all_or_fail("writing zeros ahead"):
                    self._append_position.file.pwrite(bytes(upto - offset), offset)  # fewer do no harm

    def release_memory(self) -> None:
        """Nobody will read soon what was written: the system may have its memory back.

        Else a busy log fills all memory, and each write needs pages that are in no cache. Call it
        behind a sync. It does something once for each MiB.
        """
        with self._append_lock:
            file, offset = self._append_position.file, self._append_position.end_offset
            upto = offset - offset % _RELEASED_BYTES
            if upto > self._released_upto and isinstance(file, OsFile):
                self._released_upto = upto
                with suppress(OSError):  # only a hint
                    drop_cache(file.descriptor, upto)

    def _store(self, buffer: Bytes, ends: Sequence[int]) -> int:
        """Write framed entries, rolling over between them where the limit says so.

        Returns how many are written. These are all, or those before a segment with another codec.
        """
        append_position, codec, count = self._append_position, self._active.codec, len(ends)
        base = done = 0
        while done < count:
            next_sequence, offset = append_position.place()
            if offset >= append_position.attention:
                self._attend()
                if self._active.codec is not codec:
                    return done
                next_sequence, offset = append_position.place()
            last = count - 1
            room = min(self._roll_at - offset, _WRITE_BYTES_MAX)
            if count - done > 1 and ends[last - 1] - base >= room:
                # The first entry that reaches the limit is the last one of this write.
                last = bisect_left(ends, base + room, done)
            whole = not base and last == count - 1
            piece = buffer if whole else memoryview(buffer)[base : ends[last]]
            piece_ends = ends if whole else array("Q", [end - base for end in ends[done : last + 1]])
            try:
                if append_position.file.pwrite(piece, offset) != len(piece):
                    self._finish_write(piece, offset)
                append_position.move(next_sequence + last + 1 - done, offset + len(piece))
            except OSError as error:
                raise self._fail(error, "append") from error
            except BaseException:
                self._interrupt()
                raise
            index = self._active.index
            if offset + len(piece) > index.next_point:
                index.add(next_sequence - self._active.first_sequence, offset, piece_ends)
                self._watch()
            base, done = ends[last], last + 1
        return done

    def _append_other(self, data: Bytes) -> int:
        """Append an entry of a length for which there is no packer. A short one gets one now."""
        with self._append_lock:
            era = self._append_lock.era
            if self._append_position.end_offset >= self._append_position.attention:
                self._attend()
            first, codec = self._append_position.next_sequence, self._active.codec
            codec.packer(len(data))
            frame = codec.encode_frame(data)
            self._store(frame, (len(frame),))
        self._after_append(first + 1, len(data), era)
        return first

    def _after_append(self, next_sequence: int, data_bytes: int, era: Era) -> None:
        """What follows the append of one entry. No lock is held."""
        self._append_lock.wake()
        if self._rolled:
            self._announce()
        if self._metrics is not None:
            self._metrics.appended(1, data_bytes)
        if self._waits is not None:
            self._wait_for_promise(next_sequence, era)

    def _wait_for_promise(self, next_sequence: int, era: Era) -> None:
        """Wait until the policy's promise holds for the entries before `next_sequence`.

        They were written in this era. A cut may take entries away, and others get their numbers. So
        the era is asked after the wait: entries that are there now were there during the sync.
        """
        assert self._waits is not None
        self._waits(next_sequence)
        # A policy that does not wait has promised no more than the write.
        if self.policy.waits and not era.has_kept(next_sequence):
            raise WalAppendDiscarded(next_sequence - 1, self._append_position.next_sequence)

    def _attend(self) -> None:
        """Called now and then, before an append writes: see `AppendPosition.attention`."""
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
        self._append_position.attention = -1

    def _clear_interrupted(self) -> None:
        """Cut off what an interrupted append has written behind the append position."""
        append_position = self._append_position
        with self._all_or_fail("clearing an interrupted append"):
            # No frame begins with so many zeros.
            if any(append_position.file.pread(FRAME_OVERHEAD_BYTES_MAX, append_position.end_offset)):
                cut_and_zero(append_position.file, append_position.end_offset, self.options.preallocation)
        self._interrupted = False

    def _finish_write(self, data: Bytes, offset: int) -> None:
        """The device took only a part of `data`. Try once more, and raise OSError with the reason.

        How much it took is not known here, so all of it is written again. A full disk takes the
        same part again. Only the write of the rest alone says ENOSPC.
        """
        written = self._append_position.file.pwrite(data, offset)
        if written < len(data):
            written += self._append_position.file.pwrite(memoryview(data)[written:], offset + written)
        if written != len(data):
            raise OSError(
                errno.EIO, f"short write: {written} of {len(data)} bytes at offset {offset}", self._active.path
            )

    # -- rolling over --

    def _roll(self) -> None:
        """Seal the last segment and begin the next one. The append lock is held.

        The old segment is cut and synced before the next one gets its name. So a segment that has a
        successor is whole.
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
                if file.size() != end_offset:
                    file.truncate(end_offset)
                file.sync()
                self._durable = max(self._durable, next_sequence)
                blank = self._preparer.take() if self._preparer is not None else None
                if blank is not None:
                    next_file = publish(self._fs, self.directory, blank, header, segment_name(next_sequence))
                else:
                    next_file = make_segment(self._fs, self.directory, header, self.options.preallocation)
                file.close()
            sealed.next_sequence, sealed.end_offset = next_sequence, end_offset
            segment = Segment(join(self.directory, segment_name(next_sequence)), next_sequence, self.codec)
            if sealed.first_sequence == next_sequence:  # it was empty: the new one has taken its name
                self._set.replace([*self._set.all()[:-1], segment])
            else:
                self._set.add(segment)
                if self._on_rollover is not None:
                    self._rolled.append((sealed.first_sequence, next_sequence))
            self._enter(segment, next_file)
        if self._metrics is not None:
            self._metrics.rolled_over(started)

    def _announce(self) -> None:
        """Call `on_rollover` for each rollover since the last time. No lock is held."""
        while self._rolled:
            try:
                previous, following = self._rolled.popleft()
            except IndexError:
                return  # another thread does it
            if self._on_rollover is not None:
                self._on_rollover(previous, following)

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
