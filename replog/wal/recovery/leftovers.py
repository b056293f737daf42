"""Bytes that the Go library leaves behind the end of a log, told apart from damaged entries.

The Go library goes on at the first entry that it cannot read, and clears nothing away::

    before   | good | torn entry ........................ |
    after    | good | new | new | ..rest of the torn entry |

This rest is no entry, was never acknowledged, and may go. But nothing in it says so. So the
question is the other way round: could these bytes have been an entry that was damaged since?

A disk changes single bits, or whole sectors. So the length in front of a damaged entry is still
right, if it shares a sector with a good entry before it. Left-over bytes do not begin with a
length: what is read as one leads nowhere.

Bytes are left over only if all of this holds. Otherwise they are damage, and the log is refused.

1. A good entry stands in front, and ends in the sector in which the length stands.
2. The length leads beyond everything that was written.
3. No other length makes a good entry of them. And their first byte is not that of an entry that
   ends where they end.
4. No good entry stands anywhere behind.

One case stays open: an entry at the very end, of which exactly the first five bytes or more were
changed inside one sector. That is why the bytes are kept in a file of their own. A log that only
replog writes can exclude left-over bytes (`WalOptions.sole_writer`).

The configured limit of an entry's length does not count here: a longer entry is still an entry.
"""

from __future__ import annotations

from typing import Final

from replog.filesystem import SECTOR_BYTES
from replog.wal.format import Codec, Stop
from replog.wal.format.header import HEADER_BYTES

_SEARCHED_BYTES_MAX: Final = 256 << 20
"""After so much work the search for an entry is given up, and one is taken to be there."""
_LOOK_BYTES: Final = 1024
"""Looking at one place costs as much as a checksum over so many bytes."""
_LENGTHS_FOLLOWED_MAX: Final = 10_000


def is_left_over(codec: Codec, rest: bytes, offset: int) -> bool:
    """Whether `rest` can be no damaged entry.

    It stands behind the last good entry, at `offset`, and ends with its last byte that is not zero.
    """
    if not _is_length_trusted(codec, offset) or _leads_to_an_end(codec, rest, offset) or _may_end_here(codec, rest):
        return False
    return _find_entry(codec, rest) < 0


def hides_entries(codec: Codec, rest: bytes) -> bool:
    """Whether the first entry reaches beyond what was written only because its length is wrong.

    Then it is good with another length. Or good entries stand inside of it, one behind the other up
    to the end.
    """
    following = _find_entry(codec, rest)
    if following > 0 and (_is_good_up_to(codec, rest, following) or _is_chain(codec, rest, following)):
        return True
    return any(_is_good_up_to(codec, rest, len(rest) + zeros) for zeros in range(codec.check_bytes))


def _find_entry(codec: Codec, rest: bytes) -> int:
    """Where the first good entry begins that is not at the beginning of `rest`.

    -1 if there is none; 0 if the search was given up.
    """
    check_bytes, crc, residue = codec.check_bytes, codec.crc, codec.residue
    padded = rest + bytes(check_bytes)  # the last checksum may end in zeros
    stop = len(padded)
    # A length that fits in here has zeros in front: only places that have them are looked at.
    zeros = bytes(max(0, codec.head_bytes - (stop.bit_length() + 7) // 8))
    lead = codec.head_bytes - len(zeros)
    searched = 0
    position = 1
    while searched < _SEARCHED_BYTES_MAX:
        if zeros:
            position = rest.find(zeros, position + lead) - lead
        if position < 1 or position >= len(rest):
            return -1
        decoded = codec.decode_length(padded, position, stop)
        if decoded is not None and decoded[0] >= 0:
            end = position + decoded[0] + decoded[1] + check_bytes
            if end <= stop:
                if crc(padded[position:end]) == residue:
                    return position
                searched += end - position
        searched += _LOOK_BYTES
        position += 1
    return 0


def _is_length_trusted(codec: Codec, offset: int) -> bool:
    """Whether a length at `offset` stands in one sector, behind bytes of a good entry.

    Right behind the header nothing can have been written over. If no entry is good there, the
    header is wrong.
    """
    last = offset + max(1, codec.head_bytes) - 1
    return offset > HEADER_BYTES and offset % SECTOR_BYTES != 0 and offset // SECTOR_BYTES == last // SECTOR_BYTES


def _leads_to_an_end(codec: Codec, rest: bytes, offset: int) -> bool:
    """Whether the length that `rest` begins with could be one: the entry ends within `rest`.

    With uvarint nearly every byte is a length, and with the others zeros often are. So a uvarint,
    or a length of 0, is doubted if the entry ends within its first sector. Only single bits can be
    wrong there, and what follows would be good. Then it counts only if the lengths behind it lead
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
    """Whether `rest` could be one entry with a wrong length.

    It is good with the right length, or has at least the first byte of it.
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
    ends: list[int] = []
    scan = codec.scan(rest + bytes(codec.check_bytes), position, len(rest) + codec.check_bytes, ends)
    return bool(ends) and (ends[-1] >= len(rest) or (scan.stop is Stop.SHORT and scan.position >= len(rest)))
