"""Decides what becomes of a salvage that the log has replaced.

That the log has grown past it proves nothing: after disks were wiped or rolled back, the same
indexes and terms may name other entries, and the node may have copied its own into a foreign log.
So it waits until the log is committed that far. It then takes the salvage's last entry whose term
the log confirms, and compares its bytes with the leader's copy. If they are equal, so are the
earlier entries. Within a snapshot, the nonce of that term's leader is compared instead
(`replog.history`). The first row that applies is used:

===========================================================  ===================================
the salvage's entries after the verified ones                its files are
===========================================================  ===================================
there are none                                               deleted
include one that was applied; or nothing was verified        kept
were overwritten in a later term, or may be a torn write     kept, within `corrupt_bytes_max`
others: a snapshot has replaced them, and has no nonce       kept
===========================================================  ===================================
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress

from replog import history
from replog.errors import MalformedMessage
from replog.history import NO_STAMP, Stamp, TermStart, Timeline
from replog.replica.context import ReplicaContext
from replog.replica.effects import Effect, repair_step
from replog.replica.log.timeline import LogTimeline
from replog.replica.messages import RepairReply
from replog.replica.repair.donor import Donor
from replog.replica.repair.inquiry import Inquiry
from replog.storage.corruption.lineage import run_ends
from replog.storage.corruption.repairer import Repairer
from replog.storage.corruption.salvage import Salvage
from replog.storage.repairs import RepairKind, name_entries
from replog.types import EntryFrames, EntryId, EntryKind, Index


class Disposal:
    """Works on one salvage at a time, the oldest first."""

    def __init__(self, context: ReplicaContext, repairer: Repairer, donor: Donor, inquiry: Inquiry) -> None:
        storage = context.storage
        self.is_in_doubt = False
        """The log may lack acknowledged entries, so it must not be called repaired."""
        self._core = context.core
        self._repairer = repairer
        self._donor = donor
        self._inquiry = inquiry
        self._report = context.journal.report
        self._storage = storage
        self._former_starts = {
            each.number: LogTimeline(storage).upto(each.plan.last_kept).starts
            for each in repairer.salvages
            if storage.first_index <= each.plan.last_kept + 1
        }
        """By salvage: the first entries of the terms that the split has left in the log."""

    def step(self, replies: Sequence[RepairReply], now_ticks: int) -> Iterator[Effect]:
        """Dispose of a salvage, if its fate is decided. The core must have no `Ready`."""
        core, salvage = self._core, self._repairer.replaced[0]
        end = max(salvage.last_entry, salvage.plan.applied)
        if end.index <= salvage.plan.last_kept:  # the log has never lacked an entry of it
            yield repair_step(self._repairer.remove_salvage, salvage)
            return
        if core.committed_index < end.index and (core.term_at(core.committed_index) or 0) <= end.term:
            return
        shared = salvage.lineage.shared_with(core.run_ends(0))
        sample = salvage.read_last(min(shared.index, core.committed_index))
        copy = self._own_copy(sample)
        if sample is not None and not core.is_leader:
            reply = next((each for each in replies if self._answers(each, sample)), None)
            if reply is None:
                yield from self._inquiry.ask_leader(EntryId(sample.terms[0][1], sample.first_index), now_ticks)
                return
            copy = reply.frames or copy  # the leader may have compacted it
        verified = salvage.plan.last_kept if core.holds(salvage.plan.base) is not False else 0
        verified = max(verified, self._verified_by_snapshot(salvage))
        if sample is not None and copy:
            verified = max(verified, sample.last_index) if copy == sample.buffer else 0
        yield from self._dispose(salvage, verified)

    @property
    def _snapshot_timeline(self) -> Timeline:
        newest = self._storage.newest_snapshot()
        return (newest.timeline if newest is not None else None) or Timeline()

    def _verified_by_snapshot(self, salvage: Salvage) -> Index:
        """The last index up to which the snapshot has the entries of the salvage's leaders."""
        timeline = self._snapshot_timeline
        ends = run_ends(tuple((start.index, start.term) for start in timeline.starts), timeline.last_index)
        shared = salvage.lineage.shared_with(ends)
        start = next((each for each in timeline.starts if each.term == shared.term), NO_STAMP)
        is_same = start in self._former_starts.get(salvage.number, ()) or start == _stamp_in(salvage, start.index)
        return shared.index if start.nonce and is_same else 0

    def _own_copy(self, sample: EntryFrames | None) -> bytes:
        frames = self._donor.read_log(sample.first_index, sample.last_index) if sample is not None else None
        return frames.buffer if frames is not None else b""

    def _answers(self, reply: RepairReply, sample: EntryFrames) -> bool:
        return reply.source == self._core.leader and reply.first_index == sample.first_index

    def _dispose(self, salvage: Salvage, verified: Index) -> Iterator[Effect]:
        core, plan = self._core, salvage.plan
        first, last = salvage.next_intact(verified + 1), max(salvage.last_entry.index, plan.applied.index)
        if first is None and core.holds(plan.applied) is not False:
            yield repair_step(self._repairer.remove_salvage, salvage)
            return
        first = first or verified + 1
        at = min(first, core.committed_index)
        term = core.term_at(at) or self._snapshot_timeline.stamp(at).term
        is_overwritten = term > 0 and not salvage.lineage.has(EntryId(term, first))
        is_tail = verified > 0 and first > plan.applied.index and (is_overwritten or first > plan.certain.index)
        yield repair_step(self._repairer.keep_salvage, salvage, tail_from=first if is_tail else 0)
        self.is_in_doubt |= not is_tail
        named, files = name_entries(first, max(first, last)), salvage.kept_as(is_tail=is_tail)
        if is_tail:
            text = f"the log continues without the former {named}, not known to have been committed. See {files}."
        else:
            text = (
                f"the log could not be shown to contain the former {named}, which may have been acknowledged. "
                f"If disks were wiped or rolled back, the last copy may be in {files}; otherwise delete those files."
            )
        self._report(RepairKind.LOG_SET_ASIDE, text)


def _stamp_in(salvage: Salvage, index: Index) -> Stamp | None:
    """The stamp of the salvage's entry at `index`, if that is intact and begins a term."""
    frames = salvage.read(index, index)
    if frames is not None and frames.kinds[0] == EntryKind.NO_OP:
        with suppress(MalformedMessage):
            return Stamp(index, frames.terms[0][1], history.decode(frames.payloads[0], TermStart).nonce)
    return None
