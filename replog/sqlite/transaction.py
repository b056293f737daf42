"""Runs commands and queries in the transaction that holds all changes since the last checkpoint.

Some errors of one statement make SQLite give up that whole transaction. It is then *redone*: the
database is reopened, and the commands that had succeeded run again. So the request fails alone.
A redo also takes back large changes, because `ROLLBACK TO` holds every restored page in memory.

==================================  ==========================  ====================================
the statement                       in a query                  in a command
==================================  ==========================  ====================================
meets a fault that `verify` finds   the node stops              the node stops
lacks disk space (`failures`)       the query fails             the node waits: peers may succeed
lacks memory                        the query fails             the node stops: peers may succeed
exceeds its `budget`                the query fails             the command fails
aborts for another reason           the query fails             the command fails, at its second try
==================================  ==========================  ====================================
"""

from __future__ import annotations

import math
import sqlite3
import time
from collections.abc import Callable, Sequence
from functools import partial
from traceback import clear_frames
from typing import Final, NamedTuple, TypeVar
from zlib import crc32

from replog.errors import ApplicationOutdated, DiskFull, LocalFailure, QueryFailed
from replog.sqlite.budget import STEPS_MAX, Budget
from replog.sqlite.engine import Engine
from replog.sqlite.failures import (
    Aborted,
    DiskWatch,
    NoSpace,
    depends_on_machine,
    has_spare_memory,
    suggests_corruption,
)
from replog.sqlite.files import DatabaseFile
from replog.sqlite.memory import OUT_OF_MEMORY
from replog.sqlite.rules import rules_of
from replog.sqlite.space import is_full
from replog.types import CommandError, Entry

_T = TypeVar("_T")
_BYTES_MAX: Final = 32 << 20
"""A checkpoint is due when SQLite's WAL, or the commands kept for a redo, are this large."""
_NO_CAPACITY: Final = "the command exceeded a capacity of SQLite, such as the segments of a full-text index"
_ENTRY_BYTES: Final = 250
_VERIFY_PAUSE: Final = 20
"""After a query has caused a verification, the next waits for this many times its duration."""


class _AppliedBatch(NamedTuple):
    cluster_version: int
    succeeded: list[tuple[Entry, int]]
    """With the checksums of their results."""


