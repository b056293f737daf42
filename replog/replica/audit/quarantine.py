"""Takes a node's state out of service while it is diverged or failed to restore.

A quarantined node serves no reads, accepts no commands, gives up leadership and takes no snapshots.
It still votes and stores the log. A node that yields in a dispute is treated alike, but its state
may be the right one, so it still takes snapshots.

A diverged state is repaired as follows:

1. A node that is found to be wrong stops serving.
2. It repeatedly requests a snapshot from a healthy node. The snapshot must cover the difference,
   and be newer than its own, which may hold the diverged state.
3. It restores that snapshot, and reapplies the log after it. The log itself was always correct.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from replog.errors import ReplogError, Unavailable
from replog.raft.core import RaftCore
from replog.replica.application.restore_progress import RestoreProgress
from replog.replica.audit.records import AuditRecords
from replog.replica.audit.yielding import Yielding
from replog.replica.effects import Effect, Fail, Observe, StateDiverged, StateRepaired
from replog.replica.pending import PendingReads
from replog.types import Index, NodeId

_RETRY_TICKS: Final = 50
"""The initial delay of the exponential backoff after a handover."""
_HAND_OVER_DOUBLINGS_MAX: Final = 3


class StateRepair:
    def __init__(self, node_id: NodeId, core: RaftCore, records: AuditRecords, applied_index: Index) -> None:
        self.wrong_since: Index | None = None
        """The index at which this node's divergence was detected, or None if it is healthy."""
        self.is_for_rollout = False
        """The state is wrong only because other code has built it, which is routine."""
        self.divergences = 0
        """The number of divergences detected, on any node."""
        self.events: list[StateDiverged] = []
        """The divergences that observers have yet to hear of."""
        self.repaired = 0
        self._core = core
        self._records = records
        self.donors: tuple[NodeId, ...] = ()
        self.outvoted_index = records.outvoted_index()
        """The index at which a majority has contradicted this state, or 0. A restart preserves it.
        """
        others = tuple(sorted(core.membership.all_voters - {node_id}))
        if self.outvoted_index and applied_index and others:
            self.diverged(self.outvoted_index, others)
        else:
            self.acquit()

    @property
    def diverged_since(self) -> Index | None:
        """The value of `wrong_since`, unless the state differs only because of a rollout."""
        return None if self.is_for_rollout else self.wrong_since

    def report(self, event: StateDiverged, *, is_counted: bool = True) -> None:
        self.divergences += is_counted
        self.events.append(event)

    def take_events(self) -> list[StateDiverged]:
        events, self.events = self.events, []
        return events

    def _store(self, index: Index) -> None:
        if index != self.outvoted_index:
            self._records.store_outvoted(index)
        self.outvoted_index = index

    def outvoted(self, index: Index, right: tuple[NodeId, ...]) -> None:
        """Start a repair as `diverged` does, and record that on disk.

        The repair must continue after a restart, since a local snapshot may hold the wrong state.
        """
        self.diverged(index, right)
        self._store(index)

    def diverged(self, index: Index, right: tuple[NodeId, ...]) -> None:
        """Repair the state from one of the nodes `right`, once there is one."""
        self.donors, self.is_for_rollout = right, False
        if self.wrong_since is None:
            self.wrong_since = index

    def fetch_for_rollout(self, index: Index, donors: tuple[NodeId, ...]) -> None:
        """Fetch a snapshot from one of `donors`, because other code has built this node's state.

        That is routine during a rollout, so there is no quarantine and no alert.
        """
        self.diverged(index, donors)
        self.is_for_rollout = True

    def cancel(self) -> None:
        """Let the node serve again, since no peer is known to have a better state.

        The state still counts as outvoted.
        """
        self.wrong_since = None

    def acquit(self) -> None:
        """End the repair, because the state was replaced or has been confirmed."""
        self.wrong_since = None
        self._store(0)

    def wanted_index(self, snapshot_index: Index) -> Index:
        """The lowest index of a snapshot that would repair the state; 0 if that is healthy."""
        return max(snapshot_index + 1, self._core.first_index, self.wrong_since) if self.wrong_since else 0

    def restored(self, index: Index) -> Iterator[Effect]:
        """End the repair, because a snapshot at `index` has replaced the state."""
        was_wrong = self.diverged_since is not None
        self.acquit()
        if was_wrong:
            self.repaired += 1
            yield Observe((StateRepaired(index=index),), index)


