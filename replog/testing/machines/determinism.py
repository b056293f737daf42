"""The determinism check: several processes apply the same commands and must agree.

The processes differ in hash seed, random seed, time zone and clock. This exposes dependence on set
order, `hash`, time or randomness, but only for the commands that are given.

This module is also the program of each process. It imports the state machine by name, reads
commands from standard input as JSON, and prints its observations.
"""

from __future__ import annotations

import hashlib
import importlib
import importlib.util
import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from types import FunctionType
from typing import Any, Final

from replog.errors import CallerError, WrongClass
from replog.objects.machine import Objects
from replog.statemachine import CommandError, DiskStateMachine, StateMachine
from replog.system import platform
from replog.testing.machines import scratch
from replog.testing.machines.objects import CheckedObjects, as_call
from replog.testing.simulator.workload import snapshot_body
from replog.testing.workers import end_with

ZONES: Final = ("AAA-11", "BBB+8", "CCC-3:30", "DDD+1")
"""The time zones of the processes, one for each.

There are four, because two processes would agree on the order of a set of two half of the time.
"""
_CLOCK_STEP_SECONDS: Final = 100_000
_CLOCK_VARIABLE: Final = "REPLOG_TESTING_CLOCK_SECONDS"
_CLOCKS: Final = ("time", "monotonic", "perf_counter")
_TIMEOUT_SECONDS: Final = 300
_SHOWN_BYTES: Final = 80
_SNAPSHOTS_MAX: Final = 20

Made = Callable[[], StateMachine | Objects]
"""A class or function without arguments. It makes a new state machine, or replicated objects."""


class NotAStateMachine(CallerError):
    """The argument is not a usable state machine, or another process cannot import it."""


@dataclass(frozen=True, slots=True)
class ProcessDifference:
    """The first difference between two processes."""

    command: int | None
    text: str


# --- Naming a state machine so that another process finds it


def name_of(make: Made) -> str:
    """``module:Class``, or ``file.py:Class`` if it is in the running program.

    Raises `NotAStateMachine` if another process could not import it by name.
    """
    if not isinstance(make, (type, FunctionType)) or "<" in make.__qualname__:
        raise NotAStateMachine(
            f"{getattr(make, '__qualname__', repr(make))} cannot be imported by another process: give a class or a"
            " function at the top level of a module, or its name as 'module:Class'"
        )
    if make.__module__ == "__main__":
        return f"{getattr(sys.modules['__main__'], '__file__', None) or '__main__'}:{make.__qualname__}"
    return f"{make.__module__}:{make.__qualname__}"


def named(name: str) -> Made:
    """The class or function with the name ``module:Class`` or ``path/to/file.py:Class``.

    Raises `NotAStateMachine`.
    """
    made = load(name)
    if not callable(made):
        raise NotAStateMachine(f"{name} is a {type(made).__name__}, not a class or function")
    make: Made = made
    return make


def load(name: str) -> Any:
    """The object with the name ``module:name`` or ``path/to/file.py:name``.

    Raises `NotAStateMachine` if it cannot be imported.
    """
    module_name, parted, attribute = name.rpartition(":")
    if not parted or not module_name or not attribute:
        raise NotAStateMachine(f"{name!r} is not of the form module:Class or path/to/file.py:Class")
    try:
        found: Any = _load_file(module_name) if module_name.endswith(".py") else importlib.import_module(module_name)
        for part in attribute.split("."):
            found = getattr(found, part)
    except (ImportError, AttributeError, OSError) as error:
        raise NotAStateMachine(f"{name} cannot be imported: {error}") from error
    return found


def _load_file(path: str) -> Any:
    module_name = Path(path).stem
    spec = importlib.util.spec_from_file_location(module_name, path)
    if spec is None or spec.loader is None:
        raise NotAStateMachine(f"{path} is not a Python file")
    module = importlib.util.module_from_spec(spec)
    sys.modules.setdefault(module_name, module)
    sys.path.insert(0, str(Path(path).resolve().parent))
    spec.loader.exec_module(module)
    return module


