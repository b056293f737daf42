"""One version of a key."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from replog.kv.commands import PUT_HEAD_BYTES, Item, encode_put, value_at
from replog.wal.format.checksum import crc32

VERSION_BYTES: Final = 300
"""What a version costs, beside its key and its value."""
MARK_MASK: Final = 2**32 - 1


class Version(Struct, gc=False):
    """A key as it was left by a write, and what came before.

    Python's garbage collector leaves these alone. There are many, and they form no circles.
    """

    key: bytes
    put: bytes
    """What `encode_put` makes of it; b"" for a deletion. Of a plain put it is the entry's payload.

    So a write copies no value, and the log's cache and the store share the memory.
    """
    revision: int
    created: int
    version: int
    """0: this is a deletion."""
    previous: Version | None
    lease: int = 0

    @property
    def value(self) -> bytes:
        """A copy, so ask for it once."""
        return self.put[value_at(self.key) :]

    def value_begins(self, size: int) -> bytes:
        """The first `size` bytes of `value`."""
        begin = value_at(self.key)
        return self.put[begin : begin + size]

    @property
    def size_bytes(self) -> int:
        """Of its key and its value."""
        return len(self.put) - value_at(self.key) + len(self.key) if self.put else len(self.key)

    @property
    def item(self) -> Item:
        return Item(self.key, self.revision, self.value, self.created, self.version, self.lease)

    def deletion(self, revision: int) -> Version:
        """What deletes this one."""
        return Version(self.key, b"", revision, 0, 0, self)


def mark_of(version: Version) -> int:
    """CRC-32 of the put that would write it, begun at the revision in place of 0.

    Of a deletion it is that of the key.
    """
    content = encode_put(version.key, version.value) if version.version else version.key
    mark: int = crc32(content, version.revision & MARK_MASK)
    return mark


def marks_of(versions: Sequence[Version]) -> list[int]:
    """`mark_of` each. A put that has its key in the usual place is not made again for that."""
    return [
        crc32(each.put, each.revision & MARK_MASK)
        if each.version and each.put and each.put[PUT_HEAD_BYTES : PUT_HEAD_BYTES + each.put[1]] == each.key
        else mark_of(each)
        for each in versions
    ]


def items_of(versions: Sequence[Version]) -> list[Item]:
    """`Version.item` of each."""
    return [
        Item(each.key, each.revision, each.put[value_at(each.key) :], each.created, each.version, each.lease)
        for each in versions
    ]


def written_by(item: Item) -> bytes:
    """See `Version.put`."""
    return encode_put(item.key, item.value) if item.version else b""


def size_of(versions: Sequence[Version]) -> int:
    """Their approximate size in memory, in bytes. Each one is measured: sizes differ widely."""
    return VERSION_BYTES * len(versions) + sum([len(version.put) for version in versions])
