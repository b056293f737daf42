"""The change feed: applied commands, reread from the log.

A reader's only state is an index, so a slow reader costs no memory and a disconnected one can
resume. It gets each applied command exactly once. Duplicates and refused or failed commands had no
effect and are omitted; the log does not mark them, so the session table tracks their indexes.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import Final

from replog.config import KIB
from replog.errors import HistoryCompacted
from replog.replica.apply import COMMAND_KINDS, Applier
from replog.replica.log.entries import Entries
from replog.storage.interface import Storage
from replog.types import Applied, EntryFrames, Index, IndirectChange, Page, PageOfEpoch

PAGE_BYTES_MAX: Final = 64 * KIB
"""The payload bytes per page. The last command may exceed it."""
PAGE_COMMANDS_MAX: Final = 1_024
_PAGE_ENTRIES_MAX: Final = 16_384
"""The number of entries scanned per page."""


class AppliedCommands:
    """Reads pages. Use it only on the replica's thread, and not during a restore."""

    def __init__(self, storage: Storage, entries: Entries, applier: Applier) -> None:
        self._storage = storage
        self._entries = entries
        self._applier = applier

    def forget_compacted(self) -> None:
        """Bound the records of what the commands have done by the log. Call it periodically."""
        upto, without_effect = self._storage.first_index - 1, self._applier.sessions.without_effect
        without_effect.forget_upto(upto)
        objects = self._applier.application.versioned
        if objects is not None and (last := max(objects._replog_indirect_changes(0, upto), default=None)):
            # The cache, or a peer that restores this node's snapshot, may still have those entries.
            without_effect.distrust_upto(last[0])
            objects._replog_forget_changes(upto)

    def recent(self, since: Index) -> Page | None:
        """The page after `since`, if it is cached. Safe to call while a write is in progress."""
        if since < self._applier.sessions.without_effect.complete_from:
            return None
        page = _Page(self._applier, since)
        while page.has_capacity:
            frames = self._entries.in_memory(page.upto + 1)
            if frames is None:
                break
            page.add(frames)
        return page.finished() if page.upto > since else None

    def read(self, since: Index) -> Page:
        """The page after `since`, which must precede the applied index. Call it only within a turn.

        Raises `HistoryCompacted`, `Unavailable` or `WalError`.
        """
        oldest = max(self._storage.first_index - 1, self._applier.sessions.without_effect.complete_from)
        if since < oldest:
            raise HistoryCompacted(since, oldest)
        recent = self.recent(since)
        if recent is not None:
            return recent
        page = _Page(self._applier, since)
        last = min(self._applier.applied_index, self._storage.last_index)
        if since < last:
            page.add(self._entries.read(since + 1, last, PAGE_BYTES_MAX))
        return page.finished()


class _Page:
    """A page that is being filled."""

    def __init__(self, applier: Applier, since: Index) -> None:
        self.commands: list[Applied] = []
        self.upto = since
        self._indirect: list[IndirectChange] = []
        self._objects = applier.application.versioned
        self._without_effect = applier.sessions.without_effect
        self._left_bytes = PAGE_BYTES_MAX
        self._last = min(since + _PAGE_ENTRIES_MAX, applier.applied_index)

    @property
    def has_capacity(self) -> bool:
        return self.upto < self._last and self._left_bytes > 0 and len(self.commands) < PAGE_COMMANDS_MAX

    def add(self, frames: EntryFrames) -> None:
        """Add the commands that fit from `frames`, which contains the next entry."""
        kinds, payloads, origins, begin = frames.kinds, frames.payloads, frames.origins, frames.first_index
        at_origin, since = 0, self.upto
        skips = self._without_effect if self._without_effect.touches(self.upto + 1) else ()
        while self.has_capacity and self.upto < frames.last_index:
            index = self.upto = self.upto + 1
            if kinds[index - begin] not in COMMAND_KINDS or index in skips:
                continue
            while at_origin + 1 < len(origins) and origins[at_origin + 1].first_index <= index:
                at_origin += 1
            payload = payloads[index - begin]
            self._left_bytes -= len(payload)
            self.commands.append(Applied(index, origins[at_origin].time, payload))
        for index, changed, timer in self._objects._replog_indirect_changes(since, self.upto) if self._objects else ():
            origin = origins[bisect_right(origins, index, key=lambda each: each.first_index) - 1]
            self._indirect.append(IndirectChange(index, origin.time, changed, timer))

    def finished(self) -> Page:
        return PageOfEpoch.with_indirect(self.commands, self.upto, sorted(self._indirect))
