"""`Database`: the part of the `Engine` that an application's state machine may use."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterable

from replog.sqlite.engine import Engine
from replog.sqlite.failures import RefusedSQL as RefusedSQL
from replog.sqlite.rows import Rows
from replog.sqlite.screening import Parameters


class Database:
    """Runs SQL for a command or a query. Use it only in the call that it was passed to."""

    def __init__(
        self,
        connection: sqlite3.Connection,
        path: str,
        is_cancelled: Callable[[], bool] = bool,
        *,
        _has_library: bool = True,
        _engine: Engine | None = None,
    ) -> None:
        self._engine = _engine or Engine(connection, path, is_cancelled, has_library=_has_library)

    def execute(self, sql: str, parameters: Parameters = ()) -> Rows:
        """Run one statement, and return all of its rows.

        Raises `RefusedSQL`, or another `sqlite3.Error` such as `IntegrityError`.
        """
        return self._engine.execute(sql, parameters)

    def executemany(self, sql: str, parameters: Iterable[Parameters]) -> Rows:
        """Run an INSERT, UPDATE or DELETE once for each item of `parameters`."""
        return self._engine.executemany(sql, parameters)

    def executescript(self, script: str) -> None:
        """Run several statements that are separated by semicolons."""
        self._engine.executescript(script)

    def set_clock(self, unix_seconds: float) -> None:
        """Set `CURRENT_TIMESTAMP` and `'now'` to a time from the command, until it ends."""
        self._engine.set_clock(unix_seconds)

    def set_seed(self, seed: bytes) -> None:
        """Restart `random()` and `randomblob()` from `seed`, for the rest of this call.

        A command's default seed follows from its entry, so it can be guessed.
        """
        self._engine.set_seed(seed)

    def allow_steps(self, steps: int) -> None:
        """Raise this command's limit to `steps` instructions of SQLite's virtual machine.

        The limit of a recursion over large values rises in proportion.
        Call it before the first statement, with the same value on every node.
        """
        self._engine.allow_steps(steps)
