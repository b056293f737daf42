"""Searches the bytecode of a replicated class, without running it."""

from __future__ import annotations

import dis
import sys
from collections.abc import Iterable, Iterator
from datetime import datetime
from random import Random
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import Any, Final

from replog.objects.encoding import records
from replog.text.source import nested_code

_STORES: Final = frozenset({"STORE_ATTR", "STORE_SUBSCR", "STORE_SLICE", "DELETE_ATTR", "DELETE_SUBSCR"})
_WRITERS: Final = frozenset(
    {"append", "appendleft", "extend", "insert", "add", "update", "setdefault", "sort", "reverse", "rotate", "clear"}
    | {"pop", "popleft", "popitem", "remove", "discard", "move_to_end", "heappush", "heappop", "setattr", "__setattr__"}
)
_NOT_IMPLICIT: Final = frozenset(
    {"__new__", "__init__", "__post_init__", "__attrs_post_init__", "__init_subclass__", "__call__", "__setstate__"}
    | {
        "__getattr__",
        "__setattr__",
        "__delattr__",
        "__getitem__",
        "__setitem__",
        "__delitem__",
        "__enter__",
        "__exit__",
    }
    | {"__iadd__", "__isub__", "__imul__", "__ior__", "__iand__", "__ixor__", "__copy__", "__deepcopy__"}
    | {"__getstate__", "__reduce__", "__reduce_ex__", "__get_pydantic_core_schema__"}
)
"""A dry run intercepts these special methods, or never calls them."""
_LIBRARIES: Final = ("replog", "pydantic", "msgspec", "attr")
_SOURCES: Final = frozenset(
    {"time", "time_ns", "monotonic", "perf_counter", "now", "utcnow", "today", "uuid1", "uuid4", "uuid7", "urandom"}
)
_SOURCE_MODULES: Final = ("time", "datetime", "uuid", "os", "posix", "nt")
_RANDOM_MODULES: Final = ("random", "secrets")


def may_vary(function: object, cls: type) -> bool:
    """Whether a method of `cls`, or application code that it names, refers to a clock or chance.

    That is no error, since the value may only be logged. It selects the costly checks.
    """
    members = _own_members(cls)
    pending: list[Any] = [function]
    seen: dict[int, object] = {}
    while pending:
        if id(each := pending.pop()) in seen:
            continue
        seen[id(each)] = each
        if _is_source(each):
            return True
        if isinstance(each, type) and _is_application(each.__module__):
            pending += _own_members(each).values()
            pending += [it.factory for it in records.defaults_of(each).values()] if records.is_record(each) else []
        for inner in _functions(each):
            if _is_application(inner.__globals__.get("__name__", "")):
                pending += _named_values(inner, members)
    return False


def _named_values(function: FunctionType, members: dict[str, Any]) -> Iterator[Any]:
    """What the names in `function` may stand for, also as attributes of the modules among them."""
    names = {name for code in nested_code(function.__code__) for name in code.co_names}
    found = [scope[name] for scope in (function.__globals__, members) for name in names if name in scope]
    yield from found
    for module in (each for each in found if type(each) is ModuleType):
        yield from (vars(module)[name] for name in names if name in vars(module))
    if not names.isdisjoint({"datetime", "date"}):
        yield from (getattr(datetime, name) for name in names & {"now", "utcnow", "today"})


def _is_source(value: Any) -> bool:
    if not issubclass(type(value), (FunctionType, BuiltinFunctionType, MethodType)):
        return False
    owner = getattr(value, "__self__", None)
    if issubclass(type(owner), Random):
        return True
    module = owner.__module__ if isinstance(owner, type) else value.__module__
    return module in _RANDOM_MODULES or (module in _SOURCE_MODULES and value.__name__ in _SOURCES)


def _is_application(module: str) -> bool:
    package = module.partition(".")[0]
    return package not in _LIBRARIES and package not in sys.stdlib_module_names


def writing_special_method(classes: Iterable[type]) -> str:
    """The name of a special method, such as `__len__`, that seems to change something; or empty."""
    for cls in classes:
        members = _own_members(cls)
        for name in members.keys() - _NOT_IMPLICIT:
            if name.startswith("__") and name.endswith("__") and _writes(name, members, set()):
                return f"{cls.__name__}.{name}"
    return ""


def _writes(name: str, members: dict[str, Any], seen: set[str]) -> bool:
    seen.add(name)
    for function in _functions(members[name]):
        if function.__code__.co_filename.startswith("<") or not _is_application(
            function.__globals__.get("__name__", "")
        ):
            continue  # such as the `__repr__` of a dataclass
        for code in nested_code(function.__code__):
            steps = {each.opname for each in dis.get_instructions(code)}
            is_writing = not (_WRITERS.isdisjoint(code.co_names) and _STORES.isdisjoint(steps))
            # Formatting often collects its parts in a local list or dict.
            if "STORE_ATTR" in steps if name in ("__repr__", "__str__", "__format__") else is_writing:
                return True
            if any(_writes(each, members, seen) for each in code.co_names if each in members and each not in seen):
                return True
    return False


def _own_members(cls: type) -> dict[str, Any]:
    bases = [base for base in reversed(cls.__mro__) if _is_application(base.__module__)]
    return {name: value for base in bases for name, value in vars(base).items()}


def _functions(member: Any) -> Iterator[FunctionType]:
    """The function behind a method or a property, and those that it decorates."""
    if isinstance(member, property | staticmethod | classmethod):
        member = member.fget if isinstance(member, property) else member.__func__
    while type(member) is FunctionType:
        yield member
        member = vars(member).get("__wrapped__")
