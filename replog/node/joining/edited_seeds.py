"""Decides whether a node whose seeds were edited may work with the members in its log. No I/O.

A staging copy at its original's address differs from that member only in its seeds. Until the other
copies have booted, those lead nowhere, as a mistyped seed does. So a node whose seeds were edited
stays apart until they are shown to mean the cluster of its log. Silent seeds never show that.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from replog.node.joining.profile import Profile, View
from replog.node.joining.returning import history_id_of
from replog.types import NodeId


class SeedCheck:
    """What one round of discovery shows about a node's seeds."""

    def __init__(self, view: View, own: Profile, members: Mapping[NodeId, str]) -> None:
        """`own` must state its history. `members` has the addresses of the other members."""

        def is_peer(found: Profile) -> bool:
            # The incarnation cannot tell: copied files and refused images have new ones.
            return found.node_id != own.node_id and history_id_of(found) == history_id_of(own)

        at_seeds = view.at_seeds()
        self._node_id = own.node_id
        self._names_member = any(address in at_seeds or address in view.seeds for address in members.values())
        answers = [view.profiles.get(address) for address in view.seeds]
        self._is_only_seed = {each and each.process for each in answers} == {own.process}
        self._seeded = [*filter(is_peer, at_seeds.values())]
        """The nodes of this history that the seeds lead to. They are members, or copies of them."""
        self._recorded = {at: view.profiles[at] for at in members.values() if at in view.profiles}
        self._recorded = {at: found for at, found in self._recorded.items() if is_peer(found)}
        """The nodes of this history that answer at the members' addresses."""
        self._seeded_leaders = {each.leader_address for each in self._seeded} - {""}
        self._recorded_leaders = {each.leader_address for each in self._recorded.values()} - {"", own.address}

    @property
    def leads_nowhere(self) -> bool:
        """Whether the seeds lead neither to a member nor to a copy of one."""
        return not (self._names_member or self._seeded)

    def leads_to_members(self) -> bool:
        """Whether the seeds lead to the cluster of this node's log."""
        return self._names_member or not self._seeded_leaders.isdisjoint({*self._recorded, *self._recorded_leaders})

    def is_uncontradicted(self) -> bool:
        """Whether the seeds mean this cluster, unless some node is only slow to answer or to boot.

        That is so if they are other names of this node. The nodes at the seeds may also have moved
        there, unless their originals or another leader answer.
        """
        if self._is_only_seed:
            return True
        originals = {each.node_id for each in self._recorded.values()}
        has_rival = any(each.node_id in originals for each in self._seeded)
        return bool(self._seeded) and not (has_rival or self._recorded_leaders)

    def is_shared_mistake(self, voters: Collection[NodeId]) -> bool:
        """Whether so many members have seeds that lead nowhere that the rest is no quorum.

        The operator has then edited the seeds of the cluster itself. One node is never enough,
        since it may be a copy of the only voter.
        """
        others = {each.node_id for each in self._recorded.values() if each.has_stray_seeds}
        count = sum(voter in others or voter == self._node_id for voter in voters)
        return self.leads_nowhere and bool(others) and 2 * count >= len(voters)

    def copy(self) -> Profile | None:
        """A node at a seed whose original serves in another cluster, unless `leads_to_members`.

        The original must have a leader: a process without one may be the old machine of a member
        that has moved to the seed's address while this node was down.
        """
        serving = {each.node_id for each in self._recorded.values() if each.leader_address}
        return next((found for found in self._seeded if found.node_id in serving), None)
