"""A single-pass writer for the file format of bbolt, etcd's storage engine.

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

from collections.abc import Iterable
from struct import Struct
from typing import IO, Final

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


class _Page:
    """A page that is being filled."""

    __slots__ = ("children", "keys", "size_bytes", "values")

    def __init__(self) -> None:
        self.keys: list[bytes] = []
        self.values: list[bytes] = []
        """Of a leaf."""
        self.children: list[int] = []
        """The pages below a branch."""
        self.size_bytes = HEAD.size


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
        root = BUCKET.pack(self._write_tree(self._buckets, 1), 0)
        self._file.seek(0)
        for number in (0, 1):  # bbolt uses the newer meta page and overwrites the older
            meta = META.pack(MAGIC, VERSION, PAGE_BYTES, 0, root, 2, self._pages, number)
            self._write(number, _META_PAGE, 0, meta + checksum(meta).to_bytes(8, "little"))
        self._write(2, _FREE, 0, b"")

    def _write_tree(self, items: Iterable[tuple[bytes, bytes]], kind: int) -> int:
        """Write a tree and return its root page. `kind` is 1 for buckets and 0 for values."""
        leaf = _Page()
        branches: list[_Page] = []
        """From the leaves up."""
        for key, value in items:
            item_bytes = LEAF_ELEMENT.size + len(key) + len(value)
            if leaf.keys and leaf.size_bytes + item_bytes > PAGE_BYTES:
                self._add_child(branches, 0, leaf.keys[0], self._write_leaf(leaf, kind))
                leaf = _Page()
            leaf.keys.append(key)
            leaf.values.append(value)
            leaf.size_bytes += item_bytes
        page = self._write_leaf(leaf, kind)
        first = leaf.keys[0] if leaf.keys else b""
        level = 0
        while level < len(branches):  # a page may become full, and begin another level
            self._add_child(branches, level, first, page)
            first, page = branches[level].keys[0], self._write_branch(branches[level])
            level += 1
        return page

    def _add_child(self, branches: list[_Page], level: int, key: bytes, page: int) -> None:
        if level == len(branches):
            branches.append(_Page())
        branch = branches[level]
        item_bytes = BRANCH_ELEMENT.size + len(key)
        if len(branch.keys) > _BRANCH_CHILDREN_MIN and branch.size_bytes + item_bytes > PAGE_BYTES:
            # The last child goes to the next page, so that this one never has a single child.
            last_key, last_child = branch.keys.pop(), branch.children.pop()
            self._add_child(branches, level + 1, branch.keys[0], self._write_branch(branch))
            branch = branches[level] = _Page()
            branch.keys.append(last_key)
            branch.children.append(last_child)
            branch.size_bytes += BRANCH_ELEMENT.size + len(last_key)
        branch.keys.append(key)
        branch.children.append(page)
        branch.size_bytes += item_bytes

    def _write_leaf(self, leaf: _Page, kind: int) -> int:
        place = LEAF_ELEMENT.size * len(leaf.keys)
        elements: list[bytes] = []
        contents: list[bytes] = []
        for key, value in zip(leaf.keys, leaf.values, strict=True):
            elements.append(LEAF_ELEMENT.pack(kind, place, len(key), len(value)))
            contents += (key, value)
            place += len(key) + len(value) - LEAF_ELEMENT.size
        return self._append(LEAF, len(elements), b"".join(elements + contents))

    def _write_branch(self, branch: _Page) -> int:
        place = BRANCH_ELEMENT.size * len(branch.keys)
        elements: list[bytes] = []
        for key, child in zip(branch.keys, branch.children, strict=True):
            elements.append(BRANCH_ELEMENT.pack(place, len(key), child))
            place += len(key) - BRANCH_ELEMENT.size
        return self._append(BRANCH, len(elements), b"".join(elements + branch.keys))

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
