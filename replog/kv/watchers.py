"""Finds who watches the keys of some versions, in small steps.

Those who watch the same keys are a *group*. A range is filed under its *stem*: the bytes with which
all of its keys begin. So most ranges are not looked at for a write.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator
from typing import Final, Generic, TypeVar

from replog.kv.commands import TO_THE_END, end_of
from replog.kv.versions import Version

_W = TypeVar("_W")
_STEM_BYTES_MAX: Final = 256
"""Each length of a stem costs a look at every version."""
_AT_ONCE: Final = 32
"""Versions that are looked at in one step."""
_WHOLE: Final = b"", TO_THE_END
"""Stands for the range of all keys with a stem."""


class Watchers(Generic[_W]):
    """They may come and go between the steps. Who is there all the time is found exactly once."""

    def __init__(self) -> None:
        self._exact: dict[bytes, dict[_W, None]] = {}
        self._doubles = 0
        """Watchers of single keys beside the first one of each."""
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
        """It need not be there."""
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
        """All groups, if nobody watches a range and surely none has more than `group_max`."""
        return None if self._stems or self._doubles >= group_max else self._exact

    def groups(self) -> Iterator[dict[_W, None]]:
        """All of them. One may have become empty."""
        yield from [*self._exact.values()]
        for ranges in [*self._stems.values()]:
            yield from [*ranges.values()]

    def of(self, versions: list[Version]) -> Iterator[tuple[dict[_W, None], list[Version]]]:
        """Groups, each with all of its versions. An empty group is a step that has found nobody."""
        exact, stems = self._exact, self._stems
        found: dict[bytes, list[Version]] = {}
        for at in range(0, len(versions), _AT_ONCE):
            if at:
                yield {}, []
            for version in versions[at : at + _AT_ONCE]:
                if version.key in exact:
                    found.setdefault(version.key, []).append(version)
        for key, own in found.items():
            if key in exact:
                yield exact[key], own
        for length in [*self._lengths]:
            found = {}
            for at in range(0, len(versions), _AT_ONCE):
                if at:
                    yield {}, []
                for version in versions[at : at + _AT_ONCE]:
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
    """Versions of which many ranges are asked for."""

    def __init__(self, versions: list[Version]) -> None:
        keys = [version.key for version in versions]
        self._versions = versions
        self._places = sorted(range(len(keys)), key=keys.__getitem__)
        self._keys = [keys[place] for place in self._places]

    def between(self, key: bytes, end: bytes) -> list[Version]:
        """In the order in which they were written."""
        low = bisect_left(self._keys, key)
        high = len(self._keys) if end == TO_THE_END else bisect_left(self._keys, end, low)
        return [self._versions[place] for place in sorted(self._places[low:high])] if low < high else []


def _filed(key: bytes, end: bytes) -> tuple[bytes, tuple[bytes, bytes]]:
    """The stem of a range, and its name there."""
    if (key, end) == (b"\0", TO_THE_END):
        return b"", _WHOLE
    if len(key) <= _STEM_BYTES_MAX and end_of(key) == end:
        return key, _WHOLE
    length = 0 if end == TO_THE_END else min(len(key), len(end), _STEM_BYTES_MAX)
    return key[: next((at for at in range(length) if key[at] != end[at]), length)], (key, end)
