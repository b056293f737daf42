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
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from types import FunctionType, ModuleType
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from replog.testing.mutants.kills import Kill


class CannotPlant(Exception):
    """The source no longer contains the text that the mutant replaces. Update the mutant."""


@dataclass(frozen=True, slots=True)
class Edit:
    """Replace `old` by `new` in the source of `function`, which may be ``Class.method``."""

    module: str
    function: str
    old: str
    new: str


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
    with ExitStack() as stack:
        for place in dict.fromkeys((edit.module, edit.function) for edit in mutant.edits):
            stack.enter_context(
                _edited(mutant.name, [edit for edit in mutant.edits if (edit.module, edit.function) == place])
            )
        _clear(mutant.caches)
        stack.callback(_clear, mutant.caches)
        yield


def _clear(caches: tuple[tuple[str, str], ...]) -> None:
    for module, function in caches:
        getattr(importlib.import_module(module), function).cache_clear()


@contextmanager
def _edited(name: str, edits: Sequence[Edit]) -> Iterator[None]:
    """Apply all edits of one function."""
    edit = edits[0]
    module = importlib.import_module(edit.module)
    owner: Any = module
    *path, last = edit.function.split(".")
    for part in path:
        owner = getattr(owner, part, None)
    if owner is None or last not in vars(owner):
        raise CannotPlant(f"mutant {name}: {edit.module} has no {edit.function} any more")
    original = inspect.unwrap(vars(owner)[last])
    if isinstance(original, (staticmethod, classmethod)):
        original = original.__func__
    changed = _changed(name, edits, module, original)
    places = [(owner, last)] if path else _places_of(original)
    originals = [(place, attribute, vars(place)[attribute]) for place, attribute in places]
    for place, attribute in places:
        setattr(place, attribute, changed)
    try:
        yield
    finally:
        for place, attribute, previous in originals:
            setattr(place, attribute, previous)


def _changed(name: str, edits: Sequence[Edit], module: ModuleType, original: FunctionType) -> FunctionType:
    try:
        source = textwrap.dedent(inspect.getsource(original))
    except OSError as error:
        raise CannotPlant(f"mutant {name}: the source of {original.__qualname__} cannot be read: {error}") from error
    for edit in edits:
        if source.count(edit.old) != 1:
            raise CannotPlant(
                f"mutant {name}: {edit.module}.{edit.function} has the text {edit.old!r} {source.count(edit.old)}"
                " times, not once"
            )
        source = source.replace(edit.old, edit.new)
    space: dict[str, Any] = {}
    code = compile(source, f"<mutant {name}>", "exec", flags=__import__("__future__").annotations.compiler_flag)
    exec(code, module.__dict__, space)  # noqa: S102 - our own source, one piece replaced: what a mutant is
    changed = space[original.__name__]
    assert isinstance(changed, FunctionType)
    return changed


def _places_of(original: object) -> list[tuple[Any, str]]:
    """Every module attribute that is this function."""
    places: list[tuple[Any, str]] = []
    for module_name in sorted(sys.modules):
        module = sys.modules[module_name]
        if module_name.startswith("replog.") and module is not None:
            places += [
                (module, attribute)
                for attribute, value in sorted(vars(module).items(), key=lambda pair: pair[0])
                if value is original
            ]
    return places