def new(make: Made) -> StateMachine:
    """A new state machine. Raises `NotAStateMachine` if `make` does not return one."""
    name = getattr(make, "__qualname__", make)
    try:
        machine = make()
    except (Exception, SystemExit) as error:
        missing = sorted(getattr(make, "__abstractmethods__", ()))
        if missing:
            raise NotAStateMachine(f"{name} does not have: {', '.join(missing)}") from error
        found = refusal(error)
        raise NotAStateMachine(f"{name} cannot be created without arguments: {found.kind}: {found.message}") from error
    if isinstance(machine, DiskStateMachine):
        scratch.open_machine(machine)
    if isinstance(machine, StateMachine):
        return machine
    try:
        return CheckedObjects(machine)
    except WrongClass as error:
        raise NotAStateMachine(f"{name}: {error}") from error
    except TypeError as error:
        raise NotAStateMachine(
            f"{name} returns a {type(machine).__name__}, not a replog.StateMachine or a replog.Replicated"
        ) from error


# --- What a machine shows

Shown = tuple[str, str]
"""A hash of the whole value, and a readable prefix."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MachineOutputs:
    """What a machine showed: results, digests, some snapshots (see `cuts`), final responses."""

    results: list[Shown]
    digests: list[Shown]
    answers: list[Shown]
    snapshots: list[Shown]


def cuts(count: int, cuts_max: int) -> list[int]:
    """The command counts at which to compare snapshots: about `cuts_max`, evenly spaced.

    The first and the last are 0 and `count`.
    """
    parts = min(count, cuts_max)
    return sorted({number * count // parts for number in range(parts + 1)}) if parts else [0]


def observe(machine: StateMachine, commands: Sequence[bytes], queries: Sequence[bytes] = ()) -> MachineOutputs:
    """Apply `commands` one by one, and note what the machine shows."""
    results, digests, snapshots = [], [], []
    snapshot_indexes = set(cuts(len(commands), _SNAPSHOTS_MAX))
    for index, command in enumerate(commands, 1):
        results.append(_shown(_attempt(partial(_apply_one, machine, index, command))))
        digests.append(_shown(_attempt(machine.state_digest)))
        if index in snapshot_indexes:
            snapshots.append(_shown(_attempt(lambda: snapshot_body(machine))))
    answers = [_shown(_attempt(partial(machine.query, query))) for query in queries]
    return MachineOutputs(results=results, digests=digests, answers=answers, snapshots=snapshots)


def _apply_one(machine: StateMachine, index: int, command: bytes) -> bytes | CommandError:
    return machine.apply_batch(index, 1, 0, [command])[0]


def _attempt(call: Callable[[], bytes | CommandError]) -> bytes | CommandError:
    try:
        return call()
    except (Exception, SystemExit) as error:  # noqa: BLE001 - exceptions are compared too
        return refusal(error)


def refusal(error: BaseException) -> CommandError:
    """The result that a node makes of an exception, even if its text cannot be made."""
    try:
        return CommandError(type(error).__name__, str(error))
    except Exception:  # noqa: BLE001 - a mistake in __str__ is no result of the command
        return CommandError(type(error).__name__, "")


def _shown(value: object) -> Shown:
    """A value to compare. It may be something that is not a valid result."""
    if isinstance(value, bytes):
        return hashlib.sha256(value).hexdigest(), describe(value)
    text = f"{value.kind}: {value.message}" if isinstance(value, CommandError) else f"{type(value).__name__} {value!r}"
    return hashlib.sha256(text.encode(errors="backslashreplace")).hexdigest(), describe(value) if isinstance(
        value, CommandError
    ) else text


def describe(value: bytes | CommandError | None) -> str:
    """A result as at most one readable line."""
    if isinstance(value, CommandError):
        return f"{value.kind}({value.message[:_SHOWN_BYTES]!r})"
    call = as_call(value) if isinstance(value, bytes) else ""
    if call:
        return call if len(call) <= 2 * _SHOWN_BYTES else f"{call[: 2 * _SHOWN_BYTES]}..."
    if isinstance(value, bytes) and len(value) > _SHOWN_BYTES:
        return f"{value[:_SHOWN_BYTES]!r}... ({len(value)} bytes)"
    return repr(value)


# --- Comparing processes


def compare_processes(
    name: str, commands: Sequence[bytes], queries: Sequence[bytes] = (), *, compare_snapshots: bool = True
) -> ProcessDifference | None:
    """The first difference between the processes, or None.

    Raises `NotAStateMachine` if a process cannot import or run the state machine.
    """
    alive, write_end = os.pipe()
    started = [_start(name, number, alive) for number in range(len(ZONES))]
    given = json.dumps(
        {"commands": [one.hex() for one in commands], "queries": [one.hex() for one in queries]}
    ).encode()
    try:
        first, *others = [_finish(process, name, given) for process in started]
    finally:
        for process in started:
            process.kill()
            process.communicate()
        os.close(write_end)
        os.close(alive)
    for number, other in enumerate(others, 2):
        difference = _compare(first, other, commands, queries, f"process 1 and process {number}", compare_snapshots)
        if difference is not None:
            return difference
    return None


def _compare(
    one: MachineOutputs,
    other: MachineOutputs,
    commands: Sequence[bytes],
    queries: Sequence[bytes],
    pair: str,
    compare_snapshots: bool,
) -> ProcessDifference | None:
    for position, command in enumerate(commands):
        for what, left, right in (
            ("result", one.results[position], other.results[position]),
            ("state_digest", one.digests[position], other.digests[position]),
        ):
            if left[0] != right[0]:
                return ProcessDifference(
                    position,
                    f"command {position + 1}, {describe(command)}, has a different {what} in {pair}: {left[1]} and"
                    f" {right[1]}",
                )
    for query, left, right in zip(queries, one.answers, other.answers, strict=True):
        if left[0] != right[0]:
            return ProcessDifference(
                None, f"query {describe(query)} has a different result in {pair}: {left[1]} and {right[1]}"
            )
    for applied, left, right in zip(
        cuts(len(commands), _SNAPSHOTS_MAX)[1:], one.snapshots, other.snapshots, strict=True
    ):
        if compare_snapshots and left[0] != right[0]:
            return ProcessDifference(
                None,
                f"all results are equal, but after {applied} commands the snapshots of {pair} differ: {left[1]} and"
                f" {right[1]}",
            )
    return None


def _start(name: str, number: int, alive: int) -> subprocess.Popen[bytes]:
    path = [os.path.abspath(entry or ".") for entry in sys.path]
    environment = {
        **os.environ,
        "PYTHONHASHSEED": str(number + 1),
        "PYTHONPATH": os.pathsep.join(path),
        "TZ": ZONES[number],
        _CLOCK_VARIABLE: str(number * _CLOCK_STEP_SECONDS),
    }
    passed, passing = platform.pass_pipe(alive)
    return subprocess.Popen(  # noqa: S603 - this interpreter, this module
        [sys.executable, "-m", "replog.testing.machines.determinism", name, str(passed)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        env=environment,
        **passing,
    )


def _finish(process: subprocess.Popen[bytes], name: str, given: bytes) -> MachineOutputs:
    try:
        out, stderr = process.communicate(given, timeout=_TIMEOUT_SECONDS)
    except subprocess.TimeoutExpired:
        raise NotAStateMachine(
            f"{name}: the process that applies the commands did not end within {_TIMEOUT_SECONDS} s"
        ) from None
    if process.returncode:
        lines = stderr.decode(errors="replace").strip().splitlines()
        raise NotAStateMachine(
            f"{name}: the process that applies the commands failed:"
            f" {lines[-1] if lines else f'exit code {process.returncode}'}"
        )
    return MachineOutputs(**json.loads(out))


# --- In each process


def _shift_clocks(seconds: int) -> None:
    """Move this process's clocks.

    Processes that start together read nearly the same time. A result in whole seconds or days would
    then be equal by random.
    """
    for clock in _CLOCKS:
        read: Callable[[], float] = getattr(time, clock)
        read_ns: Callable[[], int] = getattr(time, f"{clock}_ns")
        setattr(time, clock, lambda read=read: read() + seconds)
        setattr(time, f"{clock}_ns", lambda read_ns=read_ns: read_ns() + seconds * 10**9)


def _main(name: str, alive: int) -> None:
    end_with(alive)  # a state machine may never come to an end
    answer = os.fdopen(os.dup(1), "w", encoding="utf-8")
    os.dup2(2, 1)  # whatever the state machine prints goes to the standard error
    given = json.load(sys.stdin)
    _shift_clocks(int(os.environ.get(_CLOCK_VARIABLE, "0")))
    with scratch.scope():
        machine = new(named(name))
        observed = observe(machine, *([bytes.fromhex(one) for one in given[what]] for what in ("commands", "queries")))
    with answer:
        json.dump(asdict(observed), answer)


if __name__ == "__main__":
    _main(sys.argv[1], int(sys.argv[2]))