class OpenTransaction:
    """All methods raise `LocalFailure`, and run under the state machine's mutex."""

    def __init__(self, file: DatabaseFile, execute: Callable[[Entry, Engine], bytes]) -> None:
        self._file = file
        self._execute = execute
        self._batches: list[_AppliedBatch] = []
        self._kept_bytes = 0
        self._is_redone = False
        """For a request, which may be repeated. After a checkpoint there is nothing to redo."""
        self._aborted: dict[Entry, Exception] = {}
        """The commands of the last batch that have aborted, so that an undo does not repeat it."""
        self._is_undone = False
        self._is_adopted = False
        """The last batch has no savepoint before its changes."""
        self._verify_at = -math.inf
        self._batch_seconds = 0.0
        self.was_checkpoint_due = False
        """Before the last batch. Any thread may read it."""

    @property
    def needs_checkpoint(self) -> bool:
        """Thread-safe."""
        if self._is_redone or (self._kept_bytes and self._file.has_restored_pages):
            return True
        return self._kept_bytes > _BYTES_MAX or self._file.unflushed_bytes() > _BYTES_MAX

    def commit(self, record: bytes, kept_wal_bytes: int = 0, *, stamps_schema: bool = False) -> None:
        """Raises `DiskFull`, after which the transaction has the same changes as before."""
        try:
            self._file.commit(record, stamps_schema=stamps_schema)
        except LocalFailure as error:
            if not is_full(error.__cause__):
                raise
            self._redo(verifies=False)
            raise DiskFull(str(error)) from None
        self._batches, self._kept_bytes, self._is_redone = [], 0, False
        self.was_checkpoint_due = False
        self._file.begin(kept_wal_bytes)  # after an error here, a redo would repeat committed commands

    def _begin_batch(self, cluster_version: int) -> _AppliedBatch:
        if not self._is_undone:
            self._aborted.clear()
        self._is_undone = self._is_adopted = False
        self.was_checkpoint_due, self._batch_seconds = self.needs_checkpoint, 0.0
        self._file.begin_batch(cluster_version)
        if self._batches and not self._batches[-1].succeeded:
            self._batches.pop()
        self._batches.append(batch := _AppliedBatch(cluster_version, []))
        return batch

    def apply_together(
        self, entries: Sequence[Entry], cluster_version: int, finish: Callable[[Engine], object]
    ) -> list[bytes | CommandError] | None:
        """Like `apply`, without a savepoint for each command, on a schema without virtual tables.

        It decides no failure. After None, the caller must call `undo` and then `apply`.
        """
        batch, db = self._begin_batch(cluster_version), self._file.engine
        results: list[bytes | CommandError] = []
        try:
            self._file.trim_statements()
            for entry in entries:
                try:
                    results.append(result := db.call("command", partial(self._execute, entry), Budget(STEPS_MAX)))
                    db.check_command()
                finally:
                    db.reset()
                batch.succeeded.append((entry, crc32(result)))
                self._kept_bytes += _ENTRY_BYTES + len(entry.payload)
            db.call("command", finish)
        except Exception:  # noqa: BLE001 - `apply` meets it again
            return None
        return results

    def apply(self, entries: Sequence[Entry], cluster_version: int) -> list[bytes | CommandError]:
        """Run a batch of commands, which `undo` can take back. Raises `NoSpace`."""
        began, batch, rules = time.monotonic(), self._begin_batch(cluster_version), rules_of(cluster_version)
        allowed = STEPS_MAX if rules.limits_steps else math.inf
        results: list[bytes | CommandError] = []
        for entry in entries:
            try:
                result = self._command(entry, allowed)
            except LocalFailure:
                raise
            except BaseException as error:
                is_outdated = isinstance(error, ApplicationOutdated) and rules.stops_outdated_application
                if is_outdated or isinstance(error, NoSpace):
                    self._batch_seconds = time.monotonic() - began
                    self.undo()  # the node counts none of the batch as applied
                    raise
                results.append(CommandError.of(error))
            else:
                results.append(result)
                batch.succeeded.append((entry, crc32(result)))
                self._kept_bytes += _ENTRY_BYTES + len(entry.payload)
        self._batch_seconds = time.monotonic() - began
        return results

    def adopt(
        self, entry: Entry, cluster_version: int, finish: Callable[[Engine], bytes], budget: Budget
    ) -> list[bytes | CommandError]:
        """Like `apply`, for a command whose statements have already run, and need only `finish`."""
        try:
            result = self._file.command(finish, budget)
        except (Aborted, sqlite3.Error, MemoryError):  # only an ordinary run may decide a failure
            self.discard_changes()
            return self.apply([entry], cluster_version)
        self._file.begin_batch(cluster_version)
        self._batches.append(_AppliedBatch(cluster_version, [(entry, crc32(result))]))
        self._kept_bytes += _ENTRY_BYTES + len(entry.payload)
        self._is_adopted, self._is_undone, self.was_checkpoint_due = True, False, False
        return [result]

    def undo(self, *, is_aborted: bool = False) -> None:
        self._batches[-1].succeeded.clear()
        self._is_undone = True
        if is_aborted or self._is_adopted or self._file.may_be_large(self._batch_seconds):
            self._redo(verifies=False)
        else:
            self._file.undo_batch()

    def discard_changes(self) -> None:
        """Take back all but the commands that have succeeded, in constant memory."""
        try:
            self._redo(verifies=False)
        except Aborted as error:  # it must not count as the current request's
            raise LocalFailure(str(error)) from error
        self._is_redone = self._kept_bytes > 0

    def _command(self, entry: Entry, allowed: float) -> bytes:
        work, budget, is_verified = partial(self._execute, entry), Budget(allowed), False
        while not (self._aborted and entry in self._aborted):
            watch = DiskWatch(self._file.path.parent) if budget.is_exact else None
            try:
                if watch is None:
                    return self._file.command(work, budget, self.discard_changes)
                with watch.sampling():
                    return self._file.command(work, budget, self.discard_changes)
            except Aborted as aborted:
                error, is_local = aborted.error, depends_on_machine(aborted.error) and not is_full(aborted.error)
            except MemoryError as raised:  # by the application's own code
                if allowed == math.inf:
                    raise
                clear_frames(raised.__traceback__)
                error, is_local = raised, budget.is_exact and not has_spare_memory()
            if is_local:
                raise LocalFailure(f"{self._file.path}: entry {entry.index}: {error!r}") from error
            lacks_space = is_full(error) and (allowed == math.inf or (watch is not None and not watch.had_space()))
            self._redo(verifies=suggests_corruption(error) and not is_verified)
            if lacks_space:
                raise NoSpace(f"{self._file.path}: entry {entry.index}: the disk or the temporary directory is full")
            is_verified = suggests_corruption(error)
            rows = self._file.count_rows()
            if budget.is_exceeded(rows):
                self._aborted[entry] = sqlite3.OperationalError(
                    f"the command exceeded its limit of {budget.limit(rows):,.0f} SQL steps; look for an endless"
                    " recursion, split the command, or call Database.allow_steps"
                )
            elif budget.is_exact:
                self._aborted[entry] = sqlite3.OperationalError(_NO_CAPACITY) if is_full(error) else error
            budget = Budget(allowed, rows)
        raise self._aborted[entry]

    def read(self, work: Callable[[], _T], *, trims: bool = True) -> _T:
        """Run `work`, which calls the file and changes nothing."""
        try:
            if trims:
                self._file.trim_statements()
            return work()
        except Aborted as aborted:
            error = MemoryError(OUT_OF_MEMORY) if isinstance(aborted.error, MemoryError) else aborted.error
            clear_frames(aborted.error.__traceback__)  # they hold the rows so far
        began = time.monotonic()
        is_interrupt = getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_INTERRUPT
        verifies = began >= self._verify_at and not (is_interrupt or isinstance(error, QueryFailed | MemoryError))
        self._redo(verifies=verifies)
        if verifies:
            self._verify_at = began + _VERIFY_PAUSE * (time.monotonic() - began)
        self._is_redone = self._kept_bytes > 0
        raise error

    def _redo(self, *, verifies: bool) -> None:
        file = self._file
        file.reopen(verifies=verifies)
        for batch in self._batches:
            file.begin_batch(batch.cluster_version)
            for entry, checksum in batch.succeeded:
                try:
                    is_same = crc32(file.command(partial(self._execute, entry), Budget())) == checksum
                except LocalFailure:
                    raise
                except BaseException:  # noqa: BLE001 - any exception is another outcome
                    is_same = False
                if not is_same:
                    raise LocalFailure(f"{file.path}: entry {entry.index} had another outcome when it ran again")
