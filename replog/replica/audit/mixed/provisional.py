"""Tracks whether this node's state is the one that the code in force has built.

The state is *exact* if the code in force has applied every command since a whole digest last
confirmed it, and *provisional* otherwise. A provisional state *differs* once a deciding peer or
this node's own record contradicts it. `replog.replica.audit.trust` says what follows from that.

A node whose state differs keeps applying entries. Its state is useless, but it still follows the
membership and the announcements, compacts its log, and has a state that an operator could accept.
"""

from __future__ import annotations

from typing import Final

from replog.replica.apply import Applier
from replog.replica.audit.comparison import Comparison
from replog.replica.audit.mixed.whole_digest import EMPTY_SNAPSHOT, Match, WholeDigest, match_parts
from replog.replica.audit.records import AuditRecords
from replog.replica.context import ReplicaContext
from replog.replica.messages import Point
from replog.replica.sessions.code import CodeRecord, CodeSwitch
from replog.replica.sessions.tally import Tally
from replog.replica.stored_snapshots import StoredSnapshots
from replog.statemachine.digests import Parts
from replog.text.loggers import named_logger
from replog.types import Index, NodeId, Term

logger = named_logger("replog")

_READING_TICKS: Final = 10
"""How long a snapshot that was fetched for local reads is left unchanged."""


