"""Observers of the replica's events: counters, waits for a leader, and log lines."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from replog.errors import NodeStopped, ReplogError
from replog.raft.core import RaftCore
from replog.raft.events import (
    CampaignStarted,
    ConflictTruncated,
    LeaderChanged,
    LeaderLost,
    LearnerCaughtUp,
    MembershipCommitted,
    RemovedFromMembership,
    RoleChanged,
    SnapshotInstalled,
    TransferEnded,
)
from replog.replica.effects import Fenced, MessageRejected, Observe, StateDiverged, StateRepaired
from replog.storage.interface import Storage
from replog.storage.repairs import Repair
from replog.text.loggers import named_logger
from replog.types import NodeId, Role

logger = named_logger("replog")


class Observations:
    """Counts events, and wakes callers that wait for a leader change."""

    def __init__(self) -> None:
        self.elections_started = 0
        self.leader_changes = 0
        self.leaders_seen = 0
        """As `leader_changes`, without the changes to no leader."""
        self.conflicts = 0
        self.snapshots_installed = 0
        self.has_led = False
        self._changed = asyncio.Event()
        self._closed = False

    def observe(self, observed: Observe) -> None:
        for event in observed.events:
            match event:
                case CampaignStarted():
                    self.elections_started += 1
                case LeaderChanged():
                    self.leader_changes += 1
                    self.leaders_seen += event.leader is not None
                    self._wake()
                case RoleChanged():
                    self.has_led |= event.role is Role.LEADER
                    self._wake()
                case TransferEnded():
                    self._wake()
                case ConflictTruncated():
                    self.conflicts += 1
                case SnapshotInstalled():
                    self.snapshots_installed += 1
                case _:
                    pass

    def _wake(self) -> None:
        self._changed.set()
        self._changed.clear()

    def close(self) -> None:
        """Fail all waiters with `NodeStopped`."""
        self._closed = True
        self._wake()

    async def _next(self) -> None:
        """Wait for the next change of role or leader. Raises `NodeStopped`."""
        if not self._closed:
            await self._changed.wait()
        if self._closed:
            raise NodeStopped("the node has stopped")

    async def leadership_left(self, core: RaftCore, node: NodeId) -> bool:
        """Wait until `node` follows another leader. Returns False if the transfer failed."""
        while core.is_leader or core.leader is None or core.leader == node:
            if core.is_leader and core.status().transfer_target is None:
                return False
            await self._next()
        return True

    async def leader_known(self, core: RaftCore) -> None:
        while core.leader is None:
            await self._next()


def log_failure(node: NodeId, error: Exception) -> None:
    """Log a node's failure, since the application may never check `Node.failure`."""
    if isinstance(error, ReplogError):
        logger.error("%s: this node has failed, and has stopped participating: %s", node, error)
    else:
        logger.error("%s: this node has failed with an internal error: %r", node, error, exc_info=error)


def log_events(node: NodeId) -> Callable[[Observe], None]:
    """An observer that logs one line per event to the `replog` logger."""

    def observe(observed: Observe) -> None:
        for event in observed.events:
            match event:
                case RoleChanged(role=role, term=term, reason=reason):
                    logger.info("%s: %s in term %d (%s)", node, role.value, term, reason)
                case LeaderChanged(leader=leader, term=term) if leader is not None:
                    logger.info("%s: follows %s in term %d", node, leader, term)
                case LeaderLost(leader=leader, lease_ticks=ticks):
                    wait = f" in {ticks} ticks, when its lease has expired" if ticks else ""
                    logger.info("%s: leader %s is unreachable; an election can start%s", node, leader, wait or " now")
                case ConflictTruncated(first_index=first, last_index=last):
                    logger.warning(
                        "%s: truncated entries %d to %d, which conflict with the leader's log", node, first, last
                    )
                case MembershipCommitted(index=index, membership=membership):
                    logger.info(
                        "%s: membership at %d: voters %s; learners %s",
                        node,
                        index,
                        " ".join(membership.voters),
                        " ".join(membership.learners) or "none",
                    )
                case SnapshotInstalled(index=index, term=term):
                    logger.info("%s: installed the snapshot at %d of term %d", node, index, term)
                case TransferEnded(target=target, succeeded=succeeded, reason=reason):
                    logger.info("%s: transfer to %s %s (%s)", node, target, "done" if succeeded else "failed", reason)
                case LearnerCaughtUp(learner=learner):
                    logger.info("%s: learner %s has caught up", node, learner)
                case StateDiverged(cause=cause) if cause:
                    logger.error("%s: waiting for a peer's snapshot, because %s", node, cause.partition(". ")[0])
                case StateDiverged(is_settled=True, wrong=wrong, part=part):
                    text = (
                        "%s: %s differ in %.200r. Their attributes are equal now, apart from the order of keys in a"
                        " dict, so sort what that command takes out of a set"
                    )
                    logger.warning(text, node, wrong, part)
                case StateDiverged(index=index, right=right, wrong=wrong, part=part) if right:
                    text = "%s: at index %d the state of %s differs from that of %s, in %.200r"
                    logger.error(text, node, index, wrong, right, part)
                case StateDiverged(index=index, wrong=wrong, part=part):
                    text = "%s: at index %d the states of %s differ in %.200r, and none has a majority"
                    logger.error(text, node, index, wrong, part)
                case StateRepaired(index=index):
                    logger.warning("%s: replaced its diverged state with a snapshot at %d", node, index)
                case RemovedFromMembership(index=index):
                    logger.warning(
                        "%s: removed from the membership at index %d and no longer serving; stop it, or add it again",
                        node,
                        index,
                    )
                case MessageRejected(source=source, reason=reason):
                    logger.warning("%s: dropped an invalid message from %s: %s", node, source, reason)
                case Fenced(reason=reason):
                    logger.error("%s: %s", node, reason)
                case _:
                    pass

    return observe


class RepairLog:
    """Logs each storage repair once, whether it happens at startup or later."""

    def __init__(self, node_id: NodeId, storage: Storage) -> None:
        self._node_id = node_id
        self._storage = storage
        self._reported: set[Repair] = set()

    def report(self) -> None:
        for repair in self._storage.repairs:
            if repair not in self._reported:
                self._reported.add(repair)
                logger.warning("%s: %s", self._node_id, repair.text)
