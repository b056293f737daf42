"""`Worker`: what the parts of the service may ask of the state machine and its thread."""

from __future__ import annotations

import math
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from typing import Any, NoReturn, TypeVar

from replog.errors import LocalFailure
from replog.sqlite.budget import Budget
from replog.sqlite.engine import Engine
from replog.sqlite.machine import SQLiteStateMachine
from replog.sqlite.protocol import SQLReply
from replog.sqlite.service.jobs import encoded
from replog.sqlite.service.read_limits import NO_LIMIT, ReadLimit
from replog.system.interrupts import reraise_if_interrupt

_T = TypeVar("_T")


class Worker:
    """`SQLiteStateMachine` keeps these methods private, because applications subclass it."""

    def __init__(self, machine: SQLiteStateMachine, read_seconds_max: float) -> None:
        self._machine, self._read_seconds_max = machine, read_seconds_max
        self.file, self.memory = machine._file, machine._replog_memory

    @property
    def cluster_version(self) -> int:
        return self._machine._cluster_version

    @property
    def has_batch(self) -> bool:
        """Whether the thread has commands whose results the node has not taken yet."""
        return self._machine._batch is not None

    @property
    def read_limit(self) -> ReadLimit:
        return ReadLimit(self._read_seconds_max, "sql_read_seconds_max") if self._read_seconds_max else NO_LIMIT

    def submit(self, work: Callable[..., SQLReply | None], *arguments: Any) -> Future[bytes | None]:
        """Queue work for the thread. Unlike the node's own, it does not end the speculation."""
        return SQLiteStateMachine._submit(self._machine, partial(encoded, work, *arguments))

    def borrow(self) -> bool:
        """Take the connection if the thread has no work. If so, the caller must `give_back`."""
        machine = self._machine
        return machine._last.done() and machine._failure is None and machine._replog_mutex.acquire(blocking=False)

    def give_back(self) -> None:
        self._machine._replog_mutex.release()

    def fail(self, cause: BaseException) -> NoReturn:
        """Stop the node without a checkpoint, because the state of the connection is unknown."""
        self._machine._failure = failure = LocalFailure(f"{self.file.path}: a statement was cut short by {cause!r}")
        reraise_if_interrupt(cause)
        raise failure from cause

    def interrupt(self) -> None:
        """End the `call` in flight, from any thread."""
        self._machine._replog_interrupt()

    # -- in the thread, or after `borrow` --

    def call(
        self, work: Callable[[Engine], _T], seconds: float, budget: Budget | None = None, bytes_max: float = math.inf
    ) -> _T:
        """Run SQL that is not logged, within limits of time and memory. A write needs a budget."""
        return self._machine._replog_call(work, seconds, budget, bytes_max)

    def contain(self, work: Callable[[], _T], *, trims: bool = True) -> _T:
        """Run `work`, and redo the applied commands if it aborts their transaction."""
        return self._machine._replog_contain(work, trims=trims)

    def discard_changes(self) -> None:
        """Take back all but the applied commands, in constant memory."""
        self._machine._replog_discard_changes()
