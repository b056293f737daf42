"""Repairs entries that turn out to be corrupt while the node runs.

The core still knows their terms, so the node keeps its role and its vote. The first row that
applies is used:

====================================  ==========================================================
the entries are                       the repair
====================================  ==========================================================
in the cache, a salvage, or a peer    write them again, in place
applied here                          take a snapshot, and compact the log through them
in a peer's snapshot                  fetch it, then compact
nowhere                               do not lead, and keep asking. If they are not committed,
                                      another leader overwrites them
====================================  ==========================================================
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

from replog.cluster_version import VERSION_4
from replog.errors import WalCorrupt
from replog.replica.context import ReplicaContext
from replog.replica.effects import Effect, Persist, repair_step
from replog.replica.messages import RepairReply
from replog.replica.repair.donor import Donor
from replog.replica.repair.inquiry import Inquiry
from replog.replica.state import ReplicatedState
from replog.storage.changes import Notes
from replog.storage.corruption.lineage import LogLineage
from replog.storage.corruption.repairer import Hole, Repairer
from replog.storage.repairs import RepairKind, name_entries
from replog.types import Index


class Holes:
    """Works on one hole at a time, the lowest first."""

    def __init__(
        self,
        context: ReplicaContext,
        repairer: Repairer,
        state: ReplicatedState,
        donor: Donor,
        new_inquiry: Callable[[], Inquiry],
    ) -> None:
        self.suspects: set[Index] = set()
        """Indexes at or shortly after which the log may be corrupt."""
        self.has_progressed = False
        """The next `step` is due immediately."""
        self.problem = ""
        """Names the entries that this node needs and cannot get."""
        self._core = context.core
        self._storage = context.storage
        self._repairer = repairer
        self._applier = state.applier
        self._snapshots = state.snapshots
        self._donor = donor
        self._new_inquiry = new_inquiry
        self._requester = state.requester
        self._report = context.journal.report
        self._open: tuple[Index, Inquiry] | None = None
        """The first index of the hole that is being repaired, and the search for its entries."""

    def step(self, replies: Sequence[RepairReply], now_ticks: int) -> Iterator[Effect]:
        """Advance the repair. The core must have no `Ready`."""
        self.has_progressed, self.problem = False, ""
        suspect = min(self.suspects)
        hole = self._repairer.find_hole(suspect)
        if hole is None:
            self.suspects.discard(suspect)
            self._open, self.has_progressed = None, True
        elif hole.last < hole.first:
            yield repair_step(self._repairer.patch, suspect)
            self._repaired(f"{hole.window.path}: restored the segment's header and size. Check the disk.")
        else:
            yield from self._repair(suspect, hole, replies, now_ticks)
        self._core.bar_from_leading("corrupt entries", is_barred=bool(self.problem))

    def _repair(self, suspect: Index, hole: Hole, replies: Sequence[RepairReply], now_ticks: int) -> Iterator[Effect]:
        named = name_entries(hole.first, hole.last)
        if self._open is None or self._open[0] != hole.first:
            self._open = (hole.first, self._new_inquiry())
            self._report(RepairKind.LOG_CORRUPT, f"{hole.window.path}: corruption in {named}. Check the disk.")
            yield Persist(Notes(record_durable_index=True))  # a restart must not take it for a torn write
        inquiry, lineage = self._open[1], LogLineage(self._core.run_ends(hole.first))
        offers = [("this node", self._donor.find(hole.first, hole.last, lineage.entries())[0])]
        offers += [(reply.source, inquiry.accept(reply, hole.first, lineage)) for reply in replies]
        for source, frames in offers:
            if frames is not None:
                yield repair_step(self._repairer.patch, suspect, frames)
                named = name_entries(hole.first, min(hole.last, frames.last_index))
                self._repaired(f"repaired {named} of the log with the copy of {source}.")
                return
        peers = inquiry.peers if self._storage.recovered.cluster_version >= VERSION_4 else []
        if peers:
            yield from inquiry.ask(hole.first, hole.last, lineage, now_ticks)
        if not inquiry.is_overdue(now_ticks) and not inquiry.is_refused_by(peers, hole.first):
            return
        if hole.last <= self._applier.applied_index:
            yield from self._compact(suspect, hole)
        elif not peers:
            raise WalCorrupt(hole.window.path, hole.start, hole.first, f"corruption in {named}, and no peer to ask")
        else:
            self.problem = f"cannot repair {named} of the log: {inquiry.outcome()}"
            yield from self._requester.want(hole.last, inquiry.with_snapshot(hole.first), now_ticks)

    def _compact(self, suspect: Index, hole: Hole) -> Iterator[Effect]:
        snapshots = self._snapshots
        meta = snapshots.stored.meta
        if meta is None or meta.index < hole.last or snapshots.stored.is_lost:
            yield from snapshots.take_soon()
            return
        yield repair_step(self._repairer.drop_through, suspect, meta.index)
        self._core.compacted(self._storage.first_index, meta)
        named = name_entries(hole.first, hole.last)
        self._repaired(f"compacted the log through corrupt {named}; the snapshot at index {meta.index} replaces that.")

    def _repaired(self, text: str) -> None:
        self._open, self.has_progressed = None, True
        self._report(RepairKind.LOG_REPAIRED, text)
