"""Recognizes a command's recursive statements, and runs them in trials.

`replog.sqlite.recursion` explains the trials and sets their limits. This module runs each one in a
savepoint, and restores everything that a failed trial has changed.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from functools import partial
from typing import NoReturn, Protocol, TypeVar

from replog.sqlite.authorizer import Authorizer
from replog.sqlite.budget import CACHED_STATEMENTS, Budget
from replog.sqlite.catalog import Recursion, SchemaInfo
from replog.sqlite.probe import Probe
from replog.sqlite.recursion import INDEX_VALUE_BYTES, Trials, largest_parameter
from replog.sqlite.replaced_functions import ReplacedFunctions
from replog.sqlite.screening import Parameters
from replog.sqlite.virtual_tables import reload_schema

_T = TypeVar("_T")


class Host(Protocol):
    """What the trials need of the `Engine`."""

    @property
    def catalog(self) -> SchemaInfo | None: ...

    @property
    def budget(self) -> Budget: ...

    @property
    def tick(self) -> int: ...

    def on_tick(self, steps: int) -> bool: ...

    def set_tick(self) -> None: ...

    def count_distinct(self, sql: str) -> None: ...

    def internally(self, work: Callable[[sqlite3.Connection], _T]) -> _T: ...

    def abort(self, error: Exception) -> NoReturn: ...


class RecursiveStatements:
    def __init__(
        self,
        connection: sqlite3.Connection,
        host: Host,
        authorizer: Authorizer,
        functions: ReplacedFunctions,
        probe: Probe,
    ) -> None:
        self._connection, self._host = connection, host
        self._authorizer, self._functions, self._probe = authorizer, functions, probe

    def describe(self, sql: str, parameters: Parameters) -> Recursion | None:
        """Describe the current statement if it is recursive, even if its parameters are invalid."""
        catalog, recursion = self._host.catalog, None
        assert catalog is not None
        if sql in catalog.recursions:
            return catalog.recursions[sql]
        program, columns, is_recursive = self._authorizer.examine(sql, parameters)
        uses_index = catalog.has_virtual_tables and not program.isdisjoint((b"VOpen", b"VUpdate"))
        if is_recursive:
            hides_limit = (
                uses_index or self._authorizer.statement.is_definition or not program.isdisjoint((b"printf", b"format"))
            )
            sizes = self._host.internally(partial(catalog.measure, columns)) if self._host.budget.is_exact else (0, 0)
            recursion = Recursion(uses_index, hides_limit, *sizes)
        # With invalid parameters, only a node that had cached `uses_index` would flush the indexes.
        if program and not (recursion and uses_index):
            if len(catalog.recursions) >= CACHED_STATEMENTS:
                catalog.recursions.clear()
            catalog.recursions[sql] = recursion
        return recursion

    def run(self, recursion: Recursion, execute: Callable[[str], _T], sql: str, parameters: Parameters) -> _T:
        """Return the result of `execute(sql)`, after trials have shown that the statement ends."""
        writes, result = bool(self._authorizer.statement.write or self._authorizer.statement.is_definition), None
        try:
            if writes:  # also in a redo, since it flushes indexes
                self._host.internally(lambda connection: connection.execute("SAVEPOINT trial"))
            if recursion.uses_index:  # or their caches would make the trials differ between nodes
                self._host.internally(reload_schema)
            if self._host.budget.is_limited:
                size = largest_parameter(sql, parameters)
                if writes and not (recursion.hides_limit or self._host.budget.is_exact):
                    size = max(size, INDEX_VALUE_BYTES)  # only stricter, and it saves most rollbacks
                trials = Trials(self._connection, recursion, self._host.budget, self._host.on_tick, size)
                while not trials.have_passed:
                    result = self._run_trial(trials, recursion, execute, sql, writes=writes)
            if writes:
                self._host.internally(lambda connection: connection.execute("RELEASE trial"))
        except Exception as error:  # noqa: BLE001 - nothing of a trial may remain
            self._host.abort(error)
        return execute(sql) if result is None else result

    def _run_trial(
        self, trials: Trials, recursion: Recursion, execute: Callable[[str], _T], sql: str, *, writes: bool
    ) -> _T | None:
        """Return the trial's result, or None after taking back all of its effects."""
        catalog, budget, steps = self._host.catalog, self._host.budget, self._host.budget.steps
        assert catalog is not None
        random = self._functions.copy_randomness()
        # SQLite would notice another schema only after the start, and compile under the limit.
        prefix = f"/* {catalog.serial} {trials.value_bytes} */ "
        self._host.count_distinct(prefix + sql)
        result = trials.run(execute, prefix, sql, self._host.tick)
        self._host.set_tick()
        if result is not None:
            return result
        if not budget.is_kept:
            raise sqlite3.OperationalError("interrupted")

        def undo(connection: sqlite3.Connection) -> None:
            if writes:
                connection.execute("ROLLBACK TO trial")
                self._probe.forget_rowid()
            # A rollback reloads them too, but only if the schema has changed since the checkpoint.
            if recursion.uses_index or (writes and catalog.has_virtual_tables):
                reload_schema(connection)
            connection.execute("SELECT 1 FROM sqlite_master LIMIT 0")  # loading the schema takes steps

        self._host.internally(undo)
        budget.steps = steps
        self._functions.set_randomness(random)
        self._authorizer.forget_refusal()
        if not recursion.hides_limit:
            budget.drift += trials.tick
        return None
