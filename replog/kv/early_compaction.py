"""Compacts the store's history before a node would refuse writes for memory, disk or its quota.

The store's own policy is replicated, so it cannot depend on the resources of any node. The leader
therefore applies the same policy once more, with a limit of its own: the history may be as large
as the room that is left. It logs the result as an ordinary `Compact` command. Nothing is compacted
early if the operator has turned off the store's limit on bytes.
"""

from __future__ import annotations

from collections.abc import Callable
from threading import Lock
from typing import Final, Protocol

from replog.config import MIB
from replog.kv.versions.keyspace import CompactionPolicy, KeySpace
from replog.types import Time

_HISTORY_BYTES_MIN: Final = MIB
"""The history is halved no further than this, and a smaller store is not worth compacting."""
_PATIENCE_CALLS: Final = 12
"""For this many calls of `due`, a lack of room may end by itself, as when the leader hands over."""
_SPARED_CALLS: Final = 20
"""For this many, the latest revision is left for an operator's script to compact."""


class CompactedStore(Protocol):
    """What compaction needs of `replog.kv.store.KeyValueStore`."""

    revision: int
    time: Time
    versions: KeySpace
    history: CompactionPolicy
    alarms: frozenset[tuple[int, int]]
    changing: Lock


class EarlyCompaction:
    """Every node follows the writes, so that a new leader knows where its history is halved."""

    def __init__(self, store: CompactedStore, room_bytes: Callable[[], float]) -> None:
        """`room_bytes` returns what the store may grow before writes are refused."""
        self._store = store
        self._room_bytes = room_bytes
        self._policy = CompactionPolicy()
        self._full_calls = 0
        """For how many calls no room has been left."""
        self._unchanged = (0, 0)
        """The latest revision, and the number of calls since it was written."""

    def due(self) -> int:
        """The revision to compact at now, or 0. Call this periodically."""
        store, policy, room_bytes = self._store, self._policy, self._room_bytes()
        self._full_calls = self._full_calls + 1 if room_bytes <= 0 else 0
        revision, calls = self._unchanged
        self._unchanged = store.revision, calls + 1 if revision == store.revision else 0
        if not self._is_enabled:
            return 0
        if self._full_calls:
            if self._full_calls < _PATIENCE_CALLS or store.versions.size_bytes < _HISTORY_BYTES_MIN:
                return 0
            # A deletion frees nothing until the store is compacted at its revision.
            return self._if_new(store.revision) if self._unchanged[1] >= _SPARED_CALLS else self.whole_history()
        policy.bytes_max = int(min(store.history.bytes_max, max(room_bytes, _HISTORY_BYTES_MIN)))
        policy.written_bytes = store.history.written_bytes
        revision = policy.forgets(store.revision)
        return self._if_new(revision) if room_bytes < store.history.bytes_max else 0

    def whole_history(self) -> int:
        """The revision to compact at when no room is left, or 0.

        The latest revision is spared. A script that deletes keys and then compacts at that revision
        would fail if the store had done so already.
        """
        return self._if_new(self._store.revision - 1) if self._is_enabled else 0

    @property
    def _is_enabled(self) -> bool:
        """An alarm leaves the store to its operator."""
        return bool(self._store.history.bytes_max) and not self._store.alarms

    def _if_new(self, revision: int) -> int:
        return revision if revision > max(1, self._store.versions.compacted) else 0
