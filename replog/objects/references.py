"""Attributes that refer to another object of the same node, as in `Shop(mails)`.

Such an attribute is wiring, and no state. It moves out of the instance's `__dict__`, so that
snapshots, digests and copies never meet it, and a descriptor on the class keeps it readable.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from inspect import getattr_static
from typing import Any, Final

from replog.objects.deferred_annotations import signature_of
from replog.objects.replicated import Replicated

_ABSENT: Final[Any] = object()


class Reference:
    """Reads a reference. An instance that no node hosts has its own attribute, which wins."""

    def __init__(self, name: str, default: Any) -> None:
        self._name, self._default = name, default

    def __get__(self, instance: Replicated | None, cls: type) -> Any:
        found = self._default if instance is None else instance._replog_references.get(self._name, self._default)
        if found is _ABSENT:
            raise AttributeError(f"{cls.__name__!r} object has no attribute {self._name!r}")
        return found


def link(objects: Collection[Replicated]) -> None:
    """Turn each attribute that holds one of `objects` into a reference."""
    hosted = set(map(id, objects))
    for each in objects:
        _set_references(
            each, {name: value for name, value in getattr(each, "__dict__", {}).items() if id(value) in hosted}
        )


def create_previous(make: Callable[..., Replicated], successor: Replicated) -> Replicated:
    """Call the `previous` of a migration, with the references that its parameters name."""
    known = {name.lstrip("_"): each for name, each in successor._replog_references.items()}
    return make(**{name: each for name, each in known.items() if name in signature_of(make).parameters})


def link_previous(previous: Replicated, successor: Replicated) -> None:
    """Give the object of a previous class the references that its successor has too."""
    known = successor._replog_references
    _set_references(previous, {name: known[name] for name in known.keys() & vars(previous).keys()})


def _set_references(instance: Replicated, references: Mapping[str, Replicated]) -> None:
    cls = type(instance)
    instance._replog_references = {**instance._replog_references, **references}
    for name in references:
        if type(inherited := getattr_static(cls, name, _ABSENT)) is not Reference:
            setattr(cls, name, Reference(name, inherited))
        del vars(instance)[name]
