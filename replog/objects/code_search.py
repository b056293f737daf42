"""Searches the bytecode of a replicated class, without running it."""

from __future__ import annotations

import dis
import inspect
import sys
from collections import deque
from collections.abc import Callable, Collection, Iterator
from datetime import datetime
from functools import lru_cache
from itertools import pairwise
from random import Random
from types import BuiltinFunctionType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any, Final

from replog.objects.encoding import records
from replog.text.source import nested_code

_STORES: Final = frozenset({"STORE_ATTR", "STORE_SUBSCR", "STORE_SLICE", "DELETE_ATTR", "DELETE_SUBSCR"})
_ATTRIBUTE_LOADS: Final = frozenset({"LOAD_ATTR", "LOAD_METHOD", "IMPORT_FROM"})
WRITERS: Final = frozenset(
    {"append", "appendleft", "extend", "insert", "add", "update", "setdefault", "sort", "reverse", "rotate", "clear"}
    | {"pop", "popleft", "popitem", "remove", "discard", "move_to_end", "heappush", "heappop", "setattr", "__setattr__"}
    | {"extendleft", "subtract", "difference_update", "intersection_update", "symmetric_difference_update", "shuffle"}
    | {"heapify", "heapreplace", "heappushpop", "insort", "insort_left", "insort_right", "delattr", "__setitem__"}
)
_FUNCTION_HOLDERS: Final = (FunctionType, property, staticmethod, classmethod)
_LIBRARIES: Final = ("replog", "pydantic", "msgspec", "attr")
_SOURCES: Final = frozenset(
    {"time", "time_ns", "monotonic", "perf_counter", "now", "utcnow", "today", "uuid1", "uuid4", "uuid7", "urandom"}
)
_SOURCE_MODULES: Final = ("time", "datetime", "uuid", "os", "posix", "nt")
_RANDOM_MODULES: Final = ("random", "secrets")


def names_used(function: Callable[..., Any]) -> set[str]:
    """The attributes and globals that the code of `function` itself names, and its strings."""
    own = getattr(inspect.unwrap(function), "__code__", None)
    codes = nested_code(own) if own is not None else ()
    return {name for code in codes for name in (*code.co_names, *code.co_consts) if type(name) is str}


def may_vary(function: object, cls: type, *, tells_attributes: bool) -> bool:
    """Whether a method of `cls`, or application code that it names, refers to a clock or chance.

    That is no error, since the value may only be logged. It selects the costly checks. Without
    `tells_attributes`, as before cluster version 14, `time.sleep` is taken to name `time.time` too.
    """
    members = own_members(cls)
    pending: list[Any] = [function]
    seen: dict[int, object] = {}
    while pending:
        if id(each := pending.pop()) in seen:
            continue
        seen[id(each)] = each
        if is_source(each):
            return True
        if isinstance(each, type) and is_application(each.__module__):
            pending += own_members(each).values()
            pending += [it.factory for it in records.defaults_of(each).values()] if records.is_record(each) else []
        for inner in functions_behind(each):
            if is_application(inner.__globals__.get("__name__", "")):
                pending += named_values(inner, members, tells_attributes=tells_attributes)
    return False


def named_values(function: FunctionType, members: dict[str, Any], *, tells_attributes: bool = False) -> Iterator[Any]:
    """What the names in `function` may stand for, also as attributes of the modules among them."""
    names = {name for code in nested_code(function.__code__) for name in code.co_names}
    found = [scope[name] for scope in (function.__globals__, members) for name in names if name in scope]
    yield from found
    for module in (each for each in found if type(each) is ModuleType):
        attributes = attribute_names(function.__code__) if tells_attributes else names
        yield from (vars(module)[name] for name in attributes if name in vars(module))
    if not names.isdisjoint({"datetime", "date"}):
        yield from (getattr(datetime, name) for name in names & {"now", "utcnow", "today"})


@lru_cache(maxsize=4096)
def attribute_names(code: CodeType) -> set[str]:
    instructions = (each for inner in nested_code(code) for each in dis.get_instructions(inner))
    return {each.argval for each in instructions if each.opname in _ATTRIBUTE_LOADS}


