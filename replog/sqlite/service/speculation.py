"""The uncommitted steps of one transaction, in a savepoint of the state machine's connection.

All other work on that connection ends the speculation first. The client then sends its steps again.

The dry run of a deferred write is a *rehearsal*: it runs the very command that will be logged. If
that command is the next work on the connection, the leader keeps the changes instead of running it
again. So a long write takes its time before it is committed, while reads may still go around it.
"""

from __future__ import annotations

import sqlite3
import time
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from replog.sqlite.budget import STEPS_MAX, Budget
from replog.sqlite.engine import Engine
from replog.sqlite.failures import as_local_failure
from replog.sqlite.memory import heap_bytes
from replog.sqlite.protocol import (
    KILLED,
    Speculate,
    SQLReply,
    SQLStep,
    Status,
    StepKind,
    connection_of,
    describe,
    encode,
    interruption,
    is_commit,
)
from replog.sqlite.service import commands, kills
from replog.sqlite.service.activity import Origin
from replog.sqlite.service.gate import WriteGate
from replog.sqlite.service.reads import run_steps, select
from replog.sqlite.service.spools import Spools
from replog.sqlite.service.worker import Worker
from replog.types import Entry, EntryKind

CHEAP_SECONDS: Final = 0.005
_BRIEF_READ_SECONDS: Final = 0.0001
"""Roughly what it takes to run such a read again."""
_STATEMENT_SECONDS: Final = 1e9
"""A statement runs for as long as its client waits."""
_BRIEF_WRITES_PER_CHECK: Final = 16
_UNCHECKED_PAGES: Final = 256
_LONG_WRITE_SECONDS: Final = 0.05
"""Writes that take this much CPU time together are rehearsed before their commit."""


class Rehearsal(NamedTuple):
    """A write that has succeeded in the speculation."""

    payload: bytes
    result: bytes
    budget: Budget

    def finish(self, entry: Entry, db: Engine) -> bytes:
        commands.finish(db, entry, is_commit=is_commit(self.payload))
        return self.result


