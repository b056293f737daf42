"""Computes `maybe_promised`: how far the log may have reached before recovery truncated it.

A torn write was never acknowledged, so truncating it is safe. But this pattern is ambiguous::

    | valid entries | invalid entry .. a zeroed sector .. | more nonzero bytes |   zeros ...
                      ^ truncated here

1. Power failed while the batch was being written, and one sector was not persisted.
2. The batch was synced and acknowledged, and the sector was corrupted later.

The log assumes the first (`replog.wal.recovery.torn_write`). In the second case the entries in
those bytes were acknowledged to a leader, so the node records the last index among them. Until its
log regains that index, it casts no ordinary vote for a candidate that may lack them.

A killed process leaves a prefix with nothing after the gap, and then nothing is recorded.
"""

from __future__ import annotations

from contextlib import closing
from typing import Final

from replog.filesystem import SECTOR_BYTES, FileSystem, join
from replog.storage.codec import ENTRY_HEAD_BYTES
from replog.storage.entry_frames import entry_end, find_entry
from replog.types import Index
from replog.wal.format import Codec
from replog.wal.options import WalOptions
from replog.wal.recovery.torn_write import has_zero_share
from replog.wal.segment import BLOCK_BYTES, firsts_among, last_nonzero_end, scan_segment, segment_name

_UNCOUNTED_BYTES_MAX: Final = 1 << 20
"""If a length is lost, more invalid bytes than this count as the most entries that fit in them.

Counting fewer too would give an ordinary torn write a bound that no member's log reaches.
"""
_FRAMING_BYTES_MIN: Final = 1 + 4
_LENGTH_BYTES_MAX: Final = 4
"""Any further bytes of an entry's length are zeros."""


def possible_end(
    fs: FileSystem, wal_directory: str, options: WalOptions, *, entry_head_bytes: int = ENTRY_HEAD_BYTES
) -> Index:
    """The highest possibly acknowledged index that recovery will truncate, or 0.

    Read-only. Raises `OSError`.
    """
    firsts = firsts_among(fs.list(wal_directory))
    if not firsts:
        return 0
    path = join(wal_directory, segment_name(firsts[-1]))
    with closing(fs.open(path)) as file:
        segment = scan_segment(file, path, firsts[-1], options.entry_bytes_max).segment
        if segment is None:
            return 0
        start = segment.end_offset
        end = last_nonzero_end(file, start, file.size())
        if end <= start:
            return 0
        rest = b"".join(file.pread(min(BLOCK_BYTES, end - at), at) for at in range(start, end, BLOCK_BYTES))
    if not has_zero_share(rest, start):
        return 0
    return last_in_tail(rest, start, segment.next_sequence, segment.codec, entry_head_bytes)


def last_in_tail(
    rest: bytes, start: int, first: Index, codec: Codec, entry_head_bytes: int = ENTRY_HEAD_BYTES
) -> Index:
    """The bound for the written `rest` of a segment, from the invalid entry `first` at `start`."""
    frame_bytes_min = _FRAMING_BYTES_MIN + entry_head_bytes
    data = rest + bytes(codec.check_bytes)  # a checksum may end in zeros
    position, last = 1, first
    highest = last + len(data) // frame_bytes_min
    while found := find_entry(data, position, len(data), range(last + 1, highest + 1), codec, entry_head_bytes):
        _, position, last = found
        following: list[int] = []
        position = codec.scan(data, position, len(data), following).position  # much faster than searching
        last += len(following)
    # Invalid entries follow the last intact one. `last` becomes the index of the one at `position`.
    position, last = (position, last + 1) if last > first else (0, last)
    invalid_bytes = len(rest) - position
    while position < len(rest):
        stop = _claimed_end(data, position, start, codec, entry_head_bytes)
        if stop is None:
            return last + (len(data) - position) // frame_bytes_min if invalid_bytes > _UNCOUNTED_BYTES_MAX else last
        if stop > len(data):
            break  # a prefix was never synced
        position, last = stop, last + 1
    return max(first, last - 1)


def _claimed_end(data: bytes, position: int, offset: int, codec: Codec, head_bytes: int) -> int | None:
    """As `entry_end`, unless the length touches a zeroed sector. `data` starts at file `offset`."""
    stop = position + _LENGTH_BYTES_MAX
    sectors = data[position : stop + -(offset + stop) % SECTOR_BYTES]
    return None if has_zero_share(sectors, offset + position) else entry_end(data, position, codec, head_bytes)
