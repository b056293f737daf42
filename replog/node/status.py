"""`NodeStatus`, and the readiness check."""

from __future__ import annotations

import json
import math
from collections import Counter
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Final

from replog.backup.status import BackupStatus
from replog.cluster_version import VERSION_2
from replog.net.certificates import Certificates
from replog.node.driver.owner import Owner
from replog.node.machine_kind.peers import machine_name
from replog.raft.status import PeerStatus
from replog.replica.replica import Replica
from replog.replica.snapshots.transfer import SnapshotProgress
from replog.rpc.methods import STATUS_FORMAT
from replog.service.built_in import ActiveAlarm
from replog.storage.repairs import Repair, RepairKind
from replog.transport import PeerTransport
from replog.types import Index, Membership, NodeId, Role, Term
from replog.version import __version__

_FRESHNESS_HEARTBEATS: Final = 4
"""A healthy follower learns the age of its state with at most this delay."""
_LAG_SECONDS_MIN: Final = 2.0
"""A node may always lag this much and stay ready, however short the election timeout is."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HookFailures:
    """The failures of one state machine method, or of an observer, since the node started."""

    hook: str
    count: int
    last: str
    """A description of the latest failure."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryConflict:
    """A node whose data cannot be reconciled with this node's."""

    node: NodeId
    kind: str
    """`foreign`, `usurper`, `superseded`, `fork`, `empty_fork`, `fence_spread` or `fenced`."""
    difference: str


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeStatus:
    """A node's role, log positions and health at one moment, as returned by `Node.status`.

    Invariant: `snapshot_index <= applied_index <= committed_index <= last_index`.
    """

    node_id: NodeId
    cluster_id: str
    history_id: str = ""
    """The id of the cluster's history. Founding, recovering and restoring each start a new one."""
    parent_history_id: str = ""
    """The history that it was recovered or restored from."""
    role: str
    """The Raft role, such as `leader`, `follower` or `candidate`."""
    term: Term
    leader: NodeId | None
    """The current leader; None if unknown."""
    leader_address: str | None
    committed_index: Index
    """The last index known to be committed."""
    applied_index: Index
    """The last index applied to the state machine."""
    persisted_index: Index
    """The last index synced to this node's disk."""
    first_index: Index
    """The first index still in the log. Earlier entries were compacted."""
    last_index: Index
    """The last index in the log."""
    snapshot_index: Index
    """The index of the latest snapshot; 0 if there is none."""
    log_bytes: int
    """The size of the log on disk."""
    incarnation: int
    """The id of this node's data directory. It changes if the directory is wiped or restored."""
    state_machine: str = ""
    """The class name of the state machine, or a description of the replicated objects."""
    cluster_version: int = VERSION_2
    """The cluster version in effect at `applied_index`."""
    cluster_version_max: int = VERSION_2
    """The newest cluster version that this node supports."""
    status_format: int = STATUS_FORMAT
    """The version of this set of fields."""
    membership: Membership
    """The voters and learners, with their addresses."""
    membership_index: Index
    """The index of the entry that set the current membership; 0 for the initial one."""
    peers: tuple[PeerStatus, ...] = ()
    """On the leader, the replication progress of each peer; empty elsewhere."""
    acknowledgement_seconds: Mapping[NodeId, float] = field(default_factory=dict)
    """On the leader, the recent mean latency of appends to each peer, including its fsync."""
    commit_seconds: float | None = None
    """On the leader, how long a quorum has recently taken to store an append; None elsewhere."""
    snapshot_progress: tuple[SnapshotProgress, ...] = ()
    """The snapshots that this node is writing for a peer, sending or restoring."""
    turn_bytes_max: int = 0
    """The current limit on the bytes of proposals in one batch. Slow syncs lower it."""
    transfer_target: NodeId | None = None
    """The target of a leadership transfer in progress."""
    standby: bool = False
    """The leader keeps this learner ready to take the vote of a voter that stops or is absent."""
    removed: bool = False
    """This node was removed from the membership, and no longer serves."""
    fenced_by_epoch: int = 0
    """The cluster epoch that has permanently fenced this node; 0 if it is not fenced."""
    fenced: str = ""
    """Why this node serves nothing until it is recovered or reset; otherwise empty."""
    history_conflicts: tuple[HistoryConflict, ...] = ()
    """The nodes with incompatible data that this one has met in the last ten seconds."""
    bootstrap_pending: str = ""
    """Why this node, whose directory is empty, does not vote yet; otherwise empty."""
    diverged_since: Index | None = None
    """The index at which this node's state diverged from the majority's; None if it has not. The
    node repairs itself from a snapshot.
    """
    disputed_since: Index | None = None
    """The index since which the nodes' states differ and none has a majority; otherwise None. All
    of them keep serving, and an operator must decide which is right.
    """
    divergences: int = 0
    """How many divergences between any nodes this node has detected since it started, including
    repaired ones.
    """
    incarnations_seen: Mapping[NodeId, int] = field(default_factory=dict)
    """The data directory id that each node last presented. If the membership records another, that
    node was wiped or restored.
    """
    peer_errors: Mapping[NodeId, str] = field(default_factory=dict)
    """The last connection error of each disconnected peer."""
    silent_seconds: Mapping[NodeId, float] = field(default_factory=dict)
    """How long each disconnected peer has been unreachable."""
    busy_peers: Mapping[NodeId, str] = field(default_factory=dict)
    """The peers that are too busy to answer, each with the query or command that it is running."""
    leaderless_seconds: float = 0.0
    """The time since this node last heard from a leader; 0 on the leader."""
    staleness_seconds: float | None = None
    """An upper bound on the age of the state; None if unknown."""
    disk_stalls: bool = False
    """A write has been pending for longer than an election timeout."""
    disk_free_bytes: int | None = None
    """The free space on the data directory's filesystem, without the reserve; None if unknown."""
    disk_headroom_bytes: int | None = None
    """How much the node's files can still grow before writes are refused; None if unknown."""
    disk_low: str = ""
    """Why the disk is too full for ordinary writes; otherwise empty."""
    memory_limit_bytes: int | None = None
    """The memory limit that leaves the least free; None if the node knows of none."""
    memory_used_bytes: int | None = None
    """What counts against that limit, without the page cache."""
    memory_low: str = ""
    """Why memory is too full for ordinary writes; otherwise empty."""
    stuck_voters: tuple[NodeId, ...] = ()
    """On the leader: the voters that respond, but are low on space or stay seconds behind."""
    alarms: tuple[ActiveAlarm, ...] = ()
    """The alarms of the key-value store, which make it refuse writes through etcd's API."""
    repairs: tuple[Repair, ...] = ()
    """The latest repairs since the node started. Each is a reason to check the machine."""
    corruption: str = ""
    """Names the corrupt entries that no member has supplied so far; otherwise empty."""
    repair_counts: Mapping[str, int] = field(default_factory=dict)
    """The number of repairs since the node started, by kind."""
    application_failures: tuple[HookFailures, ...] = ()
    """Failures of the application's code since the node started, by method."""
    mistyped_attributes: tuple[str, ...] = ()
    """The attributes of replicated objects that held a value that contradicts its annotation, at
    the latest digest or snapshot. The node's log describes the value.
    """
    certificate_seconds_left: int | None = None
    """Seconds until this node's certificate or its CA expires; negative if expired, None without
    TLS.
    """
    certificate_expiring: str = ""
    """``certificate`` or ``CA`` while the node warns of that expiry; otherwise empty."""
    revocation_error: str = ""
    """Why the revocation list could not be read completely; otherwise empty."""
    warnings: Mapping[str, str] = field(default_factory=dict)
    """Trouble that needs an operator although the node serves, such as a failed reload, by kind."""
    backup: BackupStatus | None = None
    """The state of continuous backup; None if `backup_to` is not set."""
    failure: str | None = None
    """The error that made the node fail; None if it has not failed."""
    replog_version: str = __version__
    """The version of replog that the node runs."""
    project: str = ""
    """The setting `project`, which names the deployment."""
    git_commit: str = ""
    """The setting `git_commit`, which names the commit of the node's code."""
    sqlite_version: str = ""
    """The version of the SQLite library, if the state machine is a SQLite database."""
    code_version: str = ""
    """The version of the application's code on this node; empty for the key-value store."""
    code_version_in_force: str = ""
    """The code version that decides the outcome of commands, as far as this node has applied."""
    per_host_files: tuple[str, ...] = ()
    """The files in which the hosts differ although they count as one code version."""
    rollout: str = ""
    """Describes a change of code in progress. It begins with `blocked:` if an operator must act."""

    def to_json(self) -> str:
        """Return the status as one line of JSON, with the field names as keys."""
        return json.dumps(asdict(self), sort_keys=True)


