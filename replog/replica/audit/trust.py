"""Decides what a node may do with its state. `CONDITIONS` is the only place that does.

The evidence comes from the node's own record (`replay`), from peers with the same code
(`verification`), and, while the members run different code, from the deciding peer (`mixed`).
"""

from __future__ import annotations

from collections.abc import Callable
from enum import IntFlag, auto
from typing import Final, NamedTuple

from replog.errors import ApplicationOutdated, ConfigError, IncompatibleSchema, ReplayDiverged
from replog.replica.application import Application
from replog.replica.application.code_change import DiscardPhase
from replog.replica.apply import Applier
from replog.replica.audit.digester import Digester
from replog.replica.audit.mixed.provisional import ProvisionalState
from replog.replica.audit.quarantine import StateRepair
from replog.replica.audit.records import AuditRecords
from replog.replica.audit.replay import Replay
from replog.replica.audit.verification import PeerVerification
from replog.replica.audit.yielding import Yielding
from replog.replica.context import ReplicaContext
from replog.replica.effects import StateDiverged
from replog.replica.stored_snapshots import StoredSnapshots
from replog.statemachine.digests import Parts
from replog.storage.outcomes import Mark
from replog.text.loggers import named_logger
from replog.types import INDEX_MAX, EntryId, Index

logger = named_logger("replog")


class Use(IntFlag):
    """The things that a node does with its state."""

    DECIDE = auto()
    """Return the results of commands."""
    PROPOSE = auto()
    """Take commands and advance the cluster time, as the leader."""
    READ = auto()
    """Answer the reads that a leader has confirmed."""
    READ_LOCALLY = auto()
    """Answer stale reads and waits here, instead of forwarding them to a peer that decides."""
    STORE = auto()
    """Write a snapshot, or a record of outcomes.

    A stored state outlives the code that has built it. If a bad release stored the result of its
    replay, the previous release would start from that wrong state.
    """
    FLUSH = auto()
    """Write the checkpoint that a full write buffer needs, which cannot wait for a verification."""
    ANNOUNCE = auto()
    """Log a cluster version or the members' schemas, which may keep older code from starting."""
    VOUCH = auto()
    """Report the state to peers as verified, so that they may copy it."""


class Condition(NamedTuple):
    """A reason to distrust the state. Several can hold at once."""

    name: str
    holds: Callable[[StateTrust], object]
    forbids: Use


_REMOVAL_MS_MAX: Final = 5_000
_RESULTS: Final = Use.DECIDE | Use.PROPOSE
_READS: Final = Use.READ | Use.READ_LOCALLY
_WRITES: Final = Use.STORE | Use.FLUSH
_CLAIMS: Final = Use.ANNOUNCE | Use.VOUCH

