"""Binds each node id to one data directory.

A node whose directory was wiped or restored from a backup has forgotten its votes and
acknowledgements. If it rejoined as the same voter, a committed entry could be lost.

So each directory has a random identifier, its incarnation. A node presents it in every handshake,
and the leader records it in the membership once. From then on, peers refuse that node id with any
other incarnation, until it is removed and re-added as a learner.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from replog.errors import MembershipRefused, NotLeader, TryLater
from replog.raft.core import RaftCore
from replog.raft.rules.membership import UpdateMember
from replog.types import Membership, NodeId

_SEEN_MAX: Final = 1_000
"""Beyond this, only members are tracked, since strangers can use any number of ids."""


class Incarnations:
    """The incarnations that nodes have presented, and those in the membership."""

    def __init__(self, core: RaftCore, own: NodeId, incarnation: int) -> None:
        self._core = core
        self._own = own
        self._seen: dict[NodeId, int] = {own: incarnation}
        self._members = frozenset(core.membership.members)

    def expected(self, node: NodeId) -> int | None:
        """The incarnation that `node` must present: 0 accepts any, and None refuses the node.

        Members must present their recorded one, as must a removed node that is still being
        notified. Other nodes are refused, except while this node is joining or knows no leader: a
        leader may then exist whose membership has not arrived yet.
        """
        core = self._core
        member = core.membership.members.get(node) or core.peers.get(node)
        if member is not None:
            return member.incarnation
        return 0 if not core.membership.members or core.leader in (None, node) else None

    def seen(self, node: NodeId, incarnation: int) -> None:
        if node in self._members or len(self._seen) < _SEEN_MAX:
            self._seen[node] = incarnation

    def follow(self, membership: Membership) -> None:
        """Follow a membership change.

        Forget what new members presented before they were added, since they may have been wiped.
        """
        for node, member in membership.members.items():
            if node not in self._members and not member.incarnation and node != self._own:
                self._seen.pop(node, None)
        self._members = frozenset(membership.members)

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
