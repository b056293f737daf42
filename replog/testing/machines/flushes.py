"""The rule `flush`: a checkpoint changes nothing that commands, queries or snapshots can see.

On a node, a flush runs in a worker thread beside later commands, so a mistake shows only with an
unlucky timing. Here the flush is paused before each line of the machine's Python code in turn,
while queries and commands run and are compared with the reference.
"""

from __future__ import annotations

import io
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import wait
from contextlib import contextmanager
from functools import partial
from queue import SimpleQueue
from threading import Event
from typing import Final

from replog.errors import LocalFailure
from replog.statemachine import DiskStateMachine
from replog.testing.machines import hooks
from replog.testing.machines.checks import Checks, same
from replog.testing.machines.hooks import StateMachineFault, describe
from replog.testing.machines.loading import scratch_scope
from replog.testing.machines.storage import LINES_MAX, NumberedCheckpoint, StorageDriver, with_breakpoint
from replog.types import Index

__tracebackhide__ = True  # as in `suite`

_RULE: Final = "flush"
_PAUSE_SECONDS: Final = 0.1
"""A paused flush then continues by itself, since it may hold a lock that a command waits for."""
_TIMEOUTS_MAX: Final = 2
"""After this many such pauses, a line is taken to be under a lock, and is no longer paused at."""


class FlushChecks:
    """Checks one kind of `DiskStateMachine`."""

    def __init__(self, checks: Checks) -> None:
        self._checks, self._driver = checks, StorageDriver(checks, _RULE)
        self._timeouts: Counter[str] = Counter()

    def check(self) -> int:
        """Return the number of flushes that overlapped other calls. Raises `StateMachineFault`."""
        flushes, following = 0, dict(self._driver.spans)
        for before, index in self._driver.spans:
            after = following.get(index, index)
            for lines in range(LINES_MAX):
                flushes += 1
                if not self._check_overlap(before, index, after, lines):
                    break
            self._check_unfinished(before, index, after, fails=False)
            self._check_unfinished(before, index, after, fails=True)
            self._check_views(before, index, after)
        return flushes

    def _use(self, machine: DiskStateMachine, index: Index, after: Index, where: str) -> None:
        """Read, apply the commands from `index` to `after`, and read again."""
        self._checks.check_reads(machine, index, _RULE, where)
        self._checks.check_results(machine, index, after, _RULE, where)
        self._checks.check_reads(machine, after, _RULE, where)

    def _check_next_checkpoint(self, machine: DiskStateMachine, index: Index, where: str) -> None:
        self._checks.check_reads(machine, index, _RULE, where)
        self._driver.store(machine, index)
        self._checks.check_reads(machine, index, _RULE, f"{where}, and the next checkpoint")
        self._driver.check_restart(machine, (index,), f"{where}, the next checkpoint and a restart")

    @scratch_scope()
    def _check_overlap(self, before: Index, index: Index, after: Index, lines: int) -> bool:
        """Use the machine after `lines` lines of a flush. Returns False if it has no more."""
        machine = self._driver.machine_at(before, index)
        with self._paused(self._driver.freeze(machine, index), index, lines) as place:
            when = f"when the flush of checkpoint {index} had {f'reached {place}' if place else 'ended'}"
            self._use(machine, index, after, when)
        self._check_next_checkpoint(machine, after, f"after commands that ran {when}")
        return bool(place)

    @contextmanager
    def _paused(self, flush: Callable[[], None], index: Index, lines: int) -> Iterator[str]:
        """Yield where the flush is paused, or an empty string if it has ended."""
        places, may_continue = SimpleQueue[str](), Event()

        def pause(place: str) -> None:
            places.put(place)
            if self._timeouts[place] < _TIMEOUTS_MAX and not may_continue.wait(_PAUSE_SECONDS):
                self._timeouts[place] += 1

        running = hooks.in_worker(partial(with_breakpoint, flush, lines, pause))
        running.add_done_callback(lambda _: places.put(""))
        try:
            yield places.get()
        finally:
            may_continue.set()
            wait([running])
        with hooks.must_not_raise(_RULE, f"beside later commands, the flush of checkpoint {index} raised"):
            running.result()

    @scratch_scope()
    def _check_unfinished(self, before: Index, index: Index, after: Index, *, fails: bool) -> None:
        """The next checkpoint must include the changes of a flush that failed or never ran."""
        machine, checkpoint = self._driver.machine_at(before, index), NumberedCheckpoint(index)
        flush = machine.checkpoint(checkpoint)
        if fails:
            checkpoint.error = RuntimeError("injected by check_state_machine")
            if isinstance(hooks.in_worker(flush).exception(), LocalFailure):
                return  # the node would stop
        where = f"after checkpoint {index}, whose flush {'raised an exception' if fails else 'was never called'}"
        self._use(machine, index, after, where)
        self._check_next_checkpoint(machine, after, where)

    @scratch_scope()
    def _check_views(self, before: Index, index: Index, after: Index) -> None:
        """A snapshot and a slow query keep their state through later commands and flushes."""
        checks, driver, body = self._checks, self._driver, io.BytesIO()
        machine = driver.machine_at(before, index)
        flush = driver.freeze(machine, index)
        where = f"the snapshot taken at checkpoint {index} and written after later flushes"
        writer = hooks.snapshot(machine, f"at checkpoint {index}")
        try:
            started = [hooks.start_query(machine, query) for query in checks.queries]
            driver.apply(machine, index, after)
            driver.flush(flush, index)
            driver.store(machine, after)
        finally:
            hooks.write(writer, body, f"at checkpoint {index}, after later flushes,")
        for query, finish, expected in zip(checks.queries, started, checks.reference.responses[index], strict=True):
            if not same(found := finish(), expected):
                text = (
                    f"start_query answers {describe(query)} with {describe(found)}, and query with {describe(expected)}"
                )
                raise StateMachineFault(_RULE, f"at checkpoint {index}, {text}")
        # The follower that receives it has stored and frozen changes of its own.
        follower = driver.machine_at(before // 2, before)
        if before:
            driver.freeze(follower, before)
        hooks.restore(follower, io.BytesIO(body.getvalue()), f"{where} cannot be restored")
        driver.store(follower, index)
        self._use(follower, index, after, f"after restoring {where}")
        driver.check_restart(follower, (index,), f"after restoring {where}, a checkpoint and a restart")
