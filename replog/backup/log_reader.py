"""Reads the log of a backup while its leader merges the files that were listed."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import TypeVar

from replog.backup.interface import BackupStore, ReadableStore
from replog.backup.layout import BackupPart, replacements
from replog.backup.read_ahead import read_ahead
from replog.errors import BackupCorrupt, BackupStoreFailed

_T = TypeVar("_T")


def read_log(
    store: BackupStore,
    parts: Sequence[BackupPart],
    read: Callable[[BackupPart, ReadableStore], Iterator[_T]],
    advance: Callable[[int], None] | None = None,
    kept: dict[str, bytes] | None = None,
) -> Iterator[_T]:
    """Yield from `read` for each of the ordered `parts`. The rest is as for `read_ahead`.

    If a file is gone or corrupt, the files that have its entries now are read in its place. They
    may begin earlier and end later, so `read` must skip the entries that it does not want.
    """
    failed: set[str] = set()
    while parts:
        remaining, parts = parts, []
        for at, (part, file) in enumerate(read_ahead(store, remaining, advance, kept)):
            try:
                yield from read(part, file)
            except (BackupStoreFailed, BackupCorrupt):
                failed.add(part.name)
                if not (others := replacements(store, part, failed)):
                    raise
                # `verify` also passes snapshots, which no log file replaces.
                later = remaining[at + 1 :]
                parts = [*others, *(each for each in later if each not in others and not others[-1].covers(each))]
                break
