"""Checks that the nodes of a test cluster have the same state.

A nondeterministic command makes the replicas diverge, and no response reveals it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import pairwise

from replog.objects.calls import comparable
from replog.objects.machine import ObjectMachine
from replog.statemachine import StateMachine
from replog.testing.machines.hooks import StateMachineFault
from replog.types import NodeId


def check_agreement(machines: Mapping[NodeId, StateMachine]) -> None:
    """`machines` have applied the same commands. Raises `StateMachineFault` if they differ."""
    for (name, one), (other_name, other) in pairwise(machines.items()):
        for what, here, there in _states(one, other):
            if _encoded(here) != _encoded(there):
                raise StateMachineFault(
                    "determinism",
                    f"{what} is {here!r:.100} on {name}, and {there!r:.100} on {other_name}, after the same commands."
                    " Every node runs __init__ and each command, so they must be deterministic. Look for random,"
                    " uuid, time, datetime, id() and state outside the object. Compute such values before the call,"
                    " and pass them as arguments",
                )


def _states(one: StateMachine, other: StateMachine) -> Iterator[tuple[str, object, object]]:
    """What both have, piece by piece, with its name."""
    if not isinstance(one, ObjectMachine) or not isinstance(other, ObjectMachine):
        yield "the state_digest", one.state_digest(), other.state_digest()
        return
    for each in one.own_hosted:
        counterpart = other.hosted.get(each.name)
        if counterpart is not None:
            theirs = vars(counterpart.instance)
            for attribute, value in vars(each.instance).items():
                if attribute in theirs:  # else the nodes run two versions of the program
                    yield f"{each.name}.{attribute}", value, theirs[attribute]


def _encoded(value: object) -> bytes:
    try:
        return comparable(value)
    except (TypeError, ValueError, OverflowError, RecursionError):
        return b""  # a snapshot says so by name
