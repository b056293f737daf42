"""The SQLite database that finds records by position, time and stream, and holds the checkpoint.

A flush commits its rows and the checkpoint in one transaction, after it has synced the records.
So the database never refers to a record that a power failure can take away.
"""

from __future__ import annotations

import sqlite3
import struct
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import chain
from typing import Any, Final, Literal
from zlib import crc32

from replog.errors import FormatUnknown, StateCorrupt
from replog.events.failures import translated
from replog.events.head import Block
from replog.events.ids import last_number
from replog.events.streams import Deletion, StreamRow
from replog.system import sqlite_connection

FORMAT: Final = 2
"""A database has format 1 until its log has an `Extension`."""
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
BUSY_SECONDS = 5.0
_KEYS_AT_ONCE: Final = 64
_REACHES_CACHED_MAX: Final = 65_536
_VACUUM_IN_MEMORY_BYTES: Final = 64 << 20
_DELETION: Final = struct.Struct("<5Q")
_OF_PREFIX: Final = "bucket = ? AND stream >= ? AND stream < CAST(? AS TEXT)"
"""The last parameter is the prefix followed by a byte that UTF-8 never has."""
_FIRST_IN_HEX: Final = " || ".join(f"hex(substr(positions, {byte}, 1))" for byte in range(6, 0, -1))
"""The first position of a run, in a form that SQLite can compare."""
_SCHEMA: Final = """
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
    PRAGMA user_version = 1;
    COMMIT;
"""
_EXTENSION: Final = """
    BEGIN IMMEDIATE;
    ALTER TABLE streams ADD COLUMN last_position INTEGER DEFAULT 0;
    CREATE TABLE deletions (key BLOB PRIMARY KEY, position INTEGER, value BLOB, checksum INTEGER) WITHOUT ROWID;
    CREATE TABLE ids (last_number INTEGER PRIMARY KEY, entries BLOB, checksum INTEGER);
    CREATE TABLE erasure (id INTEGER PRIMARY KEY, number INTEGER, position INTEGER, completed_index INTEGER);
    PRAGMA user_version = 2;
    COMMIT;
"""


