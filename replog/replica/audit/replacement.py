"""Decides whether a peer's snapshot may replace this node's state, and what must be kept."""

from __future__ import annotations

from replog.replica.apply import Applier
from replog.replica.audit.rules import Phase, may_replace
from replog.replica.audit.trust import StateTrust
from replog.replica.context import ReplicaContext
from replog.replica.messages import CodeReport, SnapshotChunk, StateReport
from replog.storage.replaced import Reason
from replog.text.loggers import named_logger
from replog.types import Index

logger = named_logger("replog")


class ReplacementGuard:
    def __init__(self, context: ReplicaContext, applier: Applier, trust: StateTrust) -> None:
        self._node_id = context.node_id
        self._applier = applier
        self._trust = trust
        self._verification = trust.verification
        self._provisional = trust.provisional
        self._repair = trust.repair

    def accepts(self, chunk: SnapshotChunk) -> bool:
        """Whether this node may receive the snapshot that `chunk` belongs to.

        Suppose that this node has acknowledged a command, and its new code fails to replay it. A
        peer that has applied the command late may have the same wrong outcome, so its snapshot must
        not replace this node's record. The same holds while the replay may yet fail.
        """
        is_undecided = (
            self._trust.is_replaying and bool(self._applier.unapplied_entries) and not self._applier.is_stalled
        )
        return may_replace(
            chunk.late_from, self._trust.replay.last_index if is_undecided else self._verification.refuted_index
        )

    def reason_to_keep(self, chunk: SnapshotChunk) -> Reason | None:
        """Return why the state that this snapshot replaces must be kept on disk, or None.

        A state is kept if it may be the last one with the outcomes that clients have seen.
        """
        verification = self._verification
        if not self._trust.is_enabled or self._trust.application.loader.view is not None:
            return None
        if self._provisional.is_overruled:
            return Reason.DIVERGED
        sender = verification.reports().get(chunk.source, StateReport()).code or CodeReport()
        if (
            self._provisional.record.unverified_from != sender.unverified_from
            and 0 < sender.unverified_from <= self._trust.decided_index
        ):
            return Reason.UNCOMPARED
        if self._repair.wrong_since is not None:
            # The others have only replayed the log on an empty disk, or their code cannot change.
            is_first_hand = self._repair.outvoted_index or verification.refuted_index
            return Reason.DIVERGED if is_first_hand and verification.may_change else None
        if chunk.meta.index <= self._applier.applied_index:
            # The snapshot is not ahead of the state, so it replaces only a corrupt file.
            return None
        if not may_replace(chunk.late_from, self._first_hand_upto):
            return Reason.UNCOMPARED
        return None if verification.has_other_majority else Reason.BEHIND

    @property
    def _first_hand_upto(self) -> Index:
        known = max(self._applier.applied_index, self._trust.replay.last_index)
        return self._verification.late_from - 1 if self._verification.phase is Phase.HELD else known

    def before_copy(self, chunk: SnapshotChunk) -> None:
        """The snapshot that ends with `chunk` is about to be installed."""
        verification, late_from = self._verification, chunk.late_from if self._trust.is_enabled else 0
        upto = self._first_hand_upto
        if self._repair.wrong_since is None and not may_replace(late_from, upto):
            text = (
                f"takes the snapshot of {chunk.source}, which has applied entries from {late_from} on after a restart."
                f" This node's outcomes up to entry {upto} could not be compared with it. If the code of those"
                " commands changed in that restart, check their effects."
            )
            # This is a warning and not an alert, since it also happens with unchanged code.
            logger.warning("%s: %s", self._node_id, text)
        verification.note_witnesses()
        verification.before_copy(late_from)
