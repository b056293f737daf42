"""An estimate of the cluster time on any node, for the remaining TTL of leases and tokens."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from replog.kv.store import KeyValueStore

if TYPE_CHECKING:
    from replog.node.node import Node


class Clock:
    def __init__(self, node: Node, store: KeyValueStore) -> None:
        self._node = node
        self._store = store
        self._time_known = (-1, -1)
        """The cluster time and the term at their last change."""
        self._seconds_known = self._seconds_looked = 0.0
        """The loop time of that change, and of the last `poll`."""

    def poll(self, *, has_leader: bool) -> None:
        """Call periodically. The cluster clock stops while there is no leader."""
        seconds = asyncio.get_running_loop().time()
        known = self._store.time, self._node.term
        if known != self._time_known:
            self._time_known, self._seconds_known = known, seconds
        elif not has_leader:
            self._seconds_known += seconds - self._seconds_looked
        self._seconds_looked = seconds

    def now(self) -> int:
        """The cluster time in milliseconds. A follower extrapolates it from the last write."""
        if self._node.is_leader:
            return self._node.cluster_time()
        if self._store.time != self._time_known[0]:
            return self._store.time
        return self._store.time + int(1000 * (asyncio.get_running_loop().time() - self._seconds_known))
