"""`LeaderVerifier`: verifies the leader of each term, and filters the peers' messages.

A node processes a leader's messages only after it has accepted that leader's claim for the term,
with a sample of the last entries that both have. Handshakes alone would miss a log that has changed
since.
"""

from __future__ import annotations

from contextlib import suppress

from replog.raft.messages import AppendEntries, Heartbeat, TimeoutNow
from replog.replica.admission import table
from replog.replica.admission.identity import NODES_MAX, Identity
from replog.replica.admission.own_claims import OwnClaims
from replog.replica.admission.routes import Routes
from replog.replica.admission.table import Contact
from replog.replica.claims import Claim
from replog.replica.context import ReplicaContext
from replog.replica.log.entries import Entries, EntriesUnreadable
from replog.replica.messages import Message, SnapshotChunk
from replog.types import NodeId, Term


class LeaderVerifier:
    """Decides which messages on open connections may reach the core."""

    def __init__(self, context: ReplicaContext, identity: Identity, claims: OwnClaims, routes: Routes) -> None:
        self._cluster = context.cluster
        self._node_id = context.node_id
        self._core = context.core
        self._storage = context.log.storage
        self._timeline = context.log.timeline
        self._identity = identity
        self._claims = claims
        self._routes = routes
        self._now_ticks = 0
        self.verified_term: Term = -1
        """The latest term whose leader has passed the rules in `table`."""
        self._verified_leader = ""
        self.refused: set[NodeId] = set()
        """Peers that were refused after their handshake. Their messages are dropped."""
        self._refused_until = 0
        self._asked = "", 0
        """The leader whose claim was last requested, and the tick of that request."""

    # -- leaders ----------------------------------------------------------------------------------

    def observe_time(self, now_ticks: int) -> None:
        self._now_ticks = now_ticks

    def lead(self, term: Term) -> None:
        """Note that this node is the leader of `term`."""
        if term >= self.verified_term:
            self.verified_term, self._verified_leader = term, self._node_id

    def follow(self, contact: Contact) -> None:
        """If the accepted peer leads, process its messages from now on, and adopt its history."""
        peer = contact.peer
        if not peer.is_leader or peer.term < self._core.term or (contact.is_unproven and self._routes.dials(peer.node)):
            return
        if peer.term == self.verified_term and peer.node != self._verified_leader:
            # A term has only one leader, so this peer belongs to another history, although this
            # node's log cannot show that yet.
            self.refuse(peer.node)
            return
        if peer.term != self.verified_term and not self._has_sample(peer):
            return  # `admits` requests one
        self.verified_term, self._verified_leader = peer.term, peer.node
        self._routes.follow(peer, is_blank=not self._timeline.last_index)
        self._identity.adopt_history(peer)

    def _has_sample(self, leader: Claim) -> bool:
        """Whether the table could compare the entry after which `leader` continues this log."""
        own = self._timeline.current()
        shared, last = own.stamp(own.shared_index(leader.timeline)), own.stamp(own.last_index)
        is_current = self._core.last_entry == (last.term, last.index)  # it may have appended in this turn
        # A rebuild outgrows every sample in flight. The log is compared again afterwards.
        is_rebuilding = self._core.may_have_lost_entries and own.last_index < self._storage.recovered.salvaged_upto
        has_sample = any(end == shared or (is_rebuilding and end == own.stamp(end.index)) for end, _ in leader.samples)
        return is_current and (has_sample or not shared.nonce)

    def is_verified(self, peer: Claim) -> bool:
        """Whether `peer` is the verified leader, and still in the term that it was verified for."""
        return (peer.node, peer.term) == (self._verified_leader, self.verified_term)

    def verify_again(self) -> None:
        """Compare the leader's claim anew, because this node has learned more from elsewhere."""
        if not self._core.is_leader:
            self.verified_term = -1

    # -- messages ---------------------------------------------------------------------------------

    def admits(self, message: Message) -> bool:
        """Whether the node may process `message`. A leader's messages wait until it is verified.

        While no peer is `refused`, the caller may skip this check for messages of `verified_term`.
        """
        source = message.source
        is_from_leader = isinstance(message, AppendEntries | Heartbeat | TimeoutNow) or (
            isinstance(message, SnapshotChunk) and not message.requested
        )
        if source in self.refused:
            return False
        if (message.term, source) == (self.verified_term, self._verified_leader):
            return True
        if not is_from_leader or message.term < self._core.term:
            return True  # the core answers a deposed leader with its term
        if self._asked != (source, self._now_ticks):  # a leader answers a claim with its own
            self._asked = source, self._now_ticks
            self._claims.recipients.add(source)
        return False

    def refuse(self, node: NodeId) -> None:
        """Drop the messages of `node`, whose connection is already open."""
        self.refused = {node, *(self.refused if len(self.refused) < NODES_MAX else ())}
        self._refused_until = self._now_ticks + self._cluster.election_timeout_ticks_max

    def expire_refusals(self) -> None:
        """Forget the `refused` peers once their time is up."""
        if not self._identity.must_reconnect and self._now_ticks >= self._refused_until:
            self.refused = set()  # their connections have ended, or they must pass the table again
            self.verify_again()

    def check_overlap(self, message: AppendEntries, entries: Entries) -> None:
        """Fence this node if its leader sends other entries than it did before, in the same term.

        The leader has then resumed from an image of its memory, with the same nonce.
        """
        if message.entries is None or message.term != self._timeline.last_term:
            return
        start = self._timeline.current().starts[-1].index
        first = max(message.entries.first_index, start, self._core.first_index)
        last = min(message.entries.last_index, self._timeline.last_index)
        with suppress(EntriesUnreadable):
            for held in entries.fetch(first, last, message.frames.size_bytes):
                if held.payloads != message.frames.slice(held.first_index, held.last_index).payloads:
                    self._identity.raise_fence(table.fork(self._node_id, message.source))
