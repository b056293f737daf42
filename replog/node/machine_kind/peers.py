"""Compares the kind of a peer's state machine with this node's.

A handshake has only the name of the state machine. An application's class may have been renamed,
or may extend a built-in one, so only the names of the built-in state machines prove a kind.
Other names are judged by their outcomes (`replog.replica.peers.fitness`).
"""

from __future__ import annotations

from typing import Final

from replog.node.status import machine_name
from replog.statemachine import OBJECTS, MachineKind, StateMachine

_BUILT_IN: Final = {"KeyValueStore": MachineKind.KEY_VALUE, "SQLService": MachineKind.SQL_SERVICE}


def other_kind(own: StateMachine, name: str) -> str:
    """Describes the difference if a peer's state machine `name` is of another kind; else empty."""
    theirs = MachineKind.OBJECTS if name.startswith(OBJECTS) else _BUILT_IN.get(name)
    if theirs is None or theirs is own._replog_kind or name == machine_name(own):
        return ""
    return f"runs {theirs.value}, but the cluster runs {own._replog_kind.value}"
