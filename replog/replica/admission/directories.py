"""Binds each node id to one data directory, and remembers how far that directory has come.

A node whose directory was wiped or restored has forgotten its votes and acknowledgements. If it
continued as the same voter, a committed entry could be lost.

- **Incarnations.** Each directory has a random number. The leader records it in the membership
  once, and peers then refuse that node id with any other. A file-level copy gets a new one when it
  is opened (`replog.storage.hard_state`).
- **Runs.** Each process start is counted and gets a random key. A peer that has seen run 7 accepts
  run 8 only if it descends from that same run 7, which reveals the rollback of a whole disk.

A node that has missed a readmission would refuse that member forever, even as its leader. So it
accepts an incarnation that its own history has committed beyond the end of its log.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

from replog.errors import MembershipRefused, NotLeader, TryLater
from replog.raft.core import RaftCore
from replog.raft.rules.membership import UpdateMember
from replog.replica.claims import Claim
from replog.storage.interface import Recovered
from replog.storage.process_runs import PeerRun, Run
from replog.types import EntryId, Membership, NodeId

_SEEN_MAX: Final = 1_000
"""The size of `seen` from which only members are added, since strangers can use many ids."""
_KNOWN_MAX: Final = 256


class Directories:
    """The directories that nodes have presented, and those in the membership."""

    def __init__(
        self,
        core: RaftCore,
        own: NodeId,
        found: Recovered,
        memberships: Iterable[Membership],
        is_catching_up: Callable[[], bool],
    ) -> None:
        """`memberships` are all memberships in this node's snapshot and log, oldest first."""
        self.seen: dict[NodeId, int] = {own: found.incarnation}
        """The incarnation that each node presented last. It includes this node's own."""
        self.known: dict[int, None] = {}
        """The incarnations that the memberships of this epoch have recorded, oldest first."""
        self._epoch = 0
        self.unsaved_runs: dict[NodeId, PeerRun] = {}
        self._core = core
        self._own = own
        self._is_catching_up = is_catching_up
        self._runs = {one.node: one for one in found.met}
        self._members = frozenset(core.membership.members)
        self._proven: dict[NodeId, tuple[EntryId, int]] = {}
        """By node: a committed entry beyond this log, and the node's incarnation at that entry."""
        for membership in (*memberships, core.membership):
            self._remember(membership)

    def expected(self, node: NodeId) -> int | None:
        """The incarnation that `node` must present: 0 accepts any, and None refuses the node.

        Members must present their recorded one, as must a removed node that is still being
        notified. Other nodes are refused, except while this node is joining, catches up or knows no
        leader: they may then be in a membership that has not arrived yet.
        """
        core = self._core
        member = core.membership.members.get(node) or core.peers.get(node)
        if member is not None:
            proven = self._proven.get(node)
            return proven[1] if proven is not None and proven[0] > core.last_entry else member.incarnation
        return 0 if not core.membership.members or core.leader in (None, node) or self._is_catching_up() else None

    def recorded(self, node: NodeId) -> int:
        """The incarnation of a member, from the hard state if the log has lost it; or else 0."""
        if node not in self._core.membership.members:
            return 0
        return self.expected(node) or (self._runs[node].incarnation if node in self._runs else 0)

    def recorded_at(self) -> EntryId:
        """Return this node's last committed entry, if the membership there records its incarnation.

        Otherwise return `EntryId(0, 0)`.
        """
        core = self._core
        index = core.committed_index
        member = core.membership_at(index).members.get(self._own)
        is_recorded = member is not None and member.incarnation == self.seen[self._own]
        return EntryId(core.term_at(index) or 0, index) if is_recorded else EntryId(0, 0)

    def last_run(self, node: NodeId, incarnation: int) -> Run | None:
        """Return the latest known process start of the directory `incarnation` of `node`."""
        met = self._runs.get(node)
        return met.run if met is not None and met.incarnation == incarnation else None

    def presented(self, peer: Claim, *, is_same_history: bool) -> None:
        """Note the directory of a node that is not of another history."""
        if peer.node not in self._members and len(self.seen) >= _SEEN_MAX:
            return
        self.seen[peer.node] = peer.incarnation
        newest = max(self._core.last_entry, self._proven.get(peer.node, (EntryId(0, 0), 0))[0])
        if peer.recorded_at > newest and (is_same_history or self._knows_our_voters(peer)):
            self._proven[peer.node] = peer.recorded_at, peer.incarnation

    def forget_proofs(self, leader: Claim) -> None:
        """Keep only the incarnation of `leader`. An empty node may have noted foreign ones."""
        self._proven.clear()
        self.presented(leader, is_same_history=True)

    def _knows_our_voters(self, peer: Claim) -> bool:
        """Whether `peer` knows most of the voters' recorded incarnations, or none is recorded.

        This stands in for a comparison of the history ids. A cluster that was founded by a wiped
        majority fails the test, because those voters have new incarnations.
        """
        membership = self._core.membership
        recorded = [number for voter in membership.voters if (number := membership.members[voter].incarnation)]
        return not recorded or 2 * sum(number in peer.known for number in recorded) > len(recorded)

    def accepted(self, peer: Claim) -> None:
        """Note the run of a peer that this node has dialled and accepted."""
        run = peer.run.latest
        if run.keys and run != self.last_run(peer.node, peer.incarnation):
            self._runs[peer.node] = self.unsaved_runs[peer.node] = PeerRun(peer.node, peer.incarnation, run)

    def follow(self, membership: Membership) -> set[NodeId]:
        """Follow a membership change, and return the new members whose incarnation is unknown.

        Forget what they presented before they were added, since they may have been wiped.
        """
        unknown = {node for node, each in membership.members.items() if not each.incarnation}
        unknown -= {self._own, *self._members}
        for node in unknown:
            self.seen.pop(node, None)
        self._members = frozenset(membership.members)
        self._remember(membership)
        return unknown

    def _remember(self, membership: Membership) -> None:
        if membership.epoch != self._epoch:
            self.known, self._epoch = {}, membership.epoch
        for member in membership.members.values():
            if member.incarnation:
                self.known.pop(member.incarnation, None)
                self.known[member.incarnation] = None
        while len(self.known) > _KNOWN_MAX:
            del self.known[next(iter(self.known))]

    def record(self) -> None:
        """As the leader, record the presented incarnations in the membership.

        Call it every tick. It does nothing while another membership change is in progress.
        """
        updates = [
            UpdateMember(node=node, incarnation=self.seen[node])
            for node, member in sorted(self._core.membership.members.items())
            if not member.incarnation and self.seen.get(node)
        ]
        if updates:
            with suppress(MembershipRefused, TryLater, NotLeader):
                self._core.change_membership(updates)
