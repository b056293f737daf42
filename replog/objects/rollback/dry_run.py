"""Shows that a command has raised before it changed anything, so that it needs no rollback.

A typical command checks its arguments first: `if seat in self.sold: raise ValueError`. Rolling it
back would copy the whole object, which can take most of a second, although nothing has changed.

Successful commands pay nothing to avoid that. After a failure, the command runs again on the shadow
copy, which has the previous state. `replog.objects.rollback.instrumentation` compiles it so that
each call, attribute and subscript goes through `DryRun`, which stops the run before any operation
that could change the state. If the run reaches the same exception instead, the first run has
changed nothing either, because commands are deterministic. Stopping is always safe: it only costs
the rollback. So whatever this module does not understand stops the run.

The one change that the run allows is the key that a `defaultdict` adds when it is read, as in
`if self.stock[item] < count: raise`. That key is removed again, from the copy and from the object.

A command may still build a message or a temporary list. So the run records the *origin* of each
value that is outside the state, and takes any other mutable value for a part of the state. A value
is *harmless* if no code can reach the state through it. Code that is given only harmless values
runs as it is, such as a regular expression or the constructor of a pydantic model. Python code that
is given a part of the state is instrumented in turn.

The special methods that operators, iteration, formatting and copying call are not intercepted. So
they must not change the state; `replog.objects.code_search.SpecialMethods` looks for ones that may.

A reference to a hosted object leads to its shadow copy, and always counts as a part of the state.
Code that runs as it is can still reach a hosted object through a global variable. That stops the
run too.
"""

from __future__ import annotations

import copy
import json
import logging
import operator
import re
import sys
from abc import ABCMeta
from bisect import bisect_left, bisect_right
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from enum import Enum
from functools import partial, reduce
from heapq import heappop
from itertools import chain, islice
from math import fsum
from operator import attrgetter, getitem, itemgetter
from traceback import walk_stack, walk_tb
from types import (
    BuiltinFunctionType,
    CodeType,
    FrameType,
    FunctionType,
    GeneratorType,
    GetSetDescriptorType,
    MemberDescriptorType,
    MethodDescriptorType,
    MethodType,
    MethodWrapperType,
    ModuleType,
    TracebackType,
    WrapperDescriptorType,
)
from typing import Any, Final, NamedTuple, NoReturn

import msgspec

from replog.objects import routing
from replog.objects.code_search import SpecialMethods, is_application
from replog.objects.encoding import records
from replog.objects.encoding.converters import MAPPINGS
from replog.objects.references import Reference
from replog.objects.replicated import Replicated
from replog.objects.rollback.copying import IMMUTABLE
from replog.objects.rollback.instrumentation import instrumented_code
from replog.objects.rollback.undo import ShadowCopy
from replog.system.interrupts import reraise_if_interrupt
from replog.text.source import nested_code

