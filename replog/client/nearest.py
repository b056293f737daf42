"""Chooses the node for a client's stale reads, if that is not simply its presumed leader."""

from __future__ import annotations

import asyncio
import math
from abc import ABC, abstractmethod
from typing import Final

from replog.client.connection import NodeConnection
from replog.client.connections import Connections
from replog.client.leader_tracker import LeaderTracker
from replog.errors import ReplogError

_MEASURE_SECONDS: Final = 1.0
"""While there are reads, the round trips are measured at this interval."""
_AVOID_SECONDS: Final = 2.0
"""A node that has failed a read is tried again after this long."""
_GAIN_FACTOR: Final = 0.8
_GAIN_SECONDS: Final = 0.001
"""Reads move only for both of these gains, since the next node's state may be older."""


class ReadTarget(ABC):
    """Stale reads go to `address`. Writes and other reads do not affect it."""

    def __init__(self, tracker: LeaderTracker, connections: Connections) -> None:
        self._tracker = tracker
        self._connections = connections
        self._current = tracker.configured[0]

    @abstractmethod
    def address(self) -> str:
        """Return the address for the next attempt."""

    @abstractmethod
    def failed(self, address: str) -> None:
        """The node at `address` is unreachable, or has refused a read."""

    async def connect(self) -> NodeConnection:
        """Raises `NotSent` or `PeerRefused`."""
        address = self.address()
        try:
            return await self._connections.to_address(address)
        except ReplogError:
            self.failed(address)
            raise


class GivenNode(ReadTarget):
    """Stays with the first configured address, and takes the next one when a read fails."""

    def address(self) -> str:
        return self._current

    def failed(self, address: str) -> None:
        if address == self._current:
            given = self._tracker.configured
            self._current = given[(given.index(address) + 1) % len(given)]


class NearestNode(ReadTarget):
    """Takes the healthy node with the shortest round trip.

    A node is healthy if it is connected, knows a leader, and has not just failed a read. If none
    is, as without a quorum, the conditions are given up in the reverse order.
    """

    def __init__(self, tracker: LeaderTracker, connections: Connections) -> None:
        super().__init__(tracker, connections)
        self._failed_at: dict[str, float] = {}
        self._measured_at = -math.inf
        self._measured: list[str] = []

    def address(self) -> str:
        now, addresses = asyncio.get_running_loop().time(), self._tracker.node_addresses()
        if now - self._measured_at >= _MEASURE_SECONDS or addresses != self._measured:
            self._measured_at, self._measured = now, addresses
            self._failed_at = {each: at for each, at in self._failed_at.items() if now - at < _AVOID_SECONDS}
            self._connections.measure_round_trips()
        self._current = min(addresses, key=self._rank, default=self._current)
        return self._current

    def failed(self, address: str) -> None:
        self._failed_at[address] = asyncio.get_running_loop().time()

    def _rank(self, address: str) -> tuple[float, bool, bool, float]:
        """Among nodes that have all failed, the one that did so first is tried next."""
        failed_at = self._failed_at.get(address, -math.inf)
        if (connection := self._connections.get(address)) is None:
            return failed_at, True, True, address != self._current
        seconds = connection.round_trip_seconds
        if address == self._current:
            seconds = min(seconds * _GAIN_FACTOR, seconds - _GAIN_SECONDS)
        return failed_at, False, not connection.welcome.leader, seconds
