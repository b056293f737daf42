"""Turns the instance that a program has given to a node into a *handle*, which holds no state.

A command can reach an object through `self`, an attribute, a global variable or a closure. All of
those end in an attribute access on the same instance, so the instance gets a subclass with a
property for each attribute. In a call, that leads to the working copy. Anywhere else it gives a
copy, and a method that the program calls directly runs as a query.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from inspect import getattr_static, isasyncgenfunction, iscoroutinefunction, isfunction, isgeneratorfunction
from typing import Any, Final, NoReturn, Protocol

from replog.objects.hosted import Hosted
from replog.objects.replicated import Replicated, exported, step, with_state

set_class: Final = vars(object)["__class__"].__set__
_NOT_WRAPPED: Final = frozenset(
    {"__init__", "__del__", "__getattribute__", "__getattr__", "__setattr__", "__delattr__", "__getstate__"}
)
_NO_DEFAULT: Final[Any] = object()


class Outside(Protocol):
    """What a handle does when this thread runs no call of its node."""

    def copy_of(self, hosted: Hosted, name: str | None) -> Any:
        """Return a copy of an attribute, or of all. Raises `KeyError`."""

    def call(self, name: str, function: Callable[..., Any], args: Any, kwargs: Any, *, may_block: bool) -> Any:
        """Run a method that the program has called directly. It raises if it changes the state."""


class _Handle:
    """The first base of each handle's class. The second one is the application's class."""

    __slots__ = ()
    _replog_plain: Any

    def __init_subclass__(cls) -> None:
        """Keep the application's own hook, which may register its subclasses, from running."""

    def __new__(cls, *args: Any, **kwargs: Any) -> Any:
        """`type(self)()` creates an ordinary instance."""
        return cls._replog_plain(*args, **kwargs)

    @property  # type: ignore[misc]  # it is read-only
    def __class__(self) -> Any:
        return self._replog_plain


def set_own_attributes(handle: Replicated, attributes: dict[str, Any]) -> None:
    """Like `set_state`, for the real `__dict__`, which the class of a handle hides."""
    base = next(each for each in handle.__class__.__mro__ if "__dict__" in vars(each))
    vars(base)["__dict__"].__set__(handle, attributes)


def _subclass(cls: Any, members: dict[str, Any]) -> type:
    body = {"__slots__": (), "__module__": cls.__module__, "__qualname__": cls.__qualname__, "__hash__": cls.__hash__}
    body |= {"_replog_plain": cls, "_replog_known": {}}
    made: type = type.__new__(type(cls), cls.__name__, (_Handle, cls), body | members)
    return made


def handle_class(hosted: Hosted, outside: Outside) -> type:
    """Return the class for the handle of the object `hosted`, while that holds the state."""
    cls: Any = type(hosted.instance)
    names = {name for name in hosted.state.codecs if not hasattr(type(getattr_static(cls, name, None)), "__set__")}

    def attributes(name: str) -> Any:
        """The working attributes, in which `name` is about to change."""
        workspace = step.workspace
        if workspace is None or workspace.owner is not outside:
            _refuse(hosted, name)
        return workspace.used.get(hosted) or workspace.attributes(hosted)

    def get_all(_: Any) -> Any:
        workspace = step.workspace
        is_outside = workspace is None or workspace.owner is not outside
        return outside.copy_of(hosted, None) if is_outside else workspace.attributes(hosted)

    def put(handle: Any, name: str, value: Any) -> None:
        if name in names or name.startswith("_replog") or hasattr(type(getattr_static(cls, name, None)), "__set__"):
            cls.__setattr__(handle, name, value)
        else:
            attributes(name)
            raise TypeError(hosted.state.unknown_attribute(name))

    def put_directly(handle: Any, name: str, value: Any) -> None:
        if name in names and (workspace := step.workspace) is not None and workspace.owner is outside:
            (workspace.used.get(hosted) or workspace.attributes(hosted))[name] = value
        else:
            put(handle, name, value)

    def delete(_: Any, name: str) -> None:
        if attributes(name).pop(name, _NO_DEFAULT) is _NO_DEFAULT:
            raise AttributeError(name)

    members: dict[str, Any] = {
        name: property(
            _getter(hosted, outside, name, getattr(cls, name, _NO_DEFAULT)),
            lambda _, value, name=name: attributes(name).__setitem__(name, value),  # type: ignore[misc]
            lambda handle, name=name: delete(handle, name),  # type: ignore[misc]
        )
        for name in names
    }
    members["__dict__"] = property(get_all)
    members["__setattr__"] = put_directly if cls.__setattr__ is object.__setattr__ else put
    members["__reduce_ex__"] = lambda handle, protocol: with_state(handle, dict(vars(handle))).__reduce_ex__(protocol)
    return _subclass(cls, dict(_direct_methods(hosted, outside)) | members)


def _getter(hosted: Hosted, outside: Outside, name: str, default: Any) -> Callable[[Any], Any]:
    def get(_: Any) -> Any:
        workspace = step.workspace
        try:
            if workspace is None or workspace.owner is not outside:
                return outside.copy_of(hosted, name)
            return (workspace.used.get(hosted) or workspace.attributes(hosted))[name]
        except KeyError:
            if default is _NO_DEFAULT:
                raise AttributeError(f"{hosted.name} has no attribute {name!r}") from None
            return default

    return get


def _direct_methods(hosted: Hosted, outside: Outside) -> Any:
    """Yield the members that run as a query when the program uses them directly."""
    cls = type(hosted.instance)
    for name in dir(cls):
        member = getattr_static(cls, name)
        if name in _NOT_WRAPPED or name.startswith("_replog") or member is getattr_static(Replicated, name, None):
            continue
        if type(member) is property and member.fget is not None:
            yield name, member.getter(_direct(member.fget, f"{hosted.name}.{name}", outside, may_block=False))
        elif isfunction(member) and not (
            iscoroutinefunction(member) or isgeneratorfunction(member) or isasyncgenfunction(member)
        ):
            noted = exported(member)
            if noted is None or noted.kind == "query":  # a command refuses a direct call by itself
                may_block = noted is None and not name.endswith("__")
                yield name, _direct(member, f"{hosted.name}.{name}", outside, may_block=may_block)


def _direct(function: Callable[..., Any], name: str, outside: Outside, *, may_block: bool) -> Callable[..., Any]:
    @wraps(function)
    def method(*args: Any, **kwargs: Any) -> Any:
        workspace = step.workspace
        if workspace is not None and workspace.owner is outside:
            return function(*args, **kwargs)
        return outside.call(name, function, args, kwargs, may_block=may_block)

    return method


def forwarding_class(cls: Any, target: Replicated, outside: Outside) -> type:
    """Return the class for an instance that stands for the handle `target` in calls.

    Until a migration, a previous class holds the state, but code refers to the newest instance.
    """

    def destination(instance: Any, name: str) -> Any:
        workspace = step.workspace
        is_inside = workspace is not None and workspace.owner is outside
        return target if is_inside and not name.startswith("_replog") and name != "__class__" else instance

    def get(instance: Any, name: str) -> Any:
        return getattr(target, name) if destination(instance, name) is target else cls.__getattribute__(instance, name)

    def put(instance: Any, name: str, value: Any) -> None:
        found = destination(instance, name)
        (setattr if found is target else cls.__setattr__)(found, name, value)

    return _subclass(cls, {"__getattribute__": get, "__setattr__": put})


def _refuse(hosted: Hosted, name: str) -> NoReturn:
    raise RuntimeError(
        f"{hosted.name}.{name} would change only on this node; change it in a @replog.command, and use `node.call`"
    )
