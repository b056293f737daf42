"""Finds code that was handed to a state machine, whose own imports therefore do not lead to it.

Examples are a handler that has registered itself in a table, a constructor argument, and a
monkeypatch. Only the modules that define such code count, and no value does. So whatever the
covered code creates or imports later adds nothing, because its modules are covered already.
"""

from __future__ import annotations

import gc
import sys
from collections import ChainMap, UserDict, UserList, deque
from collections.abc import Iterable, Mapping
from enum import IntEnum
from functools import partial, partialmethod, singledispatchmethod
from inspect import getattr_static
from types import CellType, FunctionType, MappingProxyType, MethodType, ModuleType, SimpleNamespace
from typing import Any, Final

from replog.node.fingerprint.modules import ImportGraph, Module, Part, globals_of

_ITEMS_MAX: Final = 10_000
"""A larger collection is taken for data, and is not searched."""
_VALUES_MAX: Final = 100_000
"""How many values are searched below one variable."""
_SCALARS: Final = frozenset(map(id, (str, bytes, int, float, bool, type(None))))
_HOLDERS: Final = (
    *(dict, list, tuple, set, frozenset, deque, ChainMap, UserDict, UserList, MappingProxyType, SimpleNamespace),
    *(partial, partialmethod, singledispatchmethod, MethodType, staticmethod, classmethod, property, CellType),
)
"""Other objects of Python are not searched: a logger, for one, leads to the whole process."""


class _Libraries(IntEnum):
    """What counts of other distributions, whose imports the import graph does not follow."""

    NOTHING = 0
    """For a place that exists only after a lazy import."""
    DEFINITIONS = 1
    """For a global variable, where an instance may be a connection that was opened on demand."""
    INSTANCES = 2


class Wiring:
    """The modules that a class reaches through imports and through the values that they hold."""

    def __init__(self, graph: ImportGraph) -> None:
        self._graph = graph
        self._covered: frozenset[Module] = frozenset()
        self._injected: dict[frozenset[Module], frozenset[Part]] = {}

    def of_class(self, cls: type, homes: Mapping[Module, Mapping[str, Any]]) -> frozenset[Part]:
        """The parts for the modules that are wired into `cls`, its `homes` or their imports."""
        search, graph = _Search(self._graph), self._graph
        search.found.update(homes)
        # Each value is visited once, so the places in which libraries count come first.
        for module in sorted(graph.reachable(homes, eagerly=True), key=lambda each: each.name):
            search.scan_globals(module, _Libraries.DEFINITIONS)
        for base in cls.__mro__:
            if search.is_own(base):
                search.scan(vars(base).values(), _Libraries.DEFINITIONS)
        imported = graph.reachable(homes)
        self._covered = frozenset(search.complete(imported))
        return self._parts(self._covered - imported)

    def of_attributes(self, values: Iterable[object]) -> frozenset[Part]:
        """The parts for the further modules that an instance's attributes lead to."""
        search = _Search(self._graph)
        search.scan(values, _Libraries.INSTANCES)
        search.scan_definitions()
        key = frozenset(search.found.keys() - self._covered)
        if key not in self._injected:
            self._injected[key] = self._parts(search.complete(key, self._covered))
        return self._injected[key]

    def _parts(self, modules: Iterable[Module]) -> frozenset[Part]:
        return self._graph.parts((self._graph.contents(each), each) for each in modules)


