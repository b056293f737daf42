"""The index that the state must reach before the node serves it, so that reads never go back.

After a start the state is that of the last snapshot, and the node may have served a newer one. It
learns how much newer in one of these ways:

====================================  ==========================================================
evidence                              the floor
====================================  ==========================================================
a final mark (a clean shutdown)       the mark
a mark at the last entry of the log   the mark: only entries that are on the disk are applied
a leader confirms the state           the applied index: it has all that was committed at the start
====================================  ==========================================================

Without evidence the floor is unknown and the node serves nothing. That covers an empty, copied or
restored directory, and a crash during writes. The marks are in `replog.storage.applied_mark`.

A mark counts only an election timeout after the start. By then a peer that can be reached has said
in its handshake if this node was removed meanwhile, or if its disk was rolled back.
"""

from __future__ import annotations

from typing import Final

from replog.config import ClusterConfig
from replog.raft.core import RaftCore
from replog.replica.clock import idle_ticks
from replog.storage.changes import AppliedMark
from replog.storage.interface import Recovered
from replog.types import EntryId, Index

_VOID: Final = AppliedMark(EntryId(0, 0))
_UNMARKED_ENTRIES: Final = 4096
"""Under load, a mark is written after this many entries, at most once in `idle_ticks`."""


class ReadFloor:
    """Invariant: no state that this node has ever served is newer than max(`index`, applied)."""

    def __init__(self, core: RaftCore, found: Recovered, cluster: ClusterConfig) -> None:
        """Tells `core` what the mark says is committed."""
        self.index: Index | None = None
        """None: unknown."""
        self._core = core
        self._confirmed_since = 0
        """A leader's confirmation counts if it is of this tick or a later one."""
        self._idle_ticks = idle_ticks(cluster)
        self._probation_ticks = cluster.election_timeout_ticks_min
        self._recalled: Index | None = None
        """The floor according to the mark."""
        self._marked: Index = 0
        self._marked_tick = 0
        self._last_change: tuple[Index, int] = (0, 0)
        """The end of the log at the last tick, and the tick since which it has been there."""
        mark = found.applied
        # An entry in front of the log is covered by the snapshot.
        if mark is None or not mark.entry.index or core.holds(mark.entry) is False:
            return
        self._marked = mark.entry.index
        core.recall_commit(mark.entry.index)
        if mark.is_final or mark.entry.index >= max(found.last_index, found.maybe_promised):
            self._recalled = mark.entry.index

    def tick(self, now_ticks: int) -> None:
        """Fall back on the mark if no leader has confirmed the state in time."""
        if self.index is None and now_ticks >= self._probation_ticks:
            self.index = self._recalled

    def confirm(self, applied_index: Index, fresh_tick: int | None) -> None:
        """Learn the floor if a leader vouches for the state. `fresh_tick`: as `Replica` has it."""
        core = self._core
        leads = core.is_leader and core.term_at(applied_index) == core.term
        if leads or (fresh_tick is not None and fresh_tick >= self._confirmed_since):
            self.index = applied_index

    def before_restore(self, applied_index: Index) -> None:
        """A snapshot replaces the state. One that repairs a diverged state is older than it."""
        if self.index is not None:
            self.index = max(self.index, applied_index)

    def forget(self, now_ticks: int) -> None:
        """The data directory has turned out to be an older copy, so its marks prove nothing."""
        self.index = self._recalled = None
        self._confirmed_since = now_ticks + 1

    def mark_due(self, applied_index: Index, now_ticks: int, *, is_refusing: bool) -> AppliedMark | None:
        """The mark to write at this tick, once the whole log is applied and has stopped growing.

        A mark that is written under load gives no floor, but lets the next run replay the log
        during the first election. `is_refusing`: the node was removed or has diverged, which its
        next run may not find out; so it withdraws its mark.
        """
        if is_refusing:
            marked, self._marked = self._marked, 0
            return _VOID if marked else None
        last_index = self._core.last_index
        if last_index != self._last_change[0]:
            self._last_change = last_index, now_ticks
        is_idle = now_ticks - self._last_change[1] >= self._idle_ticks
        is_far = applied_index - self._marked >= _UNMARKED_ENTRIES and now_ticks - self._marked_tick >= self._idle_ticks
        if self.index is None or not (is_far or (is_idle and self._marked < applied_index == last_index)):
            return None
        self._marked, self._marked_tick = applied_index, now_ticks
        return self._mark(applied_index, is_final=False)

    def final_mark(self, applied_index: Index, *, is_refusing: bool) -> AppliedMark | None:
        """As `mark_due`, when the node has stopped."""
        if is_refusing:
            return _VOID
        floor = self.index if self.index is not None else self._recalled
        return None if floor is None else self._mark(max(floor, applied_index), is_final=True)

    def _mark(self, index: Index, *, is_final: bool) -> AppliedMark | None:
        term = self._core.term_at(index)
        return None if term is None else AppliedMark(EntryId(term, index), is_final)
