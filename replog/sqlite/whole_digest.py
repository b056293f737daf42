"""A checksum of every row of a database, for the comparison at a change of the code version.

The rows are read in slices, between which no statement is open, so that queries and checkpoints can
use the connection. The log holds these checksums, so they change only with the cluster version.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from contextlib import closing
from typing import Final, NamedTuple
from zlib import crc32

import msgspec

from replog.sqlite.digest import Table, has_index_without_content, survey
from replog.sqlite.failures import suggests_corruption
from replog.statemachine.digests import Parts

_SLICE_SECONDS: Final = 0.02
_SEEK_FACTOR: Final = 10
"""Without a rowid, a slice first skips the earlier rows. It then reads for this much longer."""
_BATCH_ROWS: Final = 256
_BATCH_VALUE_BYTES_MAX: Final = 32 * 1024
_encode: Final = msgspec.msgpack.Encoder().encode


class _Progress(NamedTuple):
    """How far the current table has been read."""

    checksum: int = 0
    rows: int = 0
    last_rowid: int | None = None
    is_batched: bool = True
    """Batches are twice as fast as single rows, but cannot hold large values or invalid text."""


class WholeDigest:
    """Call `read_slice` until it returns True. The database must not change meanwhile."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self.parts: Parts = {}
        """The result, which is empty if some of the database could not be read."""
        self._clock = clock
        self._tables: list[Table] = []
        self._progress = _Progress()

    def read_slice(self, connection: sqlite3.Connection) -> bool:
        """Raises only those errors of SQLite that suggest corruption."""
        ends = self._clock() + _SLICE_SECONDS
        try:
            if not self.parts:
                if has_index_without_content(connection):
                    return True
                surveyed = Parts()
                self._tables = survey(connection, surveyed, is_complete=True, counts=False)[::-1]
                self.parts["the schema"] = crc32(_encode(list(surveyed.items())))
            while self._tables:
                self._read_table(connection, ends)
                if self._clock() > ends:
                    break
        except sqlite3.Error as error:
            if suggests_corruption(error):
                raise
            self.parts, self._tables = {}, []
        return not self._tables

    def _read_table(self, connection: sqlite3.Connection, ends: float) -> None:
        length_max = connection.getlimit(sqlite3.SQLITE_LIMIT_LENGTH)
        try:
            self._read_rows(connection, self._tables[-1], ends)
        except (sqlite3.DataError, sqlite3.OperationalError, UnicodeError) as error:
            # Python's own error for invalid text has no code.
            if not self._progress.is_batched or getattr(error, "sqlite_errorcode", 0) not in (0, sqlite3.SQLITE_TOOBIG):
                raise
            self._progress = self._progress._replace(is_batched=False)
        finally:
            connection.text_factory = str
            connection.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, length_max)

    def _read_rows(self, connection: sqlite3.Connection, table: Table, ends: float) -> None:
        checksum, count, last_rowid, is_batched = self._progress
        select, start = (table.select, count) if last_rowid is None else (table.select_after_rowid, last_rowid)
        connection.text_factory = str if is_batched else _as_text
        began = self._clock()
        with closing(connection.execute(select, [start])) as cursor:
            if not table.select_after_rowid:
                ends += _SEEK_FACTOR * (self._clock() - began)
            if is_batched:
                connection.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, _BATCH_VALUE_BYTES_MAX)
            while rows := cursor.fetchmany(_BATCH_ROWS if is_batched else 1):
                # Without the array's header, the checksum does not depend on the size of batches.
                checksum = crc32(memoryview(_encode(rows))[1 if len(rows) < 16 else 3 :], checksum)
                count += len(rows)
                if self._clock() > ends:
                    last_rowid = rows[-1][-1] if table.select_after_rowid else None
                    self._progress = _Progress(checksum, count, last_rowid, is_batched)
                    return
        self.parts[f"table {self._tables.pop().name}"] = checksum
        self._progress = _Progress()


def _as_text(data: bytes) -> str | msgspec.msgpack.Ext:
    try:
        return data.decode()
    except UnicodeDecodeError:
        return msgspec.msgpack.Ext(0, data)
