"""Finds the state machine under test by name, creates it, and gives it a scratch directory."""

from __future__ import annotations

import atexit
import importlib.util
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from hashlib import blake2b
from pathlib import Path
from types import FunctionType
from typing import Any

from replog.cluster_version import NEWEST_VERSION
from replog.errors import CallerError, WrongClass
from replog.objects.encoding.canonical import comparable
from replog.objects.machine import ObjectMachine, Objects
from replog.sqlite import SQLiteStateMachine
from replog.statemachine import DiskStateMachine, StateMachine
from replog.testing.machines.hooks import describe_error

Made = Callable[[], StateMachine | Objects]
"""A class or function without arguments. It makes a new state machine, or replicated objects."""


class NotAStateMachine(CallerError):
    """The argument is not a usable state machine, or another process cannot import it."""


class CheckedObjects(ObjectMachine):
    """Replicated objects as a state machine, with a digest of the whole state.

    Equal states may have snapshots with different bytes, because a set has no order.
    """

    def __init__(self, objects: Objects) -> None:
        """Raises `WrongClass`, and `TypeError` if there are none."""
        super().__init__(objects, announced=True)
        self.set_cluster_version(NEWEST_VERSION)
        if not self.own_objects:
            raise TypeError("no replicated object")

    def state_digest(self) -> bytes:
        state = {name: vars(each.instance) for name, each in self.hosted.items()}
        return blake2b(comparable(state), digest_size=16).digest()

    def query(self, request: bytes) -> bytes:
        """Equal states give equal responses here, also where these have sets in them."""
        hosted, method, arguments = self.read_query(request)
        return hosted.query(method, arguments, comparable)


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


def load(name: str, expected: str = "a class or function") -> Callable[..., Any]:
    """The callable ``module:name`` or ``path/to/file.py:name``. Raises `NotAStateMachine`."""
    module_name, parted, attribute = name.rpartition(":")
    if not parted or not module_name or not attribute:
        raise NotAStateMachine(f"{name!r} is not of the form module:Class or path/to/file.py:Class")
    try:
        found: object = _load_file(module_name) if module_name.endswith(".py") else importlib.import_module(module_name)
        for part in attribute.split("."):
            found = getattr(found, part)
    except (ImportError, AttributeError, OSError) as error:
        raise NotAStateMachine(f"{name} cannot be imported: {error}") from error
    if not callable(found):
        raise NotAStateMachine(f"{name} is a {type(found).__name__}, not {expected}")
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
        raise NotAStateMachine(f"{name} cannot be created without arguments: {describe_error(error)}") from error
    if isinstance(machine, DiskStateMachine):
        open_machine(machine)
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


# --- Temporary directories for a `DiskStateMachine`

_opened: list[tuple[DiskStateMachine, str]] = []


def open_machine(machine: DiskStateMachine, directory: str = "") -> bytes | None:
    """Open `machine`, by default in a new directory. It is closed by `scratch_scope`."""
    directory = directory or tempfile.mkdtemp(prefix="replog-check-")
    _opened.append((machine, directory))
    machine._replog_may_use_threads = False
    if isinstance(machine, SQLiteStateMachine) and type(machine).state_digest is StateMachine.state_digest:
        vars(machine)["state_digest"] = machine._replog_digest_rows  # too slow for a node, but exact
    return machine.open(directory)


def abandon(machine: DiskStateMachine) -> str:
    """Close `machine`, and return its directory for another one to open."""
    position = next(position for position, (each, _) in enumerate(_opened) if each is machine)
    machine.close()
    return _opened.pop(position)[1]


@contextmanager
def scratch_scope() -> Iterator[None]:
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
