"""The append position, and the fast path that appends a single entry.

`append` is the only function in this package that is micro-optimized:

* It is a closure, because a closure variable costs a third of an attribute access.
* Each closure variable also adds to the cost of a call, so rarely used state is on one object.
* A single `try` covers the whole write.
* One comparison (`attention`) guards all rare work before the write, and one flag
  (`FairLock.waiters`) all work after it.
* A precompiled `Struct` frames the entry in one call.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import Any, Final

from replog.filesystem import Bytes, File, raw_pwrite
from replog.wal.fair_lock import FairLock
from replog.wal.format import Codec, Packer
from replog.wal.format.header import HEADER_BYTES
from replog.wal.sync import Era


class AppendPosition:
    """The position of the next entry.

    Only the holder of the `FairLock` changes it, except that a failure in any thread lowers
    `attention`.
    """

    file: File
    codec: Codec

    def __init__(
        self,
        lock: FairLock,
        *,
        append_other: Callable[[Bytes], int],
        attend: Callable[[], None],
        finish_write: Callable[[Bytes, int], None],
        fail: Callable[[OSError, str], Exception],
        interrupted: Callable[[], None],
        after: Callable[[int, int, Era], None],
    ) -> None:
        self.append_other: Final = append_other
        """Appends an entry for which there is no packer."""
        self.attend: Final = attend
        """Called before the write when `end_offset` has reached `attention`."""
        self.finish_write: Final = finish_write
        """Called with the frame and its offset after a short write."""
        self.fail: Final = fail
        """Called with an I/O error. Returns the exception to raise."""
        self.interrupted: Final = interrupted
        """Called when an append was interrupted, before or after its write."""
        self.after: Final = after
        """Called without the lock if there are `waiters`, with next sequence, size and era."""
        tokens = lock.tokens
        end_offset, next_sequence, attention = HEADER_BYTES, 0, 0
        packers: dict[int, Packer]
        crc: Callable[..., int]
        pwrite: Callable[[Any, Bytes, int], int]
        handle: Any

        def append(data: Bytes) -> int:
            """Append one entry, and return its sequence number once the sync policy is satisfied.

            Raises `WalEntryTooLarge`.
            """
            nonlocal end_offset, next_sequence
            try:
                era = tokens.pop()
            except IndexError:
                era = lock.acquire()
            except BaseException:  # interrupted after the pop, so the lock is held
                lock.release()
                raise
            try:
                if end_offset >= attention:
                    self.attend()
                pack, number, seed, size = packers[len(data)]
                if pwrite(handle, pack(number, data, crc(data, seed)), end_offset) != size:
                    self.finish_write(self.codec.encode_frame(data), end_offset)
                end_offset += size
                sequence = next_sequence
                next_sequence = sequence + 1
            except (KeyError, struct.error):
                # A new length, a long entry, or a memoryview. Nothing was written yet.
                lock.release()
                return self.append_other(data)
            except OSError as error:
                failure = self.fail(error, "append")
                lock.release()
                raise failure from error
            except BaseException:
                self.interrupted()
                lock.release()
                raise
            tokens.append(era)
            if lock.waiters:
                self.after(sequence + 1, len(data), era)
            return sequence

        def place() -> tuple[int, int]:
            """The next sequence and the end offset.

            The sequence is read first and written last, so a lock-free reader never sees a sequence
            whose entry lies beyond the offset.
            """
            return next_sequence, end_offset

        def move(to_sequence: int, to_offset: int) -> None:
            """Update the position after a write or a truncation."""
            nonlocal end_offset, next_sequence
            end_offset = to_offset
            next_sequence = to_sequence

        def enter(file: File, codec: Codec, offset: int, sequence: int) -> None:
            """Switch to writing `file`."""
            nonlocal packers, crc, pwrite, handle
            self.file, self.codec = file, codec
            packers, crc, (pwrite, handle) = codec.packers, codec.crc, raw_pwrite(file)
            move(sequence, offset)

        def attend_from(offset: int) -> None:
            """Set `attention`, the offset from which appends take the slow path; -1 means always.

            The slow path rolls over, adds an index point or raises a pending error.
            """
            nonlocal attention
            attention = offset

        self.append, self.place, self.move, self.enter, self.attend_from = append, place, move, enter, attend_from
        self.attention: Callable[[], int] = lambda: attention

    @property
    def next_sequence(self) -> int:
        return self.place()[0]

    @property
    def end_offset(self) -> int:
        """The offset after the last entry in the last segment."""
        return self.place()[1]