def _peer_errors(replica: Replica, transport: PeerTransport) -> dict[NodeId, str]:
    """The last error of each disconnected peer."""
    return {node: error for node in replica.core.peers if (error := transport.peer_error(node))}


def describe(owner: Owner, transport: PeerTransport, certificates: Certificates | None) -> NodeStatus:
    """Build the status. This also works after the node has stopped or failed."""
    replica = owner.replica
    errors = _peer_errors(replica, transport)
    tick_seconds = replica.config.cluster.tick_ms / 1000
    staleness = owner.staleness_seconds()
    core, windows = replica.core.status(), owner.windows.by_node
    hint = owner.disk.not_leader() if owner.disk.has_abdicated else replica.not_leader()
    leader, address = hint.leader, hint.address
    repairs = _repairs(replica, core.membership)
    admission, identity = replica.admission, replica.admission.identity
    history = identity.history
    conflicts = [(node, kind, text) for node, (kind, text) in admission.status.conflicts().items()]
    conflicts += admission.status.copies()
    return NodeStatus(
        node_id=replica.config.node.node_id,
        cluster_id=replica.config.cluster.cluster_id,
        history_id=history.id if history is not None else "",
        parent_history_id=history.parent if history is not None else "",
        role=Role.FOLLOWER.value if owner.disk.has_abdicated else core.role,
        term=core.term,
        leader=leader,
        leader_address=address,
        committed_index=core.committed_index,
        applied_index=replica.applied_index,
        persisted_index=core.persisted_index,
        first_index=core.first_index,
        last_index=core.last_index,
        snapshot_index=replica.state.snapshots.stored.index,
        log_bytes=replica.storage.size_bytes,
        incarnation=replica.storage.recovered.incarnation,
        state_machine=machine_name(replica.application.state_machine),
        project=replica.config.node.project,
        git_commit=replica.config.node.git_commit,
        sqlite_version=replica.application.hooks.traits.sqlite_version,
        code_version=replica.application.code.version,
        code_version_in_force=replica.application.sessions.code.version,
        per_host_files=replica.application.sessions.code.hosts.files,
        rollout=replica.rollout.describe(),
        cluster_version=replica.application.cluster_version,
        cluster_version_max=replica.capabilities.supported_version(),
        membership=core.membership,
        membership_index=core.membership_index,
        peers=core.peers,
        acknowledgement_seconds={
            peer.node: window.acknowledgement_seconds for peer in core.peers if (window := windows.get(peer.node))
        },
        commit_seconds=_commit_seconds(owner, core.membership) if replica.core.is_leader else None,
        snapshot_progress=replica.state.snapshots.progress(),
        turn_bytes_max=owner.inbox.turn_bytes_max,
        transfer_target=core.transfer_target,
        standby=replica.peers.intents.is_standby and replica.config.node.auto_promote,
        removed=replica.peers.members.removed,
        fenced_by_epoch=identity.durable_fence.epoch if identity.durable_fence is not None else 0,
        fenced=identity.fenced if identity.durable_fence is not None else "",
        history_conflicts=tuple(
            HistoryConflict(node=node, kind=kind, difference=text) for node, kind, text in conflicts
        ),
        bootstrap_pending=admission.status.bootstrap_pending(),
        diverged_since=replica.state.repair.diverged_since,
        disputed_since=replica.state.auditor.verdicts.disputes.since,
        divergences=replica.state.repair.divergences,
        incarnations_seen=dict(sorted(admission.directories.seen.items())),
        peer_errors=errors,
        silent_seconds={node: transport.silent_seconds(node) for node in errors},
        busy_peers=owner.pulses.busy_peers(),
        leaderless_seconds=replica.core.leaderless_ticks * tick_seconds,
        staleness_seconds=staleness if math.isfinite(staleness) else None,
        disk_stalls=owner.disk.stalls,
        disk_free_bytes=replica.space.measured.free_bytes if replica.space.measured is not None else None,
        memory_limit_bytes=replica.space.memory.limit_bytes or None,
        memory_used_bytes=replica.space.memory.used_bytes or None,
        memory_low=replica.space.memory.reason(),
        stuck_voters=replica.stuck_voters(),
        disk_headroom_bytes=replica.space.disk_room_bytes,
        disk_low=replica.space.reason() if owner.disk.full is None else f"{owner.disk.full}; add disk space",
        repairs=(*repairs, *replica.repairs.recent, *(kept.notes() if (kept := replica.receiver.kept) else ())),
        corruption=replica.corruption.any_problem,
        repair_counts=dict(Counter(repair.kind for repair in repairs) + replica.repairs.counts),
        application_failures=tuple(
            HookFailures(hook=hook, count=count, last=last)
            for hook, (count, last) in sorted(replica.application.failures.by_hook.items())
        ),
        mistyped_attributes=it._replog_mistyped_attributes() if (it := replica.application.versioned) else (),
        certificate_seconds_left=int(certificates.seconds_left) if certificates is not None else None,
        certificate_expiring=certificates.expiry.of if certificates is not None and certificates.expiry.is_near else "",
        revocation_error=certificates.revocation_error if certificates is not None else "",
        failure=str(owner.failure) if owner.failure is not None else None,
    )


