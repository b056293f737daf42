"""One version of a key."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from msgspec import Struct

from replog.kv.commands import PUT, PUT_HEAD_BYTES, Item, Put, encode_put, value_at
from replog.wal.format.checksum import crc32

VERSION_BYTES: Final = 300
"""The memory charged for a version, in addition to its key and value."""
MARK_MASK: Final = 2**32 - 1
_SHORT_KEY_BYTES: Final = 256
_PUT_HEADS: Final = [bytes((PUT, size)) for size in range(_SHORT_KEY_BYTES)]
"""What `encode_put` puts before a short key, by its length. Calling it would slow a restore."""
_join: Final = b"".join


class Version(Struct, gc=False):
    """One version of a key, linked to its predecessor.

    Versions are numerous and form no cycles, so the garbage collector does not track them.
    """

    key: bytes
    put: bytes
    """The output of `encode_put`; empty for a deletion. For a plain put it is the entry's payload.

    So a write copies no value, and the store shares its memory with the log cache.
    """
    revision: int
    created: int
    version: int
    """0 marks a deletion."""
    previous: Version | None
    lease: int = 0

    @property
    def value(self) -> bytes:
        """Each access copies the value."""
        return self.put[value_at(self.key) :]

    def value_begins(self, size: int) -> bytes:
        """The first `size` bytes of `value`."""
        begin = value_at(self.key)
        return self.put[begin : begin + size]

    @property
    def size_bytes(self) -> int:
        """The size of the key and the value."""
        return len(self.put) - value_at(self.key) + len(self.key) if self.put else len(self.key)

    @property
    def item(self) -> Item:
        return Item(self.key, self.revision, self.value, self.created, self.version, self.lease)

    def transient(self) -> Version:
        """An equivalent to read the value from, so that this version does not keep it in memory."""
        return self

    def deletion(self, revision: int) -> Version:
        """The tombstone that deletes this version at `revision`."""
        return Version(self.key, b"", revision, 0, 0, self)


def mark_of(version: Version) -> int:
    """A version's checksum: the CRC-32 of its put, or of its key for a deletion.

    The CRC is seeded with the revision.
    """
    content = encode_put(version.key, version.value) if version.version else version.key
    mark: int = crc32(content, version.revision & MARK_MASK)
    return mark


def marks_of(versions: Sequence[Version]) -> list[int]:
    """`mark_of` for each version, without re-encoding puts that already contain the right key."""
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


def versions_of(items: Iterable[Item]) -> list[Version]:
    """The inverse of `items_of`, without links to previous versions."""
    return [
        Version(
            each.key,
            _join((_PUT_HEADS[size], each.key, each.value))
            if each.version and 0 < (size := len(each.key)) < _SHORT_KEY_BYTES
            else written_by(each),
            each.revision,
            each.created,
            each.version,
            None,
            each.lease,
        )
        for each in items
    ]


def first_versions(puts: Sequence[Put], revision: int) -> list[Version]:
    """The versions that `puts` would write if their keys were new. No field of a put is None."""
    return [
        Version(
            key := each.key,
            _join((_PUT_HEADS[size], key, each.value))  # type: ignore[arg-type]
            if (size := len(key)) < _SHORT_KEY_BYTES
            else encode_put(key, each.value),  # type: ignore[arg-type]
            revision,
            revision,
            1,
            None,
            each.lease,  # type: ignore[arg-type]
        )
        for each in puts
    ]


def written_by(item: Item) -> bytes:
    """See `Version.put`."""
    return encode_put(item.key, item.value) if item.version else b""


def size_of(versions: Sequence[Version]) -> int:
    """Their approximate size in memory, in bytes. Each one is measured: sizes differ widely."""
    return VERSION_BYTES * len(versions) + sum([len(version.put) for version in versions])
