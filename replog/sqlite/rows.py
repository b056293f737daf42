"""The result of a statement."""

from __future__ import annotations

import math
import sqlite3
from itertools import chain
from operator import length_hint
from sys import getsizeof
from typing import Any, Final

_ROW_BYTES: Final = 80
_VALUE_BYTES: Final = 16
"""Roughly what a row and a value take in memory, beyond their contents."""
_SMALL_ROW_BYTES: Final = 256
_LARGE_ROW_BYTES: Final = 8 << 20


class Rows(list[Any]):
    """All rows of a statement's result, as tuples."""

    rowcount = -1
    """The number of rows that an INSERT, UPDATE or DELETE has changed."""
    columns: tuple[str, ...] = ()
    """The names of the result's columns, even if it has no rows."""
    lastrowid: int | None = None
    """The last rowid that this call of `execute` has inserted, from cluster version 6 on."""

    def fetchone(self) -> Any:
        """Remove and return the first row, or return `None` if there is none.

        That shifts the others, so iterate over a large result instead.
        """
        return self.pop(0) if self else None

    def fetchall(self) -> list[Any]:
        """The rows as a plain list."""
        return list(self)


def fetch(cursor: sqlite3.Cursor, bytes_max: float, memory_bytes: float) -> Rows:
    """All rows, within the limit of all nodes and the memory of this one."""
    rows, size, count = Rows(), 0, 2
    count_max = max(4, int(min(256, memory_bytes / _LARGE_ROW_BYTES)))  # large rows may follow small ones
    while True:
        rows += (some := cursor.fetchmany(count))
        if len(some) < count:
            return rows
        sample = some[:: 1 if count < 256 else 7]  # measuring every small row would cost a fifth more
        lengths = sum(map(length_hint, chain.from_iterable(sample)))
        added = count * (lengths // len(sample) + _ROW_BYTES + _VALUE_BYTES * len(some[0]))
        size += added
        if size > bytes_max:
            raise sqlite3.DataError(f"the result exceeds {bytes_max:,} bytes; read it in parts, with LIMIT")
        if memory_bytes != math.inf:  # a character may take four bytes
            memory_bytes -= added if added < count * _SMALL_ROW_BYTES else sum(map(getsizeof, chain(*some)))
            if memory_bytes < 0:
                raise MemoryError
        count = min(2 * count, count_max) if added < 1 << 20 else max(count // 2, 1)
