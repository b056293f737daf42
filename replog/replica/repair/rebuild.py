"""Rebuilds a log that was split at the start (`replog.storage.corruption.salvage`).

The node appends the entries of its former log again, from the salvage and from peers. That needs
no leader: the result is a prefix of what it had before. What cannot be had that way comes from a
leader as ordinary appends, or as a snapshot.

Until then the node must not help to elect a candidate that lacks what it may have acknowledged.
Its vote for a candidate whose log ends earlier than its former one is::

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
    """Active while there is a salvage."""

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
        """By term: the end of its leader's log, at some time since this process started."""
        self._peer_ends: dict[NodeId, EntryId] = {}
        self._restarted_leaders: set[int] = set()
        """The terms whose leader has answered after a restart."""
        self._sources: Counter[NodeId] = Counter()
        """The number of restored entries, by where they came from."""
        self._is_tail_given_up = False
        self._hopeful_tick = 0
        """The last tick at which there was a leader, or a peer that might have the next entry."""
        self._election_ticks = _ELECTIONS_AWAITED * context.cluster.election_timeout_ticks_max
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
            # Only the newest: a leader may still count on what that one had acknowledged.
            salvage, first = self._salvages[-1], core.last_index + 1
            offers = [(reply.source, inquiry.accept(reply, first, salvage.lineage)) for reply in replies]
            offers.append((self._node_id, self._donor.find(first, INDEX_MAX, salvage.lineage.entries(first))[0]))
            for source, frames in offers:
                if frames is not None and not self.has_progressed and self._continues(salvage):
                    self._append(source, frames, now_ticks)
            if not self.has_progressed:
                yield from inquiry.ask(first, self._last_missing(salvage), salvage.lineage, now_ticks)
                if not self._has_leader and self._is_exhausted(now_ticks):
                    yield from self._requester.want(first, inquiry.with_snapshot(first), now_ticks)
        self._limit_votes()

    @property
    def _has_leader(self) -> bool:
        """A node that lacks entries does not campaign, so it remembers a dead leader."""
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
        following = salvage.next_intact(self._core.last_index + 1)
        return following - 1 if following is not None else salvage.plan.possible.index

    def _is_exhausted(self, now_ticks: int) -> bool:
        inquiry = self.inquiry
        return inquiry.is_overdue(now_ticks) or inquiry.is_refused_by(inquiry.peers, self._core.last_index + 1)

    def _note_ends(self, replies: Sequence[RepairReply]) -> None:
        """Learn how far a term's committed entries can reach.

        A leader that has restarted may have taken lost entries for a torn write. Its word counts
        only together with the log of every other member.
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
        """Whether the former log is known to continue in that term.

        The leader has then crashed. It may not have synced those entries, but it may also have
        committed them and lost them unnoticed.
        """
        following = EntryId(leader_end.term, leader_end.index + 1)
        return any(salvage.lineage.has(following) for salvage in self._salvages)

    def _bounded(self, end: EntryId) -> EntryId:
        """What a term's leader has committed with this node's help is in that leader's log."""
        return min(end, self._leader_ends.get(end.term, EntryId(TERM_MAX, INDEX_MAX)))

    def _close_superseded(self) -> Iterator[Effect]:
        for salvage in tuple(self._salvages):
            if self._core.last_entry >= self._bounded(salvage.plan.possible):
                yield repair_step(self._repairer.close_salvage, salvage)

    def report_repaired(self) -> None:
        """Call it when the log has been shown to have the committed entries of every salvage."""
        if self._is_corrupt or self._sources:
            sources = [
                f"{count} {'entry' if count == 1 else 'entries'} from {'this disk' if node == self._node_id else node}"
                for node, count in sorted(self._sources.items())
            ]
            how = ", ".join(sources) or "the leader's entries or a snapshot"
            self._report(RepairKind.LOG_REPAIRED, f"repaired the log up to index {self._core.last_index} with {how}.")

    # -- voting --

    def _limit_votes(self) -> None:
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
        """A node that a later log has removed is treated as if it were down."""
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
        """Names the entries that no member has supplied; empty while the repair advances."""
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
