"""Reading the write history of a range, in parts of bounded cost.

Most parts hold whole revisions. A revision with very many keys spans several parts, so a cursor
includes an offset into it. The order within a revision is the same on every node, and
stable until the revision is compacted.

Readers skip the writes to other keys with `replog.kv.versions.history_index`. So where a part ends
depends on what this node has read before.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Generator, Iterator
from typing import Final, NamedTuple

from replog.kv.commands import TO_THE_END, is_within
from replog.kv.versions.history_index import HistoryCursor, Segment, position_in
from replog.kv.versions.keyspace import KeySpace
from replog.kv.versions.scans import scan
from replog.kv.versions.version import Version

__all__ = ["HistoryCursor", "all_at", "written_to"]

_STEP_ITEMS: Final = 2048
"""Versions scanned per part."""
_SEGMENTS_MAX: Final = 256
"""Segments of the index that are searched per part."""
_SEEK_ITEMS: Final = 8
"""Reading a single version costs as much as scanning this many."""
_INDEXED_MIN: Final = 32
"""Fewer versions at the end of the history are not indexed. Running watches read such tails."""
_LOOKUPS_MAX: Final = 64
"""The most keys, and the most versions, that a part looks up by key."""
_VERSION_BYTES: Final = 200
_END: Final = HistoryCursor(2**64)
"""The position after the whole history."""


class _Run(NamedTuple):
    """Consecutive versions of the history, of any keys."""

    begin: HistoryCursor
    versions: list[Version]
    following: HistoryCursor
    """Where the search continues. It may skip versions that are outside the range."""


def all_at(versions: KeySpace, revision: int) -> Iterator[list[Version]]:
    """All keys as they were at `revision`, in key order. See `scan`."""
    return scan(versions, b"\0", TO_THE_END, revision)


def written_to(
    versions: KeySpace, key: bytes, end: bytes, cursor: HistoryCursor, newest: int, bytes_max: int
) -> Generator[None, None, tuple[list[Version], HistoryCursor]]:
    """Return the next part and the cursor after it: whole revisions, or a slice of one.

    `newest` is the last revision to include. `bytes_max` limits keys and values, including previous
    values; the version that exceeds it is the last of its part. This pauses while it reads from
    disk, so pin the revision of `cursor`.
    """
    stop = HistoryCursor((min(newest, cursor.revision) if cursor.skipped else newest) + 1)
    found: list[Version] = []
    size_bytes, following, is_over = 0, cursor, versions.step_timer()
    for run in _runs(versions, key, end, cursor, stop):
        following = run.following
        for offset, version in enumerate(run.versions):
            if version.revision >= stop.revision or size_bytes > bytes_max:
                following = position_in([each.revision for each in run.versions], offset, run.begin)
                return _part(found, cursor, min(following, stop))
            if is_within(version.key, key, end):
                found.append(version)
                before = version.previous
                size_bytes += _VERSION_BYTES + version.size_bytes + (before.size_bytes if before is not None else 0)
                if is_over and is_over():
                    yield
                    is_over = versions.step_timer()
        if is_over and is_over():
            yield
            is_over = versions.step_timer()
    return _part(found, cursor, min(following, stop))


def _part(found: list[Version], cursor: HistoryCursor, following: HistoryCursor) -> tuple[list[Version], HistoryCursor]:
    """Leave an unfinished revision to the next part, unless it is the only one of this part."""
    if following.skipped and (found[0].revision if found else cursor.revision) < following.revision:
        return [each for each in found if each.revision < following.revision], HistoryCursor(following.revision)
    return found, max(cursor, following)


def _runs(versions: KeySpace, key: bytes, end: bytes, cursor: HistoryCursor, stop: HistoryCursor) -> Iterator[_Run]:
    """The runs of one part, which have every version of the range from `cursor` on.

    Other readers may change the index between two runs.
    """
    index, items_left, scanned = versions.history_index, _STEP_ITEMS, 0
    if index.is_full and stop.revision - cursor.revision > _INDEXED_MIN:
        first = yield from _first_write(versions, key, end, cursor)
        if first > cursor:  # the next part skips again, so scan little beyond this write
            cursor, items_left = first, min(items_left, _SEEK_ITEMS)
            yield _Run(cursor, [], cursor)
    for _ in range(_SEGMENTS_MAX):
        if cursor >= stop or items_left <= 0:
            return
        segment = index.at_or_after(cursor)
        if segment is not None and segment.begin <= cursor:
            offsets = segment.offsets_of(key, end, cursor)
            while offsets and items_left > 0:
                run = _read_listed(versions, segment, offsets, items_left)
                items_left -= max(_SEEK_ITEMS, len(run.versions))
                yield run
            if offsets:
                return
            run = _Run(cursor, [], segment.end)
        else:
            # The length of a gap is unknown, so guess one version per revision, and then double.
            guess = items_left if segment is None else segment.begin.revision - cursor.revision + scanned + 1
            run = _read_gap(versions, key, end, cursor, segment, min(max(guess, _SEEK_ITEMS), items_left))
            items_left, scanned = items_left - len(run.versions), scanned + len(run.versions)
        cursor = run.following
        yield run


def _read_listed(versions: KeySpace, segment: Segment, offsets: list[int], limit: int) -> _Run:
    """Read the first of `offsets` and those close behind it, and remove them from the list."""
    count = 1
    while count < len(offsets) and offsets[count] < min(offsets[count - 1] + _SEEK_ITEMS, offsets[0] + limit):
        count += 1
    begin = segment.position(offsets[0])
    found = versions.since(begin.revision, offsets[count - 1] - offsets[0] + 1, begin.skipped)
    del offsets[:count]
    return _Run(begin, found, segment.position(offsets[0]) if offsets else segment.end)


def _read_gap(
    versions: KeySpace, key: bytes, end: bytes, cursor: HistoryCursor, later: Segment | None, limit: int
) -> _Run:
    """Scan up to `limit` versions before the segment `later`, and index them for other readers."""
    found = versions.since(cursor.revision, limit + 1, cursor.skipped)
    if not found:
        return _Run(cursor, [], HistoryCursor(cursor.revision + 1) if cursor.skipped else _END)
    revisions = [each.revision for each in found]
    if cursor.skipped and revisions[0] != cursor.revision and not versions.history_index.has_end(cursor):
        # A client may send any `skipped`, so the positions of these versions are unknown.
        return _Run(cursor, [], HistoryCursor(cursor.revision + 1))
    count = min(limit, len(found))
    if count < len(found):
        following = covered = position_in(revisions, count, cursor)
    else:
        last = position_in(revisions, count - 1, cursor)
        following, covered = _END, HistoryCursor(last.revision, last.skipped + 1)
    if later is not None and following >= later.begin:
        count = bisect_left(range(count), later.begin, key=lambda offset: position_in(revisions, offset, cursor))
        following = covered = later.begin
    del found[count:], revisions[count:]
    if (count >= _INDEXED_MIN or later is not None) and not versions.history_index.is_full:
        keys = [each.key for each in found]
        # A reader that wants most versions has wasted little, and so would the next one like it.
        if 2 * sum([is_within(each, key, end) for each in keys]) <= count:
            versions.history_index.add(Segment(cursor, covered, keys, revisions))
    return _Run(cursor, found, following)


def _first_write(
    versions: KeySpace, key: bytes, end: bytes, cursor: HistoryCursor
) -> Generator[_Run, None, HistoryCursor]:
    """Skip to the first write to a range of a few quiet keys, by the links between their versions.

    This serves a history that is too long for the index. It returns `cursor` for any other range.
    """
    if versions.removals:  # their tombstones are not linked yet
        return cursor
    first, hops = versions.last_written + 1, 0
    keys = versions.known_keys(key, end, _LOOKUPS_MAX + 1, reverse=False) if end else [key]
    if len(keys) > _LOOKUPS_MAX:
        return cursor
    for each in keys:
        version = versions.newest.get(each)
        yield _Run(cursor, [], cursor)
        while version is not None and version.revision >= cursor.revision:
            if hops == _LOOKUPS_MAX:
                return cursor
            first, version, hops = min(first, version.revision), version.previous, hops + 1
            yield _Run(cursor, [], cursor)
    return max(cursor, HistoryCursor(first))
