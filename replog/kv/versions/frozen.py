"""The versions at one moment, for a snapshot."""

from __future__ import annotations

from array import array
from collections.abc import Iterable, Iterator
from typing import Final

from replog.kv.versions.removal import Removal
from replog.kv.versions.version import Version, marks_of

_AT_ONCE: Final = 256
"""Small, because the snapshot thread holds the GIL while it processes a block."""


class Frozen:
    """The versions as they were at `Versions.freeze`. May be read in another thread."""

    def __init__(self, log: list[Version], marks: array[int], count: int, removals: Iterable[Removal]) -> None:
        self._log = log
        self._marks = marks
        self._count = count
        self._removed = [(each.place, each.revision, each.keys.blocks[each.blocks_done :]) for each in removals]
        """The pending removals: log position, revision and remaining keys."""

    def __len__(self) -> int:
        return self._count

    def has(self, log: list[Version]) -> bool:
        return self._log is log

    def blocks(self) -> Iterator[tuple[list[Version], list[int]]]:
        """Some versions at a time, and their marks."""
        begin = 0
        for place, revision, blocks in (*self._removed, (self._count, 0, ())):
            for start in range(begin, place, _AT_ONCE):
                end = min(start + _AT_ONCE, place)
                yield self._log[start:end], self._marks[start:end].tolist()
            for keys in blocks:
                for start in range(0, len(keys), _AT_ONCE):
                    deletions = [Version(key, b"", revision, 0, 0, None) for key in keys[start : start + _AT_ONCE]]
                    yield deletions, marks_of(deletions)
            begin = place + sum(map(len, blocks))
