"""`Identity`: who this node is, and what its hard state records about that.

That is its incarnation, its history, the latest entry that it knows to be committed, and its fence.
A handshake can happen at any time, so it only notes what is due. The next turn makes that durable
and tells the core, before it processes any message.

Two rules here keep a cluster to one history:

- **A committed entry is required.** A node that knows of one neither votes for a log that ends
  before it, nor campaigns with one. Such a log could win only if disks had lost data.
- **Founding is unanimous.** An empty node that has met a node with data requires a log of any
  length in the same way. Otherwise it cannot tell a first start from a lost disk, however long it
  waits. So its vote counts only in an election in which all initial members agree.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from msgspec import UNSET

from replog.cluster_version import VERSION_5
from replog.history import NO_RECORD, NO_STAMP, Fence, History, HistoryRecord, Presence, Stamp
from replog.replica.admission import table
from replog.replica.admission.directories import Directories
from replog.replica.admission.readmission import Readmission
from replog.replica.admission.routes import Routes
from replog.replica.claims import Claim
from replog.replica.context import ReplicaContext
from replog.replica.effects import Effect, Persist
from replog.storage.changes import Notes, Reclaimed, Renumber
from replog.types import EntryId, NodeId, Term, Time

NODES_MAX: Final = 100
"""Bounds the tables that are keyed by node id, since a stranger can call under any number of ids.
"""
_NOTE_MS: Final = 10_000
"""How often the hard state records the end of a growing log, and the last committed entry."""
_CLAIMANTS_MAX: Final = 16
"""The number of claimants (see `readmission`) that fit into the hard state."""
_ANY_LOG: Final = EntryId(1, 1)


class Identity:
    """This node's incarnation, history and fence, and the notes that make them durable."""

    def __init__(
        self,
        context: ReplicaContext,
        record: HistoryRecord,
        *,
        directories: Directories,
        readmission: Readmission,
        routes: Routes,
    ) -> None:
        """`record` is what the hard state had at the start."""
        log = context.log
        found = log.storage.recovered
        self._cluster = context.cluster
        self._node_id = context.node_id
        self._core = context.core
        self._storage = log.storage
        self._timeline = log.timeline
        self._directories = directories
        self._readmission = readmission
        self._routes = routes

        self.run = found.run
        self.age_ms = table.ESTABLISHED_MS if record.is_established else log.recovered_time
        """A lower bound on the age of this node's history."""
        self.bound = record.history
        """The history of this node, once its id is final."""
        self._followed = record.history
        """The history of the last leader. A log that is still catching up may end in its parent."""
        self._leader_term: Term = 0
        """The term of the leader whose history this node has adopted.

        If this node still leads an earlier term, it steps down in the next turn.
        """
        self.known_commit = max(record.committed, found.salvaged_commit)
        self.is_contradicted = False
        """Whether this log has another entry in the place of `known_commit`."""
        self.witness: Claim | None = None
        """A claim with a later committed entry than this node knew, until the next turn."""
        self.holders: set[NodeId] = {record.listed_by} if record.listed_by else set()
        """The peers that had data while this node had none. They prove that the cluster exists."""
        self.listed_by = record.listed_by

        self.fence: Fence | None = record.fence
        if found.epoch > self.epoch:
            self.fence = table.superseded(self.epoch, found.epoch)
        self.durable_fence = self.fence
        """The value of `fence`, once it would survive a restart and this node has stepped down."""
        self.is_rolled_back = False
        """A member has shown that this directory went back in time in this incarnation."""
        self._is_renumbered = False
        self.must_reconnect = False
        """Whether the next turn must close all connections to peers."""

        self._saved = record
        self._noted_end = found.last_index
        self._note_tick = 0
        self._is_end_due = False
        self.has_notes = False
        """Whether the next write must carry the result of `take_notes`."""
        self.is_due = True
        """Whether the next turn must begin with `Admission.settle`."""

    # -- lookups ----------------------------------------------------------------------------------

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
        candidates = (self.bound, self._timeline.current().history, self._followed)
        return next((each for each in candidates if each is not None and each.epoch == self.epoch), None)

    def ancestry(self) -> tuple[str, ...]:
        """The ids of the latest histories that have led to this one, and then its own."""
        histories = [*(each for _, each in self._timeline.current().histories), *filter(None, [self.history])]
        return tuple(dict.fromkeys(name for each in histories for name in (each.parent, each.id) if name))

    @property
    def has_data(self) -> bool:
        return bool(self._timeline.last_index or self._storage.recovered.salvaged_upto or self.bound)

    @property
    def knows_cluster(self) -> bool:
        """Whether this node has or had data, or has met a node that does. It must not found."""
        return self.has_data or bool(self.holders)

    @property
    def lacks_commit(self) -> bool:
        """Whether a peer has reported a committed entry beyond the end of this log."""
        return self._core.last_entry < (self.known_commit.term, self.known_commit.index)

    @property
    def is_missing_commit(self) -> bool:
        """Whether this log ends before a committed entry, or has another entry in its place."""
        return self.lacks_commit or self.is_contradicted

    def holds(self, entry: Stamp) -> bool:
        """Whether this log has `entry`, or has continued too far since to tell."""
        return self._timeline.current().find(entry) in (Presence.HELD, Presence.UNKNOWN)

    def committed(self) -> Stamp:
        """The latest entry that this node knows to be committed."""
        return max(self.known_commit, self._timeline.current().stamp(self._timeline.committed_index))

    @property
    def fenced(self) -> str:
        """A message with the cause and remedy if this node is fenced; otherwise empty."""
        return f"fenced: {self.fence.reason}" if self.fence is not None else ""

    # -- the history ------------------------------------------------------------------------------

    def lead_history(self, random_id: str) -> History | None:
        """Return the history for a term that this node leads. It is minted if there is none yet."""
        self._followed = None if self._has_lost_id else self.history or self._mint(random_id)
        return self._followed

    @property
    def _has_lost_id(self) -> bool:
        """Whether the id is final elsewhere, so that minting another would split the cluster."""
        return self._timeline.has_lost_id and self.history is None and self._timeline.current().history is None

    def _mint(self, random_id: str) -> History:
        parent, directories = self._timeline.current().history, self._directories
        voters = self._core.membership.voters if self._timeline.last_index <= 1 and not self.epoch else ()
        founders = tuple(filter(None, (directories.expected(node) or directories.seen.get(node) for node in voters)))
        return History(id=random_id, parent=parent.id if parent else "", epoch=self.epoch, founders=founders)

    def restore_lost_id(self, peer: Claim) -> None:
        """Take the id of the history from an accepted peer, if this node has lost it."""
        if peer.is_bound and self._has_lost_id:
            self._followed = peer.history

    def adopt_history(self, leader: Claim) -> None:
        """Take the history of a verified leader, unless this node's own is final."""
        if self.bound is None:
            self._followed = leader.history
            if leader.is_bound:
                if not self.has_data:
                    self._directories.forget_proofs(leader)
                self.bound, self._leader_term = leader.history, leader.term
                self.has_notes = self.is_due = True

    # -- what claims show -------------------------------------------------------------------------

    def cluster_seen(self, node: NodeId) -> None:
        """Note that `node` has or had data, so the cluster exists and must not be founded again."""
        if not self.has_data and node not in self.holders and len(self.holders) < NODES_MAX:
            self.holders.add(node)
            self.is_due = True

    def raise_fence(self, fence: Fence) -> None:
        """Stop serving immediately. The next turn makes that durable."""
        if self.fence is None:
            self.fence = fence
            self.is_due = self.must_reconnect = True

    def refuse_connections(self) -> None:
        """An open connection has shown another history, so all peers must shake hands again."""
        self.is_due = self.must_reconnect = True

    def take_reconnection(self) -> bool:
        is_due, self.must_reconnect = self.must_reconnect, False
        return is_due

    def note_listing(self, node: NodeId) -> None:
        """`node` lists an earlier directory of this empty node as a member."""
        self.listed_by, self.is_due = node, True

    def note_witness(self, peer: Claim) -> None:
        self.witness, self.is_due = peer, True

    def require_settling(self) -> None:
        self.is_due = True

    def begin_settling(self) -> None:
        self.is_due = False

    def require_notes(self) -> None:
        self.has_notes = True

    def note_routes(self) -> None:
        """Have the next turn record what a restart must not forget."""
        routes, saved = self._routes, self._saved
        self.is_due |= (routes.is_duplicate, routes.forwarded) != (saved.is_duplicate is True, saved.forwarded or None)

    def note_rollback(self, peer: Claim) -> None:
        """`peer` has shown that this directory went back in time."""
        # A sole voter keeps its incarnation: no other node could lead, so they follow its log.
        # One that lacks a committed entry cannot lead, and that entry may have added voters.
        is_alone = self._core.membership.all_voters == {self._node_id} and not self.is_missing_commit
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
        if self._readmission.resumed_with and core.may_have_lost_entries:
            return peer.node not in self._readmission.resumed_with
        is_ahead = (last.term, last.index) > core.last_entry
        return peer.node not in core.membership.members and not is_ahead

    # -- turns ------------------------------------------------------------------------------------

    def tick(self, now_ticks: int, cluster_version: int, cluster_time: Time) -> Iterator[Persist]:
        """Bind this node to a history that has been committed, and record the log's progress.

        The end of a growing log and the last committed entry are recorded periodically.
        """
        self.age_ms = max(self.age_ms + self._cluster.tick_ms, cluster_time) if self._timeline.last_index else 0
        self.has_notes |= self.age_ms >= table.ESTABLISHED_MS and not self._saved.is_established and bool(self.bound)
        if self.bound is None and cluster_version >= VERSION_5:
            committed = self._timeline.upto(self._timeline.committed_index).history
            if committed is not None and committed.epoch == self.epoch:
                self.bound = self._followed = committed
                self.is_due = True

        if now_ticks < self._note_tick or self._core.persisted_index <= self._noted_end:
            return
        self._note_tick = now_ticks + _NOTE_MS // self._cluster.tick_ms
        self._noted_end, self._is_end_due = self._core.persisted_index, True
        saved = self._saved
        if self._directories.unsaved_runs or replace(self._record(), committed=saved.committed) != saved:
            self.has_notes = True
        elif not self.has_notes:
            notes = self.take_notes()
            self._saved = saved  # a hint may still be in flight when `save` needs a durable record
            yield Persist(notes, is_hint=True)

    def learn_from_claims(self) -> Claim | None:
        """Tell the core the terms that claims have shown. Returns the `witness`, if any."""
        self._core.learn_term(self._leader_term)
        witness, self.witness = self.witness, None
        if witness is not None:
            self.known_commit = witness.committed
            self._core.learn_term(witness.term)  # a leader of an earlier term may lack the entry
        return witness

    def require_known_commit(self) -> None:
        """Keep this node from electing a log that lacks the known commit, including its own."""
        floor = EntryId(self.known_commit.term, self.known_commit.index)
        self._core.require_entry(max(floor, _ANY_LOG) if self.knows_cluster else floor)
        self.check_own_log()

    def check_own_log(self) -> None:
        """Keep this node from leading while its log contradicts a committed entry.

        The election rules are not enough: a log may end in a later term than a committed entry, and
        yet lack that entry.
        """
        self.is_contradicted = self._timeline.current().find(self.known_commit) in (Presence.REPLACED, Presence.CLASH)
        self._core.bar_from_leading("a committed entry", is_barred=self.is_contradicted)

    # -- the hard state ---------------------------------------------------------------------------

    @property
    def has_unsaved_history(self) -> bool:
        """Whether this node was bound to its history since the hard state was last written."""
        return self.bound != self._saved.history

    def save(self) -> Iterator[Effect]:
        """Make a fence durable now. Leave any other change to the next write, with `has_notes`."""
        record, saved = self._record(), self._saved
        if self.fence is not None:
            self._core.step_down()
            if self.fence.epoch > self._storage.recovered.epoch:
                yield Persist(Notes(epoch=self.fence.epoch))
            elif record.fence != saved.fence:
                self._saved = record
                yield Persist(Notes(history=record))
            self.durable_fence = self.fence
        elif replace(record, committed=saved.committed) != saved or self.known_commit > saved.committed:
            self.has_notes = True

    def _record(self) -> HistoryRecord:
        fence = self.fence if self.fence is not None and not self.fence.epoch else None  # that has its own field
        if not (self.bound or fence or self.listed_by):
            return NO_RECORD  # writing a record would raise the directory to cluster version 5
        committed = self.committed() if self.bound is not None else NO_STAMP
        return HistoryRecord(
            epoch=self.epoch,
            history=self.bound,
            is_established=self.age_ms >= table.ESTABLISHED_MS,
            committed=committed,
            fence=fence,
            listed_by=self.listed_by,
            claimants=self._readmission.claimants()[:_CLAIMANTS_MAX] if not self.has_data else (),
            is_duplicate=self._routes.is_duplicate or UNSET,
            forwarded=self._routes.forwarded or UNSET,
            seeds=self._routes.confirmed_seeds or UNSET,
        )

    def take_notes(self) -> Notes:
        """Return the notes with which a later loss of data can be detected.

        The caller must write them before this node sends further votes or acknowledgements.
        """
        met = tuple(self._directories.unsaved_runs.values())
        self._directories.unsaved_runs.clear()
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
        self._readmission.forget_resumption()
        self._core.step_down()
        self._changed_incarnation()

    def resumption(self) -> Reclaimed | None:
        """The hard state with which this node may resume its recorded incarnation now, if any."""
        return self._readmission.resumption(self.run)

    def resume(self, reclaimed: Reclaimed) -> Iterator[Effect]:
        """Take the recorded incarnation again, with the result of `resumption`."""
        latest, members = self._readmission.latest_claim(), self._readmission.agreed_members()
        if latest is not None and not self.has_data:
            self.bound = self._followed = latest.history
            self.known_commit, self.is_due = latest.committed, True
        self._saved = record = self._record()
        yield Persist(replace(reclaimed, history=record if record != NO_RECORD else None))
        self._readmission.resumed(members)
        self.run, self._is_renumbered = reclaimed.run, False
        self._core.assume_promised(reclaimed.term, reclaimed.maybe_promised)
        self._changed_incarnation()

    def _changed_incarnation(self) -> None:
        self._directories.seen[self._node_id] = self.incarnation
        self.must_reconnect = True
