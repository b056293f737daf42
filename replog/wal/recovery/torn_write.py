"""Distinguishes a torn write from corruption. `rest` is the bytes after the last valid entry.

A power failure persists any subset of an unsynced write's sectors, and a missing sector still holds
its previous zeros. A killed process leaves a prefix of the write. The cases are::

    |  sector  |  sector  |  sector  |
       [len data.............data chk]    corrupt: all sectors present, but a checksum mismatch
       [len data 0000000000 .....chk ]    torn: one sector's part of the entry is all zeros
       [len data......|  end of file      torn: the file ends inside the entry
       [len data......data 0000000000]    torn: the end was never written, and nothing follows

Some corruption looks torn: one bad length byte makes the entry extend into the zeros or past the
end of the file, and truncating there would silently drop acknowledged entries. So every single-byte
correction is tried first, and if one makes the entry valid, it is corruption.

With CRC-32 this misclassifies about one torn write in a million. The log is then refused although
it could have been truncated, and nothing is lost.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise
from typing import Final

from replog.filesystem import SECTOR_BYTES
from replog.wal.format import Codec, Stop
from replog.wal.recovery.decisions import Symptom

_ONE_BYTE_SEARCH_BYTES_MAX: Final = 1 << 17


def classify_bad_entry(codec: Codec, stop: Stop, rest: bytes, offset: int, frame_bytes: int) -> Symptom:
    """Classify the invalid entry at the start of `rest` as torn or corrupt.

    `rest` starts at file offset `offset`, and extends to the last nonzero byte or to the end of the
    entry, whichever is further. `frame_bytes` is the entry's claimed size (0 if unknown), and
    `stop` is why the scan ended.
    """
    if stop is Stop.LENGTH:
        return Symptom.BAD_LENGTH
    frame = rest[:frame_bytes]
    if stop is Stop.SHORT:
        torn = Symptom.FILE_ENDS
    elif has_zero_share(frame, offset):
        torn = Symptom.MISSING_SECTOR
    elif not any(rest[frame_bytes:]) and _is_prefix(codec, frame):
        torn = Symptom.PREFIX
    else:
        return Symptom.BAD_ENTRY
    # A length can straddle two sectors, so a single wrong byte may be all that a lost sector took
    # from this entry; the rest of that sector is then zero too. Any other wrong byte is corruption,
    # and the zeros next to it are part of the entry, such as a length's high bytes.
    changed = _length_changed(codec, rest)
    if changed >= 0 and not _may_be_lost(rest, offset, frame_bytes, changed):
        return Symptom.LENGTH_CHANGED
    if torn is Symptom.MISSING_SECTOR:
        changed = _byte_changed(codec, frame)
        if changed >= 0 and not _may_be_lost(rest, offset, frame_bytes, changed):
            return Symptom.BYTE_CHANGED
    return torn


def _shares(offset: int, length: int) -> list[tuple[int, int]]:
    """Split a byte range at sector boundaries, into (start, stop) pairs relative to `offset`."""
    first = SECTOR_BYTES - offset % SECTOR_BYTES
    cuts = [0, *range(first, length, SECTOR_BYTES), length]
    return list(pairwise(cuts))


def has_zero_share(frame: bytes, offset: int) -> bool:
    """Whether one sector's part of `frame`, which starts at file offset `offset`, is all zeros."""
    return any(not any(frame[start:stop]) for start, stop in _shares(offset, len(frame)))


def _may_be_lost(rest: bytes, offset: int, frame_bytes: int, position: int) -> bool:
    """Whether the byte at `position` may be missing with its whole sector.

    A lost sector also takes the following entries with it, so it is zero beyond this entry too.
    """
    frame, end = rest[:frame_bytes], frame_bytes + -(offset + frame_bytes) % SECTOR_BYTES
    is_zero = any(low <= position < high and not any(frame[low:high]) for low, high in _shares(offset, len(frame)))
    return is_zero and has_zero_share(rest[:end].ljust(end, b"\0"), offset)


def _is_prefix(codec: Codec, frame: bytes) -> bool:
    """Whether the stored checksum is a possibly empty prefix of the correct one, then zeros."""
    body, check = frame[: -codec.check_bytes], frame[-codec.check_bytes :]
    kept = check.rstrip(b"\0")
    right = codec.crc(body).to_bytes(codec.check_bytes, "little")
    return len(kept) < codec.check_bytes and right.startswith(kept)


def _length_changed(codec: Codec, rest: bytes) -> int:
    """The position of the length byte whose correction makes the entry valid, or -1."""
    padded = rest + bytes(codec.check_bytes)  # a checksum may end in zeros
    # Shortest first: a corrupt high byte makes hundreds of candidates megabytes long.
    for position, head, length in sorted(_other_lengths(codec, rest), key=lambda other: other[2]):
        start, end = len(head), len(head) + length + codec.check_bytes
        if (
            length <= codec.data_bytes_max
            and end <= len(padded)
            and codec.crc(padded[start:end], codec.crc(head)) == codec.residue
        ):
            return position
    return -1


def _other_lengths(codec: Codec, rest: bytes) -> Iterator[tuple[int, bytes, int]]:
    """Every encoded length that differs in one byte from the one that `rest` begins with.

    Each is the byte's position, the encoding, and the length. Lengths that `rest` cannot hold are
    left out.
    """
    width = codec.head_bytes
    if width:
        encoded = rest[:width].ljust(width, b"\0")
        found = int.from_bytes(encoded, "little")
        for shift in range(0, 8 * width, 8):
            others = found & ~(0xFF << shift)
            for value in range(min(255, (len(rest) - others) >> shift) + 1):
                if others | value << shift != found:
                    yield shift // 8, (others | value << shift).to_bytes(width, "little"), others | value << shift
        return
    for position in range(min(10, len(rest))):
        for value in range(256):
            changed = rest[:position] + bytes((value,)) + rest[position + 1 : 10]
            decoded = codec.decode_length(changed, 0, len(changed))
            if value != rest[position] and decoded is not None and decoded[0] >= 0 and position < decoded[1]:
                yield position, changed[: decoded[1]], decoded[0]
        if rest[position] < 0x80:
            return  # the length ends here


def _byte_changed(codec: Codec, frame: bytes) -> int:
    """The position of the single byte whose correction makes the entry valid, or -1.

    A CRC is linear: a wrong byte followed by n bytes changes it by a table value advanced over n
    zero bytes. So the difference is unwound byte by byte until it matches that of a single byte.
    """
    if len(frame) > _ONE_BYTE_SEARCH_BYTES_MAX:
        return -1
    bits = 8 * codec.check_bytes
    zero = codec.crc(b"\0")
    table = [codec.crc(bytes((value,))) ^ zero for value in range(256)]
    back = {entry >> (bits - 8): value for value, entry in enumerate(table)}
    mask = 2**bits - 1
    stored = int.from_bytes(frame[-codec.check_bytes :], "little")
    difference = stored ^ codec.crc(frame[: -codec.check_bytes])
    body_bytes = len(frame) - codec.check_bytes
    for position in range(codec.check_bytes):
        if not difference & ~(0xFF << 8 * position):
            return body_bytes + position  # a byte of the checksum itself
    for position in range(body_bytes - 1, -1, -1):
        value = back[difference >> (bits - 8)]
        difference = ((difference ^ table[value]) << 8 & mask) | value
        if difference < 256:
            return position
    return -1
