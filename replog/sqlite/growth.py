"""Ends a command that would fill the disk, through SQLite's `max_page_count`.

A command may add `GROWTH_BYTES`, plus twice the pages in use before it. That is a rule of cluster
version 6. A small file keeps a fixed, lower cap, so that its commands need no measurement. One that
reaches that cap runs again, exactly (`replog.sqlite.budget`).

Temporary files may take twice the cap: `INSERT ... SELECT` may collect all its rows in one first.
SQLite neither limits nor reports them, so they are polled in `/proc`, where that exists.
"""

from __future__ import annotations

import sqlite3
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from replog.sqlite.space import Pages

GROWTH_BYTES: Final = 1 << 30
GROWTH_FACTOR: Final = 2
TOO_MUCH: Final = (
    "the command exceeded its limit of growth, or a capacity of SQLite such as the segments of a full-text index;"
    " look for an endless insert, split the command, or call Database.allow_growth"
)
_POLL_SECONDS: Final = 0.02
_PAGES_MAX: Final = 2**32 - 2


class GrowthLimit:
    """For one connection."""

    def __init__(self) -> None:
        self.is_fixed = False
        self.used_bytes_max = 0
        """For the current command, if it is measured."""
        self.first_written_bytes: int | None = None
        """What this thread had written at the current command's first poll."""
        self._poll_at = 0.0

    def has_excess_temporary_files(self) -> bool:
        """Other connections have some too, so this thread's writes must confirm it."""
        if (now := time.monotonic()) < self._poll_at:
            return False
        self._poll_at, limit = now + _POLL_SECONDS, 2 * (self.used_bytes_max or GROWTH_BYTES)
        try:
            written_bytes = int(Path("/proc/thread-self/io").read_bytes().partition(b"wchar:")[2].split()[0])
            if self.first_written_bytes is None:
                self.first_written_bytes = written_bytes
            return written_bytes - self.first_written_bytes > limit and _temporary_bytes() > limit
        except (OSError, IndexError):
            return False

    def begin(self, connection: sqlite3.Connection, *, is_exact: bool, growth_bytes: int = 0) -> None:
        """Limit the command that begins."""
        pages = Pages.of(connection)
        self.is_fixed = not is_exact and pages.total_bytes < GROWTH_BYTES // 2
        limit = max(growth_bytes, GROWTH_BYTES) + (1 + GROWTH_FACTOR) * pages.used_bytes
        self.used_bytes_max = 0 if self.is_fixed else limit
        count = int(self.used_bytes_max or GROWTH_BYTES) // pages.page_bytes
        connection.execute(f"PRAGMA max_page_count = {min(count, _PAGES_MAX)}").fetchall()

    def check(self, connection: sqlite3.Connection) -> None:
        """The cap does not cover the reuse of free pages, whose number differs between nodes."""
        if Pages.of(connection).used_bytes > self.used_bytes_max:
            raise sqlite3.OperationalError(TOO_MUCH)

    def lift(self, connection: sqlite3.Connection) -> None:
        if self.is_fixed or self.used_bytes_max:
            connection.execute(f"PRAGMA max_page_count = {_PAGES_MAX}").fetchall()
            self.is_fixed, self.used_bytes_max = False, 0


def _temporary_bytes() -> int:
    size_bytes = 0
    for descriptor in Path("/proc/self/fd").iterdir():
        with suppress(OSError):
            if descriptor.readlink().name.startswith(("etilqs_", "#")):  # newer versions open them without a name
                size_bytes += descriptor.stat().st_size
    return size_bytes
