"""What ties an object to its name in a cluster.

An object of a node is *hosted*: it is the state, and its commands run through the log alone. Any
other object only stands for one with its name, so that a program without a node can write
``client.call(flags.put, "dark", True)`` as well.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from threading import get_ident
from typing import Any, Protocol, TypeVar

from replog.errors import WrongClass
from replog.objects.calls import Method, methods_of
from replog.objects.replicated import Replicated
from replog.validation.arguments import WrongArgument

_T = TypeVar("_T", bound=Replicated)


class Applying(Protocol):
    """Who applies commands."""

    thread: int
    """The thread that does so now; 0: none does."""


class Binding:
    """The name of an object, and its methods."""

    __slots__ = ("_by", "methods", "name", "on_notify")

    def __init__(self, name: str, methods: Mapping[Any, Method], by: Applying | None) -> None:
        """`by`: who applies commands to the object; None: it stands for another one."""
        self.name = name
        self.methods = methods
        self.on_notify: Callable[[tuple[str, ...]], None] | None = None
        """Set by the node; see `replog.objects.recipes.wakeups`."""
        self._by = by

    @property
    def is_hosted(self) -> bool:
        return self._by is not None

    @property
    def applying(self) -> int:
        """The thread that may run commands of the object directly; 0: none may."""
        return self._by.thread if self._by is not None else get_ident()


def named(name: str, instance: _T) -> _T:
    """Give an object another name in the cluster than that of its class. Returns the object.

    Nodes and clients must use the same name.
    """
    if type(name) is not str or not name.isidentifier():
        raise WrongArgument("name", name, "a word, as for a variable")
    if instance._replog is not None and instance._replog.is_hosted:
        raise WrongClass(f"{instance._replog.name}: this object belongs to a node, and keeps its name")
    instance._replog = Binding(name, methods_of(name, instance), None)
    return instance


def check_object(name: str, value: object) -> None:
    """Raise `WrongArgument` unless `value` is an object of a subclass of `Replicated`."""
    if not isinstance(value, Replicated):
        hint = f", as {value.__name__}() makes one" if isinstance(value, type) else ""
        raise WrongArgument(name, value, f"an object of a subclass of Replicated{hint}")


def name_in_cluster(instance: Replicated) -> str:
    """The one that `named` has given, or that of the class. Raises `WrongArgument`."""
    check_object("object", instance)
    binding = instance._replog
    return type(instance).__name__ if binding is None else str(binding.name)


def method_of(method: object) -> Method:
    """What is known of a bound method such as ``flags.put``."""
    instance = getattr(method, "__self__", None)
    if not isinstance(instance, Replicated):
        raise WrongArgument("method", method, "a method of a replicated object, as in `node.call(flags.put, ...)`")
    binding: Any = instance._replog
    if binding is None:
        binding = named(name_in_cluster(instance), instance)._replog
    found: Method | None = binding.methods.get(getattr(method, "__func__", None))
    if found is None:
        name = getattr(method, "__name__", "it")
        raise WrongArgument("method", method, f"a command or a query; {binding.name}.{name} has no decorator")
    return found