CONDITIONS: Final = (
    # The node has restarted, and may yet apply commands that a peer has acknowledged. This ends
    # when it sees a term begin, or a leader confirms its state.
    Condition("starting", lambda it: it.has_restarted and not it.verification.is_live, Use.ANNOUNCE),
    # It repeats commands whose outcomes it has recorded, until the end of that record.
    Condition("replaying", lambda it: it.is_replaying, Use.READ | Use.STORE | _CLAIMS),
    # It has applied commands that it missed, and waits until peers confirm the state (`rules`).
    Condition("unverified", lambda it: it.verification.is_held, Use.READ | _CLAIMS),
    Condition("unverified code", lambda it: it.verification.is_held and it.application.may_change, Use.STORE),
    # Its replay contradicts its record, until a snapshot replaces the state or the node stops.
    Condition("refuted", lambda it: it.verification.error, Use.STORE | Use.ANNOUNCE),
    # It has requested a peer's snapshot, and waits until that is restored.
    Condition("being replaced", lambda it: it.repair.wrong_since is not None, Use.READ | Use.STORE | Use.VOUCH),
    # It has lost a dispute to the node that returned the results. `Quarantine` refuses the callers.
    Condition("yielding", lambda it: it.yielding.since, _CLAIMS),
    #
    # The remaining conditions arise only when the application's code changes.
    #
    # Another code version is in force, until a majority has this one.
    Condition("other code", lambda it: it.application.code.has_other_code, _RESULTS),
    # The recorded schema is not this code's, until a leader with this code logs its own.
    Condition("other schema", lambda it: it.application.code.is_switch_due, Use.PROPOSE),
    # This code may yet fail its migration. The previous one must then find all of its state.
    Condition("unmigrated", lambda it: it.is_unmigrated and it.application.code.would_lose_state(), _WRITES),
    # After a rollback, the previous code could not start from a snapshot that has its schema but
    # lacks what this code has removed. The schema usually follows the code at once. The wait is
    # limited, since a canary with an unchanged `code_version` may stay in between for days.
    Condition("removal pending", lambda it: it.is_removal_pending and it.removal_ms < _REMOVAL_MS_MAX, _WRITES),
    # Other code has applied a command, until a switch confirms the state or a snapshot replaces it.
    Condition("provisional", lambda it: it.provisional.is_provisional, _RESULTS | _CLAIMS),
    # Storing that state would end this node's chance to replay with the previous code. So it waits
    # until a running peer has the exact state.
    Condition("no exact peer", lambda it: it.provisional.is_provisional and not it.provisional.has_exact_peer, _WRITES),
    # That state waits for its first comparison with a deciding peer, or has failed one.
    Condition("uncompared", lambda it: it.provisional.compared_index < it.provisional.record.provisional_from, _READS),
    Condition("differing", lambda it: it.provisional.differs, _READS),
    # That state has snapshots but no digest, so a read waits for a peer's snapshot.
    Condition(
        "opaque", lambda it: it.has_only_results and it.provisional.whole_digest.is_opaque is not False, Use.READ
    ),
    # This code cannot apply the next entry. The node logs and votes, and only a peer's snapshot
    # advances its state. A node that `awaits_restart` is suspended by choice, for a limited time.
    Condition("suspended", lambda it: it.suspension, _RESULTS | Use.READ_LOCALLY | _CLAIMS),
    # The state lacks what a newer release has added, and the disk must keep that. It is a suspended
    # node's view of a snapshot, or that of a rollback with `discard` which has no majority yet.
    Condition("partial", lambda it: it.is_partial, _WRITES),
    Condition("unreadable view", lambda it: it.has_unreadable_view, Use.READ),
    # A thread reads a snapshot for the digest of a switch, and no other may be taken meanwhile.
    Condition("being digested", lambda it: it.provisional.whole_digest.is_writing, _WRITES),
)
_FORBIDDING: Final = {use: [each.holds for each in CONDITIONS if use in each.forbids] for use in Use}


