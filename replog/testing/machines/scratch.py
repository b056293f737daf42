"""Temporary directories for the `DiskStateMachine`s that a check creates."""

from __future__ import annotations

import atexit
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager

from replog.sqlite import SQLiteStateMachine
from replog.statemachine import DiskStateMachine, StateMachine

_opened: list[tuple[DiskStateMachine, str]] = []


def open_machine(machine: DiskStateMachine, directory: str = "") -> bytes | None:
    """Open `machine`, by default in a new directory. It is closed when its `scope` ends."""
    directory = directory or tempfile.mkdtemp(prefix="replog-check-")
    _opened.append((machine, directory))
    machine._may_use_threads = False
    if isinstance(machine, SQLiteStateMachine) and type(machine).state_digest is StateMachine.state_digest:
        vars(machine)["state_digest"] = machine._digest_rows  # too slow for a node, but exact
    return machine.open(directory)


def abandon(machine: DiskStateMachine) -> str:
    """Close `machine`, and return its directory for another one to open."""
    position = next(position for position, (each, _) in enumerate(_opened) if each is machine)
    machine.close()
    return _opened.pop(position)[1]


@contextmanager
def scope() -> Iterator[None]:
    """Close and delete the machines that are opened in the block."""
    count = len(_opened)
    try:
        yield
    finally:
        while len(_opened) > count:
            shutil.rmtree(abandon(_opened[-1][0]), ignore_errors=True)


@atexit.register
def _remove_directories() -> None:
    for _, directory in _opened:
        shutil.rmtree(directory, ignore_errors=True)