# The origins of a value that is outside the state.
_GLOBAL: Final = 0
"""A global variable or a part of one. It outlives the run, so it must not receive the state."""
_CLEAN: Final = 1
"""A value that this run has created, and that has no reference to the state."""
_MIXED: Final = 2
"""A value that this run has created, and that may refer to the state, such as `[self.orders]`.

The run may change the value itself, but what it reads from it counts as a part of the state.
"""
_VALUES: Final = IMMUTABLE | {slice, range, re.Pattern, re.Match}
"""The classes whose instances cannot change, and so need no origin."""
_CONTAINERS: Final = frozenset({*MAPPINGS, list, deque, set, frozenset, tuple, bytearray})
"""The built-in collections, whose methods this module knows."""
_SURVEYED_ITEMS_MAX: Final = 1_000
"""A larger collection is assumed to refer to the state, since inspecting it would be slow."""
_ABSENT: Final[Any] = object()
_PLAIN_DESCRIPTORS: Final = frozenset(
    {FunctionType, staticmethod, classmethod, MemberDescriptorType, GetSetDescriptorType, MethodDescriptorType}
    | {WrapperDescriptorType, type(vars(dict)["fromkeys"]), type(vars(records.Default)["value"]), Reference}
)
"""The kinds of class attribute that can be read without running application code."""
_COPYING_FUNCTIONS: Final = frozenset(map(id, (list, set, dict, sorted, deque, Counter, OrderedDict)))
"""Functions that return a new collection, which the run may then change. They are listed by `id`,
since a callable of the application need not be hashable.
"""
_READING_FUNCTIONS: Final = _COPYING_FUNCTIONS | frozenset(
    map(
        id,
        (
            *(len, isinstance, sum, min, max, any, all, tuple, frozenset, enumerate, zip, reversed, next, type, super),
            *(str, repr, format, bool, int, float, bytes, abs, round, id, hash, callable, vars),
            *(chain, islice, fsum, bisect_left, bisect_right, Counter.most_common, Counter.total),
        ),
    )
)
"""Functions that may be given a part of the state, because they only read their arguments."""
_READING_METHODS: Final = frozenset(
    {"get", "keys", "values", "items", "count", "index", "copy", "join", "format", "__contains__", "__len__"}
    | {"decode", "hex", "startswith", "endswith"}
    | {"issubset", "issuperset", "isdisjoint", "union", "intersection", "difference", "symmetric_difference"}
)
"""The methods of built-in collections and strings that change nothing."""
_READING_OPERATORS: Final = frozenset({"__contains__", "__len__", "__iter__", "__bool__", "__repr__", "__str__"})
"""The special methods of a hosted object that may run without instrumentation."""
_LOOKUP_IN_TEMPLATE: Final = re.compile(r"\{[^{}:!]*[.\[]")
"""Finds a template that could run a property unseen, as in `"{0.total}".format(order)`."""
_REPLACE_IN_TUPLE: Final = records.Default._replace.__code__
"""The code of `_replace`, which all `NamedTuple` classes share."""
_MODEL_DUMPS: Final = ("BaseModel.model_dump", "BaseModel.model_dump_json")
_REMOVING_METHODS: Final = frozenset({"pop", "popleft", "popitem", "remove", "discard"})
"""These methods change nothing if they find nothing to remove, as in `self.orders.pop(unknown)`."""
_NEED_THEIR_CALLER: Final = frozenset(map(id, (locals, globals, vars, dir, eval, exec)))
"""Functions that inspect the calling frame, which would be the guard's and not the command's."""
_OUTPUT: Final = frozenset(
    id(each)
    for cls in (logging, logging.Logger, logging.LoggerAdapter)
    for each in (print, cls.debug, cls.info, cls.warning, cls.error, cls.exception, cls.critical, cls.log)
)
"""The functions that print or log. The run skips them, or each message would appear twice."""
_IN_PLACE: Final = tuple(
    f"__i{name}__"
    for name in (
        "add",
        "sub",
        "mul",
        "matmul",
        "truediv",
        "floordiv",
        "mod",
        "pow",
        "and",
        "or",
        "xor",
        "lshift",
        "rshift",
    )
)


class _Instrumented(NamedTuple):
    """The recompiled form of a function."""

    code: CodeType
    global_names: tuple[str, ...]
    """The global variables that the function may use."""


class _Stopped(GeneratorExit):
    """Ends a dry run, because its next operation could change the state.

    It is a `GeneratorExit` since it may be raised in the `finally` of an abandoned generator, where
    Python would print any other exception.
    """


def close_generators(error: BaseException) -> None:
    """End the generators that the traceback of `error` keeps alive.

    Suppose that a command raises in a loop over a generator whose `finally` changes the state. That
    block would otherwise run after the rollback, whenever the exception is dropped.
    """
    for frame in _frames_of(error):
        if is_application(frame.f_globals.get("__name__", "")):
            for value in list(frame.f_locals.values()):
                if type(value) is GeneratorType:
                    with suppress(Exception):  # the command has failed already
                        value.close()


def _frames_of(error: BaseException) -> Iterator[FrameType]:
    """The frames that `error` has ended, and those of the exceptions that they were handling."""
    frames = [frame for frame, _ in walk_tb(error.__traceback__)]
    yield from frames[1:]  # the first one has caught it
    seen: set[int] = set()
    earlier = error.__context__
    while earlier is not None and id(earlier) not in seen:
        seen.add(id(earlier))
        inner, earlier = [frame for frame, _ in walk_tb(earlier.__traceback__)], earlier.__context__
        # The program may have been handling an unrelated exception when it started the node.
        if inner and any(frame in frames[1:] for frame, _ in walk_stack(inner[0])):
            yield from inner


