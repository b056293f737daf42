"""Decides where a reference to a hosted object leads while application code runs.

A command can reach another object through an attribute, a global variable, a closure or a bound
method. All of those end in an attribute access on the same instance, so the instance is where the
router intercepts them. It *guards* an instance by giving it a subclass that asks the router first.

- In the first run of a step, all objects but the step's own are guarded. The first access to one
  reports it as touched. While crossings are collected, only the object whose method is running has
  no guard, so that the router sees each value that passes between two objects. Otherwise the first
  access removes the guard.
- In a repeated run, all objects are guarded, and every access goes to a copy.

Guards exist only during those runs. Other threads pass through them to the live state.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable
from functools import lru_cache, wraps
from inspect import getattr_static, isfunction
from types import MethodType
from typing import Any, Final, TypeVar

from replog.objects.replicated import Replicated, plain_class

_R = TypeVar("_R")
CopyOf = Callable[[Replicated], Replicated]
"""Returns the copy that stands for a hosted instance in a repeated run."""
_set_class: Final = vars(object)["__class__"].__set__
_CONTAINER_METHODS: Final = ("__getitem__", "__setitem__", "__delitem__", "__contains__", "__len__")
"""Python finds these on the class, without an attribute access on the instance."""


class _Current(threading.local):
    router: Router | None = None


_current: Final = _Current()


class Router:
    """Guards the objects of one node. Only the thread that applies commands may call it."""

    def __init__(self, on_touch: Callable[[Replicated], None], on_crossing: Callable[[Iterable[Any]], None]) -> None:
        """`on_touch` is called before a step first uses another object.

        `on_crossing` gets the values that pass between objects, while those are collected.
        """
        self.is_enabled = True
        """False under the cluster versions that apply each command to one object."""
        self._on_touch, self._on_crossing = on_touch, on_crossing
        self._holders: dict[int, Replicated] = {}
        self._classes: dict[int, tuple[Replicated, type, type]] = {}
        """By its `id`: each instance, its class, and the class that guards it."""
        self._unguarded: list[tuple[Replicated, type, type]] = []
        self._copy_of: CopyOf | None = None
        self._collects = False
        self._running: Replicated | None = None
        """While crossings are collected, the one instance that has no guard."""
        self._used: set[int] = set()
        """The `id` of the step's object and, while crossings are collected, of the touched ones."""

    def set_routes(self, routes: Iterable[tuple[Replicated, Replicated]]) -> None:
        """Each route has an instance that code may refer to, and the one that holds its state."""
        self._holders, self._classes = {}, {}
        for instance, holder in routes:
            self._holders[id(instance)] = holder
            self._classes[id(instance)] = instance, type(instance), _guarded(type(instance))
        self._unguarded = list(self._classes.values())

    def focus(self, instance: Replicated, *, may_touch: bool, collects: bool = False) -> None:
        """Prepare for steps of `instance`, until `release` or the next call.

        With `collects`, a step that has touched another object must end with `end_step`.
        """
        if _current.router is self or (may_touch and self.is_enabled and len(self._classes) > 1):
            _current.router = self
            self._guard_all()
            if id(instance) in self._classes:
                self._unguard([self._classes[id(instance)]])
            self._collects = collects and id(instance) in self._classes
            self._running, self._used = instance, {id(instance)}

    def end_step(self) -> None:
        """Stop collecting, and remove the guards of the objects that the step has touched."""
        if self._collects:
            self._collects = False
            self._unguard([self._classes[each] for each in self._used - {id(self._running)}])

    def _is_crossing(self, instance: Replicated) -> bool:
        """Whether the first run of a step is using `instance` from outside of its own methods."""
        return self._collects and self._copy_of is None and instance is not self._running and id(instance) in self._used

    def _switch_to(self, instance: Replicated) -> Replicated:
        """Let `instance` be the one without a guard, and return the former one."""
        former, self._running = self._running, instance
        assert former is not None
        entry = self._classes[id(instance)]
        _set_class(former, self._classes[id(former)][2])
        _set_class(instance, entry[1])
        self._unguarded = [entry]
        return former

    def _touch(self, holder: Replicated) -> None:
        if not self._collects:
            self._unguard([self._classes[id(holder)]])
            self._on_touch(holder)
        elif id(holder) not in self._used:
            self._used.add(id(holder))
            former = self._switch_to(holder)
            try:
                self._on_touch(holder)
            finally:
                self._switch_to(former)

    def release(self) -> None:
        if _current.router is self:
            _current.router, self._unguarded, self._collects = None, [], False
            self._unguard(list(self._classes.values()))

    def repeat(self, copy_of: CopyOf, function: Callable[..., _R], *arguments: Any) -> _R:
        """Call `function` while every reference to a hosted object leads to its copy."""
        if not self.is_enabled:
            return function(*arguments)
        outer, unguarded = (_current.router, self._copy_of), self._unguarded
        _current.router, self._copy_of = self, copy_of
        self._guard_all()
        try:
            return function(*arguments)
        finally:
            self._unguard(unguarded)
            _current.router, self._copy_of = outer

    def _guard_all(self) -> None:
        for instance, _, guard in self._unguarded:
            _set_class(instance, guard)
        self._unguarded = []

    def _unguard(self, entries: list[tuple[Replicated, type, type]]) -> None:
        for instance, cls, _ in entries:
            _set_class(instance, cls)
        self._unguarded += entries


