"""What a node says of itself to people and programs: one frozen value, and why it is not ready."""

from __future__ import annotations

import json
import math
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Final

from replog.cluster_version import VERSION_2
from replog.compat import attributes
from replog.node.driver.owner import Owner
from replog.raft.status import PeerStatus
from replog.replica.replica import Replica
from replog.rpc.methods import STATUS_FORMAT
from replog.statemachine import StateMachine, VersionedStateMachine
from replog.storage.repairs import Repair, RepairKind
from replog.types import Index, Membership, NodeId, Term

_FRESHNESS_HEARTBEATS: Final = 4
"""A healthy follower learns the age of its state with at most this delay."""
_LAG_SECONDS_MIN: Final = 2.0
"""A node may always lag this much and stay ready, however short the election timeout is."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HookFailures:
    """What one method of the state machine, or an observer, did wrong since the node's start."""

    hook: str
    count: int
    last: str
    """The newest one, for people."""


@attributes.of_node_status
@dataclass(frozen=True, slots=True, kw_only=True)
class NodeStatus:
    """snapshot_index <= applied_index <= committed_index <= last_index (S6)."""

    node_id: NodeId
    cluster_id: str
    role: str
    term: Term
    leader: NodeId | None
    leader_address: str | None
    committed_index: Index
    applied_index: Index
    persisted_index: Index
    first_index: Index
    last_index: Index
    snapshot_index: Index
    log_bytes: int
    incarnation: int
    state_machine: str = ""
    """What applies the commands: the name of its class, or of the replicated objects."""
    cluster_version: int = VERSION_2
    """The one in force at `applied_index` (`replog.cluster_version`)."""
    cluster_version_max: int = VERSION_2
    """The newest one that this node supports."""
    status_format: int = STATUS_FORMAT
    """Version of this set of fields."""
    membership: Membership
    membership_index: Index
    """Index of the entry that made the membership in force; 0: the initial one."""
    peers: tuple[PeerStatus, ...] = ()
    """The leader's view of the others; empty elsewhere."""
    acknowledgement_seconds: Mapping[NodeId, float] = field(default_factory=dict)
    """On the leader: recent mean time from sending an append to its acknowledgement, with the
    follower's sync.
    """
    turn_bytes_max: int = 0
    """Most bytes of proposals that one turn takes in now. Slow syncs lower it."""
    transfer_target: NodeId | None = None
    removed: bool = False
    shut_out_by_epoch: int = 0
    """The cluster's epoch that shuts this node out for good; 0: it takes part."""
    bootstrap_pending: str = ""
    """Why this node, whose directory is empty, does not vote yet; empty: it does, or has a log."""
    diverged_since: Index | None = None
    """Index at which this node's state was found to differ from the majority's; None: it does not.
    The node repairs itself.
    """
    divergences: int = 0
    """How often this node found, since its start, that the states of some nodes differ. It counts
    whoever was wrong, and also what is repaired by now.
    """
    incarnations_seen: Mapping[NodeId, int] = field(default_factory=dict)
    """The data directory that each node showed last. Where the membership records another one, the
    node was wiped or restored.
    """
    peer_errors: Mapping[NodeId, str] = field(default_factory=dict)
    """Why this node has no connection to a peer (refused, unreachable); without connected ones."""
    silent_seconds: Mapping[NodeId, float] = field(default_factory=dict)
    """For how long it has had none; the same peers."""
    leaderless_seconds: float = 0.0
    """Time since the last word of a leader; 0 on the leader."""
    staleness_seconds: float | None = None
    """The state holds all that was committed so long ago; None: that is not known."""
    disk_stalls: bool = False
    """A write has taken longer than an election timeout, and is not done."""
    repairs: tuple[Repair, ...] = ()
    """What storage cut off, put aside or passed over since this node's start. Each is a reason to
    look at the machine.
    """
    application_failures: tuple[HookFailures, ...] = ()
    """What the application's own code did wrong since this node's start, by method."""
    certificate_seconds_left: int | None = None
    """Seconds until this node's certificate or its CA expires; less than 0: it has. None: the node
    speaks plain text.
    """
    revocation_error: str = ""
    """Why this node cannot read its revocation list in full; empty: it can, or has none."""
    failure: str | None = None

    def to_json(self) -> str:
        """One JSON object on one line; the keys are the field names."""
        return json.dumps(attributes.with_old_status_keys(asdict(self)), sort_keys=True)


def machine_name(state_machine: StateMachine) -> str:
    """For people, and to compare nodes (`replog.objects.versions.are_alike`)."""
    if isinstance(state_machine, VersionedStateMachine):
        return state_machine.description
    return type(state_machine).__name__


