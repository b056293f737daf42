"""Keeps room for writes on a node that hosts the key-value store, by compacting its history."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from replog.errors import CommandFailed, ReplogError
from replog.kv.commands import HISTORY_BYTES_MAX, Compact, encode_command
from replog.kv.early_compaction import CompactedStore, EarlyCompaction
from replog.net.scheduling import TaskBudget, cancel_and_wait
from replog.service import ServiceContext
from replog.text.loggers import named_logger

logger = named_logger("replog.etcd")

_POLL_SECONDS: Final = 0.25
_FREED_PER_STEP: Final = 2048
"""One step of `free_compacted` frees as much as a batch of this many writes."""
_LOG_SECONDS: Final = 3600.0
"""Early compactions are logged at most this often."""


class StoreUpkeep:
    """The node runs it for as long as it serves."""

    def __init__(self, store: CompactedStore, node: ServiceContext) -> None:
        self.quota_room_bytes: Callable[[], float] | None = None
        """A front end with a quota sets this to return what is left of it."""
        self._store, self._node = store, node
        self._early_compaction = EarlyCompaction(store, self._room_bytes)
        self._budget = TaskBudget()
        self._work: asyncio.Task[None] | None = None
        self._logged_at = -_LOG_SECONDS

    async def run(self) -> None:
        try:
            while True:
                self._keep_room()
                await asyncio.sleep(_POLL_SECONDS)
        finally:
            if self._work is not None:
                await cancel_and_wait(self._work)

    async def compact_all(self) -> None:
        """Compact the whole history, or wait for the work in progress, which may free less."""
        if self._work is None or self._work.done():
            self._work = asyncio.create_task(self._make_room(self._early_compaction.whole_history()))
        await asyncio.shield(self._work)

    async def free_compacted(self) -> None:
        """Free the memory of compacted history on this node now, not after the grace period."""
        store = self._store
        while True:
            with store.changing:
                if not store.versions.hurry():
                    return
                store.versions.clean(_FREED_PER_STEP)
                is_pinned = store.versions.hurry() and store.versions.next_work_at(store.time) is None
            await (asyncio.sleep(_POLL_SECONDS) if is_pinned else self._budget.wait())  # a long read holds them

    def _room_bytes(self) -> float:
        """What the store may grow before a write is refused, for any reason."""
        free_bytes = self._node.free_bytes
        return free_bytes if self.quota_room_bytes is None else min(self.quota_room_bytes(), free_bytes)

    def _keep_room(self) -> None:
        """Compact early if room is short, and free what is compacted."""
        if self._work is None or self._work.done():
            revision, versions = self._early_compaction.due(), self._store.versions
            is_short = self._room_bytes() < min(versions.size_bytes, HISTORY_BYTES_MAX)
            is_held = is_short and versions.kept < versions.compacted
            if is_held or (revision and self._node.is_leader):
                self._work = asyncio.create_task(self._make_room(revision if self._node.is_leader else 0))

    async def _make_room(self, revision: int) -> None:
        """Compact at `revision`, unless it is 0, and free the compacted versions at once."""
        with suppress(ReplogError):  # the next poll tries again
            if revision:
                self._log_compaction(revision)
                with suppress(CommandFailed):  # another node was faster
                    await self._node.propose(encode_command(Compact(revision)))
                if not self._node.is_leader:
                    await self._node.read_barrier()
            await self.free_compacted()

    def _log_compaction(self, revision: int) -> None:
        if (now := asyncio.get_running_loop().time()) >= self._logged_at + _LOG_SECONDS:
            self._logged_at = now
            logger.warning(
                "%s: compacting the history early, at revision %d, because memory, disk space or quota_bytes is short;"
                " add room to keep more of it",
                self._node.node_id,
                revision,
            )
