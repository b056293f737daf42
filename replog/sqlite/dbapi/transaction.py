"""The client's record of a transaction, from which any leader can resume it."""

from __future__ import annotations

import math
import os
import sqlite3
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final, NoReturn

from replog.client.requests import Affinity
from replog.sqlite.dbapi.channel import CommitUnknown, SQLChannel, in_parts
from replog.sqlite.dbapi.results import Coverage, PagedReply, RemoteResult
from replog.sqlite.protocol import (
    KILLED,
    Read,
    Speculate,
    SQLReply,
    SQLStep,
    Statement,
    Status,
    StepKind,
    error_of,
    interruption,
)

READS_MAX: Final = 10_000
"""Before the first write. More are forgotten, since a connection may never commit."""
_SNAPSHOT_IS_GONE: Final = (
    "the transaction's snapshot is gone, and a result has changed; a snapshot ends at a failover, after ten minutes,"
    " after about 128 MiB of writes, when 128 newer ones are open, or 30 seconds after a disconnection"
)


class SerializationError(sqlite3.OperationalError):
    """Another transaction has changed a result that this one has seen.

    Nothing was committed. Roll back, and run the whole transaction again.
    """

    sqlite_errorcode = sqlite3.SQLITE_BUSY_SNAPSHOT
    sqlite_errorname = "SQLITE_BUSY_SNAPSHOT"