class _Search:
    """One pass over live objects. It calls none of their methods, so a lazy proxy stays lazy."""

    def __init__(self, graph: ImportGraph) -> None:
        self.found: dict[Module, Mapping[str, Any]] = {}
        """The modules that define what was visited, with their globals."""
        self._graph = graph
        self._seen: dict[int, object] = {id(sys.modules): sys.modules, id(main := sys.modules.get("__main__")): main}
        self._modules: dict[int, tuple[object, Module | None]] = {}
        self._definitions: list[Any] = []
        """Functions and classes whose contents are still to be searched."""

    def complete(self, start: Iterable[Module], known: frozenset[Module] = frozenset()) -> set[Module]:
        """`start` and all that its imports and globals lead to, except for the `known` modules."""
        covered: set[Module] = set()
        while pending := self._graph.reachable({*start, *self.found} - known - covered) - known - covered:
            covered |= pending
            for module in sorted(pending, key=lambda each: each.name):
                self.scan_globals(module, _Libraries.NOTHING)
            self.scan_definitions()
        return covered

    def scan_globals(self, module: Module, libraries: _Libraries) -> None:
        names = globals_of(module.name)
        if names.get("__file__") != module.file:
            names = self.found.get(module, {})
        if self._graph.third_party(module):
            return
        contents = self._graph.contents(module)
        lazy = {each.rpartition(".")[2] for each in {*contents.imports} - {*contents.eager_imports}}
        for name, value in dict(names).items():
            if not str(name).startswith("__") and not _is_set_by_import(names, name, value):
                self.scan([value], _Libraries.NOTHING if name in lazy else libraries)

    def scan_definitions(self) -> None:
        while self._definitions:
            each = self._definitions.pop()
            self.scan(vars(each).values(), _Libraries.NOTHING)
            if type(each) is not FunctionType:
                self.scan(each.__mro__, _Libraries.NOTHING)
            elif self.is_own(each):
                self.scan([each.__closure__, each.__defaults__, each.__kwdefaults__], _Libraries.NOTHING)

    def scan(self, values: Iterable[object], libraries: _Libraries) -> None:
        for value in list(values):
            # Whole levels are searched or left out, so that the order of a set has no effect.
            level, count = [value], 0
            while level and count <= _VALUES_MAX:
                below: list[object] = []
                for each in level:
                    if id(type(each)) not in _SCALARS and id(each) not in self._seen:
                        self._seen[id(each)] = each
                        below += self._visit(each, libraries)
                level, count = below, count + len(below)

    def is_own(self, definition: Any) -> bool:
        module = self._module(_globals_behind(definition))
        return module is not None and not self._graph.third_party(module)

    def _visit(self, value: Any, libraries: _Libraries) -> list[object]:
        """Note the module that defines `value`, and return the values that it holds."""
        kind = type(value)
        is_definition = issubclass(kind, (FunctionType, type, ModuleType))
        names = _globals_behind(value if is_definition else kind)
        module = self._module(names)
        is_own = module is not None and not self._graph.third_party(module)
        if module and (is_own or libraries >= (_Libraries.DEFINITIONS if is_definition else _Libraries.INSTANCES)):
            self.found.setdefault(module, names)
        if is_definition:
            if kind is FunctionType or (is_own and issubclass(kind, type)):
                self._definitions.append(value)
            return []
        if is_own or (module is None and issubclass(kind, _HOLDERS)):
            held = gc.get_referents(value)
            return held if len(held) <= _ITEMS_MAX else []
        return [getattr_static(value, "__wrapped__", None)] if callable(value) else []

    def _module(self, names: Mapping[str, Any]) -> Module | None:
        """None for Python, for replog, and for generated code."""
        if id(names) not in self._modules:
            module = Module.of_globals(names) if names.get("__file__") else None
            self._modules[id(names)] = names, module if module and module.is_application else None
        return self._modules[id(names)][1]


_NO_GLOBALS: Final[Mapping[str, Any]] = {}


def _globals_behind(definition: Any) -> Mapping[str, Any]:
    """The globals of a module, or of the module that defines a function or a class."""
    names: Mapping[str, Any]
    if type(definition) is FunctionType:
        names = definition.__globals__
    elif issubclass(type(definition), ModuleType):
        names = object.__getattribute__(definition, "__dict__")
    else:
        name = type.__dict__["__dict__"].__get__(definition).get("__module__")
        names = globals_of(name) if type(name) is str else _NO_GLOBALS
    return names or _NO_GLOBALS


def _is_set_by_import(package: Mapping[str, Any], name: str, value: object) -> bool:
    """Whether a package has `value` only because some part of the process has asked for it.

    An import stores a submodule in its package, and a module's `__getattr__` may store an export.
    """
    prefix = f"{package.get('__name__')}."
    if "__getattr__" in package:
        definition = value if issubclass(type(value), (FunctionType, type, ModuleType)) else type(value)
        if str(_globals_behind(definition).get("__name__")).startswith(prefix):
            return True
    return value is sys.modules.get(f"{prefix}{name}")
