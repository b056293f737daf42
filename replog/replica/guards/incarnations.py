"""Binds each node id to one data directory.

A node whose directory was wiped or restored from a backup has forgotten its votes and
acknowledgements. If it rejoined as the same voter, a committed entry could be lost.

So each directory has a random identifier, its incarnation. A node presents it in every handshake,
and the leader records it in the membership once. From then on, peers refuse that node id with any
other incarnation, until it is readmitted as a learner (`replog.replica.guards.readmission`).

A node that has missed a readmission would refuse that member forever, even as its leader. So each
handshake carries a `Roster`, and a node accepts an incarnation that is committed beyond the end of
its own log. It requires that the peer also knows the incarnations of a majority of its voters. A
second cluster that was formed by a wiped majority does not.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from replog.errors import MembershipRefused, NotLeader, TryLater
from replog.raft.core import RaftCore
from replog.raft.rules.membership import UpdateMember
from replog.storage.process_runs import Roster
from replog.types import EntryId, Membership, NodeId

_SEEN_MAX: Final = 1_000
"""Beyond this, only members are tracked, since strangers can use any number of ids."""
_KNOWN_MAX: Final = 256
"""A roster lists this many incarnations, those of the latest memberships."""


class Incarnations:
    """The incarnations that nodes have presented, and those in the membership."""

    def __init__(self, core: RaftCore, own: NodeId, incarnation: int, recovered: Iterable[Membership] = ()) -> None:
        """`recovered`: the memberships that are on the disk, oldest first."""
        self._core = core
        self._own = own
        self._seen: dict[NodeId, int] = {own: incarnation}
        self._members = frozenset(core.membership.members)
        self._known: dict[int, None] = {}
        """The incarnations that memberships have recorded, oldest first."""
        self._proven: dict[NodeId, tuple[EntryId, int]] = {}
        """By node: a committed entry beyond this log, and the node's incarnation at that entry."""
        for membership in (*recovered, core.membership):
            self._remember(membership)

    def expected(self, node: NodeId) -> int | None:
        """The incarnation that `node` must present: 0 accepts any, and None refuses the node.

        Members must present their recorded one, as must a removed node that is still being
        notified. Other nodes are refused, except while this node is joining or knows no leader: a
        leader may then exist whose membership has not arrived yet.
        """
        core = self._core
        member = core.membership.members.get(node) or core.peers.get(node)
        if member is not None:
            proven = self._proven.get(node)
            return proven[1] if proven is not None and self._is_ahead(proven[0]) else member.incarnation
        return 0 if not core.membership.members or core.leader in (None, node) else None

    def seen(self, node: NodeId, incarnation: int) -> None:
        if node in self._members or len(self._seen) < _SEEN_MAX:
            self._seen[node] = incarnation

    def roster(self) -> Roster:
        """What this node presents in handshakes."""
        core = self._core
        index = core.committed_index
        member = core.membership_at(index).members.get(self._own)
        is_recorded = member is not None and member.incarnation == self._seen[self._own]
        return Roster(EntryId(core.term_at(index) or 0, index) if is_recorded else EntryId(0, 0), tuple(self._known))

    def presented(self, node: NodeId, incarnation: int, roster: Roster) -> None:
        """Expect `incarnation` of `node` for now, if its roster proves a newer membership."""
        membership = self._core.membership
        recorded = [number for voter in membership.voters if (number := membership.members[voter].incarnation)]
        is_same_cluster = not recorded or 2 * sum(number in roster.known for number in recorded) > len(recorded)
        newest = self._proven.get(node, (EntryId(0, 0), 0))[0]
        has_room = node in self._members or len(self._proven) < _SEEN_MAX
        if is_same_cluster and has_room and roster.recorded_at > newest and self._is_ahead(roster.recorded_at):
            self._proven[node] = roster.recorded_at, incarnation

    def is_related(self, roster: Roster) -> bool:
        """Whether a log with this roster can be a copy of this cluster's."""
        return not roster.known or any(number in self._known for number in roster.known)

    def _is_ahead(self, entry: EntryId) -> bool:
        core = self._core
        return entry > (core.term_at(core.last_index) or 0, core.last_index)

    def _remember(self, membership: Membership) -> None:
        for member in membership.members.values():
            if member.incarnation:
                self._known.pop(member.incarnation, None)
                self._known[member.incarnation] = None
        while len(self._known) > _KNOWN_MAX:
            del self._known[next(iter(self._known))]

    def follow(self, membership: Membership) -> None:
        """Follow a membership change.

        Forget what new members presented before they were added, since they may have been wiped.
        """
        for node, member in membership.members.items():
            if node not in self._members and not member.incarnation and node != self._own:
                self._seen.pop(node, None)
        self._members = frozenset(membership.members)
        self._remember(membership)

    def all_seen(self) -> dict[NodeId, int]:
        """The incarnation that each node presented last, including this one."""
        return dict(sorted(self._seen.items()))

    def record(self) -> None:
        """As the leader, record the presented incarnations in the membership.

        Call it every tick. It does nothing while another membership change is in progress.
        """
        updates = [
            UpdateMember(node=node, incarnation=self._seen[node])
            for node, member in sorted(self._core.membership.members.items())
            if not member.incarnation and self._seen.get(node)
        ]
        if updates:
            with suppress(MembershipRefused, TryLater, NotLeader):
                self._core.change_membership(updates)
