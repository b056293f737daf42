"""Planting a bug: a production function runs with one piece of its source replaced.

Production code has no hooks for this. A mutant names a function, a text that occurs exactly once in
its source, and another text. While it is planted, the changed function replaces the original one in
every module that imported it.

If the source has changed so that the text is not there, planting fails with the mutant's name. A
mutant that cannot be planted proves nothing.
"""

from __future__ import annotations

import importlib
import inspect
import sys
import textwrap
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from types import FunctionType, ModuleType
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from tests.machinery.mutants.kills import Kill


class CannotPlant(Exception):
    """The source no longer contains the text that the mutant replaces. Update the mutant."""


@dataclass(frozen=True, slots=True)
class Edit:
    """Replace `old` by `new` in the source of `function`, which may be ``Class.method``."""

    module: str
    function: str
    old: str
    new: str


def edit(function: Callable[..., object], old: str, new: str) -> Edit:
    """An `Edit` that refers to its function, so that the type checker notices a rename."""
    return Edit(function.__module__, function.__qualname__, old, new)


@dataclass(frozen=True, slots=True, kw_only=True)
class Mutant:
    """One broken rule, and the runs that are known to find it."""

    name: str
    breaks: str
    """What the mutant does wrong, in a sentence."""
    edits: tuple[Edit, ...]
    kills: tuple[Kill, ...]
    """Runs that find it. One of them is enough."""
    caches: tuple[tuple[str, str], ...] = ()
    """(module, function) of each `lru_cache` that may hold results of the original function."""


@contextmanager
def planted(mutant: Mutant) -> Iterator[None]:
    """The mutant is planted inside the block. Raises `CannotPlant`."""
    with edited(*mutant.edits, name=mutant.name):
        _clear(mutant.caches)
        try:
            yield
        finally:
            _clear(mutant.caches)


def _clear(caches: tuple[tuple[str, str], ...]) -> None:
    for module, function in caches:
        getattr(importlib.import_module(module), function).cache_clear()


@contextmanager
def edited(*edits: Edit, name: str = "without a name") -> Iterator[None]:
    """The edits are in force inside the block. Raises `CannotPlant`."""
    with ExitStack() as stack:
        for module_name, function in dict.fromkeys((each.module, each.function) for each in edits):
            module = importlib.import_module(module_name)
            owner: Any = module
            *path, last = function.split(".")
            for part in path:
                owner = getattr(owner, part, None)
            if owner is None or last not in vars(owner):
                raise CannotPlant(f"mutant {name}: {module_name} has no {function} any more")
            original = inspect.unwrap(vars(owner)[last])
            own = [each for each in edits if (each.module, each.function) == (module_name, function)]
            changed = _changed(name, own, module, original)
            for holder, attribute in [(owner, last)] if path else _references_to(original):
                stack.callback(setattr, holder, attribute, vars(holder)[attribute])
                setattr(holder, attribute, changed)
        yield


def _changed(name: str, edits: Sequence[Edit], module: ModuleType, original: FunctionType) -> FunctionType:
    try:
        source = textwrap.dedent(inspect.getsource(original))
    except OSError as error:
        raise CannotPlant(f"mutant {name}: the source of {original.__qualname__} cannot be read: {error}") from error
    for each in edits:
        if (count := source.count(each.old)) != 1:
            raise CannotPlant(f"mutant {name}: {each.module}.{each.function} has {each.old!r} {count} times, not once")
        source = source.replace(each.old, each.new)
    space: dict[str, Any] = {}
    code = compile(source, f"<mutant {name}>", "exec", flags=__import__("__future__").annotations.compiler_flag)
    exec(code, module.__dict__, space)
    changed = space[original.__name__]
    assert isinstance(changed, FunctionType)
    return changed


def _references_to(function: object) -> list[tuple[Any, str]]:
    """Every module attribute that is this function."""
    modules = [module for name, module in list(sys.modules.items()) if name.startswith(("replog.", "tests.machinery."))]
    return [(module, name) for module in modules for name, value in vars(module).items() if value is function]
