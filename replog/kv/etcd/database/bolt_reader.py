"""A reader for bbolt files. `replog.kv.etcd.database.bolt` describes the format."""

from __future__ import annotations

from collections.abc import Iterator
from struct import error as struct_error
from typing import Final

from replog.errors import BackupCorrupt, FormatUnknown
from replog.filesystem import File
from replog.kv.etcd.database import bolt

_PAGE_SIZES: Final = [1 << bits for bits in range(10, 17)]
_CHECKSUM_BYTES: Final = 8
_DEPTH_MAX: Final = 64
_IS_BUCKET: Final = 1


def is_bolt(start: bytes) -> bool:
    """Whether a file that begins with `start` is a bbolt database."""
    return start[bolt.HEAD.size : bolt.HEAD.size + 4] == bolt.MAGIC.to_bytes(4, "little")


class BoltReader:
    """Reads the top-level buckets, a page at a time. Raises `BackupCorrupt` or `FormatUnknown`."""

    def __init__(self, file: File) -> None:
        self._file = file
        first = self._meta(0)
        # The page size is the writer's, so without the first meta page we search for the second.
        metas = [meta for meta in (first, *map(self._meta, [first[1]] if first else _PAGE_SIZES)) if meta]
        if not metas:
            raise self._corrupt("no meta page matches its checksum")
        _, self._page_bytes, self._pages, root = max(metas)
        if file.size() < (needed := self._pages * self._page_bytes):
            raise BackupCorrupt(f"{file.path}: the etcd snapshot is truncated: it has {file.size()} of {needed} bytes")
        self._buckets = {name: value for flags, name, value in self._tree(root) if flags & _IS_BUCKET}

    def has(self, bucket: bytes) -> bool:
        return bucket in self._buckets

    def items(self, bucket: bytes) -> Iterator[tuple[bytes, bytes]]:
        """The keys and values of a bucket, in key order. An absent bucket is empty."""
        if bucket in self._buckets:
            for _, key, value in self._tree(self._buckets[bucket]):
                yield key, value

    def _meta(self, offset: int) -> tuple[int, int, int, bytes] | None:
        """The transaction id, page size, page count and root bucket; None if it is invalid."""
        data = self._file.pread(bolt.META.size + _CHECKSUM_BYTES, offset + bolt.HEAD.size)
        fields, stored = data[: bolt.META.size], int.from_bytes(data[bolt.META.size :], "little")
        if len(fields) < bolt.META.size or bolt.checksum(fields) != stored:
            return None
        _, version, page_bytes, _, root, _, pages, transaction = bolt.META.unpack(fields)
        if version != bolt.VERSION:
            raise FormatUnknown(self._file.path, version, bolt.VERSION, "bbolt format")
        return (transaction, page_bytes, pages, root) if page_bytes in _PAGE_SIZES else None

    def _tree(self, bucket: bytes) -> Iterator[tuple[int, bytes, bytes]]:
        """The flags, key and value of each element. A small bucket has its only page inline."""
        previous = b""
        try:
            root, _ = bolt.BUCKET.unpack_from(bucket)
            for element in self._elements(self._page(root) if root else bucket[bolt.BUCKET.size :], 0):
                if element[1] <= previous:  # this also ends a cycle of pages
                    raise self._corrupt("its keys are out of order")
                previous = element[1]
                yield element
        except struct_error:
            raise self._corrupt("an element extends past its page") from None

    def _elements(self, page: bytes, depth: int) -> Iterator[tuple[int, bytes, bytes]]:
        number, kind, count, _ = bolt.HEAD.unpack_from(page)
        if kind not in (bolt.LEAF, bolt.BRANCH) or depth > _DEPTH_MAX or (depth and not count):
            raise self._corrupt(f"page {number} is not part of a tree")
        for at in range(bolt.HEAD.size, bolt.HEAD.size + count * bolt.LEAF_ELEMENT.size, bolt.LEAF_ELEMENT.size):
            if kind == bolt.BRANCH:
                yield from self._elements(self._page(bolt.BRANCH_ELEMENT.unpack_from(page, at)[2]), depth + 1)
                continue
            flags, offset, key_bytes, value_bytes = bolt.LEAF_ELEMENT.unpack_from(page, at)
            key_end = at + offset + key_bytes
            if key_end + value_bytes > len(page):
                raise self._corrupt(f"an element extends past page {number}")
            yield flags, page[at + offset : key_end], page[key_end : key_end + value_bytes]

    def _page(self, number: int) -> bytes:
        """A page with its overflow pages."""
        size = self._page_bytes
        if number < self._pages:
            page = self._file.pread(size, number * size)
            found, _, _, overflow = bolt.HEAD.unpack_from(page)
            if found == number and number + overflow < self._pages:
                return page + self._file.pread(overflow * size, (number + 1) * size) if overflow else page
        raise self._corrupt(f"page {number} is missing or invalid")

    def _corrupt(self, defect: str) -> BackupCorrupt:
        return BackupCorrupt(f"{self._file.path}: the etcd snapshot is corrupt: {defect}")