class StateTrust:
    """Holds all that is known about this node's state, and evaluates `CONDITIONS`."""

    application: Application
    repair: StateRepair
    verification: PeerVerification
    provisional: ProvisionalState
    yielding: Yielding
    has_restarted: bool
    suspension: str
    removal_ms: int

    def __init__(
        self,
        context: ReplicaContext,
        records: AuditRecords,
        applier: Applier,
        repair: StateRepair,
        stored: StoredSnapshots,
    ) -> None:
        """Load the audit's records, so that the replay can be checked against them.

        This also advances the core's commit index to the last entry with a recorded outcome, unless
        the log was salvaged. The node can thus replay that far without a leader.
        """
        self._node_id = context.node_id
        self._core = context.core
        self._found = context.storage.recovered
        self._records = records
        self._applier = applier
        self.application = application = applier.application
        self.repair = repair
        self._tick_ms = context.cluster.tick_ms
        self.is_enabled = bool(context.cluster.state_digest_entries)
        self.has_restarted = bool(self._found.last_index)
        self.has_digest = application.is_built_in
        self.is_blocked = False
        """Whether the next entry cannot be applied, and waits for a snapshot that covers it."""
        self.suspension = ""
        """Why a node that keeps running cannot apply that entry; empty if it is not suspended."""
        self._logged_cause = ""
        self.removal_ms = 0
        """How long `is_removal_pending` has held, without the pauses of the event loop."""
        self.awaits_restart = False
        """This node's code was just replaced, and it leaves the next commands to its successor.

        Its state on disk thus stays exact. Otherwise its restart would pause all writes for a
        second digest of the whole state.
        """
        self.is_accepted = False
        """An operator has chosen this node's state, and the cluster has yet to adopt it."""
        self.accepted_at: Index = 0
        self.provisional = ProvisionalState(context, applier, records, stored)
        self.digester = Digester(application)
        self.yielding = Yielding(records, context.cluster.tick_ms)
        if not self.is_enabled and repair.outvoted_index and not records.is_accepted():
            # Without reports, the repair could wait forever for peers that are outvoted too.
            allowed = (
                f"more than 0 until the state of {context.node_id}, which a majority has outvoted, is repaired; or"
                " discard that state with `replog reset DATA_DIR --yes`"
            )
            raise ConfigError("state_digest_entries", 0, allowed)
        self.replay = Replay(application, self._recall(), applier.applied_index)
        stored_index = max(applier.applied_index, self.replay.last_index)
        self.verification = PeerVerification(
            context.node_id,
            context.cluster,
            context.core,
            repair,
            records,
            context.capabilities,
            stored_index,
            may_change=application.may_change,
            on_refuted=self._on_refuted,
        )
        self._suspend_at_view()

    def _recall(self) -> list[Mark]:
        core, sessions, applied_index = self._core, self.application.sessions, self._applier.applied_index
        stored = self._records.marks()
        marks = [mark for mark in stored if mark.index >= applied_index and core.holds(EntryId(mark.term, mark.index))]
        for mark in marks[:1]:
            if (mark.index, mark.time) == (applied_index, sessions.time) and sessions.tally.since == applied_index:
                # The state was stored without a tally, so the mark supplies it.
                sessions.restart_tally(applied_index, mark.tally)
        if marks and not self._found.salvaged_upto:
            core.recall_commit(marks[-1].index)
        return marks

    # -- what the node may do ---------------------------------------------------------------------

    def allows(self, use: Use) -> bool:
        for holds in _FORBIDDING[use]:  # noqa: SIM110 - a generator would double the calls of each tick
            if holds(self):
                return False
        return True

    @property
    def decides(self) -> bool:
        """Whether the outcome of the next command here is the one that callers get."""
        return self.allows(Use.DECIDE)

    @property
    def readable_index(self) -> Index:
        """The highest read index that the state may answer, or -1 if it may answer none."""
        if not self.allows(Use.READ):
            return -1
        applied_index, provisional = self._applier.applied_index, self.provisional
        return min(applied_index, provisional.compared_index) if provisional.is_provisional else applied_index

    # -- what is known ----------------------------------------------------------------------------

    @property
    def needs_snapshot(self) -> bool:
        """Whether only a peer's snapshot can make this node exact again after a change of code."""
        return self.provisional.differs or bool(self.suspension)

    @property
    def is_unmigrated(self) -> bool:
        """Whether this code is in force before its migration has run, so that it serves nothing."""
        return self.application.code.is_unmigrated and not self.application.code.has_other_code

    @property
    def is_removal_pending(self) -> bool:
        """Whether this code is in force, and lacks state that the recorded schema still has."""
        application = self.application
        is_between_switches = application.code.is_switch_due and not application.code.has_other_code
        return is_between_switches and not self.provisional.is_provisional and application.code.would_lose_state()

    @property
    def is_partial(self) -> bool:
        application = self.application
        return application.loader.view is not None or (
            application.code.discard is DiscardPhase.HIDING and application.code.has_other_code
        )

    @property
    def has_unreadable_view(self) -> bool:
        return self.application.loader.view is not None and not self.application.loader.view.is_readable

    @property
    def is_replaying(self) -> bool:
        return self.replay.stop != INDEX_MAX

    @property
    def is_unverified(self) -> bool:
        return self.verification.is_held or self.replay.stop != INDEX_MAX

    @property
    def has_only_results(self) -> bool:
        """Whether the state is provisional, and has no digest to compare with a peer's.

        Only the commands' results can then verify it. They can miss a difference: changed code may
        store another value and still return the same result.
        """
        return self.provisional.is_provisional and not self.has_digest

    @property
    def reads_need_snapshot(self) -> bool:
        """Whether no comparison can make the local state readable.

        A program without working snapshots has nothing better than its results, and relies on them.
        """
        is_opaque = self.has_only_results and bool(self.provisional.whole_digest.is_opaque)
        return self.provisional.differs or (is_opaque and self.application.code.has_other_code)

    @property
    def decided_index(self) -> Index:
        """The last entry whose outcome this node may have returned or served."""
        provisional_from = self.provisional.record.provisional_from
        return max(self.replay.last_index, provisional_from - 1 if provisional_from else self._applier.applied_index)

    @property
    def awaits_adoption(self) -> bool:
        """Whether an operator's choice is about to settle all differences."""
        return self.is_accepted or any(
            each.code and each.code.is_accepted for each in self.verification.reports().values()
        )

    # -- events -----------------------------------------------------------------------------------

    def tick(self) -> None:
        self.removal_ms = self.removal_ms + self._tick_ms if self.is_removal_pending else 0

    def digested(self, parts: Parts) -> None:
        self.has_digest |= bool(parts)

    def _on_refuted(self, error: ApplicationOutdated, index: Index) -> None:
        self.replay.skip_to(INDEX_MAX)
        self.digester.cancel()
        event = StateDiverged(index=index, right=(), wrong=(self._node_id,), cause=str(error))
        self.repair.report(event, is_counted=isinstance(error, ReplayDiverged))

    def accept(self) -> None:
        """Trust the state on an operator's word, and discard the marks that might contradict it."""
        self.is_accepted, self.accepted_at = True, self._core.committed_index
        self._discard_marks(self._applier.applied_index)
        self.verification.confirmed()
        self.yielding.settled(INDEX_MAX)

    def end_acceptance(self) -> None:
        self.is_accepted = False
        self._records.end_acceptance()

    def forget_acceptance(self) -> None:
        """The operator's mark is no longer on the disk."""
        self.is_accepted = False

    def block(self) -> None:
        self.is_blocked = True

    def suspend(self, cause: IncompatibleSchema) -> None:
        self.is_blocked = True
        self.suspension = (
            f"cannot apply the log entry {self._applier.applied_index + 1}. During a deployment that is expected, and"
            f" ends when this node runs the code in force. The cause: {cause}"
        )
        if self._logged_cause != str(cause):  # it recurs after each snapshot
            self._logged_cause = str(cause)
            logger.warning("%s: keeps voting and forwards its reads, but %s", self._node_id, self.suspension)

    def _suspend_at_view(self) -> None:
        if self.application.loader.view is not None:
            self.suspend(self.application.loader.view.refusal)

    def expect_restart(self, *, is_expected: bool) -> None:
        """A switch was applied. Set `awaits_restart`, which takes effect at the next command."""
        self.awaits_restart = is_expected

    def begin_wait_for_restart(self) -> None:
        assert self.awaits_restart
        self.suspension = "awaits its restart with the code in force"

    def end_wait_for_restart(self) -> None:
        self.awaits_restart, self.suspension = False, ""

    def restored(self, index: Index) -> None:
        """Another node's snapshot has replaced the state."""
        if self.repair.wrong_since is not None:
            self._discard_marks(index)
        self.replay.skip_to(index)
        self.is_blocked, self.awaits_restart, self.suspension = False, False, ""
        self.provisional.restored()
        self.yielding.replaced()
        self.verification.restored(index)
        if not self.is_enabled:
            self.verification.become_live()
        self._suspend_at_view()

    def _discard_marks(self, index: Index) -> None:
        self.replay = Replay(self.application, (), index)
        self._records.clear_marks()
