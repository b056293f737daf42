"""The cluster's time on any node, for what is left of a lease or a token."""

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
        """The cluster's time, and the term, as they were when they last changed."""
        self._seconds_known = self._seconds_looked = 0.0
        """When that was, and when we have last looked, by the event loop's clock."""

    def look(self, *, has_leader: bool) -> None:
        """Call it now and then. The cluster's clock stands still while nobody leads."""
        seconds = asyncio.get_running_loop().time()
        known = self._store.time, self._node.term
        if known != self._time_known:
            self._time_known, self._seconds_known = known, seconds
        elif not has_leader:
            self._seconds_known += seconds - self._seconds_looked
        self._seconds_looked = seconds

    def now(self) -> int:
        """About the cluster's time, in ms. It is known exactly only while something is written."""
        if self._node.is_leader:
            return self._node.cluster_time()
        if self._store.time != self._time_known[0]:
            return self._store.time
        return self._store.time + int(1000 * (asyncio.get_running_loop().time() - self._seconds_known))
