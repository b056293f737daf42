"""Reading and counting a range at a revision, in steps of bounded cost.

The store may be written to between two steps. It may also be compacted, provided that the reader
has pinned its revision (`KeySpace.pinned`).
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator
from operator import attrgetter
from typing import Final

from replog.kv.commands import TO_THE_END, is_within
from replog.kv.versions.keyspace import Counted, KeySpace
from replog.kv.versions.version import Version

_STEP: Final = 1024
"""Keys or writes that one step visits."""
_HOPS_PER_KEY: Final = 16
"""Following `Version.previous` is about this many times cheaper than visiting a key."""
_LOADED_BYTES_MAX: Final = 1024 * 1024
_REMEMBERED_BYTES_MAX: Final = 8192
"""The count of a range with longer bounds is not cached."""


def scan(
    versions: KeySpace, key: bytes, end: bytes, revision: int, *, reverse: bool = False, expected: int = 0
) -> Iterator[list[Version]]:
    """The versions of a range at `revision`, in key order. Each step yields a list, maybe empty.

    `expected`: how many the caller is likely to need, which sizes the first step. 0: all.
    """
    if not end:
        yield from _resolve(versions, [key], revision)
        return
    size_max = _STEP // versions.read_cost or 1
    size = min(expected or size_max, size_max)
    while True:
        if versions.last_written <= revision:
            found = versions.first_live(key, end, size, reverse=reverse)
            last = found[-1].key if len(found) == size else None
            yield found
        else:
            keys = versions.known_keys(key, end, size, reverse=reverse)
            last = keys[-1] if len(keys) == size else None
            yield from _resolve(versions, keys, revision)
        # The second test keeps the key b"\0" from becoming the bound `TO_THE_END`.
        if last is None or (reverse and last == key):
            return
        key, end = (key, last) if reverse else (last + b"\0", end)
        size = min(2 * size, size_max)


def with_values(versions: KeySpace, steps: Iterable[list[Version]]) -> Iterator[list[Version]]:
    """`steps` for a reader of their values, which may be on disk.

    The values of a step stay in memory only while the reader holds it.
    """
    for step in steps:
        if (is_over := versions.step_timer()) is None:
            yield step
            continue
        part: list[Version] = []
        size_bytes = 0
        for version in step:
            if part and (size_bytes > _LOADED_BYTES_MAX or (is_over is not None and is_over())):
                yield part
                part, size_bytes, is_over = [], 0, versions.step_timer()
            part.append(version.transient())
            size_bytes += len(part[-1].put)
        yield part


def _resolve(versions: KeySpace, keys: list[bytes], revision: int) -> Iterator[list[Version]]:
    """Those of `keys` that were live at `revision`. One key may have a million newer versions."""
    found: list[Version] = []
    hops_max = _HOPS_PER_KEY * _STEP // versions.read_cost**2 or 1
    newest, removals, hops_left, is_over = versions.newest, versions.removals, hops_max, versions.step_timer()
    for key in keys:
        version = newest.get(key)
        while version is not None and version.revision > revision:
            version = version.previous
            hops_left -= 1
            if not hops_left or (is_over and is_over()):
                yield found
                found, hops_left, is_over = [], hops_max, versions.step_timer()
        if version is not None and version.version and not (removals and versions.is_removed(version, revision)):
            found.append(version)
        if is_over and is_over():
            yield found
            found, is_over = [], versions.step_timer()
    yield found


def count_at(versions: KeySpace, key: bytes, end: bytes, revision: int) -> Generator[None, None, int]:
    """The number of keys that a range had at `revision`.

    Only the current number is known without work. An older one is found in the cheapest of three
    ways: by undoing the writes since then, by scanning the range, or by scanning what separates it
    from a range that was counted recently. The last one makes paging linear, although every page
    reports the count of all that follows it.
    """
    if versions.last_written <= revision:
        return versions.count(key, end)
    if revision < 0:
        return 0
    if not end:
        return (yield from _count_scanned(versions, key, end, revision))
    keys, writes = versions.count_known(key, end), versions.writes_after(revision)
    if not keys:
        return 0
    enclosing, gap = _enclosing(versions, key, end, revision)
    if enclosing is not None and gap is None:
        return enclosing.total
    if enclosing is not None and gap is not None and versions.count_known(*gap) < min(keys, writes):
        total = enclosing.total - (yield from _count_scanned(versions, *gap, revision))
    elif writes < keys:
        total = yield from _count_undone(versions, key, end, revision)
    else:
        total = yield from _count_scanned(versions, key, end, revision)
    if len(key) + len(end) <= _REMEMBERED_BYTES_MAX:
        versions.counted.append(Counted(revision, key, end, total))
    return total


def count_past(versions: KeySpace, key: bytes, end: bytes, revision: int) -> Generator[None, None, int]:
    """What a read at `revision` visits: each key, or all of its puts since then.

    What was compacted does not count, so this is the same on every node.
    """
    size, hops_max = _STEP // versions.read_cost or 1, _HOPS_PER_KEY * _STEP // versions.read_cost**2 or 1
    count, revision, hops_left = 0, max(revision, versions.compacted), hops_max
    while keys := versions.known_keys(key, end, size, reverse=False) if end else [key]:
        is_over = versions.step_timer()
        for each in keys:
            found, puts = versions.newest.get(each), 0
            is_known = bool(end) and found is not None and versions.outlives_compaction(found)
            while found is not None and found.revision > revision:
                puts, found, hops_left = puts + bool(found.version), found.previous, hops_left - 1
                if not hops_left or (is_over and is_over()):
                    yield
                    hops_left, is_over = hops_max, versions.step_timer()
            count += puts or is_known
            if is_over and is_over():
                yield
                is_over = versions.step_timer()
        if not end:
            break
        key = keys[-1] + b"\0"
        yield
    return count


def _enclosing(
    versions: KeySpace, key: bytes, end: bytes, revision: int
) -> tuple[Counted | None, tuple[bytes, bytes] | None]:
    """The tightest counted range that extends this one on one side, and the extension, if any."""
    counted = [each for each in versions.counted if each.revision == revision]
    if earlier := [each for each in counted if each.end == end and each.key <= key]:
        found = max(earlier, key=lambda each: each.key)
        return found, (found.key, key) if found.key != key else None
    if end != TO_THE_END and (later := [each for each in counted if each.key == key and is_within(end, key, each.end)]):
        found = min(later, key=lambda each: (each.end == TO_THE_END, each.end))
        return found, (end, found.end)
    return None, None


def _count_scanned(versions: KeySpace, key: bytes, end: bytes, revision: int) -> Generator[None, None, int]:
    total = 0
    for found in scan(versions, key, end, revision):
        total += len(found)
        yield
    return total


def _count_undone(versions: KeySpace, key: bytes, end: bytes, revision: int) -> Generator[None, None, int]:
    total = versions.count(key, end)
    for written in written_between(versions, revision + 1, versions.last_written):
        within = [version for version in written if is_within(version.key, key, end)]
        for step in versions.paced(within, attrgetter("previous")):
            for version in step:
                was_live = version.previous is not None and version.previous.version > 0
                total += was_live - (version.version > 0)
            yield
    return total


def written_between(versions: KeySpace, first: int, last: int) -> Iterator[list[Version]]:
    """The versions of the revisions from `first` to `last`, in steps."""
    size, skipped = _STEP // versions.read_cost or 1, 0
    while written := [each for each in versions.since(first, size, skipped) if each.revision <= last]:
        revision = written[-1].revision
        skipped = sum([each.revision == revision for each in written]) + (skipped if revision == first else 0)
        first = revision
        yield written
