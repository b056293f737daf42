"""`Relocation`: the addresses that an operator has set while the cluster was stopped."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from replog.errors import MembershipRefused, NotLeader, TryLater
from replog.raft.rules.membership import UpdateMember
from replog.replica.apply import Applier
from replog.replica.context import ReplicaContext
from replog.replica.effects import Persist
from replog.replica.inputs import Inputs
from replog.storage.changes import CompleteMove
from replog.types import Membership, NodeId


class Relocation:
    """Overrides the membership's addresses after an offline change, until a leader commits it."""

    def __init__(self, context: ReplicaContext, applier: Applier) -> None:
        self.addresses = context.storage.recovered.moved_addresses
        """Empty unless a move is in progress."""
        self._core = context.core
        self._node_id = context.node_id
        self._moves_itself = context.node_id in self._outdated(context.core.membership)
        self._applier = applier
        self._agenda = context.agenda
        context.agenda.on_tick.add(self._tick)

    def _tick(self, _inputs: Inputs) -> Iterator[Persist]:
        """As the leader, log the new addresses. Drop the override once they are applied."""
        if not self.addresses:
            return
        self._agenda.on_tick.add(self._tick)
        core, applied_index, applied = self._core, self._applier.applied_index, self._applier.membership
        if core.leader is None or core.term_at(applied_index) != core.term or applied != core.membership:
            return  # an older membership may have the new addresses by chance
        outdated = self._outdated(applied)
        # One entry changes all addresses, so any that still differ have been changed again since.
        if not outdated or (self._moves_itself and self._node_id not in outdated):
            self.addresses = {}
            yield Persist(CompleteMove())
        elif core.is_leader:
            updates = [UpdateMember(node=node, address=self.addresses[node]) for node in outdated]
            with suppress(MembershipRefused, TryLater, NotLeader):
                core.change_membership(updates, force=True)  # the quorum is already at these addresses

    def _outdated(self, membership: Membership) -> list[NodeId]:
        members = sorted(membership.members.items())
        return [node for node, member in members if self.addresses.get(node, member.address) != member.address]
