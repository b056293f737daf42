"""Reads of a state that may be old, but not older than the reader allows."""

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
    """Whether the state is known to hold all that was committed before `node` has started."""
    try:
        return node.staleness_seconds() < math.inf
    except ReplogError:
        return False


async def bound_age(node: Aged, seconds_max: float, pass_gate: Callable[[], Awaitable[None]]) -> None:
    """Return when the state may be read and holds all that was committed `seconds_max` ago.

    Read it in the same iteration of the loop. A follower learns only with some heartbeats how old
    its state is. So one that seems too old asks its leader first, for at most `seconds_max`. Raises
    `Unavailable` when that does not help, and what `pass_gate` raises (see `replog.node.gate`).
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
