"""Stubs: the instances that only name the methods of a cluster's object.

An instance becomes a stub when it is first passed to a call of a client or a node, unless a node
hosts it. Its attributes still have their values from `__init__`, which a program would mistake for
the cluster's state. So it gets a subclass that refuses to read or to change them.
"""

from __future__ import annotations

from typing import Any, Final

from replog.objects.moments import current
from replog.objects.replicated import Replicated

_set_class: Final = vars(object)["__class__"].__set__


class _Stub:
    """The first base of each stub's class. The second one is the application's class."""

    __slots__ = ()
    __repr__ = Replicated.__repr__  # the application's may show the state

    def __init_subclass__(cls) -> None:
        """Keep the application's own hook, which may register its subclasses, from running."""

    def __getattribute__(self, name: str) -> Any:
        if name == "__class__":
            return type(self).__bases__[1]
        attributes = object.__getattribute__(self, "__dict__")
        if name in attributes and name != "__orig_class__" and not isinstance(attributes[name], Replicated):
            _refuse(self, name)
        return super().__getattribute__(name)

    def __setattr__(self, name: str, value: Any) -> None:
        if not name.startswith("_replog"):
            _refuse(self, name)
        super().__setattr__(name, value)

    def __delattr__(self, name: str) -> None:
        _refuse(self, name)
        super().__delattr__(name)

    def __reduce_ex__(self, protocol: Any) -> Any:
        """A copy is an ordinary instance."""
        plain = self.__class__.__new__(self.__class__)
        vars(plain).update(vars(self))
        return plain.__reduce_ex__(protocol)


def _refuse(stub: Any, attribute: str) -> None:
    # Whether an instance is a stub differs between processes, so a command must not notice.
    if current.source is None:
        name = type(stub).__name__
        raise RuntimeError(
            f"{name}.{attribute} is in the cluster, and this instance only names the methods of {name}; use"
            " `client.read` and `client.call`, or another instance for local state"
        )


def make_stub(instance: Replicated) -> None:
    """Turn `instance` and the objects that it refers to into stubs, unless a node hosts them."""
    cls: Any = type(instance)
    if issubclass(cls, _Stub) or (instance._replog is not None and instance._replog.is_hosted):
        return
    if _Stub not in cls._replog_known:
        body = {"__slots__": (), "__module__": cls.__module__, "__qualname__": cls.__qualname__}
        cls._replog_known[_Stub] = type.__new__(type(cls), cls.__name__, (_Stub, cls), body)
    _set_class(instance, cls._replog_known[_Stub])
    for each in list(vars(instance).values()):
        if isinstance(each, Replicated) and not each._replog_is_value:
            make_stub(each)


def end_stub(instance: Replicated) -> None:
    """Give `instance` its state back, for a node that is about to host it."""
    if issubclass(type(instance), _Stub):
        _set_class(instance, instance.__class__)
