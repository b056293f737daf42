"""What the holder of a lease needs to know about stalls of the cluster."""

from __future__ import annotations

from typing import Protocol


class Stalls(Protocol):
    """Implemented by `replog.client.stall_watch.StallWatch`. Any thread may use it."""

    def now(self) -> float:
        """The time by which `seconds_since` measures."""
        ...

    def watch(self, seconds: float) -> None:
        """Keep watching the cluster for at least `seconds`."""
        ...

    async def prepare(self, spent_seconds: float) -> None:
        """Wait briefly until the watch has begun, because a stalled node accepts no connection.

        The time that the caller has spent on its request counts. On a link that slow, the watch
        could not connect in time anyway.
        """
        ...

    def seconds_since(self, time: float) -> float:
        """For how long the cluster time has provably stood still since `time`."""
        ...


class HasStalls(Protocol):
    """The client or node through which a lease is renewed."""

    def _replog_stalls(self) -> Stalls | None: ...
