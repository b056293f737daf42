"""What the checks of a state machine's own storage share: checkpoints, restarts and breakpoints."""

from __future__ import annotations

import gc
import sys
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import pairwise
from types import FrameType
from typing import Any, Final

from replog.errors import StateCorrupt
from replog.statemachine import DiskStateMachine, StateMachine
from replog.testing.machines import hooks
from replog.testing.machines.checks import Checks
from replog.testing.machines.hooks import StateMachineFault
from replog.testing.machines.loading import abandon, open_machine
from replog.types import Index

__tracebackhide__ = True  # as in `suite`

POINTS: Final = 5
"""How many commands or checkpoints are interrupted."""
LINES_MAX: Final = 60
_VISITS_MAX: Final = 3
"""Later visits of a line do not count, or a long loop would hide the lines after it."""
_UNTRACED: Final = sys.stdlib_module_names | {"replog"}


@dataclass(slots=True)
class NumberedCheckpoint:
    index: Index
    error: Exception | None = None
    """Raised by `encode`, to make a flush fail."""

    def encode(self) -> bytes:
        if self.error is not None:
            raise self.error
        return b"\0\xff checkpoint %d" % self.index


def with_breakpoint(call: Callable[[], object], lines: int, on_break: Callable[[str], None]) -> None:
    """Run `call`. After `lines` lines of the application's code, pass the place to `on_break`."""
    visits: Counter[str] = Counter()

    def trace(frame: FrameType, event: str, _: object) -> Any:
        nonlocal lines
        if lines < 0 or str(frame.f_globals.get("__name__")).partition(".")[0] in _UNTRACED:
            return None
        if event == "line":
            visits[place := f"{frame.f_code.co_filename}:{frame.f_lineno}"] += 1
            lines -= visits[place] <= _VISITS_MAX
            if lines < 0:
                on_break(place)
        return trace

    before, was_collecting = sys.gettrace(), gc.isenabled()
    gc.disable()  # its callbacks and finalizers would count as lines, and swallow a crash
    sys.settrace(trace)
    try:
        call()
    finally:
        sys.settrace(before)
        if was_collecting:
            gc.enable()


class StorageDriver:
    """Takes state machines through the life cycle of a node. A fault is attributed to `rule`."""

    def __init__(self, checks: Checks, rule: str) -> None:
        self._checks, self._rule = checks, rule
        cuts = checks.cuts
        indexes = sorted({cuts[1 + number * (len(cuts) - 2) // POINTS] for number in range(POINTS + 1)})
        self.spans = list(pairwise([0, *indexes]))
        """The indexes of consecutive checkpoints, up to the last command. All of them are cuts."""

    def apply(self, machine: StateMachine, applied: int, upto: int) -> None:
        for index, command in enumerate(self._checks.commands[applied:upto], applied + 1):
            hooks.apply(machine, index, command)

    def machine_at(self, stored: Index, applied: Index = 0) -> DiskStateMachine:
        """A new machine with a checkpoint at `stored`, and the commands up to `applied`."""
        machine = self._checks.new_machine()
        assert isinstance(machine, DiskStateMachine)
        self.apply(machine, 0, stored)
        if stored:
            self.store(machine, stored)
        self.apply(machine, stored, applied)
        return machine

    def freeze(self, machine: DiskStateMachine, index: Index) -> Callable[[], None]:
        """Begin a checkpoint, and return its flush."""
        with hooks.must_not_raise(self._rule, f"checkpoint {index} raised"):
            flush = machine.checkpoint(NumberedCheckpoint(index))
        if not callable(flush):
            raise hooks.wrong_type(self._rule, "checkpoint", flush, "it returns the function that flushes")
        return flush

    def flush(self, flush: Callable[[], None], index: Index) -> None:
        with hooks.must_not_raise(self._rule, f"in a worker thread, the flush of checkpoint {index} raised"):
            hooks.in_worker(flush).result()

    def store(self, machine: DiskStateMachine, index: Index) -> None:
        self.flush(self.freeze(machine, index), index)

    def reopen(self, stopped: DiskStateMachine, allowed: Sequence[Index], where: str) -> tuple[DiskStateMachine, Index]:
        """A new machine on the same files, and which `allowed` checkpoint it has; 0 is none."""
        machine = self._checks.make()
        assert isinstance(machine, DiskStateMachine)
        try:
            record = open_machine(machine, abandon(stopped))
        except Exception as error:
            if isinstance(error, StateCorrupt) and 0 in allowed:
                return self.machine_at(0), 0  # it had promised nothing, so a node discards the files
            raise StateMachineFault(self._rule, f"{where}, open raised {hooks.describe_error(error)}") from error
        self._checks.set_version(machine)
        for index in allowed:
            if record == (NumberedCheckpoint(index).encode() if index else None):
                return machine, index
        expected = " or ".join(f"the record of checkpoint {each}" if each else "None" for each in allowed)
        raise StateMachineFault(self._rule, f"{where}, open returned {record!r:.60}, and not {expected}")

    def check_restart(self, stopped: DiskStateMachine, allowed: Sequence[Index], where: str) -> None:
        """The files must hold the state of the checkpoint that they report."""
        machine, held = self.reopen(stopped, allowed, where)
        self._checks.check_continues(machine, held, self._rule, f"{where}, open reports index {held}")
