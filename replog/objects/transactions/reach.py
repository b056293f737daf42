"""Finds what the code of a method can reach, to select the calls that need a costlier way to run.

The search follows names, so it finds more than a call really uses. That costs only time.
"""

from __future__ import annotations

import dis
import gc
import sys
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import lru_cache, partial
from inspect import getattr_static
from itertools import pairwise
from random import Random, SystemRandom
from threading import Thread
from types import (
    BuiltinFunctionType,
    CodeType,
    FunctionType,
    MethodDescriptorType,
    MethodType,
    ModuleType,
    WrapperDescriptorType,
)
from typing import Any, Final, NamedTuple

import msgspec

from replog.objects.code_search import (
    WRITERS,
    attribute_names,
    functions_behind,
    is_application,
    is_source,
    named_values,
    own_members,
)
from replog.objects.encoding import records
from replog.system.shifted_clocks import Alias
from replog.text.source import nested_code

_CONTAINERS: Final = {cls.__name__: cls for cls in (list, dict, set, deque, OrderedDict, defaultdict)}
_OTHER_WRITERS: Final = frozenset(
    {"__delitem__", "__iadd__", "__imul__", "__ior__", "__iand__", "__isub__", "__ixor__"}
)
_READERS: Final = frozenset({"get", "values", "items", "copy", "__getitem__", "__iter__", "__reversed__", "__add__"})
"""They hand out the stored items."""
_OTHER_SOURCES: Final = ("formatdate", "make_msgid", "mktemp", "gensalt")
"""The search does not enter the standard library, or compiled code such as that of bcrypt."""
_LOGGED_SOURCES: Final = ("now", "random", "uuid4")
_OTHER_CLOCKS: Final = ("gmtime", "localtime", "ctime", "strftime", "monotonic_ns", "perf_counter_ns", "process_time")
_STAND_INS: Final = ("replog.system.shifted_clocks", "replog.system.forced_randomness")
"""Another thread, or a test cluster, may have put their functions in place of the sources."""
_FILLERS: Final = ("PRECALL", "PUSH_NULL", "EXTENDED_ARG")
_ATTRIBUTE_LOADS: Final = ("LOAD_ATTR", "LOAD_METHOD")
_BEHIND_SETATTR: Final = frozenset(
    {
        "vars",
        "__dict__",
        "__setattr__",
        "__delattr__",
        "force_setattr",
        "__setstate__",
        "__pydantic_fields_set__",
        "exec",
        "eval",
    }
)
_THAWING: Final = object.__setattr__
"""It can change a frozen record, which a call otherwise shares with the stored state."""
_CONSTRUCTORS: Final = frozenset(
    {"__new__", "__init__", "__post_init__", "__attrs_post_init__", "model_post_init", "__setstate__", "__setattr__"}
)
_SHARED_GENERATOR: Final = vars(sys.modules["random"])["_inst"]
_TABLE_ITEMS_MAX: Final = 1_000
"""A larger container holds data, and is no table of functions."""


class Reach(NamedTuple):
    may_vary: bool
    """The code can read a clock, or draw a random value."""
    aliases: list[Alias]
    """The global variables through which it can."""
    bypass: str
    """A function such as `list.sort`, or a thread, whose work a working copy would not notice."""
    only_assigns: bool
    """It names nothing, such as `vars`, with which it could change a record without assigning."""


def reach_of(function: object, classes: Collection[type]) -> Reach:
    """An attribute in the code may stand for a member of any of the `classes`."""
    packages = {cls.__module__.partition(".")[0] for cls in classes}

    def is_own(names: dict[str, Any]) -> bool:
        """A library calls such functions for its own containers, as in a subclass of `dict`."""
        package, file = names.get("__name__", "").partition(".")[0], str(names.get("__file__"))
        return package in packages or not ("site-packages" in file or "dist-packages" in file)

    values, aliases, names = _search(function, classes, lambda _: True)
    own = _search(function, classes, is_own)[0] if any(map(_is_bypass, values)) else ()
    bypass = min((_name_of(each) for each in own if _is_bypass(each)), default="")
    # In another thread, replog's own functions read the machine's clock and randomness.
    may_vary = any(map(_is_any_source, values)) or (any(map(_is_thread, own)) and not names.isdisjoint(_LOGGED_SOURCES))
    return Reach(may_vary, aliases, bypass, names.isdisjoint(_BEHIND_SETATTR))