class DryRun:
    """The guard that instrumented code calls. It serves one object, and one run at a time."""

    def __init__(self) -> None:
        self._instrumented: dict[CodeType, _Instrumented | None] = {}
        """The recompiled form of each original code, or None if its source is unavailable."""
        self._own_code: set[int] = set()
        """The `id` of each instrumented code object, including those of nested functions."""
        self._origins: dict[int, tuple[int, object]] = {}
        """The origin of each value outside the state, and the value, by its `id`.

        Holding the value prevents a part of the state from reusing its `id`.
        """
        self._paths: dict[int, tuple[Any, Callable[[Any, Any], Any], Any, object]] = {}
        """For each part of the state by `id`: its parent, the reader, the key and the part."""
        self._defaults: list[tuple[dict[Any, Any], Any]] = []
        """The keys that a `defaultdict` of the state has added when they were read."""
        self._obstacle = ""
        """Why the run was first stopped; empty if it was not."""
        self._shadows: Sequence[ShadowCopy] = ()
        self._special = SpecialMethods((), frozenset(), has_nested=False)

    def obstacle(
        self,
        function: Callable[..., Any],
        decode_arguments: Callable[[], tuple[Any, ...]],
        error: BaseException,
        shadows: Sequence[ShadowCopy],
        router: routing.Router,
        special: SpecialMethods,
    ) -> str:
        """Return why a rollback is needed after `function` has raised `error`; empty if none is.

        `shadows` have the previous states of the objects that the command has used, and this call
        leaves them unchanged. `function` is a method of the first of these objects.
        `decode_arguments` returns new arguments, since the first run may have changed its own.
        """
        self._obstacle, self._special, self._shadows, is_repeated = "", special, shadows, False

        def run() -> None:
            self._adopt(arguments := decode_arguments())
            # With several objects, the router directs each access of the original to its copy.
            own = shadows[0].original if len(shadows) > 1 else shadows[0].instance
            try:
                self._call_instrumented(function, (own, *arguments), {})
            except BaseException as again:
                close_generators(again)
                raise

        try:
            try:
                router.repeat(self._shadow_of, run)
            except BaseException as again:  # noqa: BLE001 - a command may raise anything
                reraise_if_interrupt(again)
                is_repeated = self._is_same_failure(error, again)
            if self._obstacle or not is_repeated:
                return self._obstacle or "it was not the command that raised, or it did not raise alike when repeated"
            return self._drop_live_defaults() if self._defaults else ""
        finally:
            for mapping, key in self._defaults:
                mapping.pop(key, None)
            self._origins, self._paths, self._defaults = {}, {}, []

    def _is_same_failure(self, first: BaseException, again: BaseException) -> bool:
        """Whether the dry run has raised `again` where the first run has raised `first`.

        Running out of memory or stack proves nothing. Instrumented code needs more of both, so it
        could fail before a change that the first run has made.
        """
        if type(again) is not type(first) or isinstance(first, RecursionError | MemoryError):
            return False
        lines = {line for frame, line in walk_tb(again.__traceback__) if id(frame.f_code) in self._own_code}
        return bool(lines) and lines <= {line for _, line in walk_tb(first.__traceback__)}

    def _shadow_of(self, instance: Replicated) -> Replicated:
        """Return the shadow copy to which the router directs an access of the hosted `instance`.

        Code that is not instrumented could change the copy unseen, so an access from such code
        stops the run. The exception is a reading special method of the object itself, as when
        instrumented code evaluates `item in self.stock`.
        """
        outermost = None
        for frame, _ in walk_stack(sys._getframe(1)):
            if frame.f_globals is globals() or id(frame.f_code) in self._own_code:
                break
            if frame.f_globals is not vars(routing):
                outermost = frame.f_code
        if outermost is not None:
            name = outermost.co_name
            method = _class_attribute(type(instance).__mro__, name) if name in _READING_OPERATORS else None
            if getattr(method, "__code__", None) is not outermost:
                self._stop(f"calls {outermost.co_qualname}, which uses {type(instance).__name__}")
        found = next((each.instance for each in self._shadows if each.original is instance), None)
        if found is None:
            self._stop(f"uses {type(instance).__name__} only when it is repeated")
        return found

    def _drop_live_defaults(self) -> str:
        """Remove the keys that the first run has added to the `defaultdict`s of the live objects.

        The dry run has seen only the copy of each dict. The live one is found by following the same
        attributes and keys from the live object. Returns an obstacle if that path is unknown.
        """
        live = {id(each.instance): each.original for each in self._shadows}

        def counterpart(value: object) -> Any:
            if id(value) in live:
                return live[id(value)]
            parent, read, key, _ = self._paths.pop(id(value))  # popped, in case the state has a cycle
            found = read(counterpart(parent), key)
            self._paths[id(value)] = parent, read, key, value
            return found

        try:
            added = [(counterpart(mapping), key) for mapping, key in self._defaults]
        except (LookupError, AttributeError):
            return "it read a missing key of a defaultdict that it had found by iteration; use `get`"
        for mapping, key in added:
            mapping.pop(key, None)
        return ""

    def _stop(self, what: str) -> NoReturn:
        """End the run. The cause is recorded, because the command may catch the exception."""
        if not self._obstacle:
            places = (
                f"{frame.f_code.co_filename}, line {line},"
                for frame, line in walk_stack(sys._getframe())
                if id(frame.f_code) in self._own_code and is_application(frame.f_globals.get("__name__", ""))
            )
            self._obstacle = f"{next(places, 'it')} {what}"
        raise _Stopped

    # -- what is outside the state ----------------------------------------------------------------

    def _is_harmless(self, value: Any) -> bool:
        """Whether no code can reach the state through `value`."""
        if type(value) in _VALUES:
            return True
        if (known := self._origins.get(id(value))) is not None:
            origin, _ = known
            return origin != _MIXED
        if type(value) is tuple or type(value) is frozenset:
            return self._are_harmless(value)
        return issubclass(type(value), (Enum, type, ModuleType))

    def _are_harmless(self, values: Any) -> bool:
        return len(values) <= _SURVEYED_ITEMS_MAX and all(map(self._is_harmless, values))

    def _note(self, value: Any, origin: int) -> Any:
        """Record that `value` is outside the state, unless its origin is known. Return `value`."""
        if type(value) not in _VALUES and not issubclass(type(value), routing.Guard):
            self._origins.setdefault(id(value), (origin, value))
        return value

    def _adopt(self, values: Iterable[Any]) -> None:
        """Record `values` and all inside them as clean: they were just decoded or deep-copied."""
        for value in values:
            if (cls := type(value)) not in _VALUES and id(value) not in self._origins:
                self._origins[id(value)] = _CLEAN, value
                if cls in _CONTAINERS:
                    self._adopt(value.values() if cls in MAPPINGS else value)
                else:
                    self._adopt([getattr(value, name, None) for name in records.field_names(cls)])

    def _part_of(self, owner: object, part: Any) -> Any:
        """Give `part` the origin of the harmless `owner` that it was read from, and return it."""
        origin, _ = self._origins.get(id(owner), (_GLOBAL, owner))  # a class or module has no record
        return self._note(part, origin)

    def _found(self, owner: object, read: Callable[[Any, Any], Any], key: Any) -> Any:
        """Read a part of the state from `owner`, and keep its path for `_drop_live_defaults`."""
        part = read(owner, key)
        if type(part) not in _VALUES:
            self._paths.setdefault(id(part), (owner, read, key, part))
        return part

    def _check_store(self, target: object, *values: Any) -> None:
        """Stop unless `target` is outside the state, and may receive `values`."""
        origin, _ = self._origins.get(id(target), (None, target))
        if origin is None:
            self._stop("changes the state")
        if origin != _MIXED and not self._are_harmless(values):
            if origin == _GLOBAL:
                self._stop("stores a part of the state in a global variable")
            self._mix()

    def _mix(self) -> None:
        """Mark all clean values as mixed, because one of them has received a part of the state.

        After `outer = [inner]` and `inner.append(self.orders)`, the state can also be reached from
        `outer`. The run does not track which value contains which.
        """
        self._origins = {
            key: (_MIXED if origin == _CLEAN else origin, each) for key, (origin, each) in self._origins.items()
        }

    # -- what instrumented code calls -------------------------------------------------------------

    def view(self, value: object) -> object:
        """Return a stand-in for `value` that passes one attribute or item access to the guard."""
        return value if type(value) in _VALUES else _View((self, value))

    def updated_view(self, value: object) -> object:
        """Like `view`, for the target of an operator such as `+=`."""
        return _UpdatedView((self, value))

    def created(self, value: Any) -> Any:
        """Record the origin of a collection that the run has just built, and return it."""
        is_clean = self._are_harmless(value) and (type(value) is not dict or self._are_harmless(value.values()))
        return self._note(value, _CLEAN if is_clean else _MIXED)

    def managed(self, manager: Any) -> object:
        """Return what a `with` statement enters, so that the methods of `manager` are guarded."""
        return manager if self._is_harmless(manager) else _Managed(self, manager)

    def raised(self, error: BaseException | None) -> None:
        """Allow changes to `error`, since `contextlib` assigns to the traceback of an exception."""
        self._note(error, _MIXED)

    def matched(self, subject: object, *reads: tuple[Any, ...]) -> object:
        """Stop if a class pattern of a `match` statement could run a property of `subject`.

        Each of `reads` describes one pattern: its class, the number of its positional parts, and
        then its keywords. For `case Order(number, total=0)`, that is `(Order, 1, "total")`.
        """
        for cls, count, *keywords in reads if not self._is_harmless(subject) else ():
            if not _are_plain_fields(cls, (*getattr(cls, "__match_args__", ())[:count], *keywords)):
                self._stop(f"matches an attribute of {cls.__name__} that is not a field")
        return subject

    def operate(self, name: str, left: Any, right: Any) -> Any:
        """Apply the binary operator `name`. A result such as `self.items + [new]` is new."""
        if name == "mod":
            self.formatted(right)
        result = getattr(operator, name)(left, right)
        are_builtin = all(type(each) in _CONTAINERS or type(each) in _VALUES for each in (left, right))
        return self.created(result) if are_builtin and type(result) in (list, set, dict, Counter) else result

    def formatted(self, value: Any) -> Any:
        """Check `value`, the right side of `%`, and return it.

        A template such as `%(name)s` reads its items unseen, which could add a key to a
        `defaultdict` or run the application's `__getitem__`.
        """
        cls = type(value)
        has_own_lookup = type(_class_attribute(cls.__mro__, "__getitem__")) is FunctionType
        if (cls is defaultdict or has_own_lookup) and not self._is_harmless(value):
            self._stop(f"formats a {cls.__name__} with `%`")
        return value

    def check_update(self, value: Any) -> Any:
        """Stop if an operator such as `+=` would change the state through its left side `value`."""
        cls = type(value)
        if cls not in _VALUES and any(hasattr(cls, name) for name in _IN_PLACE):
            self._check_store(value)
            if cls not in _CONTAINERS:
                self._stop(f"updates a {cls.__name__} in place")
        return value

    def merged(self, value: Any) -> Any:
        """Note that an operator such as `+=` may store its right side `value` in its left side."""
        if not self._is_harmless(value):
            self._mix()
        return value

    # -- attributes and items ---------------------------------------------------------------------

    def get_attribute(self, owner: Any, name: str) -> Any:
        """Read `owner.name` as Python would, but instrument a property or `__getattr__`."""
        if self._is_harmless(owner):
            return self._part_of(owner, getattr(owner, name))
        cls: Any = type(owner)
        if issubclass(cls, routing.Guard) and (shadow := routing.destination(owner)) is not owner:
            return routing.rebound(self.get_attribute(shadow, name), shadow, owner)
        bases = cls.__mro__
        if cls is super:  # `super().name` searches only the classes after the current one
            bases = owner.__self_class__.__mro__
            bases = bases[bases.index(owner.__thisclass__) + 1 :]
        elif type(cls.__getattribute__) is not WrapperDescriptorType:
            self._stop(f"reads an attribute of {cls.__name__}, which has a `__getattribute__`")
        inherited = _class_attribute(bases, name)
        if type(inherited) is property:
            return self.call(inherited.fget, owner.__self__ if cls is super else owner)
        is_descriptor = hasattr(type(inherited), "__get__")
        if is_descriptor and type(inherited) not in _PLAIN_DESCRIPTORS:
            self._stop(f"reads the {type(inherited).__name__} `{name}`")
        try:
            part = self._found(owner, cls.__getattribute__, name)
        except AttributeError:
            if (fallback := _class_attribute(bases, "__getattr__")) is _ABSENT:
                raise
            return self.call(fallback, owner, name)
        return self._note(part, _GLOBAL) if part is inherited and not is_descriptor else part

    def set_attribute(self, owner: Any, name: str, *value: Any) -> None:
        """Assign `owner.name`, or delete it without a `value`. Stop if `owner` is in the state."""
        self._check_store(owner, *value)
        cls: Any = type(owner)
        is_plain = {type(cls.__setattr__), type(cls.__delattr__)} == {WrapperDescriptorType}
        inherited = type(_class_attribute(cls.__mro__, name))
        has_setter = hasattr(inherited, "__set__") and inherited not in _PLAIN_DESCRIPTORS
        if (has_setter or not is_plain) and not self._is_harmless(owner):
            self._stop(f"calls a setter of {cls.__name__}")
        (setattr if value else delattr)(owner, name, *value)

    def get_item(self, owner: Any, key: Any) -> Any:
        """Read `owner[key]`, and remember the key if a `defaultdict` of the state adds it."""
        cls = type(owner)
        if self._is_harmless(owner) and self._is_harmless(key):
            return self._part_of(owner, owner[key])
        if cls is defaultdict and owner.default_factory is not None and key not in owner:
            default = self.call(owner.default_factory)
            if id(owner) in self._origins:
                self._check_store(owner, key, default)
            else:
                self._defaults.append((owner, key))
            owner[key] = default
            return default
        if cls is list and type(key) is slice:
            return self.created(owner[key])
        if cls in _CONTAINERS or records.is_named_tuple(cls):
            return self._found(owner, getitem, key)
        if type(method := _class_attribute(cls.__mro__, "__getitem__")) is not FunctionType:
            self._stop(f"reads an item of a {cls.__name__}")
        return self.call(method, owner, key)

    def set_item(self, owner: Any, key: Any, *value: Any) -> None:
        """Assign `owner[key]`, or delete it without a `value`. Stop if `owner` is in the state."""
        # Deleting a missing key changes nothing. It is often how the command has failed.
        if value or type(owner) not in MAPPINGS or key in owner:
            self._check_store(owner, key, *value)
            if type(owner) not in _CONTAINERS and not self._is_harmless(owner):
                self._stop(f"changes an item of a {type(owner).__name__}")
        if value:
            owner[key] = value[0]
        else:
            del owner[key]

    # -- calls ------------------------------------------------------------------------------------

    def call(self, function: Any, /, *args: Any, **kwargs: Any) -> Any:
        """Make a call for instrumented code.

        The function runs as it is if it gets only harmless values, or is known to only read.
        Otherwise it is instrumented if it is written in Python, and else the run usually stops.
        """
        if type(function) is MethodType:
            function, args = function.__func__, (function.__self__, *args)
        cls, key = type(function), id(function)
        if key in _OUTPUT:
            if args and type(args[-1]) is defaultdict:
                self.formatted(args[-1])
            return None  # the first run has written it
        if key in _NEED_THEIR_CALLER and not (function is vars and args):
            self._stop(f"calls `{function.__name__}`")
        if cls is FunctionType and id(function.__code__) in self._own_code:
            return function(*args, **kwargs)  # the run has created it, so its closure may have the state
        is_builtin = issubclass(cls, (BuiltinFunctionType, MethodWrapperType))
        holder = function.__self__ if is_builtin else None if cls is FunctionType else function
        # A helper may reach another object through a global variable, whatever its arguments are.
        if cls is FunctionType and len(self._shadows) > 1 and self._is_helper(function):
            return self._call_instrumented(function, args, kwargs)
        if self._is_harmless(holder) and self._are_harmless(args) and self._are_harmless(kwargs.values()):
            result = function(*args, **kwargs)
            return (
                self._part_of(holder, result)
                if is_builtin and id(holder) in self._origins
                else self._note(result, _CLEAN)
            )
        if key in _READING_FUNCTIONS:
            result = function(*args, **self._with_guarded_key(kwargs))
            return self.created(result) if key in _COPYING_FUNCTIONS else result
        if args and (result := self._copy_or_dump(function, args, kwargs)) is not _ABSENT:
            return result
        if cls is FunctionType:
            return self._call_instrumented(function, args, kwargs)
        if is_builtin and holder is not None and type(holder) is not ModuleType:
            return self._call_method(function, holder, args, kwargs)
        return self._call_other(function, args, kwargs)

    def _is_helper(self, function: FunctionType) -> bool:
        """Whether `function` is in the package of an object, and so may well name that object."""
        packages = {type(each.instance).__module__.partition(".")[0] for each in self._shadows} - {"replog"}
        return (function.__module__ or "").partition(".")[0] in packages

    def _copy_or_dump(self, function: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Call a library function that copies or serializes its first argument.

        Such a function only reads, unless a class of the application customizes it. Returns
        `_ABSENT`, without a call, in that case and for any other function.
        """
        value, special = args[0], self._special
        is_pydantic = type(function) is FunctionType and function.__module__ == "pydantic.main"
        name = function.__qualname__ if is_pydantic else ""
        if function is copy.deepcopy and special.has_plain_copies and len(args) == 1 and not kwargs:
            self._adopt([result := function(value)])
            return result
        if function is copy.copy or name == "BaseModel.model_copy":
            is_reading = special.has_plain_copies
        elif function is msgspec.structs.replace:
            is_reading = records.post_init(type(value)) is None
        elif function is json.dumps:
            is_reading = kwargs.get("cls") is None
            kwargs = self._with_guarded_key(kwargs, "default")
        elif name in _MODEL_DUMPS:
            is_reading = special.has_plain_dumps and self._are_harmless(kwargs.values())
        else:
            is_reading = type(function) is FunctionType and function.__code__ is _REPLACE_IN_TUPLE
        if not is_reading:
            return _ABSENT
        result = function(*args, **kwargs)
        return result if result is value else self._note(result, _MIXED)

    def _with_guarded_key(self, kwargs: dict[str, Any], name: str = "key") -> dict[str, Any]:
        """Guard the callback in the argument `name`, as in `sorted(self.orders, key=price)`."""
        return {**kwargs, name: partial(self.call, kwargs[name])} if callable(kwargs.get(name)) else kwargs

    def _call_instrumented(self, function: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Call the recompiled form of a Python function, with its own globals and closure."""
        if function.__code__ not in self._instrumented:
            code = instrumented_code(function, self)
            parts = list(nested_code(code)) if code is not None else []
            self._own_code.update(map(id, parts))
            used = tuple({name for each in nested_code(function.__code__) for name in each.co_names})
            self._instrumented[function.__code__] = _Instrumented(code, used) if code is not None else None
        if (known := self._instrumented[function.__code__]) is None:
            self._stop(f"runs {function.__qualname__}, whose source file is missing or has changed")
        names = function.__globals__
        for name in names.keys() & known.global_names:
            self._note(names[name], _GLOBAL)
        guarded = FunctionType(known.code, names, None, function.__defaults__, function.__closure__)
        guarded.__kwdefaults__ = function.__kwdefaults__
        return guarded(*args, **kwargs)

    def _call_method(self, method: Any, owner: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Call a method that is written in C. Stop if it would change an `owner` in the state."""
        name, cls = method.__name__, type(owner)
        if cls is GeneratorType and id(owner.gi_code) in self._own_code:
            return method(*args, **kwargs)
        if name == "format" and cls is str and _LOOKUP_IN_TEMPLATE.search(owner):
            self._stop("reads an attribute or an item in the template of `format`; use an f-string")
        if cls not in _CONTAINERS and cls not in _VALUES and not (name == "__init__" and id(owner) in self._origins):
            self._stop(f"calls {cls.__name__}.{name} with a part of the state")
        if name in ("get", "setdefault") and args and args[0] in owner:
            return self._found(owner, getitem, args[0])
        if name in _READING_METHODS:
            return self.created(method()) if name == "copy" else method(*args, **kwargs)
        if kwargs or not _removes_nothing(owner, name, args):
            self._check_store(owner, *args, *kwargs.values())
        return method(*args, **self._with_guarded_key(kwargs))

    def _call_other(self, function: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Call a class, or a built-in function with a rule of its own. Stop for anything else."""
        if function is map or function is filter:
            return function(args[0] and partial(self.call, args[0]), *args[1:], **kwargs)
        if function is iter and len(args) == 1:
            return iter(*args)
        if function is heappop and len(args) == 1 and type(args[0]) is list and not args[0]:
            return heappop([])  # raises the same `IndexError`
        if type(function) in (attrgetter, itemgetter) and len(args) == 1:
            return self._get_with(function, args[0])
        if (function is getattr or function is hasattr) and len(args) > 1:
            try:
                found = self.get_attribute(args[0], args[1])
            except AttributeError:
                if function is getattr and len(args) == 2:
                    raise
                return args[2] if function is getattr else False
            return found if function is getattr else True
        made = self._construct(function, args, kwargs) if isinstance(function, type) else None
        if made is None:
            self._stop(f"passes a part of the state to {getattr(function, '__qualname__', type(function).__name__)}")
        return made

    def _get_with(self, getter: Any, owner: object) -> Any:
        """Do the reads of an `attrgetter` or an `itemgetter` through the guard."""
        _, keys = getter.__reduce__()  # the getter has no attribute for its keys
        if type(getter) is itemgetter:
            found = [self.get_item(owner, key) for key in keys]
        else:
            found = [reduce(self.get_attribute, path.split("."), owner) for path in keys]
        return found[0] if len(found) == 1 else tuple(found)

    def _construct(self, cls: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> object:
        """Create an instance of `cls` from a part of the state, as in `raise SoldOut(self.seats)`.

        Returns None if the constructor could change its arguments and cannot be instrumented.
        """
        if writer := self._special.writer_in(cls):
            self._stop(f"passes a part of the state to {cls.__name__}, and {writer} may change it")
        init, has_hook = cls.__init__, records.post_init(cls) is not None
        is_plain = type(cls) in (type, ABCMeta) and type(cls.__new__) is BuiltinFunctionType
        is_generated = type(init) is FunctionType and init.__code__.co_filename == "<string>"
        if is_plain and type(init) is FunctionType and not is_generated:  # the application has written `__init__`
            if cls.__new__ is not object.__new__ and not issubclass(cls, BaseException):
                return None
            made = self._note(cls.__new__(cls, *args), _MIXED)
            self._call_instrumented(init, (made, *args), kwargs)
            return made
        # In a dataclass with `__post_init__`, only that hook is the application's code.
        if has_hook and is_plain and is_generated and cls.__dictoffset__ and _has_plain_fields(cls):
            made = self._note(object.__new__(cls), _MIXED)
            vars(made)["__post_init__"] = partial(self.call, cls.__post_init__, made)  # `__init__` has no source
            init(made, *args, **kwargs)
            del vars(made)["__post_init__"]
            return made
        only_stores = (
            (is_plain and (issubclass(cls, BaseException) or (is_generated and _has_plain_fields(cls))))
            or records.is_named_tuple(cls)
            or issubclass(cls, msgspec.Struct)
        )
        return self._note(cls(*args, **kwargs), _MIXED) if only_stores and not has_hook else None


def _removes_nothing(container: Any, method: str, args: tuple[Any, ...]) -> bool:
    """Whether the call is a removal that finds nothing, such as `pop` with a missing key."""
    if method not in _REMOVING_METHODS:
        return False
    # The argument of a sequence's `pop` is a position, and that of `popitem` selects an end.
    names_an_item = bool(args) and (type(container) in MAPPINGS or method != "pop") and method != "popitem"
    return args[0] not in container if names_an_item else not container


def _class_attribute(bases: tuple[type, ...], name: str) -> Any:
    """Look `name` up in `bases`, without running a descriptor. Return `_ABSENT` if none has it.

    The methods of a `routing.Guard` only wrap those of the object's class, so they are skipped.
    """
    for base in bases:
        if name in base.__dict__ and not issubclass(base, routing.Guard):
            return base.__dict__[name]
    return _ABSENT


def _has_plain_fields(cls: type) -> bool:
    """Whether `cls` is a dataclass whose `__init__` calls no setter."""
    if not hasattr(cls, "__dataclass_fields__"):
        return False
    kinds = {type(_class_attribute(cls.__mro__, name)) for name in records.field_names(cls)}
    has_setter = any(hasattr(each, "__set__") for each in kinds - _PLAIN_DESCRIPTORS)
    return not has_setter and (records.is_frozen(cls) or type(cls.__setattr__) is WrapperDescriptorType)


def _are_plain_fields(cls: Any, names: tuple[str, ...]) -> bool:
    """Whether reading `names` from any instance of `cls` runs no application code.

    A pattern also matches the subclasses, one of which may have made a field a property. An
    unrelated subclass can thus cost a rollback, but it cannot change a result.
    """
    if not names:
        return True
    fields = cls._fields if records.is_named_tuple(cls) else records.field_names(cls)
    kinds = {type(_class_attribute(cls.__mro__, name)) for name in names} - _PLAIN_DESCRIPTORS
    has_getter = any(hasattr(each, "__get__") for each in kinds)
    is_plain = set(names) <= set(fields) and not has_getter and type(cls.__getattribute__) is WrapperDescriptorType
    return is_plain and all(_are_plain_fields(each, names) for each in type.__subclasses__(cls))


class _Managed:
    """Stands in for a context manager that may refer to the state."""

    def __init__(self, guard: DryRun, manager: Any) -> None:
        self._guard, self._manager = guard, manager

    def __enter__(self) -> Any:
        return self._guard.call(type(self._manager).__enter__, self._manager)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> Any:
        self._guard.raised(error)
        return self._guard.call(type(self._manager).__exit__, self._manager, kind, error, trace)


class _View(tuple[DryRun, Any]):
    """Stands in for a value during one access to an attribute or an item."""

    __slots__ = ()

    def __getattribute__(self, name: str) -> Any:
        guard, value = self
        return guard.get_attribute(value, name)

    def __setattr__(self, name: str, new: Any) -> None:
        guard, value = self
        guard.set_attribute(value, name, new)

    def __delattr__(self, name: str) -> None:
        guard, value = self
        guard.set_attribute(value, name)

    def __getitem__(self, key: Any) -> Any:
        guard, value = self
        return guard.get_item(value, key)

    def __setitem__(self, key: Any, new: Any) -> None:
        guard, value = self
        guard.set_item(value, key, new)

    def __delitem__(self, key: Any) -> None:
        guard, value = self
        guard.set_item(value, key)


class _UpdatedView(_View):
    """Stands in for `self` in `self.items += more`, which changes the list before it assigns it."""

    __slots__ = ()

    def __getattribute__(self, name: str) -> Any:
        guard, value = self
        return guard.check_update(guard.get_attribute(value, name))

    def __getitem__(self, key: Any) -> Any:
        guard, value = self
        return guard.check_update(guard.get_item(value, key))
