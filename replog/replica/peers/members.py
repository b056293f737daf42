"""Follows the membership: which peers to connect to, and whether this node was removed."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from replog.errors import NodeStopped
from replog.raft.events import Event, MembershipChanged, RemovedFromMembership
from replog.replica.admission.admission import Admission
from replog.replica.context import ReplicaContext
from replog.replica.effects import Effect, SetPeers
from replog.replica.inputs import Inputs
from replog.replica.pending import PendingReads
from replog.types import Membership, NodeId


class Members:
    """Follows the membership as the core reports it."""

    def __init__(
        self,
        context: ReplicaContext,
        admission: Admission,
        reads: PendingReads,
        recovered: Iterable[Membership],
    ) -> None:
        """`recovered`: the memberships that are on the disk."""
        node_id = context.node_id
        self._was_member = any(node_id in held.nodes for held in recovered)
        """False for a node that waits to be added, such as one that was seeded from a snapshot."""
        self.removed = self._was_member and _lacks(context.core.membership, node_id)
        """This node is no member any more. It serves nothing until it is added again."""
        self.rejection = ""
        """Why a member has refused this node as a non-member, if no leader was heard since.

        A node that is removed while it is stopped or cut off never gets the entry that says so.
        This is all it learns. A member that lags behind refuses a new node too, so it counts as a
        removal only when no leader has called for an election timeout, and only until one does.
        """
        self._is_removed_by_log = self.removed
        self.announced: dict[str, str] | None = None
        """The addresses last given to the transport, or None if it needs an update."""
        self._expected: dict[NodeId, int | None] = {}
        """The incarnation that each peer had to present when the addresses were given."""
        self._node_id = node_id
        self._core = context.core
        self._routes = admission.routes
        self._directories = admission.directories
        self._reads = reads
        self._agenda = context.agenda
        context.agenda.before_inputs.add(self.announce)

    def on_events(self, events: Sequence[Event]) -> Iterator[Effect]:
        for event in events:
            if isinstance(event, MembershipChanged):
                dialled = set(self.announced or ())
                yield from self.announce()
                # Only a handshake presents an incarnation, and the connection may be older.
                if forgotten := self._directories.follow(event.membership) & dialled:
                    self._routes.redial.update(forgotten)
                    yield from self.announce()
                self._was_member |= self._node_id in event.membership.nodes
                self._is_removed_by_log = self._is_removed_by_log and _lacks(event.membership, self._node_id)
                self.removed = self._is_removed_by_log
            elif isinstance(event, RemovedFromMembership) and _lacks(self._core.membership, self._node_id):
                self.removed = self._is_removed_by_log = True
                yield from self._reads.fail_reads(
                    NodeStopped(f"{self._node_id} was removed from the membership at index {event.index}")
                )

    def on_rejected(self, node: NodeId, reason: str) -> None:
        """`node`, a member with its recorded data directory, refuses this one as a non-member."""
        if not self._was_member and _lacks(self._core.membership, self._node_id):
            return  # it is a non-member until it is added
        if self._core.leader is None or self._core.is_cut_off:
            self.rejection = f"{node} rejected it ({reason})"

    def tick(self) -> None:
        """Decide what a rejection means by now."""
        core = self._core
        if core.leader is not None and not core.is_cut_off:
            self.rejection = ""
        self.removed = self._is_removed_by_log or (bool(self.rejection) and core.is_cut_off)

    def announce(self, _inputs: Inputs | None = None) -> Iterator[Effect]:
        """Update the transport's peers."""
        addresses, peers = self._routes.update(), sorted(self._core.peers)
        before, self._expected = self._expected, {node: self._directories.expected(node) for node in peers}
        seen = self._directories.seen  # a peer was accepted with any incarnation while none was known
        replaced = [
            node
            for node, number in self._expected.items()
            if number and number != before.get(node) and (before.get(node) or seen.get(node, number)) != number
        ]
        replaced += self._routes.redial
        self._routes.redial.clear()
        if replaced:
            # A connection is checked only in its handshake, so those of the old directory must end.
            self.announced = {node: address for node, address in addresses.items() if node not in replaced}
            yield SetPeers(self.announced)
        if addresses != self.announced:
            self.announced = addresses
            yield SetPeers(addresses)

    def reconnect(self) -> Iterator[Effect]:
        """Close all connections. The next turn reopens them, with new handshakes."""
        yield SetPeers({})
        self.announced = None
        self._agenda.before_inputs.add(self.announce)


def _lacks(membership: Membership, node_id: NodeId) -> bool:
    """Whether `membership` excludes `node_id`. A joining node's empty membership does not."""
    return bool(membership.voters) and node_id not in membership.nodes
