"""The kinds of state machine, and the constant facts about each. Internal."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import ClassVar, Final


class MachineKind(Enum):
    """A family of state machines that share a format of data. The value names it in messages."""

    KEY_VALUE = "the key-value store"
    SQL_SERVICE = "the SQL service"
    EVENT_LOG = "the event log"
    SQLITE = "a SQLiteStateMachine"
    OBJECTS = "replicated objects"
    CUSTOM = "a custom StateMachine"


@dataclass(frozen=True, slots=True, kw_only=True)
class Traits:
    """The constant facts about a class of state machine. The defaults describe a custom one."""

    kind: MachineKind = MachineKind.CUSTOM
    has_fixed_rules: bool = False
    """What a command does depends only on the cluster version, and not on application code."""
    compares_results: bool = True
    """If False, nodes compare only whether a command failed, since the digest covers its effect."""
    decodes_snapshots: bool = False
    """A snapshot is verified by decoding it, which takes as much memory as the state."""
    ignores_python: bool = False
    """The version of Python affects no result. This does not extend to a subclass's own code."""
    sqlite_version: str = ""
    """The version of the SQLite library that runs the commands, if one does."""


_OF_CUSTOM_MACHINE: Final = Traits()


class HasTraits:
    """A mixin for each of replog's own state machines, which must set `_replog_traits`."""

    _replog_traits: ClassVar[Traits] = _OF_CUSTOM_MACHINE


def traits_of(cls: type) -> Traits:
    """The traits of a class of state machine. A subclass of one of replog's inherits them."""
    return cls._replog_traits if issubclass(cls, HasTraits) else _OF_CUSTOM_MACHINE


def is_built_in_class(cls: type) -> bool:
    """Whether `cls` is itself one of replog's state machines, and not an application's subclass."""
    return "_replog_traits" in vars(cls)


OBJECTS: Final = "objects "
"""The prefix of a `ObjectHooks.description` that lists replicated objects."""


def describe_objects(objects: dict[str, str]) -> str:
    """Describe `objects` (name to class name), for display and for `are_alike`."""
    each = (name if name == cls else f"{name} ({cls})" for name, cls in sorted(objects.items()))
    return OBJECTS + ", ".join(each)


def are_alike(one: str, other: str) -> bool:
    """Whether two state machines may share a cluster, judging by their descriptions.

    One may have a superset of the other's objects, because upgrades add or remove objects.
    """
    if not (one.startswith(OBJECTS) and other.startswith(OBJECTS)):
        return one == other
    first, second = (set(each.removeprefix(OBJECTS).split(", ")) for each in (one, other))
    return first <= second or second <= first
