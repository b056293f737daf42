"""Ends a recursion over large values, whose time and disk space the step limit does not bound.

SQLite does not report the size of values and rows, but it can limit it. So a recursive statement
first runs in *trials*. The first admits only small values. After an error, the next admits twice
the size and half the steps. A trial may always go a little beyond the previous error, which admits
a large final result, as of `group_concat`, and a statement that fails for its own reasons.

The limit is constant in a trial, because SQLite does not check a value that it already holds. A
trial is always rolled back: beyond the limit, `printf` and full-text indexes silently use NULL.
These numbers decide results, so they are rules of cluster version 8.
"""

from __future__ import annotations

import math
import sqlite3
from collections.abc import Callable
from contextlib import closing
from operator import length_hint
from typing import Any, Final

from replog.sqlite.budget import RESULT_BYTES_MAX
from replog.sqlite.catalog import ends_transaction, uncached
from replog.sqlite.rows import fetch
from replog.sqlite.shortage import has_spare_memory

TICK_STEPS: Final = 100
VALUE_BYTES: Final = 256
"""With values up to this size, a statement may take all steps of its command."""
INDEX_VALUE_BYTES: Final = 8192
"""The same for a statement that uses a virtual table. A page of a full-text index must fit."""
VALUE_BYTES_MAX: Final = 64 << 20
"""The limit of the last trial, or a quarter of the allowed steps. It ends a doubling value."""
GRACE_STEPS: Final = 1000
"""A trial may take a quarter more steps than the previous one, up to this many."""
_SMALL_BYTES: Final = 16 << 20


class RecursionTooLarge(sqlite3.OperationalError):
    """The verdict of the trials, which is the same on every node."""


class Trials:
    """For one statement. The caller rolls each trial back, and restores its progress handler."""

    def __init__(
        self, connection: sqlite3.Connection, allowed: float, charge: Callable[[int], bool], *, uses_index: bool
    ) -> None:
        """`charge` is called with the steps taken, and returns whether to interrupt."""
        self._connection = connection
        self._charge = charge
        self._work = VALUE_BYTES * allowed
        self._bytes = INDEX_VALUE_BYTES if uses_index else VALUE_BYTES
        self._usual_bytes = connection.getlimit(sqlite3.SQLITE_LIMIT_LENGTH)
        self._bytes_max = min(max(VALUE_BYTES_MAX, int(allowed // 4)), self._usual_bytes)
        self._steps = 0
        self._steps_max = math.inf

    def passes(self, sql: str, parameters: Any) -> bool:
        """Run the next trial. Raises `RecursionTooLarge`, or an error that ends the transaction."""
        # Skip the trials that a parameter would fail, because tracing formats it for each.
        largest = max(map(length_hint, parameters.values() if isinstance(parameters, dict) else parameters), default=0)
        while self._bytes < min(largest, self._bytes_max):
            self._admit_more()
        try:
            self._run(sql, parameters)
        except (sqlite3.Error, MemoryError) as error:
            # SQLite reports some of its own strings that exceed the limit as a lack of memory.
            is_limit = isinstance(error, MemoryError) and self._bytes < _SMALL_BYTES and has_spare_memory()
            code, is_last = getattr(error, "sqlite_errorcode", None), self._bytes == self._bytes_max
            if is_limit or (is_last and code == sqlite3.SQLITE_TOOBIG) or self._steps > self._steps_max:
                raise RecursionTooLarge(
                    "the recursion is too long for the size of its values; look for an endless recursion,"
                    " split the statement, or call Database.allow_steps"
                ) from None
            if ends_transaction(error) or not self._connection.in_transaction:
                raise
            # An error without a code comes from reading the result, and will repeat.
            if code is not None and not is_last:
                self._admit_more()
                return False
        return True

    def _admit_more(self) -> None:
        self._bytes = min(2 * self._bytes, self._bytes_max)
        self._steps_max = self._work // self._bytes
        if (reached := self._steps + min(self._steps // 4, GRACE_STEPS)) >= self._steps_max:
            self._bytes, self._steps_max = self._bytes_max, reached

    def _run(self, sql: str, parameters: Any) -> None:
        connection, prefix, self._steps = self._connection, uncached(""), 0

        def on_start(started: str) -> None:
            """The limit must not apply earlier, to the compiler's strings."""
            if started.startswith(prefix):
                connection.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, self._bytes)
                connection.set_trace_callback(None)  # or each trigger would format the parameters again

        connection.set_trace_callback(on_start)
        connection.set_progress_handler(self._on_tick, TICK_STEPS)
        try:
            with closing(connection.cursor()) as cursor:
                fetch(cursor.execute(prefix + sql, parameters), RESULT_BYTES_MAX)
        finally:
            connection.set_trace_callback(None)
            connection.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, self._usual_bytes)

    def _on_tick(self) -> bool:
        self._steps += TICK_STEPS
        return self._charge(TICK_STEPS) or self._steps > self._steps_max
