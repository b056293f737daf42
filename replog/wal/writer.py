"""Writing a log: appending, and rolling over to the next segment.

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
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from replog.errors import WalAppendDiscarded
from replog.filesystem import Bytes, File, FileSystem, OsFile, join
from replog.system.syscalls import drop_cache
from replog.wal.append_fast import AppendPosition
from replog.wal.fair_lock import FairLock
from replog.wal.format import FRAME_OVERHEAD_BYTES_MAX, Codec
from replog.wal.format.header import HEADER_BYTES, Header
from replog.wal.log_state import LogState
from replog.wal.options import SEQUENCE_MAX, WalOptions
from replog.wal.recovery.apply import cut_and_zero
from replog.wal.segment import Segment, make_segment, publish, segment_name
from replog.wal.segment_set import SegmentPreparer
from replog.wal.sync import Era, NoSync, SyncPolicy

if TYPE_CHECKING:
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


class LogWriter(LogState):
    """The part of `replog.wal.log.Log` that adds entries."""

    __slots__ = (
        "_interrupted",
        "_on_rollover",
        "_prepare_at",
        "_preparer",
        "_released_upto",
        "_roll_at",
        "_rolled",
        "_waits",
        "_zeroed_upto",
        "append",
        "policy",
    )

    def __init__(
        self,
        fs: FileSystem,
        directory: str,
        options: WalOptions,
        codec: Codec,
        segments: Sequence[Segment],
        file: File,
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
        super().__init__(fs, directory, options, codec, segments, append_lock, append_position, metrics)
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

    # -- appending --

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
