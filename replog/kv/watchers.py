"""An index of watchers by key and range, searched in small steps.

Watchers of the same key or range form a *group*. A range is indexed by its *stem*, the common
prefix of all its keys, so a write skips most ranges.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator
from typing import Final, Generic, TypeVar

from replog.kv.commands import TO_THE_END, end_of
from replog.kv.versions.version import Version

_W = TypeVar("_W")
_STEM_BYTES_MAX: Final = 256
"""Each distinct stem length costs one lookup per version."""
_STEP_ITEMS: Final = 32
"""Versions examined per step."""
_WHOLE: Final = b"", TO_THE_END
"""Stands for the range of all keys with a stem."""


class Watchers(Generic[_W]):
    """Watchers may come and go during a search. One that stays throughout is found exactly once."""

    def __init__(self) -> None:
        self._exact: dict[bytes, dict[_W, None]] = {}
        self._doubles = 0
        """The number of single-key watchers beyond the first of each key."""
        self._stems: dict[bytes, dict[tuple[bytes, bytes], dict[_W, None]]] = {}
        self._lengths: Counter[int] = Counter()
        """How many of the stems have each length."""

    def add(self, watcher: _W, key: bytes, end: bytes) -> None:
        if not end:
            self._doubles += key in self._exact
            self._exact.setdefault(key, {})[watcher] = None
            return
        stem, span = _filed(key, end)
        if stem not in self._stems:
            self._lengths[len(stem)] += 1
        self._stems.setdefault(stem, {}).setdefault(span, {})[watcher] = None

    def remove(self, watcher: _W, key: bytes, end: bytes) -> None:
        """Remove `watcher` if it is present."""
        if not end:
            if watcher in (group := self._exact.get(key, {})):
                del group[watcher]
                if group:
                    self._doubles -= 1
                else:
                    del self._exact[key]
            return
        stem, span = _filed(key, end)
        if watcher in (group := self._stems.get(stem, {}).get(span, {})):
            del group[watcher]
            if not group:
                del self._stems[stem][span]
            if not self._stems[stem]:
                del self._stems[stem]
                self._lengths[len(stem)] -= 1
                if not self._lengths[len(stem)]:
                    del self._lengths[len(stem)]

    def by_key(self, group_max: int) -> dict[bytes, dict[_W, None]] | None:
        """The groups by key, if there are no range watchers and none can exceed `group_max`."""
        return None if self._stems or self._doubles >= group_max else self._exact

    def groups(self) -> Iterator[dict[_W, None]]:
        """All groups. One may have become empty by the time it is yielded."""
        yield from [*self._exact.values()]
        for ranges in [*self._stems.values()]:
            yield from [*ranges.values()]

    def of(self, versions: list[Version]) -> Iterator[tuple[dict[_W, None], list[Version]]]:
        """Yield each matching group with its versions. An empty group marks an idle step."""
        exact, stems = self._exact, self._stems
        found: dict[bytes, list[Version]] = {}
        for at in range(0, len(versions), _STEP_ITEMS):
            if at:
                yield {}, []
            for version in versions[at : at + _STEP_ITEMS]:
                if version.key in exact:
                    found.setdefault(version.key, []).append(version)
        for key, own in found.items():
            if key in exact:
                yield exact[key], own
        for length in [*self._lengths]:
            found = {}
            for at in range(0, len(versions), _STEP_ITEMS):
                if at:
                    yield {}, []
                for version in versions[at : at + _STEP_ITEMS]:
                    if (stem := version.key[:length]) in stems and len(stem) == length:
                        found.setdefault(stem, []).append(version)
            for stem, below in found.items():
                ranges, ordered = stems.get(stem, {}), None
                for span in [*ranges]:
                    own = below
                    if span is not _WHOLE:
                        ordered = ordered or ByKey(below)
                        own = ordered.between(*span)
                    yield ranges.get(span, {}) if own else {}, own


class ByKey:
    """Versions indexed by key, for repeated range lookups."""

    def __init__(self, versions: list[Version]) -> None:
        keys = [version.key for version in versions]
        self._versions = versions
        self._positions = sorted(range(len(keys)), key=keys.__getitem__)
        self._keys = [keys[position] for position in self._positions]

    def between(self, key: bytes, end: bytes) -> list[Version]:
        """The versions in a range, in write order."""
        low = bisect_left(self._keys, key)
        high = len(self._keys) if end == TO_THE_END else bisect_left(self._keys, end, low)
        return [self._versions[position] for position in sorted(self._positions[low:high])] if low < high else []


def _filed(key: bytes, end: bytes) -> tuple[bytes, tuple[bytes, bytes]]:
    """The stem of a range, and its key in that stem's table."""
    if (key, end) == (b"\0", TO_THE_END):
        return b"", _WHOLE
    if len(key) <= _STEM_BYTES_MAX and end_of(key) == end:
        return key, _WHOLE
    length = 0 if end == TO_THE_END else min(len(key), len(end), _STEM_BYTES_MAX)
    return key[: next((at for at in range(length) if key[at] != end[at]), length)], (key, end)
