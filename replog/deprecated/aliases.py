"""The means by which an old name keeps working. This module imports nothing else of replog."""

from __future__ import annotations

import functools
import inspect
import sys
import warnings
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, Final, TypeVar

_T = TypeVar("_T")
_Class = TypeVar("_Class", bound=type[Any])
_INTERMEDIARIES: Final = frozenset({"replog", "dataclasses", "importlib", "abc", "copy", "pkgutil"})
"""Packages whose frames lie between the application's line and the warning."""


def warn(old: str, advice: str) -> None:
    """Issue a `DeprecationWarning` for the innermost line of the application."""
    frame = sys._getframe()
    while frame.f_back is not None and frame.f_globals.get("__name__", "").partition(".")[0] in _INTERMEDIARIES:
        frame = frame.f_back
    warnings.warn_explicit(
        f"{old} is deprecated: {advice}",
        DeprecationWarning,
        frame.f_code.co_filename,
        frame.f_lineno,
        module=frame.f_globals.get("__name__", "<unknown>"),
        registry=frame.f_globals.setdefault("__warningregistry__", {}),
    )


def warn_about(function: Callable[..., Any], old: str, advice: str) -> None:
    """Issue a `DeprecationWarning` for the definition of `function`, and never raise it.

    This is for code that applies a command, whose outcome must not depend on the warning filters.
    """
    message = f"{old} is deprecated: {advice}"
    with suppress(Exception):
        function = inspect.unwrap(function)
        code, scope = function.__code__, function.__globals__
        place = (DeprecationWarning, code.co_filename, code.co_firstlineno)
        registry = scope.setdefault("__warningregistry__", {})
        try:
            warnings.warn_explicit(message, *place, module=scope.get("__name__", "<unknown>"), registry=registry)
        except DeprecationWarning:  # a filter has made it an error
            if not registry.get(old):
                registry[old] = True
                warnings.showwarning(message, *place)


class Alias(property):
    """A deprecated attribute: it warns and then calls `read` or `write`."""

    def __init__(
        self, old: str, advice: str, read: Callable[[Any], Any], write: Callable[[Any, Any], None] | None = None
    ) -> None:
        super().__init__(_warning(old, advice, read), write and _warning(old, advice, write))
        self.__doc__ = f"Deprecated: {advice}."


def _warning(old: str, advice: str, function: Callable[..., _T]) -> Callable[..., _T]:
    @functools.wraps(function)
    def deprecated(*args: Any, **kwargs: Any) -> _T:
        warn(old, advice)
        return function(*args, **kwargs)

    deprecated.__doc__ = deprecated.__deprecated__ = f"Deprecated: {advice}."  # type: ignore[attr-defined]
    return deprecated


def add_method(cls: type, name: str, advice: str, function: Callable[..., Any]) -> None:
    setattr(cls, name, _warning(f"{cls.__name__}.{name}", advice, function))


def add_property(cls: type, name: str, advice: str, read: Callable[[Any], Any]) -> None:
    setattr(cls, name, Alias(f"{cls.__name__}.{name}", advice, read))


def add_renamed(cls: type, name: str, new: str, advice: str = "") -> None:
    """Keep the attribute `new` under its former `name`."""
    advice = advice or f"use {new}"
    target = getattr(cls, new, None)  # None: an attribute of the instance
    if inspect.isfunction(target):
        # The lookup goes through the instance, since a subclass may override the method.
        forward = functools.wraps(target)(lambda self, /, *args, **kwargs: getattr(self, new)(*args, **kwargs))
        add_method(cls, name, advice, forward)
    else:
        old = f"{cls.__name__}.{name}"
        alias = Alias(old, advice, lambda self: getattr(self, new), lambda self, value: setattr(self, new, value))
        setattr(cls, name, alias)


def add_overridable(cls: type[Any], methods: Mapping[str, str], *, keywords: Mapping[str, str]) -> None:
    """Keep methods under their former names, and still call a subclass's override of one."""
    former_keywords = {new: old for old, new in keywords.items()}

    def init_subclass(subclass: type[Any], /, **options: Any) -> None:
        super(cls, subclass).__init_subclass__(**options)
        for old, new in methods.items():
            if not is_deprecated(override := getattr(subclass, old)) and new not in vars(subclass):
                warn(f"{subclass.__name__}.{old}", f"rename it to {new}")
                setattr(subclass, new, _translating(override, former_keywords))

    for old, new in methods.items():
        add_method(cls, old, f"use {new}", _translating(getattr(cls, new), keywords))
    cls.__init_subclass__ = classmethod(init_subclass)  # type: ignore[assignment]


def _translating(function: Callable[..., _T], keywords: Mapping[str, str]) -> Callable[..., _T]:
    return lambda *args, **kwargs: function(*args, **{keywords.get(name, name): each for name, each in kwargs.items()})


def accept_keywords(
    function: Callable[..., _T], label: str, renamed: Mapping[str, str], *, old_wins: bool = False
) -> Callable[..., _T]:
    """`function`, also accepting the former names of keyword arguments. Not for hot paths.

    A dataclass needs `old_wins`, since `dataclasses.replace` always passes the new name too.
    """

    @functools.wraps(function)
    def accepting(*args: Any, **kwargs: Any) -> _T:
        for old in renamed.keys() & kwargs.keys():
            if renamed[old] in kwargs and not old_wins:
                raise TypeError(f"{label}() got both {renamed[old]} and its former name {old}")
            warn(f"{label}({old}=)", f"use {renamed[old]}=")
            kwargs[renamed[old]] = kwargs.pop(old)
        return function(*args, **kwargs)

    parameters = inspect.signature(function).parameters
    declare_keywords(accepting, {old: parameters[new].default for old, new in renamed.items() if new in parameters})
    return accepting


def renamed_attributes(**renamed: str) -> Callable[[_Class], _Class]:
    """Keep the former names of a class's methods and attributes."""

    def decorate(cls: _Class) -> _Class:
        for old, new in renamed.items():
            add_renamed(cls, old, new)
        return cls

    return decorate


def renamed_fields(**renamed: str) -> Callable[[_Class], _Class]:
    """Keep the former names of a dataclass's fields, as arguments and as attributes."""

    def decorate(cls: _Class) -> _Class:
        cls.__init__ = accept_keywords(cls.__init__, cls.__name__, renamed, old_wins=True)
        return renamed_attributes(**renamed)(cls)

    return decorate


def declare_keywords(function: Callable[..., Any], defaults: Mapping[str, object]) -> None:
    """Show additional keyword arguments to `inspect.signature`."""
    signature = inspect.signature(function)
    more = [inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=each) for name, each in defaults.items()]
    function.__signature__ = signature.replace(parameters=[*signature.parameters.values(), *more])  # type: ignore[attr-defined]


def current_names(instance: object) -> list[str]:
    """A `__dir__` without deprecated attributes, so that completion does not offer them."""
    cls = type(instance)
    return [name for name in object.__dir__(instance) if not is_deprecated(getattr(cls, name, None))]


def is_deprecated(attribute: object) -> bool:
    return isinstance(attribute, Alias) or (inspect.isfunction(attribute) and hasattr(attribute, "__deprecated__"))
