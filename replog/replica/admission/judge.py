"""`ClaimJudge`: applies `replog.replica.admission.table` to peers' claims, and acts on the result.

Most claims arrive in handshakes, which can happen at any time, even while a turn waits for the
disk. So what a claim proves about this node is only noted in its `Identity`, for the next turn.
"""

from __future__ import annotations

from dataclasses import replace

from replog.history import Presence
from replog.replica.admission import table
from replog.replica.admission.acknowledged import Acknowledged
from replog.replica.admission.directories import Directories
from replog.replica.admission.identity import Identity
from replog.replica.admission.leaders import LeaderVerifier
from replog.replica.admission.own_claims import OwnClaims
from replog.replica.admission.processes import Processes
from replog.replica.admission.readmission import Readmission
from replog.replica.admission.routes import Routes, Standing
from replog.replica.admission.status import AdmissionStatus
from replog.replica.admission.table import Contact, FieldMismatch, HistoryRelation, Rule
from replog.replica.claims import Claim
from replog.replica.context import ReplicaContext
from replog.replica.messages import ClaimMessage
from replog.types import Index, NodeId, Term


class ClaimJudge:
    """Accepts or refuses each handshake, and each claim on an open connection."""

    def __init__(
        self,
        context: ReplicaContext,
        *,
        identity: Identity,
        claims: OwnClaims,
        leaders: LeaderVerifier,
        status: AdmissionStatus,
        directories: Directories,
        processes: Processes,
        readmission: Readmission,
        routes: Routes,
        stored: Acknowledged,
    ) -> None:
        self._node_id = context.node_id
        self._core = context.core
        self._identity = identity
        self._claims = claims
        self._leaders = leaders
        self._status = status
        self._capabilities = context.capabilities
        self._directories = directories
        self._processes = processes
        self._readmission = readmission
        self._routes = routes
        self._stored = stored
        self._hellos: dict[NodeId, tuple[Term, Index]] = {}
        """For each peer: this node's term, and the peer's acknowledged index, at the last hello."""

    # -- claims that arrive -----------------------------------------------------------------------

    def dialling(self, node: NodeId) -> None:
        """A hello is about to be sent. The response reflects all that `node` has acknowledged."""
        self._hellos = {name: each for name, each in self._hellos.items() if name in self._core.peers}
        self._hellos[node] = self._core.term, self._acknowledged(node)
        self._processes.dialling(node)

    def decide(self, peer: Claim, *, is_dialled: bool) -> FieldMismatch | None:
        """Return the reason to refuse a connection with `peer`, or None to accept it.

        `is_dialled` is true if the peer has answered this node's call, and false if it has called.
        """
        if not is_dialled:
            self._routes.called_by(peer)
        contact = self._meet(peer, is_dialled=is_dialled)
        rule = self._compare(contact, is_answer=is_dialled)
        if not is_dialled:
            self._note_call(contact, rule)
        if rule is None:
            contact = self._note_directory(contact, has_accepted=is_dialled)
            rule = table.first_match(table.OF_DIRECTORY, contact)
        if rule is None:
            self._claims.refused_runs.pop(peer.node, None)
            if contact.is_dialled:
                # A process can vote and acknowledge only if it is dialled. To record the run of a
                # mere caller would make a clone the successor of its original.
                self._directories.accepted(peer)
                if self._directories.unsaved_runs:
                    self._identity.require_notes()
            if not is_dialled:
                self._processes.called(peer)
            self._accept(peer)
            if peer.records_address and peer.records in (0, self._identity.incarnation):  # or it sends no entries
                self._leaders.follow(contact)
            return None
        if rule.name in table.OF_ROLLBACK and peer.run.keys:
            self._claims.refused_runs[peer.node] = peer.run.latest
        if rule.name == "incarnation" and is_dialled and peer.version_max >= contact.required_version:
            self._readmission.answered(peer.node, peer.incarnation)
        return rule.refusal(contact)

    def overhear(self, peer: Claim, *, is_dialled: bool) -> None:
        """Learn from a node of the same cluster id, although there will be no connection."""
        self._compare(self._meet(peer, is_dialled=is_dialled), is_answer=is_dialled)

    def refused_by(self, peer: Claim, field: str) -> bool:
        """Learn from being refused for `field`. Returns whether this node may have been removed."""
        identity, contact = self._identity, self._meet(peer, is_dialled=True)
        if self._compare(contact, is_answer=True) is not None:
            return False
        expected = self._note_directory(contact, has_accepted=False).expected
        if field == table.DUPLICATE and expected in (0, peer.incarnation) and not self._routes.is_duplicate:
            # The original has voted and acknowledged since the copy was made.
            self._routes.note_duplicate()
            identity.require_settling()
            if peer.records == identity.incarnation:
                identity.note_rollback(peer)
        elif field in table.OF_ROLLBACK and expected == peer.incarnation:
            identity.note_rollback(peer)
        # A wiped node is refused for its incarnation too, but its own membership does not have it.
        is_replaced = field == "incarnation" and self._directories.expected(self._node_id) == identity.incarnation
        return (field == "source" or is_replaced) and expected in (0, peer.incarnation)

    def receive(self, message: ClaimMessage) -> None:
        """Process a claim on an open connection."""
        source = message.source
        if self._processes.is_rival(message.claim):
            return  # the message has outlasted its connection
        if self._compare(contact := self._meet(message.claim, is_dialled=False)) is not None:
            self._leaders.refuse(source)
            self._identity.refuse_connections()
        else:
            self._accept(message.claim)
            self._readmission.heard(message.claim)
            self._leaders.follow(contact)
            if message.claim.is_leader:
                self._routes.leads(source)
            if self._core.is_leader and (not message.claim.is_leader or message.claim.term < self._core.term):
                self._claims.recipients.add(source)
                self._core.probe_again(source)  # it has dropped the first append if it lacked a sample

    # -- the input of the rules -------------------------------------------------------------------

    def _meet(self, peer: Claim, *, is_dialled: bool) -> Contact:
        core, node, processes = self._core, peer.node, self._processes
        if is_dialled:
            processes.answered(peer)
        acknowledged, (term, at_hello) = self._acknowledged(node), self._hellos.get(node, (0, 0))
        has_answered = processes.has_answered(peer)
        return Contact(
            own=self._claims.claim(node),
            peer=peer,
            is_member=node in core.membership.members,
            is_sole_voter=core.membership.all_voters == {node},
            is_dialled=has_answered,
            is_rival=processes.is_rival(peer),
            is_duplicate=processes.is_duplicate(peer) or (not has_answered and self._is_old_copy(peer)),
            is_elsewhere=self._routes.is_elsewhere(peer),
            is_detached=self._routes.is_detached(peer) and not self._has_stayed(peer),
            is_former_member=peer.incarnation in self._directories.known and not self._is_recorded(peer),
            address=self._claims.recorded_address(self._node_id),
            age_ms=self._identity.age_ms,
            expected=self._directories.expected(node),
            required_version=self._capabilities.peer_version_min(),
            last_run=self._directories.last_run(node, peer.incarnation),
            acknowledged=acknowledged,
            acknowledged_at_hello=min(acknowledged, at_hello) if is_dialled and term == core.term else 0,
        )

    def _has_stayed(self, peer: Claim) -> bool:
        """Whether the runs of `peer` show the member itself, and not a copy that took its address.

        The old machines of a majority that has moved can elect a leader, and only a member that has
        stayed can stop them. It is still the process that they knew, or has restarted while they
        were down. A copy that has run elsewhere first has started at least twice.
        """
        last_run = self._directories.last_run(peer.node, peer.incarnation)
        if last_run is None or not peer.run.follows(last_run):
            return False
        starts = peer.run.number - last_run.number
        return starts == 0 or (starts == 1 and not self._processes.has_called(peer.node))

    def _is_old_copy(self, peer: Claim) -> bool:
        """Whether `peer` is at a new address, with less than its member had stored.

        One that has a leader was given its place by an operator, or is judged by its history.
        """
        is_related = peer.has_data and peer.history == self._identity.history
        return is_related and not peer.has_leader and self._routes.asks_to_move(peer) and self._stored.is_outdated(peer)

    def _is_recorded(self, peer: Claim) -> bool:
        return peer.node in self._core.membership.members and self._directories.expected(peer.node) == peer.incarnation

    def _acknowledged(self, node: NodeId) -> Index:
        return next((each.match_index for each in self._core.status().peers if each.node == node), 0)

    # -- what a claim proves ----------------------------------------------------------------------

    def _compare(self, contact: Contact, *, is_answer: bool = False) -> Rule | None:
        """Apply the rules of copies and of history, and learn what the claim proves.

        `is_answer`: the claim is the response to a hello of this node.
        """
        own, peer = contact.own, contact.peer
        if peer.has_data or peer.listed_by:
            self._identity.cluster_seen(peer.node if peer.has_data else peer.listed_by)
        if (rule := table.first_match(table.OF_COPY, contact)) is not None:
            self._note_copy(contact, rule)
            return rule
        is_listed = peer.is_bound and peer.records not in (0, own.incarnation)
        if is_listed and not (own.has_data or own.listed_by):
            self._identity.note_listing(peer.node)

        rule = table.first_match(table.OF_HISTORY, contact)
        is_offered = self._routes.is_offered(peer.node)
        # Only a leader can readmit another directory. To a follower, it would hide the member.
        is_readmitted = peer.recorded_at > self._core.last_entry  # in an entry that this log lacks
        # If exactly half of the voters have been copied, there is no leader, and they must resume.
        # That is no reason to prefer the copy while the recorded directory is connected itself.
        is_even = len(self._core.membership.voters) % 2 == 0
        may_resume = is_even and self._core.is_cut_off and not self._capabilities.is_connected(peer.node)
        is_awaited = own.is_leader or is_readmitted or may_resume
        is_other_directory = contact.expected not in (0, peer.incarnation) and not is_awaited
        is_related = rule is None and not (peer.is_duplicate or is_other_directory or self._is_old_copy(peer))
        if is_answer:
            self._routes.answered(peer.node, is_related=is_related, is_duplicate=peer.is_duplicate)
        if is_offered and not is_related:
            # This node has dialled a copy on its own word. That does not prove a duplicate: the
            # member may have been moved with `cp`, and the next leader must be able to readmit it.
            self._processes.forget(peer.node)
            return rule or table.RIVAL_RULE
        self._status.note_history(contact, rule)
        if rule is None:
            # A leader announces by itself the commit of an entry that this log has.
            is_news = not peer.is_leader or own.timeline.find(peer.committed) is not Presence.HELD
            known = max(own.committed, (self._identity.witness or own).committed)
            is_witness = contact.relation is HistoryRelation.SAME and not contact.is_unproven
            if is_news and is_witness and peer.committed > known:
                self._identity.note_witness(peer)
            return None
        if contact.may_fence and rule.fence is not None and (fence := rule.fence(contact)) is not None:
            self._identity.raise_fence(fence)
        return rule

    def _note_call(self, contact: Contact, rule: Rule | None) -> None:
        """Learn where the caller has reached this node, and where it runs if it has moved."""
        peer = contact.peer
        if rule is not None and (rule.name != "copy" or table.first_match(table.OF_HISTORY, contact)):
            return
        self._routes.reached_by(peer)
        self._identity.note_routes()
        address = dict(peer.addresses).get(peer.node)
        # A directory that is new to the membership may be a file-level copy of the member's.
        is_member = peer.has_data and not contact.is_former_member
        # An empty node cannot compare histories, so it follows only a cluster that lists it.
        if address and is_member and not contact.is_dialled and (peer.records_address or not contact.own.is_blank):
            is_behind = self._identity.holds(peer.committed)
            standing = Standing.LEADER if peer.is_leader else Standing.BEHIND if is_behind else Standing.UNKNOWN
            self._routes.offer(peer.node, address, standing)

    def _note_copy(self, contact: Contact, rule: Rule) -> None:
        peer = contact.peer
        if rule.name == "rival":  # it may yet turn out to be the member's next run
            if self._processes.suspect(peer):
                self._routes.redial.add(peer.node)
        else:
            self._status.note_copy(contact, rule)

    def _note_directory(self, contact: Contact, *, has_accepted: bool) -> Contact:
        identity, peer, is_same = self._identity, contact.peer, contact.relation is HistoryRelation.SAME
        self._readmission.heard(peer)
        if peer.testimony is not None or not contact.own.has_data:
            identity.require_settling()
        if is_same and peer.records == identity.incarnation and peer.refused_run == identity.run.latest:
            identity.note_rollback(peer)
        # A node of an earlier restore of the same backup refuses this one. Until it has accepted
        # it, a leader must not record its incarnation in place of the real member's.
        is_credible = has_accepted or is_same or contact.expected or not contact.own.origin
        if is_credible and (contact.expected is not None or peer.recorded_at.index):
            self._directories.presented(peer, is_same_history=is_same)
        expected = self._directories.expected(peer.node)
        return contact if expected == contact.expected else replace(contact, expected=expected)

    def _accept(self, peer: Claim) -> None:
        self._identity.restore_lost_id(peer)
        self._leaders.refused.discard(peer.node)
