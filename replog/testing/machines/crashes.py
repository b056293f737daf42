"""The rule `durability`: after a crash, a machine's storage holds the index that it reports.

A crash is an exception that is injected before one line of the machine's Python code, for each line
in turn. That finds a state and an index that are written separately. It does not find a
missing fsync, or interrupt other threads.
"""

from __future__ import annotations

import io
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from types import FrameType
from typing import Any, Final

from replog.errors import StateCorrupt
from replog.statemachine import DiskStateMachine, StateMachine
from replog.testing.machines import hooks
from replog.testing.machines.checks import Checks
from replog.testing.machines.hooks import StateMachineFault
from replog.testing.machines.loading import abandon, new, open_machine, scratch_scope
from replog.types import Index

__tracebackhide__ = True  # as in `suite`

Reopen = Callable[[Any], StateMachine]
_RULE: Final = "durability"
_CRASH_POINTS: Final = 5
"""How many commands or checkpoints are interrupted."""
_LINES_MAX: Final = 60
_UNTRACED: Final = sys.stdlib_module_names | {"replog"}


class _Crash(BaseException):
    pass


@dataclass(frozen=True, slots=True)
class _Checkpoint:
    index: Index

    def encode(self) -> bytes:
        return b"\0\xff checkpoint %d" % self.index


def _crash_in(call: Callable[[], object], lines: int) -> str:
    """Run `lines` lines of the application's code. Returns where it crashed; empty if it ended."""
    where = ""

    def trace(frame: FrameType, event: str, _: object) -> Any:
        nonlocal lines, where
        if str(frame.f_globals.get("__name__")).partition(".")[0] in _UNTRACED:
            return None
        lines -= event == "line"
        if lines < 0:
            where = f"{frame.f_code.co_filename}:{frame.f_lineno}"
            raise _Crash
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        call()
    except _Crash:
        pass
    finally:
        sys.settrace(before)
    return where


class CrashChecks:
    """Each `check_` method returns its number of crashes, or raises `StateMachineFault`."""

    def __init__(self, checks: Checks) -> None:
        self._make, self._commands, self._checks = checks.make, checks.commands, checks

    def _apply(self, machine: StateMachine, applied: int, upto: int) -> None:
        for position in range(applied, min(upto, len(self._commands))):
            hooks.apply(machine, position + 1, self._commands[position])

    def check_durable_index(self, reopen: Reopen) -> int:
        """Crash inside `apply`. `reopen` returns a new machine on the storage of the given one."""
        crashes, raising = 0, set(self._checks.reference.raising)
        for position in [each for each in range(len(self._commands)) if each not in raising][:_CRASH_POINTS]:
            for lines in range(_LINES_MAX):
                machine = new(self._make)
                self._apply(machine, 0, position)
                line = _crash_in(partial(self._apply, machine, position, position + 1), lines)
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
        cuts, crashes = self._checks.cuts, 0
        indexes = sorted({cuts[1 + number * (len(cuts) - 2) // _CRASH_POINTS] for number in range(_CRASH_POINTS + 1)})
        for before, index in zip([0, *indexes], indexes, strict=False):
            for lines in range(_LINES_MAX):
                with scratch_scope():
                    machine = self._checkpointed(before)
                    self._apply(machine, before, index)
                    flush = machine.checkpoint(_Checkpoint(index))
                    self._apply(machine, index, index + 2)
                    line = _crash_in(flush, lines)
                    self._apply(machine, index + 2, index + (0 if line else 4))
                    when = f"before {line} in" if line else "after"
                    where = f"after a crash {when} the flush of checkpoint {index}"
                    self._check_restart(machine, (before, index) if line else (index,), where)
                crashes += 1
                if not line:
                    break
        with scratch_scope():
            machine = self._checkpointed(indexes[0])
            hooks.restore(machine, io.BytesIO(self._checks.reference.cuts[cuts[-1]]), "a snapshot cannot be restored")
            self._check_restart(machine, (0, indexes[0]), "after a crash between restore and the next checkpoint")
        return crashes + 1

    def _checkpointed(self, index: Index) -> DiskStateMachine:
        machine = new(self._make)
        assert isinstance(machine, DiskStateMachine)
        self._apply(machine, 0, index)
        if index:
            machine.checkpoint(_Checkpoint(index))()
        return machine

    def _check_restart(self, crashed: DiskStateMachine, allowed: Sequence[Index], where: str) -> None:
        """`allowed` are the checkpoints that it may be at; 0 stands for none."""
        machine = self._make()
        assert isinstance(machine, DiskStateMachine)
        try:
            record = open_machine(machine, abandon(crashed))
        except StateCorrupt as error:
            if 0 in allowed:
                return  # it had promised nothing, so a node would discard the files
            raise StateMachineFault(_RULE, f"{where}, open raised {hooks.describe_error(error)}") from error
        held = next((each for each in allowed if record == (_Checkpoint(each).encode() if each else None)), None)
        if held is None:
            expected = " or ".join(f"the record of checkpoint {each}" if each else "None" for each in allowed)
            raise StateMachineFault(_RULE, f"{where}, open returned {record!r:.60}, and not {expected}")
        self._checks.check_continues(machine, held, _RULE, f"{where}, open reports index {held}")