def _commit_seconds(owner: Owner, membership: Membership) -> float | None:
    """The latency of the slowest voter in the fastest quorum; None before the first append."""
    seconds = {node: window.acknowledgement_seconds for node, window in owner.windows.by_node.items()}
    seconds[owner.replica.config.node.node_id] = owner.persister.log_write_seconds
    measured = sorted(each for voter in membership.voters if (each := seconds.get(voter)))
    quorum = len(membership.voters) // 2 + 1
    return measured[quorum - 1] if len(measured) >= quorum else None


def _repairs(replica: Replica, membership: Membership) -> tuple[Repair, ...]:
    """The repairs that need an operator's attention.

    A restored directory no longer does once the membership records it.
    """
    storage = replica.storage
    member = membership.members.get(replica.config.node.node_id)
    if member is None or member.incarnation != storage.recovered.incarnation:
        return tuple(storage.repairs)
    return tuple(repair for repair in storage.repairs if repair.kind != RepairKind.DIRECTORY_RESTORED.value)


def not_ready_reason(owner: Owner, transport: PeerTransport) -> str:
    """Why a running node is not ready for requests; empty if it is."""
    replica = owner.replica
    if owner.failure is not None:
        return f"failed: {owner.failure}"
    if owner.disk.stalls and owner.disk.full is not None:
        return f"disk full: {owner.disk.full}"
    if owner.disk.stalls:
        return "disk stalled: a write has taken longer than an election timeout"
    if replica.admission.identity.fenced:
        return replica.admission.identity.fenced
    if replica.peers.members.removed:
        return "removed from the membership; stop this node, or add it again"
    if replica.corruption.problem:
        return replica.corruption.problem
    refusal = replica.refusal()
    if refusal is not None:
        return str(refusal)
    if replica.core.leader is None or replica.core.is_cut_off:  # a learner never forgets its leader
        refusals = [error for error in _peer_errors(replica, transport).values() if "refused" in error]
        is_explained = any("refused this node" in error or error.startswith("refused ") for error in refusals)
        missing = "" if is_explained else replica.admission.status.missing_commit()
        causes = (_copy_or_move(replica), replica.admission.status.bootstrap_pending(), *refusals[:1], missing)
        return "; ".join(filter(None, ("no leader is known", *causes)))
    has_reader = replica.rollout.reader is not None and not replica.rollout.is_stopping
    forwards_reads = has_reader and not replica.state.served_version.obstacle()
    if not forwards_reads and (refusal := owner.gate.refusal()) is not None:
        return str(refusal)
    if replica.state.trust.suspension:  # its lag does not matter, since it forwards every read
        return replica.rollout.unfinished()
    return _lag(owner) or replica.rollout.unfinished()


