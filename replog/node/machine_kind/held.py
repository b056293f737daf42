"""Finds the kinds of state machine that a node hosts, which it tells its clients."""

from __future__ import annotations

import gc
from collections import deque
from types import FunctionType, ModuleType
from typing import Any, Final

from replog.statemachine import StateMachine
from replog.statemachine.kinds import MachineKind, is_built_in_class, traits_of

_COLLECTIONS: Final[tuple[Any, ...]] = (dict, list, tuple, set, frozenset, deque)
_DEPTH_MAX: Final = 4
_OBJECTS_MAX: Final = 256
"""A larger collection is taken for data, and is not searched."""


def hosted_kinds(machine: StateMachine) -> tuple[str, ...]:
    """The names of the `MachineKind` of `machine`, and then of the machines in its attributes.

    An application's machine that holds a built-in one may pass on only some of its requests, so a
    client could not find out by asking. The search runs none of the application's code.
    """
    kinds: dict[MachineKind, None] = {}
    level: list[object] = [machine]
    for _ in range(_DEPTH_MAX + 1):
        kinds |= {traits_of(cls).kind: None for cls in map(type, level) if issubclass(cls, StateMachine)}
        level = gc.get_referents(*[each for each in level if _may_hold_machines(each)][:_OBJECTS_MAX])
    return tuple(kind.name for kind in kinds)


def _may_hold_machines(value: object) -> bool:
    cls = type(value)
    if not gc.is_tracked(value) or issubclass(cls, type | ModuleType | FunctionType):
        return False
    if issubclass(cls, StateMachine):
        return not is_built_in_class(cls)  # a built-in class wraps no other
    return all(each.__len__(value) <= _OBJECTS_MAX for each in _COLLECTIONS if issubclass(cls, each))
