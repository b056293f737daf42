"""`Replicated`: a plain class whose objects are the same on every node.

::

    class Flags(replog.Replicated):
        def __init__(self) -> None:
            self.flags: dict[str, bool] = {}

        @replog.command
        def put(self, name: str, on: bool) -> bool:
            before = self.flags.get(name, False)
            self.flags[name] = on
            return before

        @replog.query
        def get(self, name: str) -> bool:
            return self.flags.get(name, False)

Without a cluster it is an ordinary object: ``Flags().put("dark", True)``. Once a node has it, only
`Node.call` runs its commands. Calling one directly raises, as it would change this node alone.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import wraps
from inspect import CO_NEWLOCALS, isfunction
from threading import get_ident
from types import ModuleType
from typing import TYPE_CHECKING, Any, ClassVar, Final, Literal, Protocol, Self, TypeVar, get_origin, overload

from replog.errors import WrongClass

_F = TypeVar("_F", bound=Callable[..., Any])
MARK: Final = "__replog__"
"""The attribute of a method that holds its `Exported`."""


@dataclass(frozen=True, slots=True)
class Exported:
    """What a decorator has noted of a method."""

    kind: Literal["command", "query"]
    function: Callable[..., Any]
    """As it was written, without the check of the caller."""
    since: int = 1
    undo: bool = True


class Binding(Protocol):
    """What ties an object to a node."""

    on_notify: Callable[[tuple[str, ...]], None] | None

    @property
    def name(self) -> str: ...
    @property
    def is_hosted(self) -> bool: ...
    @property
    def applying(self) -> int:
        """The thread that may run commands of the object directly; 0: none may."""


class Replicated:
    """Subclass this. All attributes that `__init__` sets are the state, private ones too.

    `replog.objects.state` says which types they may have. An object begins as it is given to the
    node, so all nodes must make it alike.
    """

    __slots__ = ("_replog", "_replog_cache")
    _replog: Binding | None
    """None: the object belongs to no node."""
    _replog_cache: Any
    """For the collections: data that is derived from the state, and is not part of it."""
    _replog_names: ClassVar[Mapping[str, Any]] = {}
    """Names of the function in which the class was made: its annotations may use them."""
    _replog_known: ClassVar[dict[Any, Any]] = {}
    """What was found out about this very class, so that it is done once."""

    if not TYPE_CHECKING:  # a type checker shall see the subclass's `__init__` alone

        def __new__(cls, *_: Any, **__: Any) -> Self:
            made = super().__new__(cls)
            made._replog = made._replog_cache = None
            return made

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        cls._replog_known = {}
        frame = sys._getframe(1)
        if frame.f_code.co_flags & CO_NEWLOCALS:  # the class is made in a function, and not in a module
            types = {name: value for name, value in frame.f_locals.items() if _may_annotate(value)}
            cls._replog_names = {**cls._replog_names, **types}

    def advance(self, time: int) -> None:
        """The cluster's clock has moved to `time`, in milliseconds since the cluster began.

        Override it for what expires. It runs on every node alike, as a command does: before the
        first command that has this time. Also override `wakes_at`.
        """

    def wakes_at(self) -> int | None:
        """When `advance` next has something to do; None: not before another command."""
        return None

    def __getstate__(self) -> object:
        """A copy belongs to no node."""
        return dict(vars(self))

    def __repr__(self) -> str:
        """Without an address of memory, which would differ from node to node."""
        return f"<{type(self).__name__}>"


def _check_method(kind: str, function: object) -> None:
    if not isfunction(function):
        name = getattr(function, "__name__", type(function).__name__)
        raise WrongClass(
            f"{name}: found a {type(function).__name__}, allowed: @{kind} right above the `def` of a method"
        )
    if hasattr(function, MARK):
        raise WrongClass(f"{function.__name__}: found two decorators, allowed: one, @command or @query")


def _may_annotate(value: object) -> bool:
    return isinstance(value, type | ModuleType | TypeVar) or get_origin(value) is not None


@overload
def command(function: _F, /) -> _F: ...
@overload
def command(*, since: int = 1, undo: bool = True) -> Callable[[_F], _F]: ...
def command(function: Any = None, /, *, since: int = 1, undo: bool = True) -> Any:
    """A method that changes the state. It runs on every node, in the same order.

    So it must do the same everywhere: no clock, no randomness, no order of a set, nothing from
    outside. If it raises, its changes are taken back, and the caller gets the exception.

    `since`: the version of the application that brought it. It is refused with `UpgradePending`
    until every member of the cluster has it.

    `undo`: False for a command that changes nothing before it raises. Then there is nothing to take
    back, which saves time with a large state.
    """
    if type(since) is not int or since < 1:
        raise WrongClass(f"@command(since={since!r}): a version is a whole number from 1 on")

    def decorate(function: Callable[..., Any]) -> Callable[..., Any]:
        _check_method("command", function)

        @wraps(function)
        def run(self: Replicated, /, *args: Any, **kwargs: Any) -> Any:
            binding = self._replog
            if binding is not None and binding.applying != get_ident():
                name = function.__name__
                raise RuntimeError(
                    f"{binding.name}.{name} would change the state of this node alone; "
                    f"use `await node.call({binding.name.lower()}.{name}, ...)`"
                )
            return function(self, *args, **kwargs)

        setattr(run, MARK, Exported("command", function, since, undo))
        return run

    return decorate if function is None else decorate(function)


def query(function: _F, /) -> _F:
    """A method that reads the state, and changes nothing. `Node.read` calls it."""
    _check_method("query", function)
    setattr(function, MARK, Exported("query", function))
    return function


def set_state(instance: Replicated, attributes: dict[str, Any]) -> None:
    """Give an object another state, in one step: other threads may be reading it."""
    instance.__dict__ = attributes  # type: ignore[misc]  # each subclass has a `__dict__`


def exported(method: object) -> Exported | None:
    """What was noted of `method`; None: it has no decorator."""
    found = getattr(method, MARK, None)
    return found if isinstance(found, Exported) else None