def describe(
    owner: Owner,
    peer_errors: Mapping[NodeId, str],
    silent_seconds: Mapping[NodeId, float],
    certificate_seconds_left: int | None = None,
    revocation_error: str = "",
) -> NodeStatus:
    """The status now; also after the node has stopped or failed.

    `peer_errors`: why there is no connection to a peer. `silent_seconds`: for how long.
    """
    replica = owner.replica
    tick_seconds = replica.config.cluster.tick_ms / 1000
    staleness = owner.staleness_seconds()
    core = replica.core.status()
    leader, address = replica.not_leader().leader, replica.not_leader().address
    return NodeStatus(
        node_id=replica.config.node.node_id,
        cluster_id=replica.config.cluster.cluster_id,
        role=core.role,
        term=core.term,
        leader=leader,
        leader_address=address,
        committed_index=core.committed_index,
        applied_index=replica.applied_index,
        persisted_index=core.persisted_index,
        first_index=core.first_index,
        last_index=core.last_index,
        snapshot_index=replica.snapshot_meta.index if replica.snapshot_meta is not None else 0,
        log_bytes=replica.storage.size_bytes,
        incarnation=replica.storage.recovered.incarnation,
        state_machine=machine_name(replica.application.state_machine),
        cluster_version=replica.application.cluster_version,
        cluster_version_max=replica.announcer.supported_version(),
        membership=core.membership,
        membership_index=core.membership_index,
        peers=core.peers,
        acknowledgement_seconds=owner.acknowledgement_seconds([peer.node for peer in core.peers]),
        turn_bytes_max=owner.inbox.turn_bytes_max,
        transfer_target=core.transfer_target,
        removed=replica.members.removed,
        shut_out_by_epoch=replica.epoch_guard.epoch,
        bootstrap_pending=replica.bootstrap.reason(),
        diverged_since=replica.state_repair.wrong_since,
        divergences=replica.state_repair.divergences,
        incarnations_seen=replica.incarnations.all_seen(),
        peer_errors=peer_errors,
        silent_seconds=silent_seconds,
        leaderless_seconds=replica.core.leaderless_ticks * tick_seconds,
        staleness_seconds=staleness if math.isfinite(staleness) else None,
        disk_stalls=owner.disk.stalls,
        repairs=_repairs(replica, core.membership),
        application_failures=tuple(
            HookFailures(hook=hook, count=count, last=last)
            for hook, (count, last) in sorted(replica.application.failures.by_hook.items())
        ),
        certificate_seconds_left=certificate_seconds_left,
        revocation_error=revocation_error,
        failure=str(owner.failure) if owner.failure is not None else None,
    )


def _repairs(replica: Replica, membership: Membership) -> tuple[Repair, ...]:
    """The repairs that an operator should know of.

    A restored directory that the membership records by now is one like any other.
    """
    storage = replica.storage
    member = membership.members.get(replica.config.node.node_id)
    if member is None or member.incarnation != storage.recovered.incarnation:
        return storage.repairs
    return tuple(repair for repair in storage.repairs if repair.kind != RepairKind.DIRECTORY_RESTORED.value)


def not_ready_reason(owner: Owner, peer_errors: Mapping[NodeId, str]) -> str:
    """Why a node that runs should get no requests now; empty when it should."""
    replica = owner.replica
    if owner.failure is not None:
        return f"failed: {owner.failure}"
    if owner.disk.stalls:
        return "disk stalled: a write has taken longer than an election timeout"
    if replica.epoch_guard.epoch:
        return replica.epoch_guard.reason()
    if replica.members.removed:
        return "removed from the membership; stop this node, or add it again"
    refusal = replica.refusal()
    if refusal is not None:
        return str(refusal)
    if replica.core.leader is None:
        refusals = [error for error in peer_errors.values() if "refused" in error]
        pending = [replica.bootstrap.reason()] if replica.bootstrap.reason() else []
        return "; ".join(["no leader is known", *pending, *refusals[:1]])
    refusal = owner.gate.refusal()
    return str(refusal) if refusal is not None else _lag(owner)


def _lag(owner: Owner) -> str:
    """Why the node has not caught up with its leader; empty if it has.

    The lag is measured in time. Under load there are always entries that are not applied yet.
    """
    replica, cluster = owner.replica, owner.replica.config.cluster
    if replica.core.is_leader and not replica.unapplied_entries:
        return ""
    ticks_max = cluster.election_timeout_ticks_max + _FRESHNESS_HEARTBEATS * cluster.heartbeat_ticks
    seconds = owner.staleness_seconds()
    if seconds <= max(_LAG_SECONDS_MIN, ticks_max * cluster.tick_ms / 1000):
        return ""
    behind = f"up to {seconds:.1f} s behind" if math.isfinite(seconds) else "not confirmed by the leader yet"
    return f"catching up: the state at index {replica.applied_index} is {behind}"
