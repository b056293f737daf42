"""The SQLite database that finds records by position, time and stream, and holds the checkpoint.

A flush commits its rows and the checkpoint in one transaction, after it has synced the records.
So the database never refers to a record that a power failure can take away.
"""

from __future__ import annotations

import sqlite3
import struct
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import chain
from typing import Any, Final, Literal

from replog.errors import FormatUnknown
from replog.events.failures import translated
from replog.events.head import Block

FORMAT: Final = 1
BlockField = Literal["offset", "cluster_time", "time_ms"]
"""The fields by which blocks can be searched. None of them decreases along the log."""

BUCKET_RECORDS = 1 << 19
"""Runs are sorted by bucket first, which is their last position divided by this number.

Sorted by stream alone, a flush to many streams would rewrite pages all over an ever larger table,
and retention would have to scan it. The price is that a read probes each bucket that it crosses.
The number is part of the format.
"""
_RUN_RECORDS_MAX: Final = 96
"""A row with this many positions fits into a page."""
_RUNS_AT_ONCE: Final = 16
_ROWS_AT_ONCE: Final = 1024
_SCHEMA: Final = f"""
    BEGIN;
    CREATE TABLE checkpoint (id INTEGER PRIMARY KEY, record BLOB, head BLOB, segments BLOB, checksum INTEGER);
    CREATE TABLE blocks (position INTEGER PRIMARY KEY, offset INTEGER, cluster_time INTEGER, time_ms INTEGER);
    CREATE INDEX blocks_by_offset ON blocks (offset);
    CREATE INDEX blocks_by_cluster_time ON blocks (cluster_time);
    CREATE INDEX blocks_by_time_ms ON blocks (time_ms);
    CREATE TABLE streams (name TEXT PRIMARY KEY, version INTEGER, first_position INTEGER) WITHOUT ROWID;
    CREATE TABLE runs (
        bucket INTEGER, stream TEXT, last_version INTEGER, last_position INTEGER, positions BLOB,
        PRIMARY KEY (bucket, stream, last_version)
    ) WITHOUT ROWID;
    PRAGMA user_version = {FORMAT};
    COMMIT;
"""


