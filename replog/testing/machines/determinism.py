"""The determinism check: several processes apply the same commands and must agree.

The processes differ in hash seed, random seed, time zone and clock. This exposes dependence on set
order, `hash`, time or randomness, but only for the commands that are given.

This module is also the program of each process. It imports the state machine by name, reads
commands from standard input as JSON, and prints its observations.
"""

from __future__ import annotations

import hashlib
import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from typing import Final

from replog.statemachine import CommandError, StateMachine
from replog.system import platform
from replog.testing.machines.hooks import describe, describe_command, error_result
from replog.testing.machines.loading import NotAStateMachine, load, new, scratch_scope
from replog.testing.properties.safety import comparable_result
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
_SNAPSHOTS_MAX: Final = 20

_Output = tuple[str, str, str]
"""A message for a difference, with `{pair}` for the processes; a value's hash; its description."""


def cuts(count: int, cuts_max: int) -> list[int]:
    """The command counts at which to compare snapshots: about `cuts_max`, evenly spaced.

    The first and the last are 0 and `count`.
    """
    parts = min(count, cuts_max)
    return sorted({number * count // parts for number in range(parts + 1)}) if parts else [0]


def _observe(machine: StateMachine, commands: list[bytes], queries: list[bytes], *, snapshots: bool) -> list[_Output]:
    """Apply `commands` one by one. Snapshots come last, as their differences say the least."""
    outputs, last = [], []
    snapshot_indexes = cuts(len(commands), _SNAPSHOTS_MAX) if snapshots else []
    for index, command in enumerate(commands, 1):
        what = f"{describe_command(index, command)} has a different"
        outputs.append(_output(f"{what} result in {{pair}}", _apply_one, machine, index, command))
        outputs.append(_output(f"{what} state_digest in {{pair}}", machine.state_digest))
        if index in snapshot_indexes:
            what = f"all results are equal, but after {index} commands the snapshots of {{pair}} differ"
            last.append(_output(what, snapshot_body, machine))
    for query in queries:
        what = f"query {describe(query)} has a different result in {{pair}}"
        outputs.append(_output(what, machine.query, query))
    return outputs + last


def _apply_one(machine: StateMachine, index: int, command: bytes) -> bytes | CommandError:
    return machine.apply_batch(index, 1, 0, [command])[0]


def _output(message: str, call: Callable[..., object], *arguments: object) -> _Output:
    try:
        value = call(*arguments)
    except (Exception, SystemExit) as error:  # noqa: BLE001 - exceptions are compared too
        value = error_result(error)
    data = value if isinstance(value, bytes) else ascii(comparable_result(value)).encode()
    return message, hashlib.sha256(data).hexdigest(), describe(value)


# --- Comparing processes


def compare_processes(
    name: str, commands: Sequence[bytes], queries: Sequence[bytes] = (), *, compare_snapshots: bool = True
) -> str | None:
    """The first difference between the processes, or None.

    Raises `NotAStateMachine` if a process cannot import or run the state machine.
    """
    alive, write_end = os.pipe()
    started = [_start(name, number, alive) for number in range(len(ZONES))]
    given = json.dumps([[one.hex() for one in commands], [one.hex() for one in queries], compare_snapshots]).encode()
    try:
        first, *others = [_finish(process, name, given) for process in started]
    finally:
        for process in started:
            process.kill()
            process.communicate()
        os.close(write_end)
        os.close(alive)
    for number, other in enumerate(others, 2):
        for (message, digest, value), (_, other_digest, other_value) in zip(first, other, strict=True):
            if digest != other_digest:
                return message.replace("{pair}", f"process 1 and process {number}") + f": {value} and {other_value}"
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


def _finish(process: subprocess.Popen[bytes], name: str, given: bytes) -> list[_Output]:
    what = f"{name}: the process that applies the commands"
    try:
        out, stderr = process.communicate(given, timeout=_TIMEOUT_SECONDS)
    except subprocess.TimeoutExpired:
        raise NotAStateMachine(f"{what} did not end within {_TIMEOUT_SECONDS} s") from None
    if process.returncode:
        lines = stderr.decode(errors="replace").strip().splitlines()
        raise NotAStateMachine(f"{what} failed: {lines[-1] if lines else f'exit code {process.returncode}'}")
    return list(json.loads(out))


# --- In each process


def _shift_clocks(seconds: int) -> None:
    """Move this process's clocks.

    Processes that start together read nearly the same time. A result in whole seconds or days would
    then be equal by chance.
    """
    for clock in _CLOCKS:
        read: Callable[[], float] = getattr(time, clock)
        read_ns: Callable[[], int] = getattr(time, f"{clock}_ns")
        setattr(time, clock, lambda read=read: read() + seconds)
        setattr(time, f"{clock}_ns", lambda read_ns=read_ns: read_ns() + seconds * 10**9)


def _main(name: str, alive: int) -> None:
    end_with(alive)  # a state machine may never come to an end
    out = os.fdopen(os.dup(1), "w", encoding="utf-8")
    os.dup2(2, 1)  # whatever the state machine prints goes to the standard error
    *given, snapshots = json.load(sys.stdin)
    commands, queries = ([*map(bytes.fromhex, each)] for each in given)
    _shift_clocks(int(os.environ.get(_CLOCK_VARIABLE, "0")))
    with scratch_scope(), out:
        json.dump(_observe(new(load(name)), commands, queries, snapshots=snapshots), out)


if __name__ == "__main__":
    _main(sys.argv[1], int(sys.argv[2]))