class Quarantine:
    def __init__(
        self,
        node_id: NodeId,
        core: RaftCore,
        state_repair: StateRepair,
        yielding: Yielding,
        reads: PendingReads,
        restoring: RestoreProgress,
    ) -> None:
        self.state_ahead: Index = 0
        """The index of a durable state machine that waits for its log to be rebuilt, or 0."""
        self.blocked = ""
        """Why a change of code cannot continue without an operator; empty if it can."""
        self._node_id = node_id
        self._core = core
        self._state_repair = state_repair
        self._yielding = yielding
        self._reads = reads
        self._restoring = restoring
        self._hand_overs = 0
        """Leadership transfers started during this quarantine."""
        self._hand_over_tick = 0

    @property
    def has_usable_state(self) -> bool:
        is_missing = self._restoring.error is not None or self.state_ahead
        return not (is_missing or self._yielding.since) and self._state_repair.diverged_since is None

    def reason(self) -> Unavailable | None:
        """Return the error for callers while this node's state must not be used, or else None."""
        if self._yielding.since and self._state_repair.diverged_since is None:
            return Unavailable(
                f"the state of {self._node_id} differs from another node's at or before index {self._yielding.since},"
                " and no majority decides, so only the node that led then, and returned those results, serves. Use it,"
                " or start it. If it cannot start, or to end the dispute, run `replog accept DATA_DIR` on the node that"
                " you choose; results that its state does not reproduce then change"
            )
        return self.reason_not_to_store()

    def reason_not_to_store(self) -> Unavailable | None:
        """Return why no snapshot may be taken of this node's state, or else None."""
        if self._restoring.error is not None:
            return Unavailable(
                f"{self._node_id}: {self._restoring.error}; the restore will be retried, use another node"
            )
        if self.state_ahead:
            return Unavailable(f"{self._node_id} is repairing its log up to index {self.state_ahead}; use another node")
        wrong_since = self._state_repair.wrong_since
        if wrong_since is not None and not self._state_repair.is_for_rollout:
            return Unavailable(
                f"the state of {self._node_id} diverged from the majority's, or from its own record, at or before"
                f" index {wrong_since}; it waits for a peer's state, so use another node"
            )
        return Unavailable(self.blocked) if self.blocked else None

    def block(self, reason: str) -> None:
        """Set `blocked`. An empty `reason` ends that."""
        self.blocked = reason

    def await_log(self, index: Index) -> None:
        """The state machine holds the entries up to `index`, which the log lacks for now."""
        self.state_ahead = index

    def log_arrived(self) -> None:
        self.state_ahead = 0

    def await_snapshot(self, problem: str) -> None:
        """The node has started without its state."""
        self._restoring.become_failed(Unavailable(problem))
        self._bar_while_time_is_unknown()

    def stop_reads(self) -> Iterator[Fail]:
        """Fail the pending reads if the state must not be used."""
        reason = self.reason()
        if reason is not None:
            yield from self._reads.fail_reads(reason)

    def restore_ended(self) -> Iterator[Fail]:
        """The state machine has restored a snapshot, or has failed to."""
        self.state_ahead = 0
        self._bar_while_time_is_unknown()
        yield from self.stop_reads()

    def _bar_while_time_is_unknown(self) -> None:
        """Keep this node from leading while it does not know the cluster time.

        A leader continues the cluster's clock from its last entry. If the log ends at a snapshot,
        only the restored state has that entry's time.
        """
        core = self._core
        is_unknown = self._restoring.error is not None and core.last_index < core.first_index and not core.is_leader
        core.bar_from_leading("unknown cluster time", is_barred=is_unknown)

    def hand_over(self, now_ticks: int) -> None:
        """Transfer leadership while the state is unusable. Call it on every tick.

        The successor may be quarantined too. So leadership moves around the voters in name order,
        which reaches a healthy one within a round, and each node backs off before it tries again.
        A voter with a priority comes first, since it announces that only while it is healthy.
        Refusing to lead would not do: this node may be the only one with the whole log.
        """
        core, repair = self._core, self._state_repair
        donors = repair.donors if repair.diverged_since is not None else ()
        if self._yielding.since and not donors:
            donors = self._yielding.serving_voters
        if self._restoring.error is None and not donors:
            self._hand_overs = self._hand_over_tick = 0
            return
        if not core.is_leader or now_ticks < self._hand_over_tick:
            return
        # To a new leader, even a dead peer counts as active.
        peers = [peer for peer in core.status().peers if peer.recently_active and peer.match_index]
        voters = [peer.node for peer in peers if not peer.is_learner]
        if voters:
            voters.sort(key=lambda node: (node not in donors, -core.preference(node), node < self._node_id, node))
            with suppress(ReplogError):
                core.transfer_leadership(voters[self._hand_overs % len(voters)])
            self._hand_over_tick = now_ticks + (_RETRY_TICKS << min(self._hand_overs, _HAND_OVER_DOUBLINGS_MAX))
            self._hand_overs += 1

    def is_restore_due(self, now_ticks: int) -> bool:
        """Whether to try the newest snapshot again now."""
        if self._restoring.error is None:
            return False
        self._bar_while_time_is_unknown()
        return self._restoring.is_retry_due(now_ticks)
