"""Reading the write history of a range, in parts of bounded cost.

Most parts hold whole revisions. A revision with very many keys spans several parts, so a cursor
includes an offset into it. The order within a revision is the same on every node, and
stable until the revision is compacted.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from typing import Final, NamedTuple

from replog.kv.commands import TO_THE_END, is_within
from replog.kv.versions.keyspace import KeySpace
from replog.kv.versions.scans import scan
from replog.kv.versions.version import Version

_STEP_ITEMS: Final = 2048
"""Versions scanned per part."""
_VERSION_BYTES: Final = 200


class HistoryCursor(NamedTuple):
    """A cursor into the write history."""

    revision: int
    skipped: int = 0
    """Versions of that revision already scanned. Nonzero if the last part ended inside it."""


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
    scanned, is_over = versions.since(cursor.revision, _STEP_ITEMS + 1, cursor.skipped), versions.step_timer()
    found: list[Version] = []
    size_bytes = whole = found_whole = 0
    """`whole` counts the scanned versions that belong to completed revisions."""
    for position, version in enumerate(scanned):
        revision = version.revision
        if revision > newest:
            return found, HistoryCursor(revision)
        if position and revision != scanned[position - 1].revision:
            whole, found_whole = position, len(found)
            if cursor.skipped or size_bytes > bytes_max:
                return found, HistoryCursor(revision)
        if position == _STEP_ITEMS or size_bytes > bytes_max:
            if whole:
                return found[:found_whole], HistoryCursor(scanned[whole].revision)
            return found, HistoryCursor(revision, position + (cursor.skipped if revision == cursor.revision else 0))
        if is_within(version.key, key, end):
            found.append(version)
            before = version.previous
            size_bytes += _VERSION_BYTES + version.size_bytes + (before.size_bytes if before is not None else 0)
            if is_over and is_over():
                yield
                is_over = versions.step_timer()
    return found, HistoryCursor(scanned[-1].revision + 1) if scanned else max(cursor, HistoryCursor(newest + 1))