def destination(instance: Any) -> Any:
    """Return the object that an access to the guarded `instance` goes to in this thread."""
    router = _current.router
    if router is None or (holder := router._holders.get(id(instance))) is None:
        return instance
    if router._copy_of is not None:
        return router._copy_of(holder)
    if isinstance(holder, Guard):
        router._touch(holder)
    return holder


@lru_cache(maxsize=4096)
def _collecting(function: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a method, to collect its arguments and its result when another object calls it."""

    @wraps(function)
    def call(instance: Replicated, /, *args: Any, **kwargs: Any) -> Any:
        router = _current.router
        if router is None or not router._collects or not router._is_crossing(holder := destination(instance)):
            return function(instance, *args, **kwargs)
        note, arguments = router._on_crossing, (*args, *kwargs.values())
        note(arguments)
        caller = router._switch_to(holder)
        try:
            result = function(instance, *args, **kwargs)
        finally:
            router._switch_to(caller)
            note(arguments)
        note([result])
        return result

    return call


def _collected(instance: Replicated, value: Any) -> Any:
    """Return what an access to an attribute of the guarded `instance` gives for its `value`."""
    router = _current.router
    if router is None or not router._is_crossing(instance):
        return value
    if type(value) is MethodType and value.__self__ is instance and isfunction(value.__func__):
        return MethodType(_collecting(value.__func__), instance)
    router._on_crossing([value])
    return value


def rebound(value: Any, target: object, instance: object) -> Any:
    """Bind a method of `target` to `instance`, so that `other is self` keeps its result."""
    if type(value) is MethodType and value.__self__ is target and isinstance(instance, type(target)):
        return MethodType(value.__func__, instance)
    return value


class Guard:
    """The first base of each guarding class."""

    __slots__ = ()

    def __init_subclass__(cls) -> None:
        """Keep the application's own hook, which may register its subclasses, from running."""


def _guarded(cls: Any) -> type:
    def get(instance: Any, name: str) -> Any:
        if name == "__class__":
            return plain_class(cls)
        if (target := destination(instance)) is instance:
            return _collected(instance, cls.__getattribute__(instance, name))
        value = getattr(target, name)
        return rebound(value, target, instance) if type(value) is MethodType else value

    def put(instance: Any, name: str, value: Any) -> None:
        target = destination(instance)
        (cls.__setattr__ if target is instance else setattr)(target, name, value)
        _collected(instance, value)

    def delete(instance: Any, name: str) -> None:
        target = destination(instance)
        (cls.__delattr__ if target is instance else delattr)(target, name)

    if Guard not in cls._replog_known:
        body = {"__slots__": (), "__module__": cls.__module__, "__qualname__": cls.__qualname__}
        body |= {"_replog_plain": plain_class(cls), "__getattribute__": get, "__setattr__": put, "__delattr__": delete}
        methods = {name: getattr_static(cls, name, None) for name in _CONTAINER_METHODS}
        body |= {name: _collecting(each) for name, each in methods.items() if isfunction(each)}
        cls._replog_known[Guard] = type.__new__(type(cls), cls.__name__, (Guard, cls), body)
    found: type = cls._replog_known[Guard]
    return found
