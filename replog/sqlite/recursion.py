"""Ends a recursion over large values, whose time and disk space the step limit does not bound.

SQLite does not report the size of values and rows, but it can limit it. So a recursive statement
runs in *trials*. The first admits only small values, and is usually the only run. A trial that
meets a larger value is rolled back. The next admits four times the size, for a quarter of the
steps beyond that point. The limit is constant in a trial, because SQLite does not check a value
that it already holds.

Only an exact run (`budget`) refuses a statement. An ordinary run gives up after half the steps,
which is a wider margin than the ticks by which a node's cached statements can shift the count.
These numbers decide results, so they are rules of cluster version 8.
"""

from __future__ import annotations

import math
import sqlite3
from collections.abc import Callable
from operator import length_hint
from typing import Final, TypeVar

from replog.sqlite.budget import STEPS_PER_ROW, Budget
from replog.sqlite.catalog import Recursion, ends_transaction
from replog.sqlite.failures import has_spare_memory

VALUE_BYTES: Final = 512
"""With values up to this size, a statement may take all steps of its command."""
INDEX_VALUE_BYTES: Final = 8192
"""The same for a statement that uses a virtual table. A page of a full-text index must fit."""
VALUE_BYTES_MAX: Final = 64 << 20
"""The limit of the last trial, or a quarter of the allowed steps. It ends a doubling value."""
GROWTH: Final = 4
TICKS_MIN: Final = 64
"""A trial's steps are counted in at least this many ticks."""
TICK_STEPS_MAX: Final = 10_000
_SMALL_BYTES: Final = 16 << 20
_T = TypeVar("_T")


def largest_parameter(sql: str, parameters: object) -> int:
    """The trials that it would fail are skipped, because tracing formats it for each."""
    if isinstance(parameters, dict):
        parameters = [value for name, value in parameters.items() if str(name) in sql]
    return max(map(length_hint, parameters), default=0) if isinstance(parameters, (tuple, list)) else 0


class Trials:
    """For one statement. The caller rolls trials back, and restores its progress handler."""

    def __init__(
        self,
        connection: sqlite3.Connection,
        recursion: Recursion,
        budget: Budget,
        charge: Callable[[int], bool],
        first_bytes: int,
    ) -> None:
        """`charge` is called with the steps taken, and returns whether to interrupt."""
        self._connection = connection
        self._recursion = recursion
        self._budget = budget
        self._charge = charge
        self._usual_bytes = connection.getlimit(sqlite3.SQLITE_LIMIT_LENGTH)
        self._bytes_max = min(max(VALUE_BYTES_MAX, int(budget.allowed // 4)), self._usual_bytes)
        self._steps = 0
        self._steps_max = math.inf
        self._is_started = False
        self.value_bytes = INDEX_VALUE_BYTES if recursion.uses_index else VALUE_BYTES
        self.tick = 0
        self.have_passed = False
        """The statement is known to end, so it may run without a limit."""
        while self.value_bytes < min(first_bytes, self._bytes_max):
            self._admit_more()

    @property
    def _share(self) -> int:
        return int(VALUE_BYTES * self._budget.allowed // self.value_bytes)

    def run(self, execute: Callable[[str], _T], prefix: str, sql: str, tick: int) -> _T | None:
        """Return the next trial's result if it can be kept. An exception ends the transaction."""
        connection, self._steps, self._is_started = self._connection, 0, False
        self.tick = min(self._share // TICKS_MIN or 1, TICK_STEPS_MAX, tick)

        def on_start(started: str) -> None:
            """Neither limit may apply to the compiler, which runs only on some nodes."""
            if started.startswith(prefix):
                self._is_started = True
                connection.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, self.value_bytes)
                connection.set_trace_callback(None)  # or each trigger would format the parameters again

        connection.set_trace_callback(on_start)
        connection.set_progress_handler(self._on_tick, self.tick)
        try:
            result = execute(prefix + sql)
        except Exception as error:  # noqa: BLE001 - an error of the statement itself will repeat
            self._on_error(error)
            return None
        finally:
            connection.set_trace_callback(None)
            connection.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, self._usual_bytes)
        self.have_passed = True
        # An exact run keeps none, so that its count has no `Budget.drift`.
        return None if self._recursion.hides_limit or self._budget.is_exact else result

    def _on_error(self, error: Exception) -> None:
        # SQLite reports some of its own strings that exceed the limit as a lack of memory.
        is_limit = isinstance(error, MemoryError) and self.value_bytes < _SMALL_BYTES and has_spare_memory()
        code, is_last = getattr(error, "sqlite_errorcode", None), self.value_bytes >= self._bytes_max
        if is_limit or (is_last and code == sqlite3.SQLITE_TOOBIG) or self._steps > self._steps_max:
            raise sqlite3.OperationalError(
                "the recursion is too long for the size of its values; look for an endless recursion,"
                " split the statement, or call Database.allow_steps"
            ) from None
        if ends_transaction(error) or not self._connection.in_transaction:
            raise error
        if code == sqlite3.SQLITE_TOOBIG or (code is not None and self._recursion.hides_limit and not is_last):
            self._admit_more()
        else:
            self.have_passed = True

    def _admit_more(self) -> None:
        exceeded, self.value_bytes = self.value_bytes, min(GROWTH * self.value_bytes, self._bytes_max)
        if self._budget.is_exact:
            # One large row must not fail a walk over a table. The statement may add to that row.
            rows = self._recursion.rows if exceeded < 2 * self._recursion.row_bytes else 0
            self._steps_max = max(self._steps, STEPS_PER_ROW * rows) + self._share
        else:
            self._steps_max = self._steps + self._share // 2

    def _on_tick(self) -> bool:
        if not self._is_started:
            return self._charge(0)
        self._steps += self.tick
        return self._charge(self.tick) or self._steps > self._steps_max
