"""A reader and a single-pass writer for the file format of bbolt, etcd's storage engine.

::

    page 0, 1   meta        the root and the number of pages
    page 2      freelist    empty
    page 3 ...  leaves and branches

    page    | id u64 | flags u16 | elements u16 | overflow pages u32 |
            | elements | their keys and values |

    leaf    element  | flags u32 | offset u32 | key size u32 | value size u32 |
    branch  element  | offset u32 | key size u32 | page u64 |

The offset locates the key, relative to the element. The value follows the key. A branch holds the
first key of each child.

Each bucket is a B+ tree, and one more tree maps the bucket names to their root pages.

Pages are written bottom-up as they fill, so only one page per level is in memory.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain
from struct import Struct
from struct import error as struct_error
from typing import IO, Final

from replog.errors import BackupCorrupt, FormatUnknown
from replog.filesystem import File

PAGE_BYTES: Final = 4096
BRANCH, LEAF, _META_PAGE, _FREE = 1, 2, 4, 16
MAGIC: Final = 0xED0CDAED
VERSION: Final = 2
_FIRST_PAGE: Final = 3
_BRANCH_CHILDREN_MIN: Final = 2
"""bbolt panics when it deletes from under a branch with a single child."""

HEAD = Struct("<QHHI")
LEAF_ELEMENT = Struct("<IIII")
BRANCH_ELEMENT = Struct("<IIQ")
BUCKET = Struct("<QQ")
"""The root page, and a sequence counter that etcd does not use."""
META = Struct("<IIII16sQQQ")
_PAGE_SIZES: Final = [1 << bits for bits in range(10, 17)]
_CHECKSUM_BYTES: Final = 8
_DEPTH_MAX: Final = 64
_IS_BUCKET: Final = 1
_Child = tuple[bytes, int]
"""The first key of a page, and its number."""
_Branch = list[_Child]


class BoltWriter:
    """Add all buckets in the order of their names, then `finish`."""

    def __init__(self, file: IO[bytes]) -> None:
        """`file` is empty."""
        self._file = file
        self._pages = _FIRST_PAGE
        self._buckets: list[tuple[bytes, bytes]] = []
        file.write(bytes(_FIRST_PAGE * PAGE_BYTES))

    def add_bucket(self, name: bytes, items: Iterable[tuple[bytes, bytes]]) -> None:
        """`items`: keys with their values, in the order of the keys."""
        assert not self._buckets or self._buckets[-1][0] < name
        self._buckets.append((name, BUCKET.pack(self._write_tree(items, 0), 0)))

    def finish(self) -> None:
        """Write the root bucket, the meta pages and the freelist."""
        root = BUCKET.pack(self._write_tree(self._buckets, _IS_BUCKET), 0)
        self._file.seek(0)
        for number in (0, 1):  # bbolt uses the newer meta page and overwrites the older
            meta = META.pack(MAGIC, VERSION, PAGE_BYTES, 0, root, 2, self._pages, number)
            self._write(number, _META_PAGE, 0, meta + checksum(meta).to_bytes(8, "little"))
        self._write(2, _FREE, 0, b"")

    def _write_tree(self, items: Iterable[tuple[bytes, bytes]], kind: int) -> int:
        """Write a tree and return its root page. `kind` is `_IS_BUCKET`, or 0 for values."""
        leaf: list[tuple[bytes, bytes]] = []
        branches: list[_Branch] = []
        """From the leaves up."""
        size_bytes = HEAD.size
        for key, value in items:
            item_bytes = LEAF_ELEMENT.size + len(key) + len(value)
            if leaf and size_bytes + item_bytes > PAGE_BYTES:
                self._add_child(branches, 0, self._write_leaf(leaf, kind))
                leaf, size_bytes = [], HEAD.size
            leaf.append((key, value))
            size_bytes += item_bytes
        child = self._write_leaf(leaf, kind)
        for level, branch in enumerate(branches):  # a page may become full, and begin another level
            self._add_child(branches, level, child)
            child = self._write_branch(branch)
        return child[1]

    def _add_child(self, branches: list[_Branch], level: int, child: _Child) -> None:
        if level == len(branches):
            branches.append([])
        branch = branches[level]
        branch.append(child)
        size_bytes = HEAD.size + sum([BRANCH_ELEMENT.size + len(key) for key, _ in branch])
        if len(branch) >= 2 * _BRANCH_CHILDREN_MIN and size_bytes > PAGE_BYTES:
            # The next page takes enough children from the start, since no more may follow.
            self._add_child(branches, level + 1, self._write_branch(branch[:-_BRANCH_CHILDREN_MIN]))
            del branch[:-_BRANCH_CHILDREN_MIN]

    def _write_leaf(self, leaf: list[tuple[bytes, bytes]], kind: int) -> _Child:
        elements, offset = [], LEAF_ELEMENT.size * len(leaf)
        for key, value in leaf:
            elements.append(LEAF_ELEMENT.pack(kind, offset, len(key), len(value)))
            offset += len(key) + len(value) - LEAF_ELEMENT.size
        return leaf[0][0] if leaf else b"", self._append(LEAF, len(leaf), b"".join(chain(elements, *leaf)))

    def _write_branch(self, branch: _Branch) -> _Child:
        elements, offset = [], BRANCH_ELEMENT.size * len(branch)
        for key, page in branch:
            elements.append(BRANCH_ELEMENT.pack(offset, len(key), page))
            offset += len(key) - BRANCH_ELEMENT.size
        return branch[0][0], self._append(BRANCH, len(branch), b"".join(elements + [key for key, _ in branch]))

    def _append(self, kind: int, count: int, body: bytes) -> int:
        """Returns the number of the page."""
        number = self._pages
        self._pages += self._write(number, kind, count, body)
        return number

    def _write(self, number: int, kind: int, count: int, body: bytes) -> int:
        """Returns how many pages it takes."""
        pages = -(-(HEAD.size + len(body)) // PAGE_BYTES)
        self._file.write(HEAD.pack(number, kind, count, pages - 1))
        self._file.write(body)
        self._file.write(bytes(pages * PAGE_BYTES - HEAD.size - len(body)))
        return pages


def checksum(data: bytes) -> int:
    """FNV-1a of 64 bits."""
    found = 0xCBF29CE484222325
    for byte in data:
        found = (found ^ byte) * 0x100000001B3 % 2**64
    return found


def is_bolt(start: bytes) -> bool:
    """Whether a file that begins with `start` is a bbolt database."""
    return start[HEAD.size : HEAD.size + 4] == MAGIC.to_bytes(4, "little")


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
        data = self._file.pread(META.size + _CHECKSUM_BYTES, offset + HEAD.size)
        fields, stored = data[: META.size], int.from_bytes(data[META.size :], "little")
        if len(fields) < META.size or checksum(fields) != stored:
            return None
        _, version, page_bytes, _, root, _, pages, transaction = META.unpack(fields)
        if version != VERSION:
            raise FormatUnknown(self._file.path, version, VERSION, "bbolt format")
        return (transaction, page_bytes, pages, root) if page_bytes in _PAGE_SIZES else None

    def _tree(self, bucket: bytes) -> Iterator[tuple[int, bytes, bytes]]:
        """The flags, key and value of each element. A small bucket has its only page inline."""
        previous = b""
        try:
            root, _ = BUCKET.unpack_from(bucket)
            for element in self._elements(self._page(root) if root else bucket[BUCKET.size :], 0):
                if element[1] <= previous:  # this also ends a cycle of pages
                    raise self._corrupt("its keys are out of order")
                previous = element[1]
                yield element
        except struct_error:
            raise self._corrupt("an element extends past its page") from None

    def _elements(self, page: bytes, depth: int) -> Iterator[tuple[int, bytes, bytes]]:
        number, kind, count, _ = HEAD.unpack_from(page)
        if kind not in (LEAF, BRANCH) or depth > _DEPTH_MAX or (depth and not count):
            raise self._corrupt(f"page {number} is not part of a tree")
        for at in range(HEAD.size, HEAD.size + count * LEAF_ELEMENT.size, LEAF_ELEMENT.size):
            if kind == BRANCH:
                yield from self._elements(self._page(BRANCH_ELEMENT.unpack_from(page, at)[2]), depth + 1)
                continue
            flags, offset, key_bytes, value_bytes = LEAF_ELEMENT.unpack_from(page, at)
            key_end = at + offset + key_bytes
            if key_end + value_bytes > len(page):
                raise self._corrupt(f"an element extends past page {number}")
            yield flags, page[at + offset : key_end], page[key_end : key_end + value_bytes]

    def _page(self, number: int) -> bytes:
        """A page with its overflow pages."""
        size = self._page_bytes
        if number < self._pages:
            page = self._file.pread(size, number * size)
            found, _, _, overflow = HEAD.unpack_from(page)
            if found == number and number + overflow < self._pages:
                return page + self._file.pread(overflow * size, (number + 1) * size) if overflow else page
        raise self._corrupt(f"page {number} is missing or invalid")

    def _corrupt(self, defect: str) -> BackupCorrupt:
        return BackupCorrupt(f"{self._file.path}: the etcd snapshot is corrupt: {defect}")