class ProvisionalState:
    def __init__(
        self, context: ReplicaContext, applier: Applier, records: AuditRecords, stored: StoredSnapshots
    ) -> None:
        is_periodic = bool(context.config.snapshot_entries or context.config.snapshot_bytes)
        self.whole_digest = WholeDigest(context, applier, stored, has_periodic_snapshots=is_periodic)
        self.now_ticks = 0
        self.has_exact_peer = False
        """A running peer has the exact state, so this node may store a provisional one."""
        self._has_exact_copy: bool | None = False
        """A running peer has the exact state, even if it no longer decides. None: not known yet."""
        self.is_awaited = False
        """Whether a local read is waiting for the next comparison with a peer."""
        self.compared_index: Index = 0
        """The last index at which a deciding peer had the same checksums."""
        self.last_command: Index = 0
        """The index of the last command that this process has applied provisionally."""
        self.was_compared_with_replay = False
        """The last switch that has not confirmed the state was itself the adoption of a replay.

        A program that relies on its log passes that entry at every start. If the bytes of its
        snapshots vary, it never matches, which must not keep it from starting.
        """
        self.is_overruled = False
        """The cluster has adopted outcomes that contradict this node's, so its state is kept."""
        self.authored: tuple[Term, Index] | None = None
        """The term and index of the last `CodeSwitch` entry that describes this node's state.
        """
        self._node_id = context.node_id
        self._core = context.core
        self._applier = applier
        self._application = application = applier.application
        self._records = records
        self._points = Comparison()
        self._differs_from = ""
        """The code version that has given other outcomes than this node's code."""
        self._frozen_until = 0
        stored_from = records.provisional_from
        if not context.cluster.state_digest_entries:
            application.code.stop_comparing()
            self.confirmed()
        elif application.loader.backup_problem():  # a state machine with its own storage restores only once
            self._set_provisional_from(self.record.provisional_from)
        elif application.is_durable and 0 < stored_from <= applier.applied_index:
            self.record.set_provisional_from(stored_from)

    @property
    def record(self) -> CodeRecord:
        return self._application.sessions.code

    @property
    def is_provisional(self) -> bool:
        return bool(self.record.provisional_from)

    @property
    def differs(self) -> bool:
        """Whether the state is known or expected to differ from that of the code in force.

        A state that could not be compared counts as different. Code that has differed once is
        expected to do so again with its next command, even after a snapshot has replaced the state.
        """
        record = self.record
        return bool(
            record.differs_at
            or record.is_incomparable
            or (record.provisional_from and record.version == self._differs_from != "")
        )

    def observe_time(self, now_ticks: int) -> None:
        self.now_ticks = now_ticks

    def observe_demand(self, *, has_exact_peer: bool, has_waiting_reads: bool) -> None:
        self.has_exact_peer = has_exact_peer
        self.is_awaited = self.is_provisional and not self.differs and has_waiting_reads

    def observe_copies(self, *, has_exact_copy: bool, has_unheard_peers: bool) -> None:
        self._has_exact_copy = None if has_unheard_peers and not has_exact_copy else has_exact_copy

    def digest_for_switch(self) -> Parts | None:
        """See `WholeDigest.get`. A provisional state is flushed only while an exact one exists.

        The flush ends this node's chance to replay its log with the previous code.
        """
        may_flush = not self.is_provisional or self._has_exact_copy
        parts = self.whole_digest.get(may_flush=bool(may_flush))
        # The leader's switch can arrive before its first report.
        return None if may_flush is None and not parts and self.whole_digest.needs_flush else parts

    def note_own_switch(self, term: Term, index: Index) -> None:
        self.authored = term, index

    # -- applying ---------------------------------------------------------------------------------

    def may_apply(self, first: Index, last: Index) -> bool:
        """Whether the node may now apply commands whose outcome another node's code decides.

        If so, this marks the state as provisional from `first` on.
        """
        if self._applier.pending.runs or self.now_ticks < self._frozen_until:
            return False  # the callers must first be sent to a node that decides
        self.runs_other_code(first, last)
        # A state machine that stores each command itself must wait for the record of that.
        return not (self._application.is_durable and self._records.queued)

    def runs_other_code(self, first: Index, last: Index) -> None:
        self.last_command = last
        self._set_provisional_from(self.record.provisional_from or first)

    def _set_provisional_from(self, index: Index) -> None:
        self.record.set_provisional_from(index)
        if self._application.is_durable:
            self._records.store_provisional_from(index)

    def contradicted(self, index: Index, difference: str) -> None:
        """Note that a deciding peer or this node's own record has another state at `index`."""
        record, application = self.record, self._application
        if not self.differs and application.code.has_other_code:
            text = "%s: code version %s has other outcomes than %s, which is in force: %s. Reads are forwarded"
            logger.info(text, self._node_id, application.code.version, record.version, difference)
        self._set_provisional_from(record.provisional_from or index)
        record.note_difference(record.differs_at or index)
        self._differs_from = record.version if application.code.has_other_code else ""

    def match(self, index: Index, switch: CodeSwitch) -> Match | None:
        """Compare the state with the one that the entry at `index` describes; None until known."""
        if self.authored == (self._core.term_at(index), index):
            return Match.SAME
        sessions, theirs = self._application.sessions, Tally.after(index, switch.tally)
        has_other_results = theirs.since == sessions.tally.since and theirs.total != sessions.tally.total
        if has_other_results and switch.parts != EMPTY_SNAPSHOT:
            return Match.DIFFERENT
        if not switch.parts:
            return Match.UNKNOWN
        if (parts := self.digest_for_switch()) is None:
            return None
        if has_other_results and parts == EMPTY_SNAPSHOT:
            # Either both states are empty, or `snapshot` is a stub and must not be installed.
            text = "%s: commands before index %d had other results. Unless the state is empty, implement `snapshot`"
            logger.warning(text, self._node_id, index)
            sessions.restart_tally(index, switch.tally)
        return match_parts(parts, switch.parts, self._application.cluster_version)

    def mismatched(self, index: Index, match: Match, *, is_adoption: bool, is_overruled: bool) -> None:
        """The switch at `index` has not confirmed the state, so only a snapshot can replace it."""
        self.is_overruled |= is_overruled
        self.was_compared_with_replay = is_adoption
        if match is Match.DIFFERENT:
            self.contradicted(index, f"the state differs from the leader's at index {index}")
        else:
            self._set_provisional_from(self.record.provisional_from or index)
            self.record.note_incomparable()

    def confirmed(self) -> None:
        """A whole digest has shown that the state is exact."""
        self._set_provisional_from(0)
        self.record.forget_differences()
        self._points = Comparison()

    def restored(self) -> None:
        """A peer's snapshot has replaced the state, together with its `record`."""
        if not self._application.code.is_compared:
            self.confirmed()
        self._set_provisional_from(self.record.provisional_from)
        self.whole_digest.discard()
        self._points = Comparison()
        self.compared_index, self.is_overruled, self.authored = 0, False, None
        if self._application.code.has_other_code:
            self._frozen_until = self.now_ticks + _READING_TICKS

    # -- comparing --------------------------------------------------------------------------------

    def compare(self, node: NodeId, point: Point, *, needs_digest: bool) -> None:
        """Add a point of this node or of a deciding peer.

        With `needs_digest`, equal results alone do not make the state readable.
        """
        if point.index < self.record.since or self.record.differs_at:
            return
        self._points.add(node, point)
        points = self._points.at(point.index)
        own = points.pop(self._node_id, None)
        if own is None:
            return
        for peer, each in points.items():
            for name, value in each.parts.items():
                if own.parts.get(name, value) != value:
                    self.contradicted(point.index, f"{name!r:.200} differs from that of {peer} at index {point.index}")
                    return
            if not needs_digest or (own.is_digest and each.is_digest):
                self.compared_index = max(self.compared_index, point.index)
