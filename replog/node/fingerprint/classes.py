"""The fingerprint of a class: which class it is, and all code that its methods can reach."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from inspect import getattr_static
from threading import Lock
from types import FunctionType, ModuleType
from typing import Any, Final, NamedTuple
from weakref import WeakKeyDictionary

from replog.node.fingerprint.contents import Contents, checksum, constant_checksum, of_bytecode
from replog.node.fingerprint.modules import ImportGraph, Module, Part, globals_of
from replog.node.fingerprint.wiring import Wiring
from replog.text.loggers import named_logger
from replog.text.source import nested_code

_DECORATORS_MAX: Final = 16
logger = named_logger("replog.node")


class Fingerprint(NamedTuple):
    identity: str
    """Tells the class from others in the same modules. Empty for a class of replog or Python."""
    modules: frozenset[Part]
    """The parts for the modules of the class and its bases, and of all that they reach."""
    wiring: Wiring | None = None


_known: Final[WeakKeyDictionary[type, Fingerprint]] = WeakKeyDictionary()
_computing: Final = Lock()
"""Nodes in several threads share the import graph of a class."""


def fingerprint_of(cls: type) -> Fingerprint:
    """Files and globals are read once per class.

    A later edit does not change the loaded code, and commands may have filled the globals since.
    """
    try:
        with _computing:
            if cls not in _known:
                _known[cls] = _compute(cls)
            return _known[cls]
    except Exception as error:  # noqa: BLE001 - an unusual importer must not keep a node from starting
        logger.warning("cannot fingerprint the code of %s (%r); set `code_version`", cls.__qualname__, error)
        return Fingerprint(cls.__qualname__, frozenset())


def injected_modules(cls: type, attributes: Iterable[object]) -> frozenset[Part]:
    """The parts for the modules that only the `attributes` of an instance of `cls` lead to."""
    wiring = fingerprint_of(cls).wiring
    try:
        with _computing:
            return wiring.of_attributes(attributes) if wiring else frozenset()
    except Exception as error:  # noqa: BLE001 - an unusual object must not keep a node from starting
        logger.warning("cannot fingerprint the attributes of %s (%r); set `code_version`", cls.__qualname__, error)
        return frozenset()


def imported_modules(name: str) -> frozenset[Part]:
    """The parts for the loaded module `name`, and of all that it imports."""
    module = Module.of_globals(globals_of(name))
    if not module.file or not module.is_application:
        return frozenset()
    graph = ImportGraph(module)
    return graph.parts([(graph.contents(module), module)])


def _compute(cls: type) -> Fingerprint:
    homes = {base: home for base in cls.__mro__ if (home := _home(base))}
    if not homes:
        return Fingerprint("", frozenset())
    graph = ImportGraph(next(iter(homes.values())))
    identities, roots = [], []
    for base, home in homes.items():
        contents = graph.contents(home)
        roots.append((contents, home))
        if graph.third_party(home):
            line = 0
        elif base.__name__ in contents.classes:
            # The branches of an `if` may define classes of the same name.
            line = min((each.__code__.co_firstlineno for each in _own_methods(base)), default=0)
        else:
            contents, line = _without_source(base), 0
            roots.append((contents, home))
        identities.append(checksum(base.__qualname__, str(line), contents.checksum))
    wiring, modules = Wiring(graph), graph.parts(roots)
    try:
        modules |= wiring.of_class(cls, {home: _globals(base) for base, home in homes.items() if home.file})
    except Exception as error:  # noqa: BLE001 - an unusual object must not hide the edits of the source
        logger.warning("cannot find the code that is wired into %s (%r); set `code_version`", cls.__qualname__, error)
    return Fingerprint("".join(identities), modules, wiring)


def _home(cls: type) -> Module | None:
    """The module that defines `cls`; None if that is part of replog or Python."""
    module = Module.of_globals(_globals(cls))
    return module if module.is_application else None


def _globals(cls: type) -> Mapping[str, Any]:
    """The globals of the module that defines `cls`."""
    # A method also knows a module that is not in `sys.modules`, or has been replaced there.
    names = next((each.__globals__ for each in _own_methods(cls)), None)
    if names is None and cls.__module__ in ("abc", "types") and cls.__name__ not in globals_of(cls.__module__):
        names = {}  # a class that is made by a call is attributed to the module of its metaclass
    return globals_of(cls.__module__) if names is None else names


def _own_methods(cls: type) -> Iterator[FunctionType]:
    """The functions that the class statement defines, without generated and assigned ones."""
    for value in list(vars(cls).values()):
        yield from (each for each in _functions(value) if each.__code__.co_qualname.startswith(f"{cls.__qualname__}."))


def _functions(value: Any) -> Iterator[FunctionType]:
    """`value` if it is a function, and the functions that it decorates."""
    for _ in range(_DECORATORS_MAX):
        if type(value) is FunctionType:
            yield value
        if type(value) in (staticmethod, classmethod):
            value = value.__func__
        elif type(value) is property:
            value = value.fget
        elif (value := getattr_static(value, "__wrapped__", None)) is None:
            return


def _without_source(cls: type) -> Contents:
    """The bytecode of a class from `exec` or a prompt, and of the functions and classes it names.

    Other globals are left out, because a constant cannot be told from a variable.
    """
    words: list[str] = []
    imports: list[str] = []
    pending, seen = sorted(vars(cls).items()), {id(cls)}
    while pending:
        name, value = pending.pop()
        if type(value) is ModuleType:
            imports.append(value.__name__)
        elif issubclass(type(value), type) and id(value) not in seen and (home := _home(value)):
            seen.add(id(value))
            imports.append(home.name)
            pending += [] if home.file else sorted(vars(value).items())
        for function in _functions(value):
            module = Module.of_globals(function.__globals__)
            if id(function) in seen or not module.is_application:
                continue
            seen.add(id(function))
            contents = of_bytecode(function.__code__)
            defaults = function.__defaults__, tuple((function.__kwdefaults__ or {}).items())
            words += name, contents.checksum, constant_checksum(defaults)
            imports += module.name, *contents.imports
            pending += [] if module.file else _named_definitions(function)
    return Contents(checksum(*words), tuple(filter(None, imports)))


def _named_definitions(function: FunctionType) -> Iterator[tuple[str, Any]]:
    """The globals of `function` that are modules, or functions and classes under their own name."""
    for name in sorted({name for code in nested_code(function.__code__) for name in code.co_names}):
        value: Any = function.__globals__.get(name)
        definitions = [value] if issubclass(type(value), type) else _functions(value)
        if type(value) is ModuleType or any(each.__name__ == name for each in definitions):
            yield name, value
