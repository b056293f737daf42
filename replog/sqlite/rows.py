"""The result of a statement."""

from __future__ import annotations

import math
import sqlite3
from collections import deque
from collections.abc import Callable
from itertools import chain
from operator import length_hint
from sys import getsizeof
from typing import Any, Final

_ROW_BYTES: Final = 80
_VALUE_BYTES: Final = 16
"""Roughly what a row and a value take in memory, beyond their contents."""
_SMALL_ROW_BYTES: Final = 256
_LARGE_ROW_BYTES: Final = 8 << 20
SHIFTED_ROWS_MAX: Final = 16_384
"""Shifting this many rows in `fetchone` takes a few microseconds."""
SHIFTS_MAX: Final = 64
"""How often `fetchone` shifts more rows than that, before it moves them to a queue."""


class Rows(list[Any]):
    """All rows of a statement's result, as tuples."""

    rowcount = -1
    """The number of rows that an INSERT, UPDATE or DELETE has changed."""
    columns: tuple[str, ...] = ()
    """The names of the result's columns, even if it has no rows."""
    lastrowid: int | None = None
    """The last rowid that this call of `execute` has inserted, from cluster version 6 on."""

    _shifts_left = math.inf
    _queue: deque[Any] | None = None

    def fetchone(self) -> Any:
        """Remove and return the first row, or return `None` if there is none."""
        if len(self) > SHIFTED_ROWS_MAX:
            self._shifts_left -= 1
            if self._queue is None and self._shifts_left < 0:
                self._queue, self[:] = deque(self), [_CallFetchallForTheRemainingRows()]
                self.__class__ = _QueuedRows
            if self._queue is not None:
                return self._queue.popleft()
        return self.pop(0) if self else None

    def fetchall(self) -> list[Any]:
        """The rows as a plain list."""
        return list(self)


class _CallFetchallForTheRemainingRows:
    """An encoder in C that reads a `_QueuedRows` without its methods fails, and names this type."""


class _QueuedRows(Rows):
    """A large result during a loop of `fetchone`, which would take quadratic time on a list.

    Any other method of a list first turns it back into `Rows`.
    """

    _queue: deque[Any]

    def __len__(self) -> int:
        return len(self._queue)

    def __radd__(self, other: list[Any]) -> list[Any]:
        return other + self._as_list()

    def _as_list(self) -> Rows:
        rows: Rows = self
        rows.__class__ = Rows
        rows[:], rows._shifts_left = vars(rows).pop("_queue"), SHIFTS_MAX
        return rows


def _on_list(name: str) -> Callable[..., Any]:
    def method(*arguments: Any, **options: Any) -> Any:
        lists = [each._as_list() if isinstance(each, _QueuedRows) else each for each in arguments]
        return getattr(Rows, name)(*lists, **options)

    return method


for _name in {*vars(list), "__reduce_ex__"} - {*vars(_QueuedRows), "__new__", "__getattribute__", "__class_getitem__"}:
    if _name != "__hash__":
        setattr(_QueuedRows, _name, _on_list(_name))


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
