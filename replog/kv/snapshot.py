"""The body of a snapshot of the key-value store.

::

    | "RKV2" | block | block ... | length u32 = 0 |
    block      | length u32 | msgpack |

The first block is the `Head`. The others are lists of items: all versions that are known, in the
order of their revisions. There is no checksum here, as the snapshot file has one around the body.
"""

from __future__ import annotations

import struct
from bisect import bisect_right
from collections.abc import Iterable, Iterator
from itertools import accumulate, chain
from time import sleep, thread_time
from typing import BinaryIO, Final, TypeVar

import msgspec
from msgspec import Struct

from replog.errors import FormatUnknown, SnapshotCorrupt
from replog.kv.adoption import Adoption
from replog.kv.auth import Auth
from replog.kv.commands import Item
from replog.kv.leases import Leases, StoredLease
from replog.kv.legacy import format_1_kv
from replog.kv.versions.keyspace import CompactionPolicy, FrozenVersions, KeySpace
from replog.kv.versions.version import Version, items_of, marks_of
from replog.types import Index, Time

_T = TypeVar("_T")
_VERSION: Final = 2
_MAGIC: Final = b"RKV%d" % _VERSION
_LENGTH = struct.Struct("<I")
_BLOCK_BYTES: Final = 64 * 1024
"""Keys and values of a block, or a single item that is larger."""
_PAUSE_SECONDS_MIN: Final = 100e-6
"""The minimum sleep after each block, without which this thread would retake the GIL."""
_encoder = msgspec.msgpack.Encoder()


class Head(Struct, frozen=True, array_like=True):
    """The whole state except the versions.

    Nodes of different releases exchange snapshots during an upgrade, so a new field must come last
    and have a default.
    """

    revision: int
    compacted: int
    sum: int
    """The sum of the marks of all writes."""
    applied_index: Index
    time: Time
    count: int
    """The number of versions that follow."""
    history: CompactionPolicy
    alarms: list[tuple[int, int]]
    auth: Auth
    leases: list[StoredLease]
    adoption: Adoption = Adoption()
    kept: int | None = None
    """As in `KeySpace`. Without it, watches would end at a node that has restored its state."""
    extended_leases: tuple[int, ...] = ()
    """`Leases.extended`, which is empty before cluster version 6."""

    def stored(self) -> tuple[object, ...]:
        """The fields to encode. An empty last one is left out, as cluster version 5 requires."""
        fields = msgspec.structs.astuple(self)
        return fields if self.extended_leases else fields[:-1]


_heads = msgspec.msgpack.Decoder(Head)
_items = msgspec.msgpack.Decoder(list[Item])


class MemoryCorruption(Struct):
    """Reports memory corruption from the snapshot thread to the store's digest.

    `found` is 0 as long as every item matches its mark.
    """

    found: int = 0


class StoreSnapshot:
    """The store at one log index, written in another thread while the store keeps applying."""

    def __init__(self, head: Head, versions: FrozenVersions, corruption: MemoryCorruption) -> None:
        self.head = head
        self._versions = versions
        self._corruption = corruption

    def write(self, sink: BinaryIO) -> None:
        """Raises `SnapshotCorrupt` if an item has been corrupted in memory."""
        _write_body(sink, self.head, map(items_of, self.parts()))

    def parts(self) -> Iterator[list[Version]]:
        """Yield all versions in order, in parts. Raises `SnapshotCorrupt` like `write`.

        After each part the thread sleeps for as long as it worked, which leaves the GIL to the
        node's loop at least half of the time.
        """
        began = thread_time()
        for versions, marks in self._versions.blocks():
            ends = [0, *accumulate([len(version.put or version.key) for version in versions])]
            start = 0
            while start < len(versions):
                end = max(start + 1, bisect_right(ends, ends[start] + _BLOCK_BYTES) - 1)
                if marks is not None:
                    self._check(versions[start:end], marks[start:end])
                yield versions[start:end]
                start = end
                sleep(max(_PAUSE_SECONDS_MIN, thread_time() - began))
                began = thread_time()

    def _check(self, versions: list[Version], marks: list[int]) -> None:
        found = marks_of(versions)
        if found != marks:
            at = next(at for at, mark in enumerate(marks) if mark != found[at])
            self._corruption.found = found[at] - marks[at]
            raise SnapshotCorrupt(
                f"the item of key {versions[at].key[:64]!r} at revision {versions[at].revision} has changed in memory"
            )


