"""Runs brief statements on the event loop, since waking the thread costs more than they do.

A statement is *brief* if it is frequent, and either a read that calls no function or a write of a
few rows (`cost`). It runs inline only while the thread has no work, so the order is the same.
Whatever goes wrong is left to the thread, because the recovery may take long.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Final, TypeVar

from replog.sqlite import protocol
from replog.sqlite.engine import Engine
from replog.sqlite.protocol import Bindings, SQLReply, SQLStep, Statement, StepKind
from replog.sqlite.service.cost import allowance, shape_of
from replog.sqlite.service.searches import search_of
from replog.sqlite.service.spools import Spools
from replog.sqlite.service.worker import Worker
from replog.sqlite.statements import lazy_tokens
from replog.types import Entry

_T = TypeVar("_T")
USES_MIN: Final = 16
"""A statement is examined after this many runs in the thread."""
BYTES_MAX: Final = 16 << 10
"""The size of a request, or of a batch of commands."""
_SQL_CHARACTERS_MAX: Final = 4096
_STATEMENTS_MAX: Final = 32
_KNOWN_MAX: Final = 1024
_INSTRUCTIONS_MAX: Final = 300
_READ_STEPS_MAX: Final = 2000
_UNBOUNDED_OPCODES: Final = ("Function", "PureFunc", "Count", "VOpen")
"""One such step can take any time."""
_SLOW_SECONDS: Final = 0.02
_PAUSE_FACTOR: Final = 10
"""After a slow run, as on a cold disk, the thread gets all work for this many times as long."""
_CPU_SECONDS_MAX: Final = 0.25
"""A write is then aborted. That costs a redo, so a mere wait for the CPU must not count."""
_SEARCH_STEPS_MAX: Final = 100_000
_SEARCH_SECONDS_MAX: Final = 0.01
_FOUND_ROWS_MAX: Final = 1000


class Inline:
    """`learn` runs in the state machine's thread, and the other methods on the event loop."""

    def __init__(self, worker: Worker, spools: Spools) -> None:
        self._worker, self._file, self._spools = worker, worker.file, spools
        self._slow_at = self._cpu_deadline = math.inf
        self._paused_until = -math.inf

    def learn(self, statements: Iterable[Statement | None]) -> None:
        """Count the statements that have just run. Call it within `Worker.contain`."""
        db = self._file.engine
        with suppress(Exception):  # no result depends on this, so it must not fail a command
            catalog = db.current_catalog()
            if len(catalog.uses) > _KNOWN_MAX:
                catalog.uses, catalog.brief_reads, catalog.brief_writes = {}, set(), set()
            for each in statements:
                if each and each.bindings and len(each.sql) <= _SQL_CHARACTERS_MAX:
                    uses = catalog.uses[each.sql] = catalog.uses.get(each.sql, 0) + 1
                    if uses == USES_MIN:
                        _examine(each, db)
        db.call("", bool)  # raises if that has aborted the transaction

    def accepts(self, step: SQLStep) -> bool:
        if step.statement is None or (catalog := self._file.engine.catalog) is None:
            return False
        if step.kind is StepKind.READ:
            return step.statement.sql in catalog.brief_reads and len(step.statement.bindings) == 1 and not step.digest
        return step.kind is StepKind.WRITE and self.accepts_writes([step.statement])

    def accepts_writes(self, statements: list[Statement]) -> bool:
        db = self._file.engine
        if not statements or (catalog := db.catalog) is None or db.cluster_version != self._worker.cluster_version:
            return False
        return all(
            each.sql in catalog.brief_writes and len(each.bindings) == 1 and not each.keys_off for each in statements
        )

    def run(self, work: Callable[..., _T | None], *arguments: object) -> _T | None:
        """Call `work` with the connection to itself, or return None if the thread must do it."""
        if (began := time.monotonic()) < self._paused_until or not self._worker.borrow():
            return None
        self._slow_at = began + _SLOW_SECONDS
        try:
            return work(*arguments)
        except BaseException as error:
            if not isinstance(error, Exception):  # from a signal handler, so at any point of a change
                self._worker.fail(error)
            raise
        finally:
            if (now := time.monotonic()) > self._slow_at:
                self._paused_until = now + _PAUSE_FACTOR * (now - began)
            self._slow_at = self._cpu_deadline = math.inf
            self._worker.give_back()

    def try_read(self, work: Callable[..., _T | None], *arguments: object) -> _T | None:
        """Like `run`, for work that changes nothing. An error also gives None."""
        try:
            return self.run(work, *arguments)
        except Exception:  # noqa: BLE001 - any call in the thread redoes a transaction that has aborted
            self._worker.submit(self._worker.contain, partial(self._file.call, "", lambda _: None))
            return None

    def is_short_search(self, write: str, bindings: Bindings) -> bool:
        """Whether an `UPDATE` or `DELETE` would soon find its rows, and those are few."""
        if not (sql := search_of(write, _FOUND_ROWS_MAX + 1)):
            return False
        search = partial(
            Engine.read_briefly, sql=sql, parameters=bindings, steps_max=_SEARCH_STEPS_MAX, seconds=_SEARCH_SECONDS_MAX
        )
        rows = self.try_read(self._file.call, "query", search)
        return rows is not None and len(rows) <= _FOUND_ROWS_MAX

    def is_overdue(self) -> bool:
        """Whether to abort the statement that is running, such as a search for a violated key."""
        if time.monotonic() <= self._slow_at:
            return False
        self._cpu_deadline = min(self._cpu_deadline, time.thread_time() + _CPU_SECONDS_MAX)
        return time.thread_time() > self._cpu_deadline

    def select(self, step: SQLStep) -> SQLReply | None:
        """Run an accepted read within `run`. After None, it no longer counts as brief."""
        db, statement = self._file.engine, step.statement
        assert statement is not None
        rows = db.call("query", lambda _: db.read_briefly(statement.sql, statement.bindings[0], _READ_STEPS_MAX))
        if rows is None:
            db.current_catalog().brief_reads.discard(statement.sql)
            return None
        reply = self._spools.collect(rows)
        reply.columns = rows.columns
        return reply


def few_statements_of(entries: list[Entry]) -> list[Statement]:
    """Return the statements of a small batch of ordinary writes, and none for any other batch."""
    statements: list[Statement] = []
    if len(entries) > _STATEMENTS_MAX or sum([len(each.payload) for each in entries]) > BYTES_MAX:
        return []
    for entry in entries:
        try:
            command = protocol.unpack(protocol.COMMANDS, entry.payload)
        except Exception:  # noqa: BLE001 - it will be the command's result
            return []
        if isinstance(command, protocol.RunStatements) and not (command.parts or command.sequences):
            statements += command.statements
        elif not isinstance(command, protocol.Hello):
            return []
    return statements if len(statements) <= _STATEMENTS_MAX else []


def _examine(statement: Statement, db: Engine) -> None:
    sql, catalog = statement.sql, db.current_catalog()
    if next(lazy_tokens(sql), "") == "select":
        program = db.internally(lambda _: db.program_of(sql, statement.bindings[0], _INSTRUCTIONS_MAX))
        if program and not any(each.opcode.startswith(_UNBOUNDED_OPCODES) for each in program):
            catalog.brief_reads.add(sql)
    elif not (catalog.has_virtual_tables or catalog.may_recurse):
        allowed = db.internally(partial(allowance, shape_of(sql)))
        if allowed.total_bytes >= BYTES_MAX and allowed.rows <= 1:
            catalog.brief_writes.add(sql)
