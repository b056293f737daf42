"""Bounded-staleness reads."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Protocol

from replog.config import NodeConfig
from replog.errors import ReplogError, TryElsewhere, TryLater, Unavailable
from replog.types import Index


class Aged(Protocol):
    """What `bound_age` needs of a node."""

    @property
    def config(self) -> NodeConfig: ...

    def staleness_seconds(self) -> float: ...

    async def read_barrier(self, *, timeout: float | None = None) -> Index: ...


def has_caught_up(node: Aged) -> bool:
    """Whether the state is known to include all that was committed before `node` started."""
    try:
        return node.staleness_seconds() < math.inf
    except ReplogError:
        return False


async def bound_age(node: Aged, seconds_max: float, pass_gate: Callable[[], Awaitable[None]]) -> None:
    """Return once the state may be read and is at most `seconds_max` old.

    Read it in the same loop iteration. A follower learns its state's age only through heartbeats,
    so one that seems too old first tries a read barrier, for at most `seconds_max`. Raises
    `Unavailable` if that does not help, or whatever `pass_gate` raises (`replog.node.gate`).
    """
    if node.staleness_seconds() > seconds_max:
        with suppress(TryElsewhere, TryLater):
            await node.read_barrier(timeout=seconds_max)
    await pass_gate()
    age = node.staleness_seconds()
    if age > seconds_max:
        raise Unavailable(
            f"the state of {node.config.node_id} is {age:.3f} s old, the read allows {seconds_max:.3f} s; "
            "use another node, or raise max_age"
        )
