"""Bulk computation of the checksums of a batch's entry heads.

The heads in a batch differ only in their index. A CRC is linear, so heads that differ only in the
index's lowest byte have CRCs that differ by a function of that byte alone. One CRC call and one XOR
on a big integer thus yield 256 checksums.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable
from functools import cache
from typing import Final

from replog.codec import ENTRY_HEAD, ENTRY_HEAD_BYTES
from replog.storage.columns import numbers_of
from replog.types import Index
from replog.wal.format import Codec

CHECK_TYPECODES: Final = {4: "I", 8: "Q"}
"""For an `array` of checksums, by their size in bytes."""
_TERM_BYTES: Final = 8
_INDEX_BYTES: Final = 8


@cache
def _changes_of(crc: Callable[..., int], width: int) -> int:
    """The 256 CRC differences for the index's lowest byte, packed into one integer."""
    zero = crc(bytes(ENTRY_HEAD_BYTES))
    changes = [crc(ENTRY_HEAD.pack(0, low, 0, 0, 0, 0)) ^ zero for low in range(256)]
    return int.from_bytes(b"".join([change.to_bytes(width, "little") for change in changes]), "little")


class HeadChecksums:
    """Head checksums for one codec. Thread-safe."""

    __slots__ = ("_changes", "_codec", "_ones")

    def __init__(self, codec: Codec) -> None:
        self._codec = codec
        width = codec.check_bytes
        self._changes = _changes_of(codec.crc, width)
        self._ones = int.from_bytes((1).to_bytes(width, "little") * 256, "little")
        """Multiplying a checksum by this repeats it 256 times."""

    def of(self, first_index: Index, count: int, head: bytes) -> array[int]:
        """The CRC of each entry's length and head. `head` holds those of the first entry."""
        crc, width = self._codec.crc, self._codec.check_bytes
        index_at = len(head) - ENTRY_HEAD_BYTES + _TERM_BYTES
        before, behind = crc(head[:index_at]), head[index_at + _INDEX_BYTES :]
        parts: list[bytes] = []
        index, stop = first_index, first_index + count
        while index < stop:
            block = index & ~0xFF
            end = min(stop, block + 256)
            base = crc(block.to_bytes(_INDEX_BYTES, "little") + behind, before)
            whole = (self._changes ^ base * self._ones).to_bytes(256 * width, "little")
            parts.append(whole[(index - block) * width : (end - block) * width])
            index = end
        return numbers_of(CHECK_TYPECODES[width], b"".join(parts))