class Index:
    """One connection. The event loop, the flush and each snapshot have their own."""

    def __init__(self, path: str) -> None:
        self.path = path
        self._is_extended = False
        self._reaches: dict[tuple[str, int], int] = {}
        with translated(path):
            self._db = sqlite_connection.connect(
                path, timeout=BUSY_SECONDS, isolation_level=None, check_same_thread=False, cached_statements=32
            )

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

    @property
    def is_extended(self) -> bool:
        """Whether the database has format 2. A flush may bring that about at any moment."""
        self._is_extended = self._is_extended or self._rows("PRAGMA user_version") == [(FORMAT,)]
        return self._is_extended

    @property
    def _last_position(self) -> str:
        return "last_position" if self.is_extended else "0"

    def _many_rows(self, sql: str, *parameters: object) -> Iterator[Any]:
        with translated(self.path):
            yield from self._db.execute(sql, parameters)

    # -- reading --

    def freeze(self) -> None:
        """Let this connection see no later flush."""
        self._rows("BEGIN")
        self._rows("SELECT id FROM checkpoint")

    def checkpoint(self) -> tuple[bytes, bytes, bytes, int] | None:
        return next(iter(self._rows("SELECT record, head, segments, checksum FROM checkpoint")), None)

    def stream(self, name: str) -> tuple[int, int | None, int]:
        """A stream's version, a position before which it has no record, and its newest position."""
        for _, version, first_position, *last in self._rows("SELECT * FROM streams WHERE name = ?", name):
            return version, first_position, last[0] if last else 0
        return 0, None, 0

    def streams(self, first: str, horizon: int) -> list[StreamRow]:
        """Some streams from the name `first` on, in order, without the forgotten ones."""
        sql = f"""SELECT name, version, {self._last_position} AS newest FROM streams
            WHERE name >= ? AND newest >= ? ORDER BY name LIMIT ?"""  # noqa: S608 - a literal
        return self._rows(sql, first, horizon, _ROWS_AT_ONCE)

    def expired_streams(self, position: int) -> Iterator[StreamRow]:
        """The streams without a record from `position` on, in order."""
        sql = f"""SELECT name, version, {self._last_position} FROM streams
            WHERE name NOT IN (SELECT stream FROM runs WHERE last_position >= ?) ORDER BY name"""  # noqa: S608 - a literal
        return self._many_rows(sql, position)

    def deletions(self, keys: Sequence[bytes] | None = None) -> Iterator[tuple[bytes, Deletion]]:
        """The deletions that have one of `keys`, or by default all of them in order."""
        if keys == [] or not self.is_extended:
            return
        sql = "SELECT key, value, checksum FROM deletions"
        rows: Iterable[Any] = self._many_rows(f"{sql} ORDER BY key")
        if keys is not None:
            parts = (keys[first : first + _KEYS_AT_ONCE] for first in range(0, len(keys), _KEYS_AT_ONCE))
            rows = chain(*(self._rows(f"{sql} WHERE key IN ({','.join('?' * len(part))})", *part) for part in parts))
        for key, value, checksum in rows:
            if crc32(key + value) != checksum:  # a wrong position would have live records erased
                raise StateCorrupt(f"{self.path}: a deletion does not match its checksum")
            yield key, Deletion(*_DELETION.unpack(value))

    def ids(self) -> Iterator[bytes]:
        """The entries of `replog.events.ids`, in order. The first ones may have expired."""
        if self.is_extended:
            for entries, checksum in self._many_rows("SELECT entries, checksum FROM ids ORDER BY last_number"):
                if crc32(entries) != checksum:
                    raise StateCorrupt(f"{self.path}: the ids of records do not match their checksum")
                yield entries

    def erasure_progress(self) -> tuple[int, ...]:
        rows = self._rows("SELECT number, position, completed_index FROM erasure") if self.is_extended else []
        return next(iter(rows), ())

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
        last_version, first_position, _ = self.stream(stream)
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

    def prefix_runs(self, prefix: str, bucket: int, position: int, runs_max: int, bytes_max: int) -> list[int] | None:
        """The positions in a bucket's runs for `prefix` that reach `position`; None if too many."""
        where, parameters = f"FROM runs WHERE {_OF_PREFIX}", (bucket, prefix, prefix.encode() + b"\xff")
        sql = f"SELECT count(*), total(size) FROM (SELECT length(positions) AS size {where} LIMIT ?)"  # noqa: S608 - a literal
        ((count, size_bytes),) = self._rows(sql, *parameters, runs_max + 1)
        if count > runs_max or size_bytes > bytes_max:
            return None
        return _unpacked(self._rows(f"SELECT positions {where} AND last_position >= ?", *parameters, position))

    def prefix_overhang(self, prefix: str, bucket: int) -> list[int]:
        """The positions in a bucket's runs for `prefix` that precede the bucket itself."""
        first = bucket * BUCKET_RECORDS
        sql = f"SELECT positions FROM runs WHERE {_OF_PREFIX} AND length(positions) > 8 AND {_FIRST_IN_HEX} < ?"  # noqa: S608 - literals
        rows = self._rows(sql, bucket, prefix, prefix.encode() + b"\xff", f"{first:012X}")
        return [position for position in _unpacked(rows) if position < first]

    def runs_between(self, prefix: str, start: int, end: int, stored_end: int) -> Iterator[tuple[str, list[int]]]:
        """The stream and the positions of each run of `prefix` that overlaps `start` to `end`."""
        # Computing a first position is slow, and only a run of several records needs it.
        sql = f"""SELECT positions, stream FROM runs WHERE {_OF_PREFIX} AND last_position >= ?
            AND (last_position < ? OR (length(positions) > 8 AND {_FIRST_IN_HEX} < ?))"""  # noqa: S608 - literals
        open_bucket = stored_end // BUCKET_RECORDS
        for bucket in range(start // BUCKET_RECORDS, open_bucket + 1):
            if end <= bucket * BUCKET_RECORDS and bucket < open_bucket and end <= self._reach(prefix, bucket):
                continue
            for row in self._many_rows(sql, bucket, prefix, prefix.encode() + b"\xff", start, end, f"{end:012X}"):
                yield row[1], _unpacked([row])

    def _reach(self, prefix: str, bucket: int) -> int:
        """Return a position before which no run of `prefix` begins in this complete bucket."""
        if (key := (prefix, bucket)) not in self._reaches:
            if len(self._reaches) >= _REACHES_CACHED_MAX:
                self._reaches.clear()
            self._reaches[key] = min(self.prefix_overhang(prefix, bucket), default=bucket * BUCKET_RECORDS)
        return self._reaches[key]

    # -- writing --

    def prepare_to_write(self) -> None:
        """Create the tables if they are missing."""
        with translated(self.path):
            self._db.executescript("PRAGMA synchronous = FULL; PRAGMA fullfsync = ON; PRAGMA cache_size = -8192")
            if not self.exists():
                self._db.executescript(f"PRAGMA journal_mode = WAL; {_SCHEMA}")
            self._db.execute("PRAGMA journal_size_limit = 33554432").fetchall()

    def extend(self) -> None:
        """Migrate to format 2, unless that is done."""
        if not self.is_extended:
            with translated(self.path, writes=True), self._db:
                self._db.executescript(_EXTENSION)

    def vacuum(self) -> str:
        """Rewrite the files without the remains of deleted rows. Returns why not, or "".

        A failure changes nothing, and may be that of the temporary directory, so it stops no node.
        """
        place = "MEMORY" if self.used_bytes() <= _VACUUM_IN_MEMORY_BYTES else "FILE"
        try:
            self._db.executescript(f"PRAGMA temp_store = {place}; VACUUM")
            ((is_busy, _, _),) = self._db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
        except sqlite3.Error as error:
            return f"{self.path} could not be rewritten, which needs its size in the temporary directory too: {error}"
        return f"a snapshot is still reading {self.path}" if is_busy else ""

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

    def add_streams(self, streams: Sequence[tuple[str, int, int | None, int]]) -> None:
        """Store what `stream` returns. A stream keeps the first position that it has."""
        update = """ON CONFLICT (name) DO UPDATE
            SET version = excluded.version, first_position = coalesce(first_position, excluded.first_position)"""
        if self.is_extended:
            self._insert("streams", streams, f"{update}, last_position = excluded.last_position")
        else:
            self._insert("streams", [each[:3] for each in streams], update)

    def add_runs(self, versions: dict[str, int], positions: dict[str, list[int]]) -> None:
        """Add the new `positions` of each stream, after which it has its version in `versions`."""
        names, rows = sorted(positions), []
        for name in names:
            added = positions[name]
            for first in range(0, len(added), _RUN_RECORDS_MAX):
                run = added[first : first + _RUN_RECORDS_MAX]
                version = versions[name] - len(added) + first + len(run)
                rows.append((run[-1] // BUCKET_RECORDS, name, version, run[-1], struct.pack(f"<{len(run)}Q", *run)))
        # A forgotten stream begins again at version 1, and its expired runs may still be here.
        update = "last_position = excluded.last_position, positions = excluded.positions"
        self._insert("runs", rows, f"ON CONFLICT (bucket, stream, last_version) DO UPDATE SET {update}")
        self.add_streams([(name, versions[name], positions[name][0], positions[name][-1]) for name in names])

    def add_ids(self, entries: bytes, window: int) -> None:
        self._insert("ids", [(last_number(entries), entries, crc32(entries))])
        self._db.execute("DELETE FROM ids WHERE last_number <= ?", [last_number(entries) - window])

    def add_deletions(self, deletions: Iterable[tuple[bytes, Deletion]]) -> None:
        rows = [(key, each.before, value := _DELETION.pack(*each), crc32(key + value)) for key, each in deletions]
        update = "position = excluded.position, value = excluded.value, checksum = excluded.checksum"
        self._insert("deletions", rows, f"ON CONFLICT (key) DO UPDATE SET {update}")

    def remove_deleted(self, stream: str, deletion: Deletion, first_position: int) -> None:
        """Remove the rows that only deleted records need. They have the stream's name."""
        buckets = range(first_position // BUCKET_RECORDS, deletion.before // BUCKET_RECORDS + 1)
        where = f"bucket IN ({','.join(map(str, buckets))}) AND stream = ? AND last_position < ?"
        self._db.execute(f"DELETE FROM runs WHERE {where}", [stream, deletion.before])  # noqa: S608 - numbers
        if deletion.version == deletion.newest:
            self._db.execute("DELETE FROM streams WHERE name = ? AND last_position < ?", [stream, deletion.before])

    def remove_forgotten(self, horizon: int) -> None:
        """Remove what belongs to the streams before the horizon. It scans two whole tables."""
        self._db.execute("DELETE FROM streams WHERE last_position < ?", [horizon])
        self._db.execute("DELETE FROM deletions WHERE position < ?", [horizon])
        sql = "DELETE FROM runs WHERE bucket <= ? AND last_position < ?"
        self._db.execute(sql, [horizon // BUCKET_RECORDS, horizon])

    def set_erasure_progress(self, progress: tuple[int, int, int]) -> None:
        self._db.execute("REPLACE INTO erasure VALUES (1, ?, ?, ?)", progress)

    def remove_before(self, position: int) -> None:
        """Streams keep their rows, and so their versions, until `remove_forgotten`."""
        self._db.execute("DELETE FROM blocks WHERE position < ?", [position])
        self._db.execute("DELETE FROM runs WHERE bucket < ?", [position // BUCKET_RECORDS])

    def set_checkpoint(self, record: bytes, head: bytes, segments: bytes, checksum: int) -> None:
        self._db.execute("REPLACE INTO checkpoint VALUES (1, ?, ?, ?, ?)", [record, head, segments, checksum])


def _unpacked(rows: list[tuple[bytes]]) -> list[int]:
    packed = b"".join([row[0] for row in rows])
    return list(struct.unpack(f"<{len(packed) // 8}Q", packed))
