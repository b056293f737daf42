"""`Replicated`: the base class of objects that have the same state on every node.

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

Without a cluster it is an ordinary object: `Flags().put("dark", True)`. Once a node hosts it, its
commands run only through `Node.call`. Calling one directly, or setting an attribute, raises,
because it would change one replica. Reading an attribute gives a copy.

An instance that a client has used holds no state, so any direct use of it raises too.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import wraps
from inspect import CO_NEWLOCALS, isfunction
from threading import get_ident, local
from types import ModuleType
from typing import TYPE_CHECKING, Any, ClassVar, Final, Literal, Protocol, Self, TypeVar, get_origin, overload

from replog.errors import WrongClass
from replog.objects.rules import Rules

_F = TypeVar("_F", bound=Callable[..., Any])
MARK: Final = "__replog__"
"""The attribute of a method that holds its `Exported`."""
RENEWS: Final = "_replog_renews"
NEEDS_VERSION_4: Final = "_replog_needs_version_4"
NEEDS_VERSION_17: Final = "_replog_needs_version_17"
HOW_TO_REFER: Final = (
    "To use another object, keep it in an attribute of its own, and give both to the node:"
    " `mails = Queue[str]()`, and then `[Shop(mails), mails]`"
)


class _Step(local):
    is_running = False
    """Whether this thread applies a step of the application's class, from cluster version 15 on."""
    refuses_unhosted = False
    """Whether the running step may not call a command of an object that the node does not host."""
    workspace: Any = None
    """The `Workspace` of the call that this thread is running, from cluster version 17 on."""


step: Final = _Step()


@dataclass(frozen=True, slots=True)
class Exported:
    """What `command` or `query` records about a method."""

    kind: Literal["command", "query"]
    function: Callable[..., Any]
    """The undecorated function, without the check against direct calls."""
    since: int = 1
    undo: bool = True
    frees_space: bool = False


class Applying(Protocol):
    """The state machine that applies an object's commands."""

    thread: int
    """The ID of the thread that is applying commands; 0 for none."""
    cluster_version: int
    _replog_rules: Rules


class Binding:
    """The name of an object, and its methods."""

    __slots__ = ("_by", "former", "has_caller", "methods", "name", "on_notify")

    def __init__(self, name: str, methods: Mapping[Any, Any], by: Applying | None) -> None:
        """`by` applies the object's commands; None for a stub."""
        self.name = name
        self.former: tuple[str, ...] = ()
        """The earlier names that were given to `named`."""
        self.methods = methods
        """The `ObjectMethod` of each command and query, by function."""
        self.on_notify: Callable[[tuple[str, ...]], None] | None = None
        """Set by the node; see `replog.objects.recipes.wakeups`."""
        self.has_caller = False
        """Whether a method of the instance has been passed to a client or a node."""
        self._by = by

    @property
    def is_hosted(self) -> bool:
        return self._by is not None

    @property
    def is_applying(self) -> bool:
        """Whether this thread is applying commands for the node that hosts the object."""
        return self._by is not None and self._by.thread == get_ident()


class Replicated:
    """Base class of replicated objects.

    All attributes that `__init__` sets, including private ones, form the replicated state.
    `replog.objects.state` lists the supported types. The object passed to a node is the initial
    state, so every node must construct it identically.

    Each call is a transaction: a command takes effect whole or not at all, and stores copies of its
    values. An attribute may also refer to another object of the same node. A command that uses it
    takes effect in both objects or in neither.
    """

    __slots__ = ("_replog", "_replog_cache", "_replog_is_scratch", "_replog_references")
    _replog: Binding | None
    """None if the object is not bound to a node."""
    _replog_cache: Any
    """Data that the collections derive from the state. It is not replicated."""
    _replog_is_scratch: bool
    """A command has created the object for its own use, or the node has, as a copy."""
    _replog_references: Mapping[str, Replicated]
    """See `replog.objects.references`."""
    _replog_is_value: ClassVar[bool] = False
    """The class is a registered type, so its instances may be part of another object's state."""
    _replog_received: ClassVar[Any] = None
    """A method that converts the arguments with which another object calls a command."""
    _replog_names: ClassVar[Mapping[str, Any]] = {}
    """Local names of the function that defined the class, for resolving its annotations."""
    _replog_known: ClassVar[dict[Any, Any]] = {}
    """Cached introspection results for this class; not inherited."""

    if not TYPE_CHECKING:  # type checkers should see only the subclass's `__init__`

        def __new__(cls, *_: Any, **__: Any) -> Self:
            made = super().__new__(cls)
            made._replog = made._replog_cache = None
            made._replog_is_scratch, made._replog_references = step.is_running, {}
            return made

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        cls._replog_known = {}
        frame = sys._getframe(1)
        if frame.f_code.co_flags & CO_NEWLOCALS:  # the class is defined in a function
            types = {name: value for name, value in frame.f_locals.items() if _may_annotate(value)}
            cls._replog_names = {**cls._replog_names, **types}

    def advance(self, time: int) -> None:
        """Called when the cluster clock reaches `time`, in milliseconds since the cluster began.

        Override this and `wakes_at` to implement expiry. Like a command, it runs on every node and
        must be deterministic. It is called before the first command with this time.
        """

    def wakes_at(self) -> int | None:
        """Return the cluster time at which `advance` next has work, or None if it has none."""
        return None

    def __getstate__(self) -> object:
        """Copies are not bound to a node."""
        return {**vars(self), **getattr(self, "_replog_references", {})}

    def __repr__(self) -> str:
        """Omit the memory address, which would differ between nodes."""
        return f"<{type(self).__name__}>"


