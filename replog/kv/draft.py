"""An overlay of a transaction's pending writes on the store.

A transaction's ranges see its own writes. The overlay lets their results be computed and measured
before anything is written, while the transaction can still be rejected.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator
from heapq import merge
from operator import attrgetter

from replog.kv.commands import TO_THE_END, Delete, Put, encode_put
from replog.kv.versions import KeySpace, Version


class Draft:
    """Relies on `check_operation`: no key is put twice, or after it was deleted."""

    def __init__(self, versions: KeySpace, revision: int) -> None:
        """`revision`: the one that the transaction will have."""
        self._versions = versions
        self._revision = revision
        self.writes: list[Put | Delete] = []
        """Callers append here. Writes are merged only on a read, which most transactions lack."""
        self._made: dict[bytes, Version] = {}
        self._keys: list[bytes] = []
        """Invariant: the keys of `_made`, sorted."""
        self._borders: list[bytes] = []
        """The sorted starts and ends of deleted ranges, alternating. The last may be open."""

    def between(self, key: bytes, end: bytes) -> Iterator[Version]:
        """The live versions of a range, in the order of their keys."""
        found = self._versions.between(key, end)
        if keys := self.put_between(key, end):
            others = (version for version in found if version.key not in self._made)
            found = iter(merge(others, map(self._made.__getitem__, keys), key=attrgetter("key")))
        if not self._borders:
            return found
        return (version for version in found if bisect_right(self._borders, version.key) % 2 == 0)

    def affects(self, key: bytes, end: bytes) -> bool:
        """Whether the range may differ from what the store has."""
        return bool(self.put_between(key, end) or self._borders)

    def put_between(self, key: bytes, end: bytes) -> list[bytes]:
        """The keys of a range that were put."""
        for write in self.writes:
            if isinstance(write, Put):
                self._put(write)
            else:
                self._delete(write.key, write.end or write.key + b"\0")
        self.writes.clear()
        last = None if end == TO_THE_END else bisect_left(self._keys, end or key + b"\0")
        return self._keys[bisect_left(self._keys, key) : last]

    def _put(self, put: Put) -> None:
        key, revision = put.key, self._revision
        before = self._versions.live(key) or Version(key, b"", revision, revision, 0, None)
        written = before.put if put.value is None else encode_put(key, put.value)
        lease = before.lease if put.lease is None else put.lease
        self._made[key] = Version(key, written, revision, before.created, before.version + 1, None, lease)
        insort(self._keys, key)

    def _delete(self, key: bytes, end: bytes) -> None:
        # An odd index lies inside a deleted range, which is extended and needs no new border.
        first = bisect_left(self._borders, key)
        begins = [] if first % 2 else [key]
        if end == TO_THE_END:
            self._borders[first:] = begins
        elif key < end:
            last = bisect_right(self._borders, end)
            self._borders[first:last] = begins if last % 2 else [*begins, end]