class Index:
    """One connection. The event loop, the flush and each snapshot have their own."""

    def __init__(self, path: str) -> None:
        self.path = path
        with translated(path):
            self._db = sqlite3.connect(path, isolation_level=None, check_same_thread=False, cached_statements=16)

    def close(self) -> None:
        self._db.close()

    def _rows(self, sql: str, *parameters: object) -> list[Any]:
        with translated(self.path):
            return self._db.execute(sql, parameters).fetchall()

    def exists(self) -> bool:
        """Whether the database has its tables. Raises `FormatUnknown`."""
        ((found,),) = self._rows("PRAGMA user_version")
        if found > FORMAT:
            raise FormatUnknown(self.path, found, FORMAT, "event log format")
        return bool(found)

    # -- reading --

    def freeze(self) -> None:
        """Let this connection see no later flush."""
        self._rows("BEGIN")
        self._rows("SELECT id FROM checkpoint")

    def checkpoint(self) -> tuple[bytes, bytes, bytes, int] | None:
        return next(iter(self._rows("SELECT record, head, segments, checksum FROM checkpoint")), None)

    def stream(self, name: str) -> tuple[int, int | None]:
        """The version of a stream, and a position before which it has no retained record."""
        return next(iter(self._rows("SELECT version, first_position FROM streams WHERE name = ?", name)), (0, None))

    def streams(self, first: str) -> list[tuple[str, int]]:
        """Some names from `first` on, in order, with their versions."""
        return self._rows(
            "SELECT name, version FROM streams WHERE name >= ? ORDER BY name LIMIT ?", first, _ROWS_AT_ONCE
        )

    def expired_streams(self, position: int) -> Iterator[tuple[str, int]]:
        """The names without a record from `position` on, in order, with their versions."""
        sql = """SELECT name, version FROM streams
            WHERE name NOT IN (SELECT stream FROM runs WHERE last_position >= ?) ORDER BY name"""
        with translated(self.path):
            cursor = self._db.execute(sql, [position])
            while rows := cursor.fetchmany(_ROWS_AT_ONCE):
                yield from rows

    def used_bytes(self) -> int:
        """The size of the database without its free pages."""
        pages, free, page_bytes = (
            self._rows(f"PRAGMA {name}")[0][0] for name in ("page_count", "freelist_count", "page_size")
        )
        return int((pages - free) * page_bytes)

    def blocks(self, position: int) -> list[Block]:
        """Some blocks from `position` on, in order."""
        sql = "SELECT * FROM blocks WHERE position >= ? ORDER BY position LIMIT ?"
        return [Block(*row) for row in self._rows(sql, position, _ROWS_AT_ONCE)]

    def block_of(self, position: int) -> Block | None:
        rows = self._rows("SELECT * FROM blocks WHERE position <= ? ORDER BY position DESC LIMIT 1", position)
        return Block(*rows[0]) if rows else None

    def first_block(self, field: BlockField, least: int) -> Block | None:
        sql = f"SELECT * FROM blocks WHERE {field} >= ? ORDER BY {field}, position LIMIT 1"  # noqa: S608 - a literal
        rows = self._rows(sql, least)
        return Block(*rows[0]) if rows else None

    def runs(self, stream: str, version: int, position: int, end: int) -> Iterator[tuple[int, Sequence[int]]]:
        """The runs of `stream` that reach `version` and `position`, and may begin before `end`.

        A run is the version of a record, and the positions of it and of the next ones.
        """
        last_version, first_position = self.stream(stream)
        if first_position is None:
            return
        sql = f"""SELECT last_version, positions FROM runs
            WHERE bucket = ? AND stream = ? AND last_version >= ? AND last_position >= ?
            ORDER BY last_version LIMIT {_RUNS_AT_ONCE}"""  # noqa: S608 - a constant
        bucket = max(position, first_position) // BUCKET_RECORDS
        while version <= last_version and bucket <= end // BUCKET_RECORDS:
            rows = self._rows(sql, bucket, stream, version, position)
            bucket += len(rows) < _RUNS_AT_ONCE
            for last, packed in rows:
                positions = struct.unpack(f"<{len(packed) // 8}Q", packed)
                version = last + 1
                yield version - len(positions), positions

    # -- writing --

    def prepare_to_write(self) -> None:
        """Create the tables if they are missing."""
        with translated(self.path):
            self._db.executescript("PRAGMA synchronous = FULL; PRAGMA fullfsync = ON; PRAGMA cache_size = -8192")
            if not self.exists():
                self._db.executescript(f"PRAGMA journal_mode = WAL; {_SCHEMA}")
            self._db.execute("PRAGMA journal_size_limit = 33554432").fetchall()

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """The following methods must be called in this block."""
        with translated(self.path, writes=True), self._db:
            self._db.execute("BEGIN IMMEDIATE")
            yield

    def _insert(self, table: str, rows: Sequence[Sequence[object]], on_conflict: str = "") -> None:
        """Insert many rows per statement.

        `executemany` releases the GIL for each row, and then waits for the busy event loop.
        """
        if not rows:
            return
        step = min(_ROWS_AT_ONCE, self._db.getlimit(sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER) // len(rows[0]))
        marks = f"({','.join('?' * len(rows[0]))})"
        for first in range(0, len(rows), step):
            some = rows[first : first + step]
            sql = f"INSERT INTO {table} VALUES {','.join([marks] * len(some))} {on_conflict}"  # noqa: S608 - no input
            self._db.execute(sql, list(chain.from_iterable(some)))

    def add_blocks(self, blocks: Sequence[Block]) -> None:
        self._insert("blocks", blocks)

    def add_streams(self, streams: Sequence[tuple[str, int, int | None]]) -> None:
        """Set the version of each stream, and its first position unless it has one."""
        update = "version = excluded.version, first_position = coalesce(first_position, excluded.first_position)"
        self._insert("streams", streams, f"ON CONFLICT (name) DO UPDATE SET {update}")

    def add_runs(self, versions: dict[str, int], positions: dict[str, list[int]]) -> None:
        """Add the new `positions` of each stream, after which it has its version in `versions`."""
        names, rows = sorted(positions), []
        for name in names:
            added = positions[name]
            for first in range(0, len(added), _RUN_RECORDS_MAX):
                run = added[first : first + _RUN_RECORDS_MAX]
                version = versions[name] - len(added) + first + len(run)
                rows.append((run[-1] // BUCKET_RECORDS, name, version, run[-1], struct.pack(f"<{len(run)}Q", *run)))
        self._insert("runs", rows)
        self.add_streams([(name, versions[name], positions[name][0]) for name in names])

    def remove_before(self, position: int) -> None:
        """Streams keep their rows, so that their versions are never issued twice."""
        self._db.execute("DELETE FROM blocks WHERE position < ?", [position])
        self._db.execute("DELETE FROM runs WHERE bucket < ?", [position // BUCKET_RECORDS])

    def set_checkpoint(self, record: bytes, head: bytes, segments: bytes, checksum: int) -> None:
        self._db.execute("REPLACE INTO checkpoint VALUES (1, ?, ?, ?, ?)", [record, head, segments, checksum])