class Speculation:
    """All methods need the connection: they run in the thread, or `inline`."""

    def __init__(self, worker: Worker, spools: Spools, gate: WriteGate) -> None:
        self._worker, self._file, self._spools, self._gate = worker, worker.file, spools, gate
        self._db: Engine | None = None
        """The connection with the savepoint. A redo replaces the file's."""
        self._owner, self._serial, self._version = b"", 0, ""
        self.seconds = self._write_seconds = 0.0
        self.rehearsal: Rehearsal | None = None
        """If the speculation has exactly its changes. Any thread may read it."""
        self._checked_pages = self._heap_bytes = self._brief_writes = 0
        self._counted: dict[str, int] = {}
        """The rows in the last version on which a write aborted. Its writes then run exactly."""
        self._budget: Budget | None = None
        """That of the write that is running, or has raised."""

    @property
    def is_costly(self) -> bool:
        """Whether running it again would take long. Any thread may read it."""
        return self.is_open and self.seconds > CHEAP_SECONDS

    @property
    def is_open(self) -> bool:
        return self._db is self._file.engine

    @property
    def ends_quickly(self) -> bool:
        return not self.is_open or not (self.rehearsal or self.is_costly or self._file.may_be_large(self.seconds))

    @property
    def is_second_try(self) -> bool:
        """Whether a write has aborted on this version, so that another abort would be final."""
        return self._version in self._counted

    def is_continued_by(self, owner: bytes, request: Speculate) -> bool:
        return self.is_open and owner == self._owner and request.after == (self._serial, self._version)

    def add_read(self, request: Speculate, reply: SQLReply) -> SQLReply:
        """Continue with a read that the caller has run."""
        self._serial, self.rehearsal = request.serial, None
        self.seconds += _BRIEF_READ_SECONDS
        return run_steps(request.steps, self._version, lambda _: reply)

    def has_long_writes(self, owner: bytes) -> bool:
        """Whether the last speculation had them, even if it has ended. Any thread may call this."""
        return self._write_seconds >= _LONG_WRITE_SECONDS and owner == self._owner

    def keep(self, entries: list[Entry], cluster_version: int) -> Rehearsal | None:
        """End the speculation, but keep its changes if it has rehearsed exactly this batch."""
        rehearsal, db = self.rehearsal, self._file.engine
        is_intact = self._db is db and db.cluster_version == cluster_version
        if not (rehearsal and is_intact and [each.payload for each in entries] == [rehearsal.payload]):
            self.end()
            return None
        with as_local_failure(self._file.path):
            self._file.run("RELEASE speculation")
        self._db = self.rehearsal = None
        return rehearsal

    def end(self, owner: bytes | None = None) -> None:
        if owner not in (None, self._owner):
            return
        self.rehearsal = None
        if self.is_open:
            if self._file.may_be_large(self.seconds):
                self._worker.discard_changes()
            else:
                with as_local_failure(self._file.path):
                    self._file.roll_back("speculation")
                    self._file.run("RELEASE speculation")
                self._file.engine.reset()
            self._db = None

    def run(
        self,
        owner: bytes,
        request: Speculate,
        cluster_version: int,
        read_seconds: float = _STATEMENT_SECONDS,
        *,
        is_brief: bool = False,
    ) -> SQLReply:
        """After an exception, call `end`."""
        file, began, self._budget = self._file, time.thread_time(), None
        continues = request.after is not None and self._db is file.engine and owner == self._owner
        if request.transaction and (request.resumes or request.after) and not continues:
            self.end()
            if file.call("query", partial(kills.is_recorded, Origin(owner, transaction=request.transaction).id)):
                raise interruption(KILLED)
        if request.after is None:
            self.end()
            file.trim_statements()  # not again, since the commit will keep all of them too
            self._heap_bytes = heap_bytes()
            if file.engine.cluster_version != cluster_version:  # no batch has run under it
                file.begin_batch(cluster_version)
            file.control("SAVEPOINT speculation")
            self._db, self._owner, self.seconds, self._write_seconds = file.engine, owner, 0.0, 0.0
            self._version = file.call("query", commands.version_of)
            self._checked_pages = file.count_pages()
            if self.is_second_try:
                self._db.forget_catalog()  # only an exact run measures the tables of a recursion
        elif not self.is_continued_by(owner, request):
            return SQLReply(Status.STALE)
        self._serial, self.rehearsal = request.serial, None
        try:
            return run_steps(
                request.steps, self._version, self._write_briefly if is_brief else partial(self._step, read_seconds)
            )
        finally:
            self.seconds += time.thread_time() - began

    def dry_run(self, payload: bytes, cluster_version: int, *, is_long: bool) -> SQLReply:
        """Rehearse a deferred write unless it is cheap. An SQL error is left to the real run."""
        self.run(connection_of(payload), Speculate(0, [], None), cluster_version)
        began, entry = time.thread_time(), Entry(0, 0, EntryKind.COMMAND, payload, 0)
        try:
            if is_long or not self._worker.call(partial(self._gate.examine, payload), _STATEMENT_SECONDS, Budget()):
                budget = self._budget = Budget(STEPS_MAX, self._counted.get(self._version))
                result = None
                with suppress(sqlite3.Error):
                    result = self._worker.call(partial(commands.apply, entry=entry), _STATEMENT_SECONDS, budget)
                self._check_space()
                # An exact run counts its steps as other nodes do only with empty caches.
                if result and result != encode(SQLReply(Status.STALE)) and not budget.is_exact:
                    self._file.engine.reset()
                    self.rehearsal = Rehearsal(payload, result, budget)
        finally:
            self.seconds += time.thread_time() - began
        return SQLReply()

    def retry_exactly(self) -> bool:
        """After an exception and `end`: whether a write gets a second run, as in a command.

        Raises if it has exceeded its steps.
        """
        if (budget := self._budget) is None:
            return False
        rows = self._file.count_rows()
        if budget.is_exceeded(rows):
            raise sqlite3.OperationalError(
                "the statement exceeded its limit of SQL steps; look for an endless recursion, or split the statement"
            )
        self._counted = {self._version: rows}
        return not budget.is_exact

    def _step(self, read_seconds: float, step: SQLStep) -> SQLReply:
        held_bytes = heap_bytes() - self._heap_bytes - 1.25 * (self._file.cache_kib << 10)  # pages have headers
        if step.statement and held_bytes > 0 and held_bytes > 2 * self._worker.memory.measured().available_bytes:
            raise MemoryError  # each step has fit, but together they hold most of the memory
        match step.kind:
            case StepKind.READ:
                work = partial(
                    select, self._spools, step, available_bytes=self._worker.memory.measured().available_bytes
                )
                return self._worker.call(work, min(read_seconds, _STATEMENT_SECONDS))
            case StepKind.WRITE:
                return self._write(step)
            case StepKind.ROLLBACK_TO:
                self._roll_back(f"level_{step.depth}")
            case _:
                self._file.control(f"{step.kind.name} level_{step.depth}")
        return SQLReply()

    def _write_briefly(self, step: SQLStep) -> SQLReply:
        """One such write takes little memory and space, so only some of them need the checks."""
        self._brief_writes += 1
        if not self._brief_writes % _BRIEF_WRITES_PER_CHECK:
            return self._step(_STATEMENT_SECONDS, step)
        try:
            return self._write(step, is_checked=False)
        finally:
            self._file.engine.end_unlogged_call()

    def _write(self, step: SQLStep, *, is_checked: bool = True) -> SQLReply:
        """A failed statement leaves nothing, even with `OR FAIL`, so the commit can omit it."""
        assert step.statement is not None
        self._budget = Budget(STEPS_MAX, self._counted.get(self._version))
        self._file.control("SAVEPOINT step")
        began = time.thread_time()
        try:
            work = partial(commands.run, statement=step.statement)
            if is_checked:
                rows = self._worker.call(work, _STATEMENT_SECONDS, self._budget)
            else:
                rows = self._file.call("command", work, self._budget)
        except sqlite3.Error as error:
            self._roll_back("step")
            reply = SQLReply(error=describe(error))
        else:
            self._write_seconds += time.thread_time() - began
            reply = self._spools.collect(rows, keeps=not step.digest)
            reply.columns, reply.rowcount, reply.lastrowid = rows.columns, rows.rowcount, rows.lastrowid
        self._file.control("RELEASE step")
        self._file.engine.forget_key_pragma()
        self._budget = None
        if is_checked:
            self._check_space()
        self._gate.tried_seed = step.statement.seed
        return reply

    def _check_space(self) -> None:
        if (pages := self._file.count_pages()) > self._checked_pages + _UNCHECKED_PAGES:
            self._checked_pages = pages
            self._file.check_space()

    def _roll_back(self, savepoint: str) -> None:
        """SQLite holds the restored pages in memory, so this needs the limit of a write."""
        self._worker.call(
            lambda db: db.internally(lambda _: self._file.roll_back(savepoint)), _STATEMENT_SECONDS, Budget()
        )
        self._file.engine.find_key_actions()
