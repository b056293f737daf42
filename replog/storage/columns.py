"""Columnar access to one field in all entries of a batch.

If every entry is `stride` bytes long, `data[offset::stride]` is byte `offset` of each entry: a
column. An 8-byte field is 8 columns.
"""

from __future__ import annotations

import sys
from array import array
from collections.abc import Callable
from functools import cache, lru_cache
from itertools import groupby
from struct import Struct
from typing import Final

from replog.codec import ENTRY_HEAD, ENTRY_HEAD_BYTES, ORIGIN
from replog.errors import MalformedMessage
from replog.types import TERM_MAX, Index, Origin, Term
from replog.wal.format import Codec

_SWAP: Final = sys.byteorder == "big"


def little_endian(values: array[int]) -> bytes:
    """The array as little-endian bytes. May byte-swap `values` in place."""
    if _SWAP:
        values.byteswap()
    return values.tobytes()


def numbers_of(typecode: str, data: bytes) -> array[int]:
    """The inverse of `little_endian`."""
    numbers = array(typecode, data)
    if _SWAP:
        numbers.byteswap()
    return numbers


_EVERY_BYTE: Final = bytes(range(256))
_SAME_BYTES: Final = tuple([bytes((value,)) * 256 for value in range(256)])


def _index_columns(first_index: Index, count: int) -> list[bytes]:
    """The index columns that vary within the batch, least significant first.

    They are built from blocks of 256 indexes, in which only the lowest byte changes.
    """
    last_index = first_index + count - 1
    blocks = range(first_index >> 8, (last_index >> 8) + 1)
    start = first_index & 0xFF
    columns = [(_EVERY_BYTE * len(blocks))[start : start + count]]
    for column in range(1, ((first_index ^ last_index).bit_length() + 7) // 8):
        shift = 8 * (column - 1)
        columns.append(b"".join([_SAME_BYTES[block >> shift & 0xFF] for block in blocks])[start : start + count])
    return columns


def fill_indexes(buffer: bytearray, offset: int, stride: int, first_index: Index, count: int) -> None:
    """Write consecutive indexes into entries that all still have `first_index`."""
    for column, values in enumerate(_index_columns(first_index, count), offset):
        buffer[column::stride] = values


def check_indexes(data: bytes, offset: int, stride: int, first_index: Index, count: int) -> None:
    """Raise `MalformedMessage` unless the indexes are consecutive from `first_index`."""
    first = first_index.to_bytes(8, "little")
    if data[offset : offset + 8] == first:
        columns = _index_columns(first_index, count)
        columns += [first[column : column + 1] * count for column in range(len(columns), 8)]
        if all(data[offset + column :: stride] == values for column, values in enumerate(columns)):
            return
    for position in range(count):
        start = offset + position * stride
        found = int.from_bytes(data[start : start + 8], "little")
        if found != first_index + position:
            raise MalformedMessage(f"found entry {found}, expected entry {first_index + position}")


_CUT_PER_STEP: Final = 32


@lru_cache(maxsize=64)
def _cutters(before: int, length: int, behind: int) -> tuple[Struct, Struct]:
    one = f"{before}x{length}s{behind}x"
    return Struct(one), Struct(one * _CUT_PER_STEP)


def cut_out(data: bytes, before: int, length: int, behind: int) -> list[bytes]:
    """Extract `length` bytes from each entry, skipping `before` and `behind` bytes around them."""
    one, many = _cutters(before, length, behind)
    view, rest = memoryview(data), len(data) - len(data) % many.size
    found: list[bytes] = []
    for some in (*many.iter_unpack(view[:rest]), *one.iter_unpack(view[rest:])):
        found += some
    return found


def are_equal(data: bytes, width: int, stride: int, count: int) -> bool:
    """Whether all entries begin with the same `width` bytes."""
    return all(data[column::stride] == data[column : column + 1] * count for column in range(width))


def term_runs(data: bytes, offset: int, stride: int, first_index: Index, count: int) -> tuple[tuple[Index, Term], ...]:
    """Runs of equal term. Raises `MalformedMessage` if a term decreases or is out of range."""
    columns = [data[offset + column :: stride] for column in range(8)]
    if all(column == column[:1] * count for column in columns):
        term = int.from_bytes(data[offset : offset + 8], "little")
        runs = [(first_index, term)]
    else:
        interleaved = bytearray(8 * count)
        for position, column in enumerate(columns):
            interleaved[position::8] = column
        terms = numbers_of("Q", bytes(interleaved))
        runs = []
        index = first_index
        for term, group in groupby(terms):
            if runs and term < runs[-1][1]:
                raise MalformedMessage(f"entry {index} has term {term}, but the previous entry has term {runs[-1][1]}")
            runs.append((index, term))
            index += sum(1 for _ in group)
    if runs[-1][1] > TERM_MAX:
        raise MalformedMessage(f"entry {runs[-1][0]} has term {runs[-1][1]}; the limit is {TERM_MAX}")
    return tuple(runs)


def origin_runs(data: bytes, offset: int, stride: int, first_index: Index, count: int) -> tuple[Origin, ...]:
    """Runs of equal origin: the last three fields of an entry's head (`replog.codec`)."""
    width = ORIGIN.size
    first = data[offset : offset + width]
    if all(data[offset + column :: stride] == first[column : column + 1] * count for column in range(width)):
        return (Origin(first_index, *ORIGIN.unpack(first)),)
    runs: list[Origin] = []
    index = first_index
    for origin, group in groupby(cut_out(data, offset, width, stride - offset - width)):
        runs.append(Origin(index, *ORIGIN.unpack(origin)))
        index += len([*group])
    return tuple(runs)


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
    """Computes the checksums of a batch's entry heads in bulk. Thread-safe.

    The heads differ only in their index. A CRC is linear, so heads that differ only in the index's
    lowest byte have CRCs that differ by a function of that byte alone. One CRC call and one XOR on
    a big integer thus yield 256 checksums.
    """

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
