"""Bounded-staleness reads."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from contextlib import suppress

from replog.errors import ReplogError, TryElsewhere, TryLater, Unavailable
from replog.node.group import Group


def has_caught_up(group: Group) -> bool:
    """Whether the state is known to include all that was committed before the node started."""
    try:
        return group.reads.staleness_seconds() < math.inf
    except ReplogError:
        return False


async def bound_age(group: Group, seconds_max: float, pass_gate: Callable[[], Awaitable[None]]) -> None:
    """Return once the state may be read and is at most `seconds_max` old.

    Read it in the same loop iteration. A follower learns its state's age only through heartbeats,
    so one that seems too old first tries a read barrier, for at most `seconds_max`. Raises
    `Unavailable` if that does not help, or whatever `pass_gate` raises (`replog.node.gate`).
    """
    if group.reads.staleness_seconds() > seconds_max:
        with suppress(TryElsewhere, TryLater):
            await group.reads.read_barrier(timeout=seconds_max)
    await pass_gate()
    age = group.reads.staleness_seconds()
    if age > seconds_max:
        raise Unavailable(
            f"the state of {group.config.node_id} is {age:.3f} s old, the read allows {seconds_max:.3f} s; "
            "use another node, or raise max_age"
        )
