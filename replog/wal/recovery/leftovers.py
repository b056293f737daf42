"""Distinguishes the stale bytes that the Go library leaves after a log's end from corruption.

The Go library resumes writing at the first unreadable entry, and does not clear the tail::

    before   | good | torn entry ........................ |
    after    | good | new | new | ..rest of the torn entry |

The remainder was never acknowledged and can be dropped, but nothing marks it. So the test is the
converse: could these bytes be a corrupted entry? Disks corrupt single bits or whole sectors, so a
corrupt entry's length is normally intact if it shares a sector with the valid entry before it.
Leftover bytes do not start with a plausible length.

Bytes count as leftovers only if all of the following hold. Otherwise the log is refused.

1. A valid entry precedes them, and ends in the sector that holds the length.
2. The length points beyond everything that was written.
3. No other length makes them a valid entry, and their first byte is not that of an entry that ends
   where they end.
4. No valid entry follows anywhere.

One case remains ambiguous: a final entry whose first five or more bytes were corrupted within one
sector. The bytes are therefore preserved in a separate file, and `WalOptions.sole_writer` disables
this logic. `entry_bytes_max` is ignored here, since an oversized entry is still an entry.
"""

from __future__ import annotations

from typing import Final

from replog.filesystem import SECTOR_BYTES
from replog.wal.format.codec import Codec, frame_end
from replog.wal.format.header import HEADER_BYTES

_SEARCHED_BYTES_MAX: Final = 256 << 20
"""The work budget of the search. When it runs out, an entry is assumed to exist."""
_SCAN_BYTES: Final = 1024
"""The cost of testing one position, in checksummed bytes."""
_LENGTHS_FOLLOWED_MAX: Final = 10_000


def is_left_over(codec: Codec, rest: bytes, offset: int) -> bool:
    """Whether `rest` cannot be a corrupt entry.

    It starts at `offset`, after the last valid entry, and ends with its last nonzero byte.
    """
    if not _is_length_trusted(codec, offset) or _leads_to_an_end(codec, rest, offset) or _may_end_here(codec, rest):
        return False
    return _find_entry(codec, rest) < 0


def hides_entries(codec: Codec, rest: bytes) -> bool:
    """Whether the first entry extends past the written bytes only because its length is corrupt.

    That is so if another length makes it valid, or if it contains a chain of valid entries up to
    the end.
    """
    following = _find_entry(codec, rest)
    if following > 0 and (_is_good_up_to(codec, rest, following) or _is_chain(codec, rest, following)):
        return True
    return any(_is_good_up_to(codec, rest, len(rest) + zeros) for zeros in range(codec.check_bytes))


def _find_entry(codec: Codec, rest: bytes) -> int:
    """The first position after 0 where a valid entry starts; -1 if none, 0 if the search gave
    up.
    """
    check_bytes, crc, residue = codec.check_bytes, codec.crc, codec.residue
    padded = rest + bytes(check_bytes)  # the last checksum may end in zeros
    stop = len(padded)
    # A length that fits has zero high bytes, so only positions with such zeros are tested.
    zeros = bytes(max(0, codec.head_bytes - (stop.bit_length() + 7) // 8))
    lead = codec.head_bytes - len(zeros)
    searched = 0
    position = 1
    while searched < _SEARCHED_BYTES_MAX:
        if zeros:
            position = rest.find(zeros, position + lead) - lead
        if position < 1 or position >= len(rest):
            return -1
        if (end := frame_end(codec, padded, position)) is not None and end <= stop:
            if crc(padded[position:end]) == residue:
                return position
            searched += end - position
        searched += _SCAN_BYTES
        position += 1
    return 0


def _is_length_trusted(codec: Codec, offset: int) -> bool:
    """Whether a length at `offset` lies within one sector that it shares with a valid entry.

    Nothing can have been overwritten directly after the header; an invalid entry there means that
    the header is wrong.
    """
    last = offset + max(1, codec.head_bytes) - 1
    return offset > HEADER_BYTES and offset % SECTOR_BYTES != 0 and offset // SECTOR_BYTES == last // SECTOR_BYTES


def _leads_to_an_end(codec: Codec, rest: bytes, offset: int) -> bool:
    """Whether `rest` starts with a plausible length, so that the entry ends within it.

    Nearly any byte is a valid uvarint, and zeros are common. So a uvarint or a zero length is
    suspect if the entry would end within its first sector, where only single bits can be corrupt
    and the following entries would be intact. It then counts only if the following lengths lead
    exactly to the end of `rest`, and are not all 0.
    """
    position, lengths = 0, 0
    for _ in range(_LENGTHS_FOLLOWED_MAX):
        decoded = codec.decode_length(rest, position, len(rest))
        if decoded is None or decoded[0] < 0:
            return False
        is_first = position == 0
        lengths += decoded[0]
        position += decoded[0] + decoded[1] + codec.check_bytes
        if position >= len(rest):
            return position < len(rest) + codec.check_bytes and (is_first or lengths > 0)
        if (codec.head_bytes and decoded[0]) or (is_first and position > SECTOR_BYTES - offset % SECTOR_BYTES):
            return True
    return True


def _may_end_here(codec: Codec, rest: bytes) -> bool:
    """Whether `rest` could be one entry with a corrupt length.

    The correct length makes it valid, or at least matches its first byte.
    """
    head = _head_up_to(codec, len(rest))
    return (head is not None and head[0] == rest[0]) or any(
        _is_good_up_to(codec, rest, len(rest) + zeros) for zeros in range(codec.check_bytes)
    )


def _is_good_up_to(codec: Codec, rest: bytes, end: int) -> bool:
    """Whether the first `end` bytes are a good entry if they get the right length."""
    head = _head_up_to(codec, end)
    return (
        head is not None
        and codec.crc(rest[len(head) : end].ljust(end - len(head), b"\0"), codec.crc(head)) == codec.residue
    )


def _head_up_to(codec: Codec, size: int) -> bytes | None:
    """The encoded length of the entry whose frame has `size` bytes; None if there is none."""
    for width in (codec.head_bytes,) if codec.head_bytes else range(1, 11):
        length = size - width - codec.check_bytes
        if (
            length >= 0
            and (not codec.head_bytes or length < 1 << 8 * width)
            and len(head := codec.encode_length(length)) == width
        ):
            return head
    return None


def _is_chain(codec: Codec, rest: bytes, position: int) -> bool:
    """Whether good entries follow each other from `position` to the end of `rest`."""
    padded = rest + bytes(codec.check_bytes)
    return codec.scan(padded, position, len(padded), []).position >= len(rest)
