"""The binding of an object to its name in a cluster.

A node's object is *hosted*: it holds the state, and its commands run only through the log. Any
other instance can stand for the hosted object of the same name, which lets a client write
`client.call(flags.put, "dark", True)` (`replog.objects.stubs`).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeVar

from replog.errors import WrongClass
from replog.objects.calls import ObjectMethod, methods_of
from replog.objects.replicated import Binding, Replicated
from replog.objects.stubs import make_stub
from replog.validation.arguments import WrongArgument

_T = TypeVar("_T", bound=Replicated)


def named(name: str, instance: _T, *, renamed_from: str | Sequence[str] = ()) -> _T:
    """Set the object's name in the cluster, which defaults to its class name, and return it.

    Nodes and clients must use the same name. `renamed_from` lists the names under which earlier
    versions of the application stored the object.
    """
    former = tuple(renamed_from) if isinstance(renamed_from, list | tuple) else (renamed_from,)
    for argument, value in (("name", name), *(("renamed_from", each) for each in former)):
        if type(value) is not str or not value.isidentifier():
            raise WrongArgument(argument, value, "a Python identifier")
    if instance._replog is not None and instance._replog.is_hosted:
        raise WrongClass(f"{instance._replog.name}: this object is hosted by a node, so it cannot be renamed")
    instance._replog = binding = Binding(name, methods_of(name, instance), None)
    binding.former = tuple(map(str, former))
    return instance


def check_object(name: str, value: object) -> None:
    """Raise `WrongArgument` unless `value` is an instance of `Replicated`."""
    if not isinstance(value, Replicated):
        hint = f", such as {value.__name__}()" if isinstance(value, type) else ""
        raise WrongArgument(name, value, f"an object of a subclass of Replicated{hint}")


def name_in_cluster(instance: Replicated) -> str:
    """The name set by `named`, or else the class name. Raises `WrongArgument`."""
    check_object("object", instance)
    binding = instance._replog
    return type(instance).__name__ if binding is None else binding.name


def method_of(method: object, *, is_for_caller: bool = False) -> ObjectMethod:
    """Describe a bound method such as `flags.put`.

    `is_for_caller` says that a client or a node will call it, so that it becomes a stub.
    """
    instance = getattr(method, "__self__", None)
    if not isinstance(instance, Replicated):
        raise WrongArgument("method", method, "a method of a replicated object, as in `node.call(flags.put, ...)`")
    binding = instance._replog or named(name_in_cluster(instance), instance)._replog
    assert binding is not None
    found: ObjectMethod | None = binding.methods.get(getattr(method, "__func__", None))
    if found is None:
        name = getattr(method, "__name__", "it")
        raise WrongArgument("method", method, f"a command or a query; {binding.name}.{name} has no decorator")
    if is_for_caller and not binding.has_caller:
        binding.has_caller = True
        make_stub(instance)
    return found