def _copy_or_move(replica: Replica) -> str:
    """Why the members may not accept or dial this node, with the remedy; empty if they do.

    A new address does not help a copied directory: without a leader, nobody can readmit it.
    """
    routes, repairs = replica.admission.routes, _repairs(replica, replica.core.membership)
    copied = [each.text for each in repairs if each.kind == RepairKind.DIRECTORY_RESTORED.value]
    return copied[-1] if copied and not (routes.is_duplicate or routes.stays_apart) else routes.problem()


def _lag(owner: Owner) -> str:
    """Why the node has not caught up with its leader; empty if it has.

    The lag is measured in time. Under load there are always entries that are not applied yet.
    """
    replica, cluster = owner.replica, owner.replica.config.cluster
    if replica.core.is_leader and not replica.state.applier.unapplied_entries:
        return ""
    ticks_max = cluster.election_timeout_ticks_max + _FRESHNESS_HEARTBEATS * cluster.heartbeat_ticks
    seconds = owner.staleness_seconds()
    if seconds <= max(_LAG_SECONDS_MIN, ticks_max * cluster.tick_ms / 1000):
        return ""
    behind = f"up to {seconds:.1f} s behind" if math.isfinite(seconds) else "not confirmed by the leader yet"
    return f"catching up: the state at index {replica.applied_index} is {behind}"
