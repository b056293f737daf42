"""What was written to a range, in parts that take little time.

Most parts have whole revisions. One with very many keys comes in several parts, so a reader has to
remember how far he is in it. Its order is the same on every node, and it stays until the revision
is older than the last compaction.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from replog.kv.commands import TO_THE_END, is_within
from replog.kv.versions.scans import scan
from replog.kv.versions.version import Version
from replog.kv.versions.versions import Versions

_AT_ONCE: Final = 2048
"""Versions that are looked at for a part."""
_VERSION_BYTES: Final = 200


class Place(NamedTuple):
    """Where to read on."""

    revision: int
    skipped: int = 0
    """Versions of the revision that were looked at. Above 0, the last part has ended within it."""


def all_at(versions: Versions, revision: int) -> Iterator[list[Version]]:
    """All keys as they were at `revision`, in key order. See `scan`."""
    return scan(versions, b"\0", TO_THE_END, revision)


def written_to(
    versions: Versions, key: bytes, end: bytes, place: Place, newest: int, bytes_max: int
) -> tuple[list[Version], Place]:
    """The next part, and the place behind it: whole revisions, or some of a single one.

    `newest`: the last revision that counts. `bytes_max`: of keys and values, what was there before
    included; what goes over it is the last of its part.
    """
    looked_at = versions.since(place.revision, _AT_ONCE + 1, place.skipped)
    found: list[Version] = []
    size_bytes = whole = found_whole = 0
    """`whole`: versions of revisions that are over."""
    for position, version in enumerate(looked_at):
        revision = version.revision
        if revision > newest:
            return found, Place(revision)
        if position and revision != looked_at[position - 1].revision:
            whole, found_whole = position, len(found)
            if place.skipped or size_bytes > bytes_max:
                return found, Place(revision)
        if position == _AT_ONCE or size_bytes > bytes_max:
            if whole:
                return found[:found_whole], Place(looked_at[whole].revision)
            return found, Place(revision, position + (place.skipped if revision == place.revision else 0))
        if is_within(version.key, key, end):
            found.append(version)
            before = version.previous
            size_bytes += _VERSION_BYTES + version.size_bytes + (before.size_bytes if before is not None else 0)
    return found, Place(looked_at[-1].revision + 1) if looked_at else max(place, Place(newest + 1))
