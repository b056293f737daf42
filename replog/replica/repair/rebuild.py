"""Rebuilds a log in which the node has found corruption at its start.

Suppose that a log has 100 entries, and entry 40 is corrupt. The start keeps the entries up to 39,
and moves the rest into a *salvage* (`replog.storage.corruption.salvage`). This module then fetches
entry 40 from a peer, and appends 41 to 100 from the salvage. That needs no leader, because the
result is a prefix of the log that the node had before. Entries that neither source has arrive from
a leader as ordinary appends, or in a snapshot.

The node may have acknowledged all 100 entries. Until it has them again, it must not help to elect a
candidate that lacks some of them. Its vote for a candidate whose log ends earlier is::

    refused         by default
    conditional     if the intact members include one of every quorum, since one of them then
                    has each committed entry; or if only a tail that may be a torn write is in
                    question, and no voter has it

A conditional vote counts only in a unanimous election (`replog.raft.rules.election`). So if a
committed entry has no good copy, no leader is elected, and nothing is truncated.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final

from replog.raft.quorum import VoteResult, vote_result
from replog.replica.context import ReplicaContext
from replog.replica.effects import Effect, repair_step
from replog.replica.log.entries import range_with_memberships
from replog.replica.messages import RepairReply
from replog.replica.repair.donor import Donor
from replog.replica.repair.inquiry import Inquiry
from replog.replica.snapshots.requester import SnapshotRequester
from replog.storage.corruption.repairer import Repairer
from replog.storage.corruption.salvage import Salvage
from replog.storage.repairs import RepairKind, name_entries
from replog.types import INDEX_MAX, TERM_MAX, EntryFrames, EntryId, Index, NodeId

_NOTHING: Final = EntryId(0, 0)
_ELECTIONS_AWAITED: Final = 5
"""Members that have just returned get this many election timeouts before a recovery is advised."""


class Rebuild:
    """Restores the entries of the open salvages, and limits this node's votes until it has them."""

    def __init__(
        self, context: ReplicaContext, repairer: Repairer, donor: Donor, inquiry: Inquiry, requester: SnapshotRequester
    ) -> None:
        self.inquiry = inquiry
        self.has_progressed = False
        """The last `step` appended entries, so the next is due immediately."""
        self._node_id = context.node_id
        self._core = context.core
        self._salvages = salvages = repairer.salvages
        self._repairer = repairer
        self._donor = donor
        self._requester = requester
        self._report = context.journal.report
        self._leader_ends: dict[int, EntryId] = {}
        """For each term, where its leader's log has ended at some time since this process began."""
        self._peer_ends: dict[NodeId, EntryId] = {}
        """The last entry of each peer that has replied."""
        self._restarted_leaders: set[int] = set()
        """The terms whose leader has answered after a restart."""
        self._sources: Counter[NodeId] = Counter()
        """The number of restored entries, by where they came from."""
        self._is_tail_given_up = False
        """No voter has the next entry, so what may have been a torn write is taken to be one."""
        self._hopeful_tick = 0
        """The last tick at which there was a leader, or a peer that might have the next entry."""
        self._election_ticks = _ELECTIONS_AWAITED * context.cluster.election_timeout_ticks_max
        # If only a torn write was cut off, there is no repair to report.
        self._is_corrupt = any(
            each.plan.certain.index > each.plan.last_kept for each in (*salvages, *repairer.replaced)
        )
        if salvages:
            self._limit_votes()

    def step(self, replies: Sequence[RepairReply], now_ticks: int) -> Iterator[Effect]:
        """Append what is available, and ask for more. The core must have no `Ready`."""
        core, inquiry = self._core, self.inquiry
        self.has_progressed = False
        if self._has_leader or not inquiry.is_refused_by(inquiry.peers, core.last_index + 1):
            self._hopeful_tick = now_ticks
        self._note_ends(replies)
        yield from self._close_superseded()
        if self._salvages:
            # A log that was split again during its repair has several salvages. Only the newest
            # may be continued, since a leader may still count on what that log had acknowledged.
            salvage = self._salvages[-1]
            self._append_first_offer(salvage, replies, now_ticks)
            if not self.has_progressed:
                yield from self._ask_peers(salvage, now_ticks)
        self._limit_votes()

    def _append_first_offer(self, salvage: Salvage, replies: Sequence[RepairReply], now_ticks: int) -> None:
        """Append the next entries of the former log, from a peer's reply or else from this disk."""
        first = self._core.last_index + 1
        offers = [(reply.source, self.inquiry.accept(reply, first, salvage.lineage)) for reply in replies]
        offers.append((self._node_id, self._donor.find(first, INDEX_MAX, salvage.lineage.entries(first))[0]))
        for source, frames in offers:
            if frames is not None and self._continues(salvage):
                self._append(source, frames, now_ticks)
                return

    def _ask_peers(self, salvage: Salvage, now_ticks: int) -> Iterator[Effect]:
        """Ask for the missing entries. If no peer has them and none leads, ask for a snapshot."""
        first = self._core.last_index + 1
        yield from self.inquiry.ask(first, self._last_missing(salvage), salvage.lineage, now_ticks)
        if not self._has_leader and self._is_exhausted(now_ticks):
            yield from self._requester.want(first, self.inquiry.with_snapshot(first), now_ticks)

    @property
    def _has_leader(self) -> bool:
        """Whether this node hears a leader.

        A node that lacks entries does not campaign, so `core.leader` may name a dead one.
        """
        return self._core.leader is not None and not self._core.is_cut_off

    def _continues(self, salvage: Salvage) -> bool:
        """Whether the log is a prefix of the former one. A leader may have changed it since."""
        return salvage.lineage.has(self._core.last_entry) and not self._core.is_leader

    def _append(self, source: NodeId, frames: EntryFrames, now_ticks: int) -> None:
        self._core.extend_log(range_with_memberships(frames), frames)
        self._sources[source] += frames.count
        self.inquiry.progressed(now_ticks)
        self.has_progressed, self._is_tail_given_up = True, False

    def _last_missing(self, salvage: Salvage) -> Index:
        """The end of the gap that follows the log, after which the salvage is intact again."""
        following = salvage.next_intact(self._core.last_index + 1)
        return following - 1 if following is not None else salvage.plan.possible.index

    def _is_exhausted(self, now_ticks: int) -> bool:
        """Whether every peer has refused the next entry, or the wait for answers is over."""
        inquiry = self.inquiry
        return inquiry.is_overdue(now_ticks) or inquiry.is_refused_by(inquiry.peers, self._core.last_index + 1)

    def _note_ends(self, replies: Sequence[RepairReply]) -> None:
        """Learn from the replies how far the committed entries of a term can reach.

        A corrupt tail may have held any number of entries. But if the leader of their term reports
        that its log ends at index 70, none after 70 was committed, and this node need not get them.

        A leader that has restarted may itself have lost entries, and taken that for a torn write.
        Its report counts only together with the last entry of every other member.
        """
        ends = [reply.last for reply in replies if reply.is_leader]
        self._peer_ends.update((reply.source, reply.last) for reply in replies)
        self._restarted_leaders.update(reply.last.term for reply in replies if reply.was_leader)
        if self._restarted_leaders and self._peer_ends.keys() >= set(self.inquiry.peers):
            furthest = max(self._peer_ends.values())
            if furthest.term in self._restarted_leaders:
                ends.append(furthest)
        for end in ends:
            if not self._had_more_than(end):
                self._leader_ends.setdefault(end.term, end)

    def _had_more_than(self, leader_end: EntryId) -> bool:
        """Whether this node's former log had a later entry of that term than its leader reports.

        The leader has then crashed. It may never have synced that entry, but it may also have
        committed it and lost it unnoticed, so its report is ignored.
        """
        following = EntryId(leader_end.term, leader_end.index + 1)
        return any(salvage.lineage.has(following) for salvage in self._salvages)

    def _bounded(self, end: EntryId) -> EntryId:
        """Lower `end` to the end of its leader's log, which has all that this leader committed."""
        return min(end, self._leader_ends.get(end.term, EntryId(TERM_MAX, INDEX_MAX)))

    def _close_superseded(self) -> Iterator[Effect]:
        """Close each salvage whose last possibly committed entry the log has reached or passed."""
        for salvage in tuple(self._salvages):
            if self._core.last_entry >= self._bounded(salvage.plan.possible):
                yield repair_step(self._repairer.close_salvage, salvage)

    def report_repaired(self) -> None:
        """Record the repair, once the log is known to have every salvage's committed entries."""
        if self._is_corrupt or self._sources:
            sources = [
                f"{count} {'entry' if count == 1 else 'entries'} from {'this disk' if node == self._node_id else node}"
                for node, count in sorted(self._sources.items())
            ]
            how = ", ".join(sources) or "the leader's entries or a snapshot"
            self._report(RepairKind.LOG_REPAIRED, f"repaired the log up to index {self._core.last_index} with {how}.")

    # -- voting --

    def _limit_votes(self) -> None:
        """Give the core the limits of the module's table.

        The former log ended at `certain` at least, and at `possible` at most. A candidate whose log
        ends before `required` is refused, and one before `lost` gets a conditional vote.
        """
        core = self._core
        possible = max([_NOTHING, *(self._bounded(each.plan.possible) for each in self._salvages)])
        certain = max([_NOTHING, *(self._bounded(each.plan.certain) for each in self._salvages)])
        if core.membership.voters and self.inquiry.is_refused_by(core.membership.all_voters, core.last_index + 1):
            self._is_tail_given_up = True
        required = certain if self._is_tail_given_up else possible
        core.limit_votes(lost=possible, required=_NOTHING if self._is_covered_by_others() else required)

    def _is_covered_by_others(self) -> bool:
        """Whether every quorum has an intact member, in every membership that may be current."""
        replies = self._replies_of_members()
        intact = {reply.source for reply in replies if not reply.is_damaged}
        memberships = [each for each in (self._core.membership, *(each.membership for each in replies)) if each.voters]
        return bool(memberships) and all(
            vote_result(dict.fromkeys(intact, False), each.voters, each.voters_outgoing) is VoteResult.LOST
            for each in memberships
        )

    def _replies_of_members(self) -> list[RepairReply]:
        """Return the refusals of the peers, without those that a later log has removed.

        Such a peer is treated as if it were down, since it no longer belongs to any quorum.
        """
        replies = self.inquiry.refusals.values()
        latest = max((each for each in replies if not each.is_damaged), key=lambda each: each.last, default=None)
        return [
            each
            for each in replies
            if latest is None or each.last >= latest.last or each.source in latest.membership.members
        ]

    # -- for the node --

    def holds_back_appends(self, now_ticks: int) -> bool:
        """Whether to ignore the leader's appends, which would resend all that the salvage has."""
        return not self.inquiry.is_overdue(now_ticks) and self._core.leader not in self.inquiry.refusals

    def problem(self, now_ticks: int) -> str:
        """Name the entries that no member has supplied; empty while the repair advances."""
        core = self._core
        if not self._salvages or self._has_leader or not self.inquiry.is_overdue(now_ticks):
            return ""
        first = core.last_index + 1
        missing = name_entries(first, max(first, self._last_missing(self._salvages[-1])))
        return f"cannot repair {missing} of the log: {self.inquiry.outcome()}{self._remedy(first, now_ticks)}"

    def _remedy(self, first: Index, now_ticks: int) -> str:
        if not self.inquiry.is_refused_by(self.inquiry.peers, first) or self.inquiry.with_snapshot(first):
            return ""
        if now_ticks - self._hopeful_tick < self._election_ticks:
            return "; waiting for an election, which may show that nothing committed is missing"
        return "; to continue without what may be lost, see `replog recover DATA_DIR`"