def _check_method(kind: str, function: object) -> None:
    if not isfunction(function):
        name = getattr(function, "__name__", type(function).__name__)
        raise WrongClass(f"{name} is a {type(function).__name__}; put @{kind} right above the `def` of a method")
    if hasattr(function, MARK):
        raise WrongClass(f"{function.__name__}: found two decorators; use either @command or @query")


def _may_annotate(value: object) -> bool:
    return isinstance(value, type | ModuleType | TypeVar) or get_origin(value) is not None


@overload
def command(function: _F, /) -> _F: ...
@overload
def command(*, since: int = 1, undo: bool = True, frees_space: bool = False) -> Callable[[_F], _F]: ...
def command(function: Any = None, /, *, since: int = 1, undo: bool = True, frees_space: bool = False) -> Any:
    """Mark a method that changes the state. It runs on every node, in the same order.

    If the method raises, its changes are rolled back and the caller receives the exception. It must
    be deterministic. A call fails with `TypeError` if its effect depends on the machine's clock or
    randomness, or if it would store a value that does not fit its annotation.

    `since` is the application version that introduced the command. Calls fail with `UpgradePending`
    until every member of the cluster runs that version.

    `undo=False` has no effect on new calls. It turns the rollback off for the entries of cluster
    versions up to 16, so that the logs of 0.18.0 and earlier releases replay as they ran.

    `frees_space=True` marks a command that shrinks the state. It is accepted even while the disks
    are nearly full, when other commands fail with `DiskFull`.
    """
    if type(since) is not int or since < 1:
        raise WrongClass(f"@command(since={since!r}): the version must be a positive integer")

    def decorate(function: Callable[..., Any]) -> Callable[..., Any]:
        _check_method("command", function)

        @wraps(function)
        def run(self: Replicated, /, *args: Any, **kwargs: Any) -> Any:
            binding = self._replog
            is_here = binding is not None and binding.is_applying
            if not (is_here or self._replog_is_scratch) and step.refuses_unhosted and not self._replog_is_value:
                name = type(self).__name__ if binding is None else binding.name
                raise TypeError(
                    f"{name}.{function.__name__} would change an object that this node does not host. {HOW_TO_REFER}"
                )
            if not is_here and binding is not None and binding.is_hosted:
                name = function.__name__
                raise RuntimeError(
                    f"{binding.name}.{name} would change only this node's state; "
                    f"use `await node.call({binding.name.lower()}.{name}, ...)`"
                )
            if step.is_running and self._replog_received is not None:
                args, kwargs = self._replog_received((args, kwargs))
            if (workspace := step.workspace) is not None and (is_here or self._replog_is_value):
                return workspace.run_inner(function, self, args, kwargs)
            return function(self, *args, **kwargs)

        setattr(run, MARK, Exported("command", function, since, undo, frees_space))
        return run

    return decorate if function is None else decorate(function)


def query(function: _F, /) -> _F:
    """Mark a method that reads the state without changing it. Call it with `Node.read`.

    If it does change the state, the change is undone, and the call raises `WrongClass`.
    """
    _check_method("query", function)
    setattr(function, MARK, Exported("query", function))
    return function


def renews(function: _F, /) -> _F:
    """Mark a built-in command that extends a lease, so that it waits for no other command."""
    setattr(function, RENEWS, True)
    return function


def since_version_4(function: _F, /) -> _F:
    """Mark a built-in command that is refused until cluster version 4, so that rollback works."""
    setattr(function, NEEDS_VERSION_4, True)
    return function


def since_version_17(function: _F, /) -> _F:
    """Like `since_version_4`, for cluster version 17."""
    setattr(function, NEEDS_VERSION_17, True)
    return function


def set_state(instance: Replicated, attributes: dict[str, Any]) -> None:
    """Replace an object's state atomically, because other threads may be reading it."""
    instance.__dict__ = attributes  # type: ignore[misc]  # each subclass has a `__dict__`


def plain_class(cls: Any) -> Any:
    """Return the application's class, also for that of a handle."""
    return vars(cls).get("_replog_plain", cls)


def with_state(instance: Replicated, attributes: dict[str, Any]) -> Replicated:
    """Return an object like `instance` that has these attributes, and belongs to no node."""
    cls = instance.__class__  # these reads bypass a guard (`replog.objects.routing`)
    made = cls.__new__(cls)
    made._replog_is_scratch, made._replog_references = True, object.__getattribute__(instance, "_replog_references")
    set_state(made, attributes)
    return made


def live_view(instance: Replicated) -> Replicated:
    """Return an unguarded object that shares the attributes of `instance`."""
    return with_state(instance, object.__getattribute__(instance, "__dict__"))


def exported(method: object) -> Exported | None:
    """The record of `method`'s decorator, or None if it has none."""
    found = getattr(method, MARK, None)
    return found if isinstance(found, Exported) else None
