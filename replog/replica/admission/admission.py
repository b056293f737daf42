"""`Admission`: applies `replog.replica.admission.table` to peers' claims, and acts on the result.

A handshake can happen at any time, so it only notes what is due. The next turn makes that durable
and tells the core, before it processes any message.

Beside the table, three rules keep a cluster to one history:

- **A leader is verified.** A node processes a leader's messages only after it has accepted that
  leader's claim for the term, with a sample of the last entries that both have. Handshakes alone
  would miss a log that has changed since.
- **A committed entry is required.** A node that knows of one neither votes for a log that ends
  before it, nor campaigns with one. Such a log could win only if disks had lost data.
- **Founding is the exception.** An empty node that has met a node with data requires a log of any
  length in the same way. Otherwise it cannot tell a first start from a lost disk. So its vote
  counts only in a unanimous election, until the initial members have had `BOOTSTRAP_TIMEOUTS`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from hashlib import blake2b
from typing import Final

from msgspec import UNSET

from replog import history
from replog.cluster_version import VERSION_5, VERSION_6, VERSION_7, VERSION_10, VERSION_14
from replog.history import NO_RECORD, NO_STAMP, Fence, History, HistoryRecord, Presence, Stamp, TermStart
from replog.raft.messages import AppendEntries, Heartbeat, TimeoutNow
from replog.replica.admission import table
from replog.replica.admission.acknowledged import Acknowledged
from replog.replica.admission.announcer import Announcer
from replog.replica.admission.directories import Directories
from replog.replica.admission.processes import Processes
from replog.replica.admission.readmission import Readmission
from replog.replica.admission.routes import Routes, Standing
from replog.replica.admission.table import Contact, FieldMismatch, HistoryRelation, Rule
from replog.replica.claims import ADDRESS_CHARACTERS_MAX, Claim, Sample
from replog.replica.context import ReplicaContext
from replog.replica.effects import Effect, Persist, Send
from replog.replica.log.entries import Entries, EntriesUnreadable
from replog.replica.log.sampling import Sampler
from replog.replica.messages import ClaimMessage, Message, SnapshotChunk
from replog.storage.changes import Notes, Reclaimed, Renumber
from replog.storage.process_runs import Run
from replog.types import EntryId, Index, Membership, NodeId, Term, Time

BOOTSTRAP_TIMEOUTS: Final = 3
"""How long an initial member waits for all others, in maximum election timeouts."""
_NOTE_MS: Final = 10_000
"""How often the hard state records the end of a growing log, and the last committed entry."""
_CONFLICT_MS: Final = 10_000
"""A conflict is reported for this long after the last contact with its node."""
_NODES_MAX: Final = 100
"""Bounds the tables that are keyed by node id, since a stranger can call under any number of ids.
"""
_CLAIMANTS_MAX: Final = 16
"""The number of claimants (see `readmission`) that fit into the hard state."""
_ANY_LOG: Final = EntryId(1, 1)


def _difference(rule: Rule, contact: Contact) -> str:
    field, found, expected = rule.refusal(contact)
    return f"{field}: found {found!r}, expected {expected!r}"


class Admission:
    """Decides which peers this node works with, and whether it is fenced. It does no I/O."""

    def __init__(
        self,
        context: ReplicaContext,
        announcer: Announcer,
        memberships: Iterable[Membership],
        random_bits: Callable[[], int],
    ) -> None:
        """`memberships` are all memberships in this node's snapshot and log, oldest first."""
        core, log = context.core, context.log
        found = log.storage.recovered
        self.sampler = Sampler(core, log)
        self.directories = Directories(core, context.node_id, found, memberships)
        self.processes = Processes(announcer.is_connected)
        self.readmission = Readmission(context, self.directories, announcer.is_connected)
        self._cluster = context.cluster
        self._node_id = context.node_id
        self._core = core
        self._storage = log.storage
        self._timeline = log.timeline
        self._announcer = announcer
        self._random_bits = random_bits
        self._run = found.run
        self._now_ticks = 0
        self._founding_tick = BOOTSTRAP_TIMEOUTS * context.cluster.election_timeout_ticks_max

        record = found.history if found.history.epoch >= core.membership.epoch else NO_RECORD
        self._age_ms = table.ESTABLISHED_MS if record.is_established else log.recovered_time
        self.routes = Routes(context, record, announcer.is_connected, lambda: self.lacks_commit)
        self._stored = Acknowledged(context, self.directories, self.routes.patience_ticks)
        self._saved = record
        self._bound = record.history
        self._followed = record.history
        """The history of the last leader. A log that is still catching up may end in its parent."""
        self._leader_term: Term = 0
        """The term of the leader whose history this node has adopted.

        If this node still leads an earlier term, it steps down in the next turn.
        """
        self._known_commit = max(record.committed, found.salvaged_commit)
        self._is_contradicted = False
        self._witness: Claim | None = None
        """A claim with a later committed entry than this node knew, until the next turn."""
        self._holders: set[NodeId] = {record.listed_by} if record.listed_by else set()
        """The peers that had data while this node had none. They prove that the cluster exists."""
        self._listed_by = record.listed_by
        self._conflicts: dict[NodeId, tuple[int, str, str]] = {}
        """For each conflicting peer: the tick of the last contact, the rule, and the difference."""
        self._copies: dict[tuple[NodeId, str], tuple[int, str]] = {}
        """By node and difference: the tick of the last contact with a copy, and the rule."""
        self._samples: dict[NodeId, tuple[Sample, ...]] = {}
        self._hellos: dict[NodeId, tuple[Term, Index]] = {}

        self.fence: Fence | None = record.fence
        if found.epoch > self.epoch:
            self.fence = table.superseded(self.epoch, found.epoch)
        self.durable_fence = self.fence
        """The value of `fence`, once it would survive a restart and this node has stepped down."""
        self.is_rolled_back = False
        """A member has shown that this directory went back in time in this incarnation."""
        self._is_renumbered = False
        self._refused_runs: dict[NodeId, Run] = {}
        self.verified_term: Term = -1
        """The latest term whose leader has passed the rules in `table`."""
        self._verified_leader = ""
        self.refused: set[NodeId] = set()
        """Peers that were refused after their handshake. Their messages are dropped."""
        self._refused_until = 0
        self.must_reconnect = False
        self.generation = 0
        """A counter that rises whenever open connections were accepted under an outdated decision.
        """
        self.recipients: set[NodeId] = set()
        """The peers to which this node must send its claim."""
        self._asked = "", 0
        self._has_claimed_loss = False
        self._noted_end = found.last_index
        self._note_tick = 0
        self._is_end_due = False
        self.has_notes = False
        """Whether the next write must carry the result of `take_notes`."""
        self.is_due = True
        """Whether the next turn must begin with `settle`."""

    # -- this node --------------------------------------------------------------------------------

    @property
    def incarnation(self) -> int:
        return self._storage.recovered.incarnation

    @property
    def epoch(self) -> int:
        return max(self._core.membership.epoch, self._followed.epoch if self._followed is not None else 0)

    @property
    def history(self) -> History | None:
        """The identity of the history that this node belongs to.

        It is None until a leader has created one, which is also needed after a recovery or a
        restore.
        """
        candidates = (self._bound, self._timeline.current().history, self._followed)
        return next((each for each in candidates if each is not None and each.epoch == self.epoch), None)

    def ancestry(self) -> tuple[str, ...]:
        """The ids of the latest histories that have led to this one, and then its own."""
        histories = [*(each for _, each in self._timeline.current().histories), *filter(None, [self.history])]
        return tuple(dict.fromkeys(name for each in histories for name in (each.parent, each.id) if name))

    @property
    def _has_data(self) -> bool:
        return bool(self._timeline.last_index or self._storage.recovered.salvaged_upto or self._bound)

    @property
    def knows_cluster(self) -> bool:
        """Whether this node has or had data, or has met a node that does. It must not found."""
        return self._has_data or bool(self._holders)

    @property
    def lacks_commit(self) -> bool:
        """Whether a peer has reported a committed entry beyond the end of this log."""
        return self._core.last_entry < (self._known_commit.term, self._known_commit.index)

    def holds(self, entry: Stamp) -> bool:
        """Whether this log has `entry`, or has continued too far since to tell."""
        return self._timeline.current().find(entry) in (Presence.HELD, Presence.UNKNOWN)

    def committed(self) -> Stamp:
        """The latest entry that this node knows to be committed."""
        return max(self._known_commit, self._timeline.current().stamp(self._timeline.committed_index))

    def claim(self, target: NodeId) -> Claim:
        """Return this node's current description of its identity and its log, for `target`."""
        core, found, timeline = self._core, self._storage.recovered, self._timeline.current()
        self._has_claimed_loss |= core.may_have_lost_entries
        return Claim(
            node=self._node_id,
            incarnation=found.incarnation,
            run=self._run,
            version_max=self._announcer.supported_version(),
            term=core.term,
            is_leader=core.is_leader and self._timeline.last_term == core.term,
            has_leader=core.leader is not None,
            is_blank=not timeline.last_index and self._bound is None,
            has_data=self._has_data,
            listed_by=self._listed_by,
            history=self.history,
            is_bound=self._bound is not None,
            epoch=self.epoch,
            origin=core.membership.origin,
            fence=self.fence,
            timeline=timeline,
            committed=self.committed(),
            written=timeline.stamp(self._timeline.written_index),
            promised_index=max(core.last_index, found.maybe_promised, found.salvaged_upto),
            may_have_lost_entries=core.may_have_lost_entries,
            samples=self._samples.get(target, ()),
            recorded_at=self.directories.recorded_at(),
            known=tuple(self.directories.known),
            records=self.directories.recorded(target),
            records_address=self._address_of(target),
            refused_run=self._refused_runs.get(target),
            testimony=self.readmission.attest(target) if self.fence is None else None,
            addresses=self.routes.stated_to(target) if self._announcer.supported_version() >= VERSION_10 else (),
            is_duplicate=self.routes.is_duplicate,
        )

    def _address_of(self, node: NodeId) -> str:
        member = self._core.membership.members.get(node)
        return member.address[:ADDRESS_CHARACTERS_MAX] if member is not None else ""

    def begin_term(self, term: Term) -> bytes:
        """The payload of this node's first entry as a leader. It mints the history if necessary."""
        samples = self.sampler.latest()  # so that only a follower that lags must request one
        for peer in self._core.peers:
            if self._announcer.knows_version(peer, VERSION_7):
                self._sampled(peer, samples)
        if term >= self.verified_term:
            self.verified_term, self._verified_leader = term, self._node_id
        if self._announcer.supported_version() < VERSION_5:
            return b""
        seed = (self._node_id, self.incarnation, self._run, self._core.process_run, term, self._random_bits())
        random = blake2b(repr(seed).encode(), digest_size=24).digest()
        current = None if self._has_lost_id else self.history or self._mint(random[:16].hex())
        self._followed = current
        self.recipients.update(filter(self._understands, self._core.peers))
        return history.encode(TermStart(nonce=int.from_bytes(random[16:], "little") >> 1, history=current))

    @property
    def _has_lost_id(self) -> bool:
        """Whether the id is final elsewhere, so that minting another would split the cluster."""
        return self._timeline.has_lost_id and self.history is None and self._timeline.current().history is None

    def _mint(self, random_id: str) -> History:
        parent, directories = self._timeline.current().history, self.directories
        voters = self._core.membership.voters if self._timeline.last_index <= 1 and not self.epoch else ()
        founders = tuple(filter(None, (directories.expected(node) or directories.seen.get(node) for node in voters)))
        return History(id=random_id, parent=parent.id if parent else "", epoch=self.epoch, founders=founders)

    # -- handshakes -------------------------------------------------------------------------------

    def dialling(self, node: NodeId) -> None:
        """A hello is about to be sent. The response reflects all that `node` has acknowledged."""
        self._hellos = {name: each for name, each in self._hellos.items() if name in self._core.peers}
        self._hellos[node] = self._core.term, self._acknowledged(node)
        self.processes.dialling(node)

    def sample_for(self, peer: Claim) -> None:
        """Sample this log for the comparison with `peer`, before its claim is processed."""
        self._sampled(peer.node, self.sampler.samples_for(peer) if self._shared_version(peer) >= VERSION_6 else ())

    def _sampled(self, node: NodeId, samples: tuple[Sample, ...]) -> None:
        """Use these samples of this log in claims to `node`, until its next claim."""
        self._samples.pop(node, None)
        self._samples[node] = samples
        if len(self._samples) > _NODES_MAX:
            del self._samples[next(iter(self._samples))]

    def decide(self, peer: Claim, *, is_dialled: bool) -> FieldMismatch | None:
        """Return the reason to refuse a connection with `peer`, or None to accept it.

        `is_dialled` is true if the peer has answered this node's call, and false if it has called.
        """
        contact = self._meet(peer, is_dialled=is_dialled)
        rule = self._compare(contact, is_answer=is_dialled)
        if not is_dialled:
            self._note_call(contact, rule)
        if rule is None:
            contact = self._note_directory(contact, has_accepted=is_dialled)
            rule = table.first_match(table.OF_DIRECTORY, contact)
        if rule is None:
            self._refused_runs.pop(peer.node, None)
            if contact.is_dialled:
                # A process can vote and acknowledge only if it is dialled. To record the run of a
                # mere caller would make a clone the successor of its original.
                self.directories.accepted(peer)
                self.has_notes |= bool(self.directories.unsaved_runs)
            if not is_dialled:
                self.processes.called(peer)
            self._accept(peer)
            if peer.records_address and peer.records in (0, self.incarnation):  # or it sends no entries
                self._follow(contact)
            return None
        if rule.name in table.OF_ROLLBACK and peer.run.keys:
            self._refused_runs[peer.node] = peer.run.latest
        if rule.name == "incarnation" and is_dialled and peer.version_max >= contact.required_version:
            self.readmission.answered(peer.node, peer.incarnation)
        return rule.refusal(contact)

    def _note_call(self, contact: Contact, rule: Rule | None) -> None:
        """Learn where the caller has reached this node, and where it runs if it has moved."""
        peer = contact.peer
        if rule is not None and (rule.name != "copy" or table.first_match(table.OF_HISTORY, contact)):
            return
        self.routes.reached_by(peer)
        self._note_routes()
        address = dict(peer.addresses).get(peer.node)
        # A directory that is new to the membership may be a file-level copy of the member's.
        is_member = peer.has_data and not contact.is_former_member
        # An empty node cannot compare histories, so it follows only a cluster that lists it.
        if address and is_member and not contact.is_dialled and (peer.records_address or not contact.own.is_blank):
            is_behind = self.holds(peer.committed)
            standing = Standing.LEADER if peer.is_leader else Standing.BEHIND if is_behind else Standing.UNKNOWN
            self.routes.offer(peer.node, address, standing)

    def _note_routes(self) -> None:
        """Have the next turn record what a restart must not forget."""
        routes, saved = self.routes, self._saved
        self.is_due |= (routes.is_duplicate, routes.forwarded) != (saved.is_duplicate is True, saved.forwarded or None)

    def overhear(self, peer: Claim, *, is_dialled: bool) -> None:
        """Learn from a node of the same cluster id, although there will be no connection."""
        self._compare(self._meet(peer, is_dialled=is_dialled), is_answer=is_dialled)

    def refused_by(self, peer: Claim, field: str) -> bool:
        """Learn from being refused for `field`. Returns whether this node may have been removed."""
        contact = self._meet(peer, is_dialled=True)
        if self._compare(contact, is_answer=True) is not None:
            return False
        expected = self._note_directory(contact, has_accepted=False).expected
        if field == table.DUPLICATE and expected in (0, peer.incarnation) and not self.routes.is_duplicate:
            # The original has voted and acknowledged since the copy was made.
            self.routes.is_duplicate = self.is_due = True
            if peer.records == self.incarnation:
                self._note_rollback(peer)
        elif field in table.OF_ROLLBACK and expected == peer.incarnation:
            self._note_rollback(peer)
        # A wiped node is refused for its incarnation too, but its own membership does not have it.
        is_replaced = field == "incarnation" and self.directories.expected(self._node_id) == self.incarnation
        return (field == "source" or is_replaced) and expected in (0, peer.incarnation)

    def _note_rollback(self, peer: Claim) -> None:
        # A sole voter keeps its incarnation: no other node could lead, so they follow its log.
        # One that lacks a committed entry cannot lead, and that entry may have added voters.
        is_alone = self._core.membership.all_voters == {self._node_id} and not self.missing_commit()
        if not (self._is_renumbered or is_alone or self._was_removed(peer)):
            self.is_rolled_back = self.is_due = True

    def _was_removed(self, peer: Claim) -> bool:
        """Whether `peer` seems to be a removed member, whose report of a rollback is ignored.

        A removed node has not witnessed this node's resumption, and may know runs of the lost
        directory. A member whose addition this node has forgotten is missing from the membership
        too, but it can be told apart by its later log.
        """
        core, last = self._core, peer.timeline.stamp(peer.timeline.last_index)
        # A resumed log may be empty, or end in an earlier membership, until it has caught up.
        if self.readmission.resumed_with and core.may_have_lost_entries:
            return peer.node not in self.readmission.resumed_with
        is_ahead = (last.term, last.index) > core.last_entry
        return peer.node not in core.membership.members and not is_ahead

    def cluster_seen(self, node: NodeId) -> None:
        """Note that `node` has or had data, so the cluster exists and must not be founded again."""
        if not self._has_data and node not in self._holders and len(self._holders) < _NODES_MAX:
            self._holders.add(node)
            self.is_due = True

    def _meet(self, peer: Claim, *, is_dialled: bool) -> Contact:
        core, node, processes = self._core, peer.node, self.processes
        if is_dialled:
            processes.answered(peer)
        acknowledged, (term, at_hello) = self._acknowledged(node), self._hellos.get(node, (0, 0))
        has_answered = processes.has_answered(peer)
        return Contact(
            own=self.claim(node),
            peer=peer,
            is_member=node in core.membership.members,
            is_sole_voter=core.membership.all_voters == {node},
            is_dialled=has_answered,
            is_rival=processes.is_rival(peer),
            is_duplicate=processes.is_duplicate(peer) or (not has_answered and self._is_old_copy(peer)),
            is_elsewhere=self.routes.is_elsewhere(peer),
            is_former_member=peer.incarnation in self.directories.known and not self._is_recorded(peer),
            address=self._address_of(self._node_id),
            age_ms=self._age_ms,
            expected=self.directories.expected(node),
            required_version=self._announcer.required_version(),
            last_run=self.directories.last_run(node, peer.incarnation),
            acknowledged=acknowledged,
            acknowledged_at_hello=min(acknowledged, at_hello) if is_dialled and term == core.term else 0,
        )

    def _is_old_copy(self, peer: Claim) -> bool:
        """Whether `peer` is at a new address, with less than its member had stored.

        One that has a leader was given its place by an operator, or is judged by its history.
        """
        is_related = peer.has_data and peer.history == self.history
        return is_related and not peer.has_leader and self.routes.asks_to_move(peer) and self._stored.is_outdated(peer)

    def _is_recorded(self, peer: Claim) -> bool:
        return peer.node in self._core.membership.members and self.directories.expected(peer.node) == peer.incarnation

    def _acknowledged(self, node: NodeId) -> Index:
        return next((each.match_index for each in self._core.status().peers if each.node == node), 0)

    def _compare(self, contact: Contact, *, is_answer: bool = False) -> Rule | None:
        """Apply the rules of copies and of history, and learn what the claim proves.

        `is_answer`: the claim is the response to a hello of this node.
        """
        own, peer = contact.own, contact.peer
        if peer.has_data or peer.listed_by:
            self.cluster_seen(peer.node if peer.has_data else peer.listed_by)
        if (rule := table.first_match(table.OF_COPY, contact)) is not None:
            self._note_copy(contact, rule)
            return rule
        is_listed = peer.is_bound and peer.records not in (0, own.incarnation) and own.version_max >= VERSION_5
        if is_listed and not (own.has_data or own.listed_by):
            self._listed_by, self.is_due = peer.node, True

        rule = table.first_match(table.OF_HISTORY, contact)
        is_offered = self.routes.is_offered(peer.node)
        # Only a leader can readmit another directory. To a follower, it would hide the member.
        is_readmitted = peer.recorded_at > self._core.last_entry  # in an entry that this log lacks
        # If exactly half of the voters have been copied, there is no leader, and they must resume.
        # That is no reason to prefer the copy while the recorded directory is connected itself.
        is_even = len(self._core.membership.voters) % 2 == 0
        may_resume = is_even and self._core.is_cut_off and not self._announcer.is_connected(peer.node)
        is_awaited = own.is_leader or is_readmitted or may_resume
        is_other_directory = contact.expected not in (0, peer.incarnation) and not is_awaited
        is_related = rule is None and not (peer.is_duplicate or is_other_directory or self._is_old_copy(peer))
        if is_answer:
            self.routes.answered(peer.node, is_related=is_related, is_duplicate=peer.is_duplicate)
        if is_offered and not is_related:
            # This node has dialled a copy on its own word. That does not prove a duplicate: the
            # member may have been moved with `cp`, and the next leader must be able to readmit it.
            self.processes.forget(peer.node)
            return rule or table.RIVAL_RULE
        self._conflicts.pop(peer.node, None)
        if rule is None:
            # A leader announces by itself the commit of an entry that this log has.
            is_news = not peer.is_leader or own.timeline.find(peer.committed) is not Presence.HELD
            known = max(own.committed, (self._witness or own).committed)
            is_witness = contact.relation is HistoryRelation.SAME and not contact.is_unproven
            if is_news and is_witness and peer.committed > known:
                self._witness, self.is_due = peer, True
            return None
        if len(self._conflicts) < _NODES_MAX and (rule.name != "fenced" or peer.fence):
            self._conflicts[peer.node] = self._now_ticks, rule.name, _difference(rule, contact)
        if contact.may_fence and (fence := rule.fence(contact)) is not None:
            self.raise_fence(fence)
        return rule

    def _note_copy(self, contact: Contact, rule: Rule) -> None:
        peer = contact.peer
        if rule.name == "rival":  # it may yet turn out to be the member's next run
            if self.processes.suspect(peer):
                self.routes.redial.add(peer.node)
        elif len(self.copies()) < _NODES_MAX:
            self._copies[peer.node, _difference(rule, contact)] = self._now_ticks, rule.name

    def raise_fence(self, fence: Fence) -> None:
        """Stop serving immediately. The next turn makes that durable."""
        if self.fence is None:
            self.fence = fence
            self.is_due = self.must_reconnect = True

    def _note_directory(self, contact: Contact, *, has_accepted: bool) -> Contact:
        peer, is_same = contact.peer, contact.relation is HistoryRelation.SAME
        self.readmission.heard(peer)
        self.is_due |= peer.testimony is not None or not contact.own.has_data
        if is_same and peer.records == self.incarnation and peer.refused_run == self._run.latest:
            self._note_rollback(peer)
        # A node of an earlier restore of the same backup refuses this one. Until it has accepted
        # it, a leader must not record its incarnation in place of the real member's.
        is_credible = has_accepted or is_same or contact.expected or not contact.own.origin
        if is_credible and (contact.expected is not None or peer.recorded_at.index):
            self.directories.presented(peer, is_same_history=is_same)
        expected = self.directories.expected(peer.node)
        return contact if expected == contact.expected else replace(contact, expected=expected)

    def _accept(self, peer: Claim) -> None:
        if peer.is_bound and self._has_lost_id:
            self._followed = peer.history
        self.refused.discard(peer.node)

    def _follow(self, contact: Contact) -> None:
        """If the accepted peer leads, process its messages from now on, and adopt its history."""
        peer = contact.peer
        if not peer.is_leader or peer.term < self._core.term or (contact.is_unproven and self.routes.dials(peer.node)):
            return
        if peer.term == self.verified_term and peer.node != self._verified_leader:
            # A term has only one leader, so this peer belongs to another history, although this
            # node's log cannot show that yet.
            self._refuse(peer.node)
            return
        if peer.term != self.verified_term and not self._has_sample(peer):
            return  # `admits` requests one
        self.verified_term, self._verified_leader = peer.term, peer.node
        self.routes.follow(peer, is_blank=not self._timeline.last_index)
        if self._bound is None:
            self._followed = peer.history
            if peer.is_bound and self._announcer.supported_version() >= VERSION_5:
                if not self._has_data:
                    self.directories.forget_proofs(peer)
                self._bound, self._leader_term = peer.history, peer.term
                self.has_notes = self.is_due = True

    def _has_sample(self, leader: Claim) -> bool:
        """Whether the table could compare the entry after which `leader` continues this log."""
        if self._shared_version(leader) < VERSION_7:
            return True  # it samples only in handshakes
        own = self._timeline.current()
        shared, last = own.stamp(own.shared_index(leader.timeline)), own.stamp(own.last_index)
        is_current = self._core.last_entry == (last.term, last.index)  # it may have appended in this turn
        # A rebuild outgrows every sample in flight. The log is compared again afterwards.
        is_rebuilding = self._core.may_have_lost_entries and own.last_index < self._storage.recovered.salvaged_upto
        has_sample = any(end == shared or (is_rebuilding and end == own.stamp(end.index)) for end, _ in leader.samples)
        return is_current and (has_sample or not shared.nonce)

    def _shared_version(self, peer: Claim) -> int:
        """The newest cluster version that both this node and `peer` support."""
        return min(peer.version_max, self._announcer.supported_version())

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
        # A message can outlast its connection, and with it what is known of the sender's version.
        is_gone = not self._announcer.is_connected(source) and self._announcer.required_version() >= VERSION_5
        if not (is_gone or self._understands(source)):
            self.verified_term, self._verified_leader = message.term, source
            return True
        if self._asked != (source, self._now_ticks):  # a leader answers a claim with its own
            self._asked = source, self._now_ticks
            self.recipients.add(source)
        return False

    def _refuse(self, node: NodeId) -> None:
        self.refused = {node, *(self.refused if len(self.refused) < _NODES_MAX else ())}
        self._refused_until = self._now_ticks + self._cluster.election_timeout_ticks_max

    def verify_again(self) -> None:
        """Compare the leader's claim anew, because this node has learned more from elsewhere."""
        if not self._core.is_leader:
            self.verified_term = -1

    def receive(self, message: ClaimMessage) -> None:
        """Process a claim on an open connection."""
        source = message.source
        if self.processes.is_rival(message.claim):
            return  # the message has outlasted its connection
        if self._compare(contact := self._meet(message.claim, is_dialled=False)) is not None:
            self._refuse(source)
            self.must_reconnect = self.is_due = True
        else:
            self._accept(message.claim)
            self.readmission.heard(message.claim)
            self._follow(contact)
            if message.claim.is_leader:
                self.routes.leads(source)
            if self._core.is_leader and (not message.claim.is_leader or message.claim.term < self._core.term):
                self.recipients.add(source)
                self._core.probe_again(source)  # it has dropped the first append if it lacked a sample

    def send_claims(self) -> Send:
        """Return the effect that sends the pending claims. The term must be durable first."""
        recipients, self.recipients = sorted(self.recipients), set()
        source, term = self._node_id, self._core.term
        return Send(
            [ClaimMessage(source=source, target=node, term=term, claim=self.claim(node)) for node in recipients]
        )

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
                    self.raise_fence(table.fork(self._node_id, message.source))

    def _understands(self, node: NodeId) -> bool:
        return self._announcer.knows_version(node, VERSION_5) and self._announcer.supported_version() >= VERSION_5

    # -- turns ------------------------------------------------------------------------------------

    def tick(self, now_ticks: int, cluster_version: int, cluster_time: Time) -> None:
        """Advance the timers. `now_ticks` counts from the node's start.

        `cluster_version` and `cluster_time` are those of the applied state.
        """
        core, cluster = self._core, self._cluster
        self._now_ticks = now_ticks
        self.routes.tick(now_ticks)
        self._stored.tick(now_ticks)
        if cluster_version >= VERSION_14 and core.leader is not None:
            self.has_notes |= self.routes.confirm_seeds()
        self._age_ms = max(self._age_ms + cluster.tick_ms, cluster_time) if self._timeline.last_index else 0
        self.has_notes |= self._age_ms >= table.ESTABLISHED_MS and not self._saved.is_established and bool(self._bound)
        if core.waits_for_initial_members and now_ticks >= self._founding_tick and not self.knows_cluster:
            core.bootstrap()
        if self.refused and not self.must_reconnect and now_ticks >= self._refused_until:
            self.refused = set()  # their connections have ended, or they must pass the table again
            self.verify_again()
        if self._is_contradicted:
            self._check_own_log()
        if self._has_claimed_loss and not core.may_have_lost_entries:
            self._has_claimed_loss = False
            if core.leader is None or core.is_cut_off:  # the others still count this node as lost
                self.recipients.update(filter(self._understands, core.peers))
        if self._bound is None and cluster_version >= VERSION_5:
            committed = self._timeline.upto(self._timeline.committed_index).history
            if committed is not None and committed.epoch == self.epoch:
                self._bound = self._followed = committed
                self.is_due = True

    def record_progress(self) -> Iterator[Persist]:
        """Periodically record the end of a growing log, and the last committed entry."""
        if self._now_ticks < self._note_tick or self._core.persisted_index <= self._noted_end:
            return
        self._note_tick = self._now_ticks + _NOTE_MS // self._cluster.tick_ms
        self._noted_end, self._is_end_due = self._core.persisted_index, True
        saved = self._saved
        if self.directories.unsaved_runs or replace(self._record(), committed=saved.committed) != saved:
            self.has_notes = True
        elif not self.has_notes:
            notes = self.take_notes()
            self._saved = saved  # a hint may still be in flight when `settle` needs a durable record
            yield Persist(notes, is_hint=True)

    def settle(self) -> Iterator[Effect]:
        """Tell the core and the disk what the peers' claims have shown since the last turn.

        If the node was fenced, the fence is durable once the effects have been carried out.
        """
        core, saved = self._core, self._saved
        self.is_due = False
        core.learn_term(self._leader_term)
        witness, self._witness = self._witness, None
        if witness is not None:
            self._known_commit = witness.committed
            core.learn_term(witness.term)  # a leader of an earlier term may lack the entry
            if (witness.node, witness.term) != (self._verified_leader, self.verified_term):
                self.verify_again()
        floor = EntryId(self._known_commit.term, self._known_commit.index)
        core.require_entry(max(floor, _ANY_LOG) if self.knows_cluster else floor)

        self._check_own_log()

        record = self._record()
        if record.history != saved.history:
            self.recipients.update(filter(self._understands, core.peers))
        if self.fence is not None:
            core.step_down()
            if self.fence.epoch > self._storage.recovered.epoch:
                yield Persist(Notes(epoch=self.fence.epoch))
            elif record.fence != saved.fence:
                self._saved = record
                yield Persist(Notes(history=record))
            self.durable_fence = self.fence
        elif replace(record, committed=saved.committed) != saved or self._known_commit > saved.committed:
            self.has_notes = True

    def _check_own_log(self) -> None:
        """Keep this node from leading while its log contradicts a committed entry.

        The election rules are not enough: a log may end in a later term than a committed entry, and
        yet lack that entry.
        """
        self._is_contradicted = self._timeline.current().find(self._known_commit) in (Presence.REPLACED, Presence.CLASH)
        self._core.bar_from_leading("a committed entry", is_barred=self._is_contradicted)

    def _record(self) -> HistoryRecord:
        fence = self.fence if self.fence is not None and not self.fence.epoch else None  # that has its own field
        if not (self._bound or fence or self._listed_by):
            return NO_RECORD  # an earlier release may still have to open the directory
        committed = self.committed() if self._bound is not None else NO_STAMP
        return HistoryRecord(
            epoch=self.epoch,
            history=self._bound,
            is_established=self._age_ms >= table.ESTABLISHED_MS,
            committed=committed,
            fence=fence,
            listed_by=self._listed_by,
            claimants=self.readmission.claimants()[:_CLAIMANTS_MAX] if not self._has_data else (),
            is_duplicate=self.routes.is_duplicate or UNSET,
            forwarded=self.routes.forwarded or UNSET,
            seeds=self.routes.confirmed_seeds or UNSET,
        )

    def take_notes(self) -> Notes:
        """Return the notes with which a later loss of data can be detected.

        The caller must write them before this node sends further votes or acknowledgements.
        """
        met, self.directories.unsaved_runs = tuple(self.directories.unsaved_runs.values()), {}
        is_end_due, self._is_end_due, self.has_notes = self._is_end_due, False, False
        self._saved = record = self._record()
        return Notes(
            met=met,
            history=record if record != NO_RECORD else None,
            record_durable_index=is_end_due,
            led_term=self._core.term if self._core.is_leader else 0,
        )

    def renumber(self) -> Iterator[Effect]:
        """Take a new incarnation, because this directory was rolled back."""
        yield Persist(Renumber())
        self.is_rolled_back, self._is_renumbered = False, True
        self.readmission.resumed_with = ()
        self._core.step_down()
        self._changed_incarnation()

    def resumption(self) -> Reclaimed | None:
        """The hard state with which this node may resume its recorded incarnation now, if any."""
        return self.readmission.resumption(self._run)

    def resume(self, reclaimed: Reclaimed) -> Iterator[Effect]:
        latest, members = self.readmission.latest_claim(), self.readmission.agreed_members()
        if latest is not None and not self._has_data and self._announcer.supported_version() >= VERSION_5:
            self._bound = self._followed = latest.history
            self._known_commit, self.is_due = latest.committed, True
        self._saved = record = self._record()
        yield Persist(replace(reclaimed, history=record if record != NO_RECORD else None))
        self.readmission.resumed(members)
        self._run, self._is_renumbered = reclaimed.run, False
        self._core.assume_promised(reclaimed.term, reclaimed.maybe_promised)
        self._changed_incarnation()

    def _changed_incarnation(self) -> None:
        self.directories.seen[self._node_id] = self.incarnation
        self.must_reconnect = True

    # -- status -----------------------------------------------------------------------------------

    @property
    def fenced(self) -> str:
        """A message with the cause and remedy if this node is fenced; otherwise empty."""
        return f"fenced: {self.fence.reason}" if self.fence is not None else ""

    def conflicts(self) -> dict[NodeId, tuple[str, str]]:
        """The nodes whose data conflicts with this node's, with the rule and the difference."""
        oldest = self._now_ticks - _CONFLICT_MS // self._cluster.tick_ms
        self._conflicts = {node: each for node, each in self._conflicts.items() if each[0] >= oldest}
        return {node: (rule, text) for node, (_, rule, text) in sorted(self._conflicts.items())}

    def copies(self) -> list[tuple[NodeId, str, str]]:
        """The copies that have called, each with its node id, the rule and the difference."""
        oldest = self._now_ticks - _CONFLICT_MS // self._cluster.tick_ms
        self._copies = {key: each for key, each in self._copies.items() if each[0] >= oldest}
        return [(node, rule, text) for (node, text), (_, rule) in sorted(self._copies.items())]

    def bootstrap_pending(self) -> str:
        """A message if the rules for an empty directory prevent an election; otherwise empty."""
        if not self._core.last_index and (dispute := self.readmission.dispute()):
            return dispute
        if not self._core.waits_for_initial_members or self._core.last_index:
            return ""
        if self._holders:
            return (
                f"this data directory is empty, but {', '.join(sorted(self._holders))} of the same cluster has a log: "
                "if it was wiped or is late, a leader must admit it, so start the other members; "
                "if a majority has no data, see `replog recover DATA_DIR`; "
                "to found a new cluster, stop all nodes and run `replog reset DATA_DIR --yes` on each"
            )
        return "this data directory is empty: waiting for all of initial_members to confirm that the cluster is new"

    def missing_commit(self) -> str:
        """A message if a committed entry that this log lacks may prevent an election."""
        if not (self.lacks_commit or self._is_contradicted):
            return ""
        return (
            f"entry {self._known_commit.index} is committed, and this log lacks it: waiting for a member that has it; "
            "only if all of those are lost, see `replog recover DATA_DIR`"
        )
