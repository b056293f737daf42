"""What callers were told, and what the state machines did. The two must fit each other."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Coroutine, Hashable
from random import Random
from typing import Any, Final

from replog.statemachine import CommandError
from replog.testing.histories import Verdict, check
from replog.testing.histories.history import NEVER, Operation, Outcome
from replog.testing.shell import VirtualLoop, run
from replog.testing.shell.hosts import HOST
from replog.testing.shell.running import virtual_loop
from replog.testing.simulator.coverage import Coverage
from replog.testing.simulator.workload import KvMachine, KvModel, KvWorkload, Step
from replog.types import Entry, Index, SnapshotWriter

_LOGGERS: Final = ("replog", "asyncio")


class InjectedError(Exception):
    """What the application's own code raises here. It may stand in the log."""


class Broken(AssertionError):
    """A promise was broken."""


class Asked:
    """One operation, from its call to its end."""

    def __init__(self, caller: str, number: int, step: Step, start: float) -> None:
        self.caller, self.number, self.step, self.start = caller, number, step, start
        self.outcome: Outcome = "unknown"
        self.result: Any = None
        self.end = NEVER

    def operation(self) -> Operation:
        return Operation(
            client=self.caller,
            key=self.step.key,
            kind=self.step.kind,
            args=self.step.args,
            result=self.result,
            start=self.start,
            end=self.end if self.outcome == "ok" else NEVER,
            outcome=self.outcome,
        )


class Recorder(logging.Handler):
    """Collects the violations and counts of one run, and checks what is logged."""

    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self.coverage = Coverage()
        self.met = self.coverage.counts
        """How often each fault and outcome occurred."""
        self.broken: list[str] = []
        self.paused_until: dict[str, float] = {}
        """When each machine resumes after its last pause."""

    def run(self, workload: Coroutine[Any, Any, None], seed: int) -> Counter[str]:
        """Run `workload` in virtual time, and return the counts. Raises `Broken`."""
        loop = VirtualLoop(seed)
        for name in _LOGGERS:
            logging.getLogger(name).addHandler(self)
        try:
            run(workload, loop=loop, seconds_max=600.0)
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise
        finally:
            for name in _LOGGERS:
                logging.getLogger(name).removeHandler(self)
        if self.broken:
            raise Broken("\n".join([f"seed {seed}:", *self.broken[:20]]))
        self.met["callbacks"] = loop.callbacks
        return self.met

    def emit(self, record: logging.LogRecord) -> None:
        """An error in the log that no fault explains breaks a promise as well."""
        host = HOST.get()
        if host is not None and host.crashed:
            return
        error = record.exc_info[1] if record.exc_info else None
        is_strange = error is not None and not isinstance(error, (InjectedError, SystemExit))
        has_failed_in_order = error is None and "this node has failed, and has stopped" in record.getMessage()
        if is_strange or (record.levelno >= logging.ERROR and not has_failed_in_order):
            self.broken.append(f"logged by {record.name}: {record.getMessage()} {error!r}")


class CallRecorder(Recorder):
    """Collects all that callers and state machines do in one run."""

    def __init__(self) -> None:
        super().__init__()
        self.workload = KvWorkload()
        self.asked: list[Asked] = []
        self.slow_share = 0.0
        """Of the calls of the application's code, those that take long."""
        self.effective: set[Index] = set()
        """Where commands were applied that did not fail."""
        self._index_of: dict[int, Index] = {}
        self._number_at: dict[Index, int] = {}

    # -- what happens -----------------------------------------------------------------------------

    def ask(self, caller: str, step: Step, number: int) -> Asked:
        asked = Asked(caller, number, step, asyncio.get_running_loop().time())
        self.asked.append(asked)
        return asked

    def answered(self, asked: Asked, answer: bytes | CommandError) -> None:
        asked.outcome, asked.end = "ok", asyncio.get_running_loop().time()
        asked.result = self.workload.result(asked.step, answer)
        self.met["answered"] += 1

    def applied(self, index: Index, number: int) -> None:
        """A node has applied command `number` at `index`; after a restart it does so again."""
        if self._index_of.setdefault(number, index) != index:
            self.broken.append(f"command {number} was applied at {self._index_of[number]} and again at {index}")
        if self._number_at.setdefault(index, number) != number:
            self.broken.append(f"index {index} is command {self._number_at[index]} here and {number} there")

    def maybe_block(self, random: Random) -> None:
        """The application's code takes long, now and then."""
        if self.slow_share and random.random() < self.slow_share:
            self.met["slow code"] += 1
            loop, host = virtual_loop(), HOST.get()
            loop.block(random.choice((0.001, 0.03, 1.0)) * random.random())
            if host is not None:
                self.paused_until[host.name] = loop.time()

    # -- the verdict ------------------------------------------------------------------------------

    def verify(self) -> None:
        """Add what is wrong with the history to `broken`."""
        for asked in self.asked:
            if asked.step.payload is None:
                continue
            if asked.outcome == "ok" and asked.number not in self._index_of:
                self.broken.append(f"command {asked.number} was acknowledged and is lost")
            if asked.outcome == "refused" and asked.number in self._index_of:
                self.broken.append(f"command {asked.number} was refused ({asked.result}) and applied all the same")
        history = check([asked.operation() for asked in self.asked], _Model(), configurations_max=300_000)
        if history.verdict is Verdict.NOT_LINEARIZABLE:
            self.broken += [key.explain() for key in history.failed]


class _Model(KvModel):
    """A command that fails does so in one of several ways."""

    def step(self, state: Any, operation: Operation) -> tuple[bool, Hashable]:
        if operation.kind == "poison":
            return operation.outcome != "ok" or isinstance(operation.result, str), state
        return super().step(state, operation)


class FaultyMachine(KvMachine):
    """A key-value store that tells the ledger what it does, and misbehaves in every method."""

    __slots__ = ("_ledger", "_random", "_should_fail")

    def __init__(self, ledger: CallRecorder, should_fail: Callable[[], bool]) -> None:
        """`should_fail`: whether to misbehave this time; `apply` does so by the command alone."""
        super().__init__()
        self._ledger, self._should_fail = ledger, should_fail
        self._random = Random(f"slow {virtual_loop().seed}")

    def apply(self, entry: Entry) -> bytes:
        number = int(entry.payload[: entry.payload.index(b" ")])
        self._ledger.applied(entry.index, number)
        self._ledger.maybe_block(self._random)
        if b"poison" not in entry.payload:
            result = super().apply(entry)
            self._ledger.effective.add(entry.index)
            return result
        if number % 4 == 0:
            return 7  # type: ignore[return-value]
        if number % 4 == 1:
            raise SystemExit(1)
        raise InjectedError("half a character: \ud800" if number % 4 == 2 else "poison")

    def query(self, request: bytes) -> bytes:
        self._ledger.maybe_block(self._random)
        if self._should_fail():
            raise InjectedError("no answer today")
        return super().query(request)

    def snapshot(self) -> SnapshotWriter:
        if self._should_fail():
            self._ledger.met["snapshots that raised"] += 1
            raise InjectedError("no snapshot today")
        if self._should_fail():
            return 7  # type: ignore[return-value]
        return super().snapshot()

    def state_digest(self) -> bytes:
        if self._should_fail():
            raise InjectedError("no digest today")
        return b""

    def close(self) -> None:
        if self._should_fail():
            raise InjectedError("not closed today")


def retrieve_error(task: asyncio.Task[Any]) -> None:
    """For the error of a task when whoever waited for it was stopped."""
    if not task.cancelled():
        task.exception()
