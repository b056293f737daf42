"""Freeing the memory of versions, after a compaction or when a whole state is dropped."""

from __future__ import annotations

from array import array
from collections.abc import Callable, Generator, Iterable, Iterator
from itertools import compress
from operator import not_
from typing import Final

from msgspec.structs import replace

from replog.kv.versions.uncollected import uncollected
from replog.kv.versions.version import Version, size_of

_SUPERSEDED: Final = Version(b"", b"", 0, 0, 0, None)
"""A sentinel stored in `previous` to mark a version for removal."""
_CHAIN_MAX: Final = 100
"""The longest chain that is freed recursively. It fits on any thread's stack."""


def supersede(versions: Iterable[Version], newest: dict[bytes, Version], upto: int) -> list[bytes]:
    """Mark the predecessors of `versions`. Returns the keys whose tombstones were dropped."""
    forgotten: list[bytes] = []
    for version in versions:
        if version.previous is not None and version.previous is not _SUPERSEDED:
            version.previous.previous = _SUPERSEDED
            version.previous = None
        if not version.version and version.revision < upto:
            last = newest.get(version.key)
            if last is version:
                del newest[version.key]
            if last is version or last is None or last.version:
                forgotten.append(version.key)
    return forgotten


def copy_kept(
    log: list[Version], marks: array[int], older: int, step: int
) -> Generator[None, None, tuple[list[Version], array[int], int]]:
    """Copy a log and its marks in steps. They may grow meanwhile.

    Of the first `older` versions, deletions and those that `supersede` has marked are left out.
    Also returns the size of what was left out.
    """
    kept: list[Version] = uncollected([])
    kept_marks = array("I")
    dropped_bytes = 0
    for start, end in steps(0, older, step):
        versions = log[start:end]
        is_kept = [each.version and each.previous is not _SUPERSEDED for each in versions]
        kept += compress(versions, is_kept)
        dropped_bytes += size_of([*compress(versions, map(not_, is_kept))])
        kept_marks.extend(compress(marks[start:end], is_kept))
        yield
    copied = older
    while copied < len(log):
        kept += log[copied : copied + 8 * step]
        kept_marks += marks[copied : copied + 8 * step]
        copied += 8 * step
        if copied < len(log):
            yield
    return kept, kept_marks, dropped_bytes


def drop_chains(
    newest: dict[bytes, Version], chain_max: int = _CHAIN_MAX, copy: Callable[..., Version] = replace
) -> None:
    """Empty `newest`, and cut each key's version chain into short pieces.

    Python frees a chain by recursion in C, so a long one would overflow the stack. A watch may hold
    any version and need its predecessor, so each piece ends with a copy of that.

    This uses no globals, because they may be gone at interpreter exit.
    """
    while newest:
        version, length = newest.popitem()[1], 0
        while (previous := version.previous) is not None:
            length += 1
            if length % chain_max == 0:
                version.previous = copy(previous, previous=None)
            version = previous


def steps(start: int, end: int, step: int) -> Iterator[tuple[int, int]]:
    return ((at, min(at + step, end)) for at in range(start, end, step))
