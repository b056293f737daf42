"""The rule `durability`: after a crash, a machine's storage holds the index that it reports.

A crash is an exception that is injected before one line of the machine's Python code, for each line
in turn. That finds a state and an index that are written separately. It does not find a
missing fsync, or interrupt other threads.
"""

from __future__ import annotations

import io
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from replog.statemachine import StateMachine
from replog.testing.machines import hooks
from replog.testing.machines.checks import Checks
from replog.testing.machines.hooks import StateMachineFault
from replog.testing.machines.loading import new, scratch_scope
from replog.testing.machines.storage import LINES_MAX, POINTS, StorageDriver, with_breakpoint

__tracebackhide__ = True  # as in `suite`

Reopen = Callable[[Any], StateMachine]
_RULE: Final = "durability"


class _Crash(BaseException):
    pass


def _crash_in(call: Callable[[], object], lines: int) -> str:
    """Run `lines` lines of the application's code. Returns where it crashed; empty if it ended."""
    where = ""

    def crash(place: str) -> None:
        nonlocal where
        where = place
        raise _Crash

    with suppress(_Crash):
        with_breakpoint(call, lines, crash)
    return where


class CrashChecks:
    """Each `check_` method returns its number of crashes, or raises `StateMachineFault`."""

    def __init__(self, checks: Checks) -> None:
        self._make, self._commands, self._checks = checks.make, checks.commands, checks
        self._driver = StorageDriver(checks, _RULE)

    def check_durable_index(self, reopen: Reopen) -> int:
        """Crash inside `apply`. `reopen` returns a new machine on the storage of the given one."""
        crashes, raising = 0, set(self._checks.reference.raising)
        for position in [each for each in range(len(self._commands)) if each not in raising][:POINTS]:
            for lines in range(LINES_MAX):
                machine = new(self._make)
                self._driver.apply(machine, 0, position)
                line = _crash_in(partial(self._driver.apply, machine, position, position + 1), lines)
                restarted = reopen(machine)
                held = restarted.durable_index()
                when = f"before {line} in" if line else "after"
                where = f"after a crash {when} command {position + 1}, durable_index is {held}"
                if not 0 <= held <= position + 1:
                    raise StateMachineFault(_RULE, f"{where}, which was never applied")
                self._checks.check_continues(restarted, held, _RULE, where)
                restarted.close()
                crashes += 1
                if not line:
                    break
        return crashes

    def check_checkpoints(self) -> int:
        """Crash around and inside a flush that overlaps later commands, and after a restore."""
        cuts, crashes, first = self._checks.cuts, 0, self._driver.spans[0][1]
        for before, index in self._driver.spans:
            for lines in range(LINES_MAX):
                with scratch_scope():
                    machine = self._driver.machine_at(before, index)
                    flush = self._driver.freeze(machine, index)
                    self._driver.apply(machine, index, index + 2)
                    line = _crash_in(flush, lines)
                    self._driver.apply(machine, index + 2, index + (0 if line else 4))
                    when = f"before {line} in" if line else "after"
                    where = f"after a crash {when} the flush of checkpoint {index}"
                    self._driver.check_restart(machine, (before, index) if line else (index,), where)
                crashes += 1
                if not line:
                    break
        with scratch_scope():
            machine = self._driver.machine_at(first)
            hooks.restore(machine, io.BytesIO(self._checks.reference.cuts[cuts[-1]]), "a snapshot cannot be restored")
            self._driver.check_restart(machine, (0, first), "after a crash between restore and the next checkpoint")
        return crashes + 1
