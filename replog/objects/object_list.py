"""Reads the object, list or mapping that an application passes to its node."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from replog.errors import WrongClass
from replog.objects.binding import check_object, name_in_cluster
from replog.objects.declarations import Declaration
from replog.objects.replicated import Replicated
from replog.objects.stubs import end_stub
from replog.validation.arguments import WrongArgument

Objects = Replicated | Sequence[Replicated | Declaration] | Mapping[str, Replicated | Declaration]


def named_objects(objects: Any, removed: list[str]) -> Iterator[tuple[str, Replicated]]:
    """Each object with its name; those declared as removed are added to `removed`.

    Raises `WrongClass` or `WrongArgument`.
    """
    if isinstance(objects, Replicated):
        objects = [objects]
    elif isinstance(objects, type):
        check_object("state_machine", objects)
    elif isinstance(objects, str) or not isinstance(objects, Sequence | Mapping):
        raise WrongArgument("state_machine", objects, "a StateMachine, a Replicated, or a list or dict of these")
    by_name = isinstance(objects, Mapping)
    seen = set()
    for key, instance in objects.items() if by_name else (("", each) for each in objects):
        if isinstance(instance, Declaration) and not (instance.former or instance.renamed):
            removed += [*instance.removed, key] if by_name else instance.removed
            continue
        name = key if by_name else name_in_cluster(instance)
        check_object(name, instance)
        if type(name) is not str or not name.isidentifier() or name.startswith("replog"):
            raise WrongClass(f"invalid object name {name!r:.80}: use an identifier that does not start with 'replog'")
        if name in seen:
            raise WrongClass(
                f"there are two objects {name}; give them names: {{'first': {name}(), 'second': {name}()}}"
            )
        seen.add(name)
        end_stub(instance)
        yield name, instance
