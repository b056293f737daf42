"""What callers were told, and what the state machines did. The two must fit each other."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Hashable
from random import Random
from typing import Any, Final, Self

from replog.statemachine import CommandError, StateMachine
from replog.testing.histories import Verdict, check
from replog.testing.histories.history import NEVER, Operation, Outcome
from replog.testing.shell.hosts import HOST
from replog.testing.shell.running import virtual_loop
from replog.testing.simulator.workload import KvMachine, KvModel, KvWorkload, Step
from replog.types import Entry, Index, SnapshotWriter

_LOGGERS: Final = ("replog", "asyncio")


class Mischief(Exception):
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


class Witness(logging.Handler):
    """Sees what strikes in one run, and what is logged."""

    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self.met: Counter[str] = Counter()
        """How often each fault struck, and each outcome came."""
        self.broken: list[str] = []
        self.paused_until: dict[str, float] = {}
        """When each machine went on after its last pause."""

    def __enter__(self) -> Self:
        for name in _LOGGERS:
            logging.getLogger(name).addHandler(self)
        return self

    def __exit__(self, *_: object) -> None:
        for name in _LOGGERS:
            logging.getLogger(name).removeHandler(self)

    def emit(self, record: logging.LogRecord) -> None:
        """An error in the log that no fault of the storm explains breaks a promise as well."""
        host = HOST.get()
        if host is not None and host.crashed:
            return
        error = record.exc_info[1] if record.exc_info else None
        is_strange = error is not None and not isinstance(error, (Mischief, SystemExit))
        has_failed_in_order = error is None and "this node has failed, and has stopped" in record.getMessage()
        if is_strange or (record.levelno >= logging.ERROR and not has_failed_in_order):
            self.broken.append(f"logged by {record.name}: {record.getMessage()} {error!r}")


class Ledger(Witness):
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

    def dawdle(self, random: Random) -> None:
        """The application's code takes long, now and then."""
        if self.slow_share and random.random() < self.slow_share:
            self.met["slow code"] += 1
            loop, host = virtual_loop(), HOST.get()
            loop.block(random.choice((0.001, 0.03, 1.0)) * random.random())
            if host is not None:
                self.paused_until[host.name] = loop.time()

    # -- the verdict ------------------------------------------------------------------------------

    def judge(self) -> None:
        """Raise `Broken` with everything that was wrong."""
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
        if self.broken:
            raise Broken("\n".join(self.broken[:20]))


class _Model(KvModel):
    """A command that fails does so in one of several ways."""

    def step(self, state: Any, operation: Operation) -> tuple[bool, Hashable]:
        if operation.kind == "poison":
            return operation.outcome != "ok" or isinstance(operation.result, str), state
        return super().step(state, operation)


class StormMachine(KvMachine):
    """A key-value store that tells the ledger what it does, and misbehaves in every method."""

    __slots__ = ("_is_naughty", "_ledger", "_random")

    def __init__(self, ledger: Ledger, is_naughty: Callable[[], bool]) -> None:
        """`is_naughty`: whether to misbehave this time; `apply` does so by the command alone."""
        super().__init__()
        self._ledger, self._is_naughty = ledger, is_naughty
        self._random = Random(f"slow {virtual_loop().seed}")

    def apply(self, entry: Entry) -> bytes:
        number = int(entry.payload[: entry.payload.index(b" ")])
        self._ledger.applied(entry.index, number)
        self._ledger.dawdle(self._random)
        if b"poison" not in entry.payload:
            result = super().apply(entry)
            self._ledger.effective.add(entry.index)
            return result
        if number % 4 == 0:
            return 7  # type: ignore[return-value]
        if number % 4 == 1:
            raise SystemExit(1)
        raise Mischief("half a character: \ud800" if number % 4 == 2 else "poison")

    apply_batch = StateMachine.apply_batch

    def query(self, request: bytes) -> bytes:
        self._ledger.dawdle(self._random)
        if self._is_naughty():
            raise Mischief("no answer today")
        return super().query(request)

    def snapshot(self) -> SnapshotWriter:
        if self._is_naughty():
            self._ledger.met["snapshots that raised"] += 1
            raise Mischief("no snapshot today")
        if self._is_naughty():
            return 7  # type: ignore[return-value]
        return super().snapshot()

    def state_digest(self) -> bytes:
        if self._is_naughty():
            raise Mischief("no digest today")
        return b""

    def close(self) -> None:
        if self._is_naughty():
            raise Mischief("not closed today")


def look_at(task: asyncio.Task[Any]) -> None:
    """For the error of a task when whoever waited for it was stopped."""
    if not task.cancelled():
        task.exception()
