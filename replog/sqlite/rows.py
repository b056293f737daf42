"""The result of a statement."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from itertools import chain
from operator import length_hint
from typing import Any, Final

_ROW_BYTES: Final = 80
_VALUE_BYTES: Final = 16
"""Roughly what a row and a value take in memory, beyond their contents."""
_EAGER_FETCHES: Final = 1000
_EAGER_ROWS: Final = 10_000
"""`fetchone` shifts the list, unless it is called more often than that on more rows than this."""


class Rows(list[Any]):
    """All rows of a statement's result, as tuples."""

    rowcount = -1
    """The number of rows that an INSERT, UPDATE or DELETE has changed."""
    columns: tuple[str, ...] = ()
    """The names of the result's columns, even if it has no rows."""
    lastrowid: int | None = None
    """The last rowid that this call of `execute` has inserted, from cluster version 6 on."""
    _fetches = 0

    def fetchone(self) -> Any:
        """Remove and return the first row, or return `None` if there is none."""
        if type(self) is _Draining and len(self) > _EAGER_ROWS:
            self._fetches += 1
            return list.__getitem__(self, self._fetches - 1)
        row = self.pop(0) if self else None
        self._fetches += 1
        if self._fetches > _EAGER_FETCHES and len(self) > _EAGER_ROWS and type(self) is Rows:
            self._fetches, self.__class__ = 0, _Draining
        return row

    def fetchall(self) -> list[Any]:
        """The rows as a plain list."""
        return list(self)


class _Draining(Rows):
    """Rows in a long loop of `fetchone`, where shifting the list each time would be quadratic.

    The first `_fetches` items are already fetched. Any other use removes them, and ends this state.
    """

    def __len__(self) -> int:
        return list.__len__(self) - self._fetches

    def __radd__(self, other: list[Any]) -> list[Any]:
        return other + list(self)


def _settle(rows: Rows) -> None:
    rows.__class__ = Rows
    del rows[: rows._fetches]
    rows._fetches = 0


def _settling(name: str) -> Callable[..., Any]:
    def method(*arguments: Any, **options: Any) -> Any:
        for each in arguments:
            if isinstance(each, _Draining):
                _settle(each)
        return getattr(list, name)(*arguments, **options)

    return method


for _name in {*vars(list), "__reduce_ex__"} - {"__new__", "__getattribute__", "__class_getitem__", "__len__"}:
    if callable(getattr(list, _name)):
        setattr(_Draining, _name, _settling(_name))


def fetch(cursor: sqlite3.Cursor, bytes_max: float) -> Rows:
    """All rows, unless they would exhaust the node's memory."""
    rows, size, count = Rows(), 0, 2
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
        count = min(2 * count, 256) if added < 1 << 20 else max(count // 2, 1)