def write_state(sink: BinaryIO, head: Head, items: Iterable[Item]) -> None:
    """Write a snapshot body with the `head.count` items of another store."""
    _write_body(sink, head, _in_blocks(items))


def _in_blocks(items: Iterable[Item]) -> Iterator[list[Item]]:
    block: list[Item] = []
    size_bytes = 0
    for item in items:
        block.append(item)
        size_bytes += len(item.key) + len(item.value)
        if size_bytes >= _BLOCK_BYTES:
            yield block
            block, size_bytes = [], 0
    if block:
        yield block


def _write_body(sink: BinaryIO, head: Head, blocks: Iterable[list[Item]]) -> None:
    sink.write(_MAGIC)
    for data in map(_encoder.encode, chain([head.stored()], blocks)):
        sink.write(_LENGTH.pack(len(data)))
        sink.write(data)
    sink.write(_LENGTH.pack(0))


def read_state(source: BinaryIO, versions: KeySpace) -> Head:
    """Read a whole snapshot body into the empty `versions`. Raises `SnapshotCorrupt`."""
    magic = read_magic(source)
    if magic == format_1_kv.SNAPSHOT_MAGIC:
        index, old = format_1_kv.read_snapshot(source)
        versions.restore(items_of(old.log), old.compacted, old.kept, old.sum)
        return Head(max(1, index), index, old.sum, index, 0, len(old), CompactionPolicy(), [], Auth(), [])
    if magic != _MAGIC:
        raise SnapshotCorrupt(f"key-value snapshot begins with {magic!r}; allowed: {_MAGIC!r}")
    head = _read_block(source, _heads)
    if head is None:
        raise SnapshotCorrupt("key-value snapshot has no header")
    versions.restore(read_items(source, head.count), head.compacted, head.kept, head.sum)
    return head


def leases_of(head: Head, versions: KeySpace) -> Leases:
    """The leases of `head` with their keys in `versions`. Raises `SnapshotCorrupt`."""
    leases = Leases(head.leases, head.extended_leases)
    for key, number in versions.leased():
        lease = leases.by_id.get(number)
        if lease is None:
            raise SnapshotCorrupt(f"key {key[:64]!r} refers to the missing lease {number}")
        lease.keys.add(key)
    return leases


def read_magic(source: BinaryIO) -> bytes:
    """Raises `FormatUnknown` if a newer release wrote the body."""
    magic = source.read(len(_MAGIC))
    if magic[:-1] == _MAGIC[:-1] and magic > _MAGIC:
        raise FormatUnknown("snapshot", magic[-1] - ord("0"), _VERSION, "key-value snapshot format")
    return magic


def read_items(source: BinaryIO, count: int) -> Iterator[Item]:
    """Yield the `count` items after the head, and check that `source` ends there."""
    found = 0
    while (items := _read_block(source, _items)) is not None:
        found += len(items)
        yield from items
    if found != count or source.read(1):
        raise SnapshotCorrupt(f"key-value snapshot of {count} items has {found}, or has trailing data")


def _read_block(source: BinaryIO, decoder: msgspec.msgpack.Decoder[_T]) -> _T | None:
    """Returns None at the terminator."""
    prefix = source.read(_LENGTH.size)
    length = _LENGTH.unpack(prefix)[0] if len(prefix) == _LENGTH.size else -1
    if length == 0:
        return None
    data = source.read(length) if length > 0 else b""
    if len(data) != length:
        raise SnapshotCorrupt("key-value snapshot is truncated")
    try:
        return decoder.decode(data)
    except msgspec.MsgspecError as error:
        raise SnapshotCorrupt(f"key-value snapshot has an invalid block of {length} bytes: {error}") from None
