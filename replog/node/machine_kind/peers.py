"""Compares the kind of a peer's state machine with this node's.

A handshake has only the name of the state machine. An application's class may have been renamed,
or may extend a built-in one, so only the names of the built-in state machines prove a kind.
Other names are judged by their outcomes (`replog.replica.peers.fitness`).
"""

from __future__ import annotations

from typing import Final

from replog.statemachine import StateMachine
from replog.statemachine.kinds import OBJECTS, MachineKind, traits_of
from replog.statemachine.object_hooks import ObjectHooks

_BUILT_IN: Final = {"KeyValueStore": MachineKind.KEY_VALUE, "SQLService": MachineKind.SQL_SERVICE}


def machine_name(state_machine: StateMachine) -> str:
    """A readable name, also used to compare nodes (`evolution.versions.are_alike`)."""
    if isinstance(state_machine, ObjectHooks):
        return state_machine.description
    kind = type(state_machine)
    return str(vars(kind).get("_counts_as", kind).__name__)  # engines of one state machine may be mixed


def other_kind(own: StateMachine, name: str) -> str:
    """Describes the difference if a peer's state machine `name` is of another kind; else empty."""
    theirs = MachineKind.OBJECTS if name.startswith(OBJECTS) else _BUILT_IN.get(name)
    ours = traits_of(type(own)).kind
    if theirs is None or theirs is ours or name == machine_name(own):
        return ""
    return f"runs {theirs.value}, but the cluster runs {ours.value}"