class ClientTransaction:
    def __init__(
        self, channel: SQLChannel, *, locks: bool, checks_reads: bool = True, keeps_snapshot: bool = False
    ) -> None:
        self._channel = channel
        self._number = channel.serial()
        self._checks_reads = checks_reads
        """Whether the reads before the first write belong to the transaction."""
        self._locks = locks
        """From the first write on, all steps run under the write lock."""
        self._has_had_lock = False
        self._steps: list[SQLStep] = []
        """All that the application has seen, including errors and what it has rolled back."""
        self._writes: list[Statement] = []
        self._savepoints: list[tuple[str, int]] = []
        """Each with the number of writes before it."""
        self._after: tuple[int, str] | None = None
        """Names the node's speculation, if that has exactly `_steps`."""
        self._snapshot, self._version = b"", ""
        """The name of the node's snapshot, and the version in which all reads so far hold."""
        self._snapshot_node = Affinity()
        self._partial: list[tuple[SQLStep, RemoteResult]] = []
        """The steps whose digest does not yet cover all rows that the program may fetch."""
        self._keeps_snapshot = keeps_snapshot
        """Whether the reads before the first write see one version, or each sees the newest."""
        self.has_ended = False
        """The transaction was committed or rolled back. Its cursors may still be open."""
        self._seconds = 0.0
        self._failure: type[sqlite3.Error] | None = None
        """The error of all further calls, so that no retry commits only a part, or nothing."""
        self._cause = ""

    def __del__(self) -> None:
        """Programs drop connections without closing them, and an open snapshot lets the WAL grow.

        This never blocks. In a forked child it sends nothing, since the client is the parent's.
        """
        self._end_snapshot()

    @property
    def _is_killed(self) -> bool:
        return self._cause == KILLED or self._channel.renewal.killed_number == self._number

    @property
    def has_failed(self) -> bool:
        """Whether all further statements, and the commit, will raise."""
        return self._failure is not None or self._is_killed

    @property
    def depth(self) -> int:
        return len(self._savepoints)

    @property
    def has_only_read(self) -> bool:
        return not (self._writes or self._savepoints or self.has_failed)

    def keep_snapshot(self) -> None:
        """Let all further reads see one version, in which the earlier results hold."""
        self._keeps_snapshot = True

    def after_fork(self, channel: SQLChannel) -> ClientTransaction:
        """The child's copy. Only the parent may commit the writes, or they would apply twice.

        The child keeps the reads, since it may compute a write from their results.
        """
        inherited = ClientTransaction(
            channel, locks=False, checks_reads=self._checks_reads, keeps_snapshot=self._keeps_snapshot
        )
        if self.has_only_read:
            inherited._steps = [step for step in self._steps if step.kind is StepKind.READ]
            return inherited
        inherited._failure, inherited._cause = (
            SerializationError,
            "it began before a fork, so only the parent can commit",
        )
        return inherited

    def execute(self, kind: StepKind, statement: Statement) -> SQLReply:
        is_first_write = kind is StepKind.WRITE and not self._locks
        self._locks |= is_first_write
        try:
            reply = self._run(SQLStep(kind, statement))
        except BaseException:
            if is_first_write:
                self.unlock()
            raise
        if reply.error:
            raise error_of(reply.error)
        if kind is StepKind.WRITE:
            self._writes.append(statement)
        return reply

    def savepoint(self, kind: StepKind, name: str) -> None:
        if kind is StepKind.SAVEPOINT:
            self._run(SQLStep(kind, depth=self.depth))
            self._savepoints.append((name.lower(), len(self._writes)))
            return
        depth = next((at for at in reversed(range(self.depth)) if self._savepoints[at][0] == name.lower()), None)
        if depth is None:
            raise sqlite3.OperationalError(f"no such savepoint: {name}")
        self._check_usable()
        # The record decides what is committed, and a node that misses this step gets all steps
        # again. So leaving a savepoint takes effect even if its request is cut short.
        step = SQLStep(kind, depth=depth)
        try:
            if self._locks and self._after:
                self.speculate([step])
        except sqlite3.Error:
            if self.has_failed:
                raise
        finally:
            self._steps.append(step)
            if kind is StepKind.ROLLBACK_TO:
                del self._writes[self._savepoints[depth][1] :], self._savepoints[depth + 1 :]
            else:
                del self._savepoints[depth:]

    @contextmanager
    def atomically(self) -> Iterator[None]:
        """An exception takes back the statements of the block."""
        self.savepoint(StepKind.SAVEPOINT, "\0")
        steps, savepoints = len(self._steps), [*self._savepoints]
        try:
            yield
            steps = len(self._steps)
            self.savepoint(StepKind.RELEASE, "\0")
        except BaseException:
            if self.depth < len(savepoints):  # the release was cancelled
                self._steps, self._savepoints, self._after = self._steps[:steps], savepoints, None
            if not self.has_failed:
                self.savepoint(StepKind.ROLLBACK_TO, "\0")
            raise

    def _run(self, step: SQLStep) -> SQLReply:
        self._check_usable()
        reply = SQLReply()
        if self._locks:
            reply = self.speculate([step])
            if isinstance(reply, PagedReply) and reply.rest:
                reply.rest.repeat_under_lock = partial(self._repeat, step)
        elif step.kind is StepKind.READ:
            if not self._checks_reads:
                return self._channel.query(Read(self._channel.serial(), [step], streams=True))
            reply = self._read(step)
            if reply.status is Status.CONFLICT:
                self._fail(_SNAPSHOT_IS_GONE)
            if isinstance(reply, PagedReply) and reply.rest:
                reply.rest.belong_to(self, step)
            if len(self._steps) >= READS_MAX:
                self._forget_reads(step)
        step.digest, step.version = reply.digest, reply.version
        self._steps.append(step)
        if reply.status is Status.PARTIAL:
            assert isinstance(reply, PagedReply)
            assert reply.rest is not None
            self._partial.append((step, reply.rest))
        return reply

    def _repeat(self, step: SQLStep) -> SQLReply | None:
        """Produce a step's result again, without the later steps. The next call sends them all."""
        steps = self._steps
        position = next((at for at, each in enumerate(steps) if each is step), None)
        if position is None or self.has_failed or not self._has_had_lock:
            return None
        self._steps, self._after = steps[:position], None
        try:
            return self.speculate([SQLStep(step.kind, step.statement)])
        finally:
            self._steps, self._after = steps, None

    def _complete_digests(self) -> None:
        """Call this before the steps are checked against another version of the database."""
        while self._partial:
            step, result = self._partial[-1]
            result.final_coverage().record_in(step)
            self._partial.pop()

    def read_again(self, step: SQLStep, seen: Coverage) -> SQLReply | None:
        """Produce a result that a node has lost, in a state in which the other results hold.

        Until `adopt`, the step keeps the digest of the rows that the program has `seen`. If the
        new result begins with others, the transaction's next statement therefore conflicts.
        """
        if self.has_failed:
            return None
        if any(each is step for each, _ in self._partial):
            seen.record_in(step)
            self._partial = [each for each in self._partial if each[0] is not step]
        if self._has_had_lock:
            return self._repeat(step)
        reply = self._read(SQLStep(StepKind.READ, step.statement), replaces=step)
        self._version = ""  # no snapshot has it, so the next read checks all results
        return None if reply.status is Status.CONFLICT else reply

    def adopt(self, step: SQLStep, result: RemoteResult, version: str, coverage: Coverage) -> None:
        """The result of `read_again` begins with the rows that the program has seen."""
        coverage.record_in(step)
        self._version = step.version = version
        if coverage.rows != math.inf:
            self._partial.append((step, result))

    def _read(self, step: SQLStep, replaces: SQLStep | None = None) -> SQLReply:
        """Read in the transaction's snapshot, if it keeps one.

        If the node has lost that, the transaction moves to a new one, provided that all of its
        earlier results still hold there, other than that of `replaces`. Otherwise the reply is a
        conflict.
        """
        channel = self._channel
        if not self._keeps_snapshot:
            return channel.query(Read(channel.serial(), [step], streams=True))
        if self._snapshot:
            reply = channel.query(
                Read(channel.serial(), [step], self._snapshot, streams=True), "stale", node=self._snapshot_node
            )
            if reply.version == self._version:
                return reply
            channel.rows(reply).close()
        self._complete_digests()
        reads = [each for each in self._steps if each.kind is StepKind.READ and each is not replaces]
        self._snapshot, self._snapshot_node = os.urandom(16), Affinity()
        try:
            reply = channel.query(
                Read(channel.serial(), [*reads, step], self._snapshot, streams=True), node=self._snapshot_node
            )
        except BaseException:
            self._end_snapshot()
            raise
        if reply.status is Status.CONFLICT:
            self._end_snapshot()
            return reply
        self._version = reply.version
        for each in reads:
            each.version = reply.version
        return reply

    def _end_snapshot(self) -> None:
        if name := self._snapshot:
            self._snapshot = b""
            self._channel.end_snapshot(name, self._snapshot_node)

    def _forget_reads(self, example: SQLStep) -> None:
        """Replace them by one that conflicts with any write since the first."""
        version = next((step.version for step in self._steps if step.kind is StepKind.READ), None)
        self._steps = [SQLStep(StepKind.SAVEPOINT, depth=depth) for depth in range(self.depth)]
        if version is not None:
            self._steps.append(SQLStep(StepKind.READ, example.statement, digest=b"forgotten", version=version))

    def speculate(self, steps: list[SQLStep]) -> SQLReply:
        """Run `steps` after the earlier ones, which are sent again if the node has dropped them."""
        after, self._after = self._after, None
        self._complete_digests()
        node = Affinity()
        began, deadline, replay_seconds = time.monotonic(), None, 2 * self._seconds
        while True:
            if not after:  # a transaction that has run longer than the timeout could otherwise never resume
                self._channel.statement_ends_at += replay_seconds
                replay_seconds = 0
            for part in [steps] if after else in_parts(self._steps + steps):
                query = Speculate(self._channel.serial(), part, after, self._has_had_lock, transaction=self._number)
                try:
                    reply = self._channel.query(query, "stale" if after else "linearizable", node=node)
                except sqlite3.OperationalError as error:
                    if str(error) == KILLED:
                        self._cause = KILLED
                        self.unlock()
                    raise
                if reply.status is Status.CONFLICT:
                    self._fail("another transaction has changed a result")
                if reply.status is Status.STALE:
                    break
                after = query.serial, reply.version
            else:
                if node.address != self._snapshot_node.address:
                    self._end_snapshot()
                self._after, self._snapshot = after, b""  # the node has ended it
                self._has_had_lock = True
                self._channel.renewal.start(self, self._number)
                self._seconds += time.monotonic() - began
                return reply
            after, deadline = None, deadline or self._channel.deadline()
            self._channel.check(deadline)

    def commit(self) -> None:
        try:
            self._check_usable()
            self._commit()
        except BaseException as error:
            self._failure = type(error) if isinstance(error, sqlite3.Error) else CommitUnknown
            self.unlock()
            raise

    def _check_usable(self) -> None:
        if self._is_killed:
            raise interruption(KILLED)
        if self._failure:
            cause = self._cause and f": {self._cause}"
            raise self._failure(f"an earlier error has ended the transaction; roll back before you continue{cause}")

    def _commit(self) -> None:
        if not self._writes:
            self.unlock()  # no write depends on the reads
            return
        deadline = self._channel.deadline()
        while True:
            version = self._after[1] if self._after else self.speculate([]).version
            if self._channel.write(self._writes, version, int(2 * self._seconds)).status is Status.DONE:
                self._has_had_lock = False
                self._channel.renewal.stop()
                return
            self._after = None
            self._channel.check(deadline)

    def unlock(self) -> None:
        """Give up the write lock and the snapshot."""
        self._end_snapshot()
        if self._locks:
            self._locks = self._has_had_lock = False
            self._channel.unlock()

    def _fail(self, cause: str) -> NoReturn:
        self._failure, self._cause = SerializationError, cause
        self.unlock()
        raise SerializationError(f"could not serialize the transaction; roll it back and run it again: {cause}")
