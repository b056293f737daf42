"""Completes an offline change of the members' addresses (`replog.storage.moved_addresses`)."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress

from replog.errors import MembershipRefused, NotLeader, TryLater
from replog.raft.core import RaftCore
from replog.raft.rules.membership import UpdateMember
from replog.replica.effects import Persist
from replog.storage.interface import Write
from replog.types import Index, Membership, NodeId


class Relocation:
    """Overrides the membership's addresses until a leader has committed the new ones."""

    def __init__(self, core: RaftCore, node_id: NodeId, addresses: Mapping[NodeId, str]) -> None:
        self.addresses = addresses
        """Empty unless a move is in progress."""
        self._core = core
        self._node_id = node_id
        self._moves_itself = node_id in self._outdated(core.membership)

    def tick(self, applied_index: Index, applied: Membership) -> Iterator[Persist]:
        """As the leader, log the new addresses. Drop the override once they are applied."""
        core = self._core
        if core.leader is None or core.term_at(applied_index) != core.term or applied != core.membership:
            return  # an older membership may have the new addresses by chance
        outdated = self._outdated(applied)
        # One entry changes all addresses, so any that still differ have been changed again since.
        if not outdated or (self._moves_itself and self._node_id not in outdated):
            self.addresses = {}
            yield Persist(Write(is_move_complete=True))
        elif core.is_leader:
            updates = [UpdateMember(node=node, address=self.addresses[node]) for node in outdated]
            with suppress(MembershipRefused, TryLater, NotLeader):
                core.change_membership(updates, force=True)  # the quorum is already at these addresses

    def _outdated(self, membership: Membership) -> list[NodeId]:
        members = sorted(membership.members.items())
        return [node for node, member in members if self.addresses.get(node, member.address) != member.address]