def is_source(value: Any) -> bool:
    """Whether `value` is a function that reads a clock or draws a random value."""
    if not issubclass(type(value), (FunctionType, BuiltinFunctionType, MethodType)):
        return False
    owner = getattr(value, "__self__", None)
    if issubclass(type(owner), Random):
        return True
    module = owner.__module__ if isinstance(owner, type) else value.__module__
    return module in _RANDOM_MODULES or (module in _SOURCE_MODULES and value.__name__ in _SOURCES)


def is_application(module: str) -> bool:
    """Whether `module` is neither in the standard library nor in one that replog supports."""
    package = module.partition(".")[0]
    return package not in _LIBRARIES and package not in sys.stdlib_module_names


def may_assign(method: object, cls: type, name: str) -> bool:
    """Whether a method of `cls`, or application code that it names, could set the field `name`."""
    signs = (name, "setattr", "__setattr__", "force_setattr", "__dict__", "vars")
    codes = _reachable_code(method, [dict(vars(each)) for each in cls.__mro__])
    return any(sign in code.co_names for code in codes for sign in signs)


def changed_globals(methods: list[object], cls: type, ids: Collection[int]) -> Iterator[tuple[FunctionType, str]]:
    """Yield each function that `methods` reach, with each global variable that it visibly changes.

    Only the variables whose values have one of these `ids` count.
    """
    for function in _reachable_functions(methods, [own_members(cls)]):
        codes = list(nested_code(function.__code__))
        for name in sorted({name for code in codes for name in code.co_names}):
            value = function.__globals__.get(name)
            if id(value) in ids and any(_changes_global(code, name, value) for code in codes):
                yield function, name


def _changes_global(code: CodeType, name: str, value: object) -> bool:
    """The operations of a chain such as `jobs[key].done = True` all start at the same column."""
    start = None
    is_container = isinstance(value, list | dict | set | deque | bytearray)
    steps = (each for each in dis.get_instructions(code) if each.opname != "EXTENDED_ARG")
    for before, step in pairwise(steps):
        if before.opname == "LOAD_GLOBAL" and before.argval == name:
            if is_container and step.opname in _ATTRIBUTE_LOADS and step.argval in WRITERS:
                return True
            start = _start_of(before)
        if start is not None and _start_of(step) == start:
            if step.opname in _STORES:
                return True
            if step.opname.startswith("CALL"):  # it may return a copy
                start = None
    return False


def _start_of(step: dis.Instruction) -> tuple[int | None, int] | None:
    where = step.positions
    return None if where is None or where.col_offset is None else (where.lineno, where.col_offset)


def _reachable_code(member: object, scopes: list[dict[str, Any]]) -> Iterator[CodeType]:
    """The application's code in `member`, and in what it names in `scopes` or in its package."""
    return (code for each in _reachable_functions([member], scopes) for code in nested_code(each.__code__))


def _reachable_functions(members: list[object], scopes: list[dict[str, Any]]) -> Iterator[FunctionType]:
    pending = [function for member in members for function in functions_behind(member)]
    seen: set[FunctionType] = set()
    while pending:
        function = pending.pop()
        module = function.__globals__.get("__name__", "")
        if function.__name__ == "__annotate__":
            continue  # the compiler generates it from Python 3.14 on, but under the source file's name
        if function in seen or function.__code__.co_filename.startswith("<") or not is_application(module):
            continue  # such as the `__repr__` of a dataclass
        seen.add(function)
        yield function
        for code in nested_code(function.__code__):
            pending += (it for scope in scopes for name in code.co_names for it in functions_behind(scope.get(name)))
        # `isinstance` would evaluate a lazy proxy, which may raise before it is configured.
        values = (each for each in named_values(function, {}) if issubclass(type(each), _FUNCTION_HOLDERS))
        named = (it for value in values for it in functions_behind(value))
        pending += (it for it in named if (it.__module__ or "").partition(".")[0] == module.partition(".")[0])


def own_members(cls: type) -> dict[str, Any]:
    bases = [base for base in reversed(cls.__mro__) if is_application(base.__module__)]
    return {name: value for base in bases for name, value in vars(base).items()}


def functions_behind(member: Any) -> Iterator[FunctionType]:
    """The function behind a method or a property, and those that it decorates."""
    if isinstance(member, property | staticmethod | classmethod):
        member = member.fget if isinstance(member, property) else member.__func__
    while type(member) is FunctionType:
        yield member
        member = vars(member).get("__wrapped__")