def _search(
    function: object, classes: Iterable[type], enters: Callable[[dict[str, Any]], bool]
) -> tuple[list[Any], list[Alias], set[str]]:
    """Return all that `function` reaches through the modules whose globals it `enters`."""
    pending: list[Any] = [function]
    seen, aliases, names = dict[int, Any](), list[Alias](), set[str]()
    members = [item for cls in classes for item in own_members(cls).items()]
    while pending:
        while pending:
            if id(each := pending.pop()) in seen:
                continue
            seen[id(each)] = each
            with suppress(Exception):  # a proxy or a metaclass may fail on the lookup of any attribute
                if issubclass(type(each), type) and is_application(each.__module__):
                    members += own_members(each).items()
                    pending += _run_implicitly(each)
                elif is_application(type(each).__module__ or ""):
                    members += own_members(type(each)).items()
                    pending.append(getattr_static(type(each), "__call__", None))
                pending += _parts(each)
                for inner in functions_behind(each):
                    if is_application(inner.__globals__.get("__name__", "")) and enters(inner.__globals__):
                        names |= (own := {name for code in nested_code(inner.__code__) for name in code.co_names})
                        pending += _values_of(inner)
                        aliases += _aliases_in(inner.__globals__, own)
        pending = [member for name, member in members if name in names and id(member) not in seen]
    return list(seen.values()), aliases, names


def _run_implicitly(cls: type) -> Iterator[Any]:
    """The members that may run although no code names them: hooks, validators and factories."""
    has_validators = records.is_model(cls) or hasattr(cls, "__attrs_attrs__")
    for name, member in own_members(cls).items():
        # From Python 3.14 on, the function for the annotations holds all members of the class.
        if (has_validators or name.startswith("__")) and not name.startswith("__annotate"):
            yield member
    yield from (each.factory for each in records.defaults_of(cls).values()) if records.is_record(cls) else ()


def _parts(value: Any) -> Iterable[Any]:
    kind = type(value)
    if kind in (list, tuple, dict) and len(value) <= _TABLE_ITEMS_MAX:
        return list(value.values() if kind is dict else value)
    return [value.func] if kind is partial else [value.__func__] if kind is MethodType else []


def _values_of(function: FunctionType) -> Iterator[Any]:
    """What `function` may reach, apart from the members of classes."""
    yield from (named := list(named_values(function, {}, tells_attributes=True)))
    yield from (*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values())
    enclosed = [it for cell in function.__closure__ or () for it in gc.get_referents(cell)]
    imports, used = _in_bytecode(function.__code__)
    yield from (*enclosed, *used)
    modules = [each for each in (*named, *enclosed, *map(sys.modules.get, imports)) if type(each) is ModuleType]
    for module in modules:  # the list grows, for a name such as `package.module.function`
        yield from (found := [vars(module)[name] for name in attribute_names(function.__code__) & vars(module).keys()])
        modules += [each for each in found if type(each) is ModuleType and each not in modules]


@lru_cache(maxsize=4096)
def _in_bytecode(code: CodeType) -> tuple[list[str], list[Any]]:
    """The modules that `code` imports, and what it uses of the standard classes."""
    steps = [it for each in nested_code(code) for it in dis.get_instructions(each) if it.opname not in _FILLERS]
    used: list[Any] = []
    for one, following in pairwise(steps):
        if one.argval == "Random" and (following.opname, following.arg) == ("CALL", 0):
            used.append(SystemRandom)  # it has no seed
        elif one.opname == "LOAD_GLOBAL" and one.argval in _CONTAINERS and following.opname in _ATTRIBUTE_LOADS:
            used.append(getattr(_CONTAINERS[one.argval], following.argval, None))
        elif following.argval == "force_setattr" or (one.argval, following.argval) == ("object", "__setattr__"):
            used += [] if code.co_name in _CONSTRUCTORS else [_THAWING]
    return [each.argval for each in steps if each.opname == "IMPORT_NAME"], used


def _is_any_source(value: Any) -> bool:
    if type(value) in (staticmethod, FunctionType) and getattr(value, "__module__", "") in _STAND_INS:
        return True
    if type(value) in (FunctionType, BuiltinFunctionType) and value.__name__ in _OTHER_SOURCES:
        return True
    is_clock = type(value) is BuiltinFunctionType and value.__module__ == "time" and value.__name__ in _OTHER_CLOCKS
    return is_clock or value is SystemRandom or is_source(value)


def _is_thread(value: Any) -> bool:
    return issubclass(value if type(value) is type else type(value), Thread | ThreadPoolExecutor)


def _name_of(value: Any) -> str:
    return "a thread" if _is_thread(value) else str(value.__qualname__)


def _is_bypass(value: Any) -> bool:
    if value is _THAWING or value is msgspec.convert or _is_thread(value):  # `convert` passes on stored items
        return True
    if type(value) is BuiltinFunctionType:
        return value.__module__ == "_heapq"  # it is held where `heaps` has not replaced it
    if type(value) not in (MethodDescriptorType, WrapperDescriptorType):
        return False
    names = WRITERS | _OTHER_WRITERS | (frozenset() if value.__objclass__ is set else _READERS)
    return value.__objclass__ in _CONTAINERS.values() and value.__name__ in names


def _aliases_in(namespace: dict[str, Any], names: set[str]) -> Iterator[Alias]:
    for name in names & namespace.keys():
        if type(value := namespace[name]) is BuiltinFunctionType and _is_any_source(value):
            module = "random" if isinstance(value.__self__, Random) else value.__module__
            if module == "time" or value.__self__ is _SHARED_GENERATOR:
                yield Alias(namespace, name, module, value.__name__)
