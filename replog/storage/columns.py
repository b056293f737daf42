"""Columnar access to one field in all entries of a batch.

If every entry is `stride` bytes long, `data[offset::stride]` is byte `offset` of each entry: a
column. An 8-byte field is 8 columns.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cache, lru_cache
from itertools import groupby, pairwise
from struct import Struct, unpack_from
from typing import Final

from replog.errors import MalformedMessage
from replog.storage.codec import ENTRY_HEAD, ENTRY_HEAD_BYTES, ORIGIN
from replog.types import TERM_MAX, Index, Origin, Term
from replog.wal.format.codec import UNSIGNED, Codec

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


def _runs(data: bytes, offset: int, width: int, stride: int, first_index: Index) -> Iterator[tuple[Index, bytes]]:
    """The first index and the value of each run in which a field of `width` bytes is equal."""
    first, count = data[offset : offset + width], len(data) // stride
    if all(data[offset + column :: stride] == first[column : column + 1] * count for column in range(width)):
        yield first_index, first
        return
    for value, group in groupby(cut_out(data, offset, width, stride - offset - width)):
        yield first_index, value
        first_index += len([*group])


def term_runs(data: bytes, offset: int, stride: int, first_index: Index) -> tuple[tuple[Index, Term], ...]:
    """Runs of equal term. Raises `MalformedMessage` if a term decreases or is out of range."""
    runs = [(at, int.from_bytes(term, "little")) for at, term in _runs(data, offset, _TERM_BYTES, stride, first_index)]
    for (_, previous), (index, term) in pairwise(runs):
        if term < previous:
            raise MalformedMessage(f"entry {index} has term {term}, but the previous entry has term {previous}")
    if runs[-1][1] > TERM_MAX:
        raise MalformedMessage(f"entry {runs[-1][0]} has term {runs[-1][1]}; the limit is {TERM_MAX}")
    return tuple(runs)


def origin_runs(data: bytes, offset: int, stride: int, first_index: Index) -> tuple[Origin, ...]:
    """Runs of equal origin: the last three fields of an entry's head (`replog.storage.codec`)."""
    runs = _runs(data, offset, ORIGIN.size, stride, first_index)
    return tuple([Origin(index, *ORIGIN.unpack(origin)) for index, origin in runs])


_TERM_BYTES: Final = 8
_INDEX_BYTES: Final = 8


@cache
def _changes_of(crc: Callable[..., int], width: int) -> int:
    """The 256 CRC differences for the index's lowest byte, packed into one integer."""
    zero = crc(bytes(ENTRY_HEAD_BYTES))
    changes = [crc(ENTRY_HEAD.pack(0, low, 0, 0, 0, 0)) ^ zero for low in range(256)]
    return int.from_bytes(b"".join([change.to_bytes(width, "little") for change in changes]), "little")


_REPEAT: Final = {width: sum(1 << 8 * width * number for number in range(256)) for width in (4, 8)}
"""By its size: multiplying a checksum by this repeats it 256 times."""


def head_checksums(codec: Codec, first_index: Index, count: int, head: bytes) -> tuple[int, ...]:
    """The CRC of each entry's length and head. `head` holds those of the first entry.

    The heads differ only in their index. A CRC is linear, so heads that differ only in the index's
    lowest byte have CRCs that differ by a function of that byte alone. One CRC call and one XOR on
    a big integer thus yield 256 checksums.
    """
    crc, width = codec.crc, codec.check_bytes
    index_at = len(head) - ENTRY_HEAD_BYTES + _TERM_BYTES
    before, behind = crc(head[:index_at]), head[index_at + _INDEX_BYTES :]
    parts: list[bytes] = []
    for block in range(first_index & ~0xFF, first_index + count, 256):
        base = crc(block.to_bytes(_INDEX_BYTES, "little") + behind, before)
        parts.append((_changes_of(crc, width) ^ base * _REPEAT[width]).to_bytes(256 * width, "little"))
    return unpack_from(f"<{count}{UNSIGNED[width]}", b"".join(parts), (first_index & 0xFF) * width)
