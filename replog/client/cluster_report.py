"""A report on the whole cluster, merged from the statuses of its nodes.

The CLI and the status page both render it. Its notes describe problems, such as a node that is
unreachable, rejected, wiped, removed or failed.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, fields
from datetime import timedelta
from statistics import mode
from typing import Any, Final

from replog.cluster_version import VERSION_9
from replog.config import MIB, VOTERS_MAX
from replog.raft.quorum import failures_tolerated
from replog.security.description import remaining
from replog.service.query_deadline import A_QUERY
from replog.statemachine.kinds import are_alike

_BACKUP_DELAY_SECONDS: Final = 7.0
"""A backup may be this much older than its interval without a note."""

Status = dict[str, Any]
"""Fields of `replog.node.status.NodeStatus`."""
_ByNode = dict[str, Status]
"""The statuses of the nodes that responded, sorted by node id."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeRow:
    """One member, or a node that responds but is not a member."""

    node: str
    address: str
    member: str
    """voter, outgoing (a voter until the joint membership is left), learner, or none."""
    stays_learner: bool = False
    standby: bool = False
    """It is a learner that takes the vote of a voter that stops or is absent."""
    answers: bool = False
    why_silent: str = ""
    role: str | None = None
    term: int | None = None
    committed_index: int | None = None
    applied_index: int | None = None
    last_index: int | None = None
    first_index: int | None = None
    snapshot_index: int | None = None
    log_bytes: int | None = None
    lag: int | None = None
    """Entries of the leader's log that the node is not known to have; None if unknown."""
    staleness_seconds: float | None = None
    """An upper bound on the age of its state; None if unknown."""
    silent_seconds: float | None = None
    """How long it has been disconnected; None if connected or unknown."""
    incarnation: int = 0
    """As recorded in the membership; 0 if not yet recorded."""
    incarnation_shown: int = 0
    """As found in its data directory; 0 if unknown."""
    removed: bool = False
    fenced_by_epoch: int = 0
    fenced: str = ""
    """Why it serves nothing until it is recovered or reset."""
    history_id: str = ""
    history_conflicts: tuple[Mapping[str, str], ...] = ()
    """The nodes that it refuses for their data, each with `node`, `kind` and `difference`."""
    bootstrap_pending: str = ""
    corruption: str = ""
    """Names the corrupt entries that the node cannot repair."""
    repairs: tuple[Mapping[str, str], ...] = ()
    """Storage repairs since the node started, each with `kind` and `text`."""
    application_failures: tuple[Mapping[str, Any], ...] = ()
    """Failures per state machine method, each with `hook`, `count` and `last`."""
    certificate_seconds_left: int | None = None
    cluster_version: int | None = None
    cluster_version_max: int | None = None
    """The newest cluster version that it supports."""
    replog_version: str | None = None
    git_commit: str = ""
    code_version: str = ""
    """Empty for the key-value store."""
    disk_stalls: bool = False
    disk_free_bytes: int | None = None
    disk_headroom_bytes: int | None = None
    """How much its files can still grow before it refuses writes; None if unknown."""
    memory_limit_bytes: int | None = None
    memory_used_bytes: int | None = None
    failure: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterReport:
    """The cluster as its nodes currently see it."""

    cluster_id: str | None = None
    project: str = ""
    """The name of the deployment; empty if no node has the setting `project`."""
    leader: str | None = None
    """The leader of the highest term, according to itself or to a follower."""
    leaderless_seconds: float | None = None
    """How long no responding node has heard from a leader; None if there is one."""
    term: int | None = None
    epoch: int | None = None
    cluster_version: int | None = None
    """The highest one that a node has applied."""
    code_version_in_force: str = ""
    per_host_files: tuple[str, ...] = ()
    membership_index: int | None = None
    joint: bool = False
    voters: tuple[str, ...] = ()
    voters_outgoing: tuple[str, ...] = ()
    learners: tuple[str, ...] = ()
    intended_voters: int = 0
    """The number of voters that the leader keeps when it replaces machines; 0 if it does not."""
    failures_tolerated: int | None = None
    """How many more voters may fail without loss of quorum; None unless the leader responds."""
    stuck_voters: tuple[str, ...] = ()
    """The responsive voters that lag or are short of space. `failures_tolerated` excludes them."""
    commit_seconds: float | None = None
    """How long a quorum has recently taken to store an append; None unless the leader responds."""
    transfer_target: str | None = None
    backup: Mapping[str, Any] | None = None
    """The leader's `BackupStatus`; None without continuous backup."""
    nodes: tuple[NodeRow, ...] = ()
    notes: tuple[str, ...] = ()
    """Problems that need attention. Those that stop service come first."""

    @property
    def has_outdated_nodes(self) -> bool:
        """Whether nodes run a release whose status cannot be read. They may well have a leader."""
        return any(_RUNS_RELEASE in (row.why_silent or "") for row in self.nodes)

    def as_json(self) -> dict[str, Any]:
        return asdict(self)


_RUNS_RELEASE: Final = "it runs replog"


def _unless_outdated(status: Status) -> Status | str:
    """The status of a release before 0.18.0 lacks fields, so it counts as no answer."""
    release = status.get("replog_version", "0.1.0")
    if "node_id" not in status or tuple(map(int, release.split(".")[:2])) >= (0, 18):
        return status
    return f"{_RUNS_RELEASE} {release}; use that release's command, or stop all nodes and upgrade them"


def report_of(statuses: Mapping[str, Status | str]) -> ClusterReport:
    """Merge statuses, keyed by address. A string is the error of a node that did not respond."""
    statuses = {
        address: each if isinstance(each, str) else _unless_outdated(each) for address, each in statuses.items()
    }
    best = newest(statuses.values())
    silent = {address: why for address, why in statuses.items() if isinstance(why, str)}
    if best is None:
        notes = [f"{address}: no answer: {_cause(why, address)}" for address, why in silent.items()]
        if any("no answer within" in why for why in silent.values()):
            notes.append("the nodes may be running a slow command or query: see their logs, or raise --timeout")
        return ClusterReport(
            nodes=tuple(NodeRow(node="?", address=at, member="?", why_silent=why) for at, why in silent.items()),
            notes=tuple(notes),
        )
    responses = {address: status for address, status in statuses.items() if not isinstance(status, str)}
    # A copy or a test cluster has the id of its original, which takes precedence.
    ranked = sorted(responses, key=lambda address: _likeness_to_member(responses[address], address, best))
    addresses = {responses[address]["node_id"]: address for address in ranked}
    by_node = {node: responses[addresses[node]] for node in sorted(addresses)}
    membership = best["membership"]
    silent |= {address: f"{status['node_id']} answers at this address" for address, status in responses.items()}
    witness = _witness(best, by_node)
    nodes = sorted({*membership["members"], *by_node})
    rows = tuple(_row(node, best, by_node.get(node), addresses.get(node, ""), silent) for node in nodes)
    return ClusterReport(
        cluster_id=best["cluster_id"],
        project=next(filter(None, (each.get("project") for each in (best, *by_node.values()))), ""),
        leader=_leader_of(witness) if witness is not None else None,
        leaderless_seconds=_leaderless_seconds(by_node) if witness is None else None,
        term=(witness or best)["term"],
        epoch=membership["epoch"],
        cluster_version=max(status["cluster_version"] for status in by_node.values()),
        code_version_in_force=best["code_version_in_force"],
        per_host_files=tuple(best.get("per_host_files", ())),
        membership_index=best["membership_index"],
        joint=bool(membership["voters_outgoing"]),
        voters=tuple(membership["voters"]),
        voters_outgoing=tuple(membership["voters_outgoing"]),
        learners=tuple(sorted({*membership["learners"], *membership["learners_next"]})),
        intended_voters=membership.get("intended_voters", 0),
        failures_tolerated=_failures_tolerated(best) if best["role"] == "leader" else None,
        stuck_voters=tuple(best.get("stuck_voters", ())),
        commit_seconds=best.get("commit_seconds"),
        transfer_target=best["transfer_target"],
        backup=best.get("backup") if best["role"] == "leader" else None,
        nodes=rows,
        notes=(*_notes(best, witness, rows, by_node), *_duplicate_notes(responses, by_node)),
    )


def _likeness_to_member(status: Status, address: str, best: Status) -> tuple[bool, bool, bool]:
    """Ranks the nodes that answer with the same id by how well they match the membership."""
    member = best["membership"]["members"].get(status["node_id"], {})
    has_incarnation = status["incarnation"] == member.get("incarnation")
    return _origin(status) == _origin(best), has_incarnation, address == member.get("address")


def _duplicate_notes(responses: Mapping[str, Status], by_node: _ByNode) -> list[str]:
    """A note for each node that has no row, because another one of its cluster has the same id."""
    return [
        f"{address}: a second {status['node_id']} runs here, perhaps on a copy of its data: stop it, or make it "
        "independent with `replog recover DATA_DIR --as-new-cluster`"
        for address, status in responses.items()
        if status["incarnation"] != (shown := by_node[status["node_id"]])["incarnation"]
        and _origin(status) in (None, _origin(shown))
    ]


def is_stuck(statuses: Iterable[Status | str], leader: str | None) -> bool:
    """Whether `leader` is too busy to respond, or a query blocks any node."""
    by_node = {status["node_id"]: status for status in statuses if isinstance(status, dict)}
    repairs = (each for status in by_node.values() for each in status.get("repairs", ()))
    calls = [each["text"] for each in repairs if each["kind"] == "slow_call"]
    busy = _busy_nodes(by_node)
    return leader in busy or any(each.startswith(A_QUERY) for each in (*calls, *busy.values()))


def _busy_nodes(by_node: _ByNode) -> dict[str, str]:
    """What the nodes that have not responded are busy with, according to their peers."""
    reports = (each for status in by_node.values() for each in status.get("busy_peers", {}).items())
    return {node: activity for node, activity in sorted(reports) if node not in by_node}


def _failures_tolerated(leader: Status) -> int:
    up = {leader["node_id"], *(peer["node"] for peer in leader["peers"] if peer["recently_active"])}
    up.difference_update(leader.get("stuck_voters", ()))
    return failures_tolerated(up, leader["membership"]["voters"], leader["membership"]["voters_outgoing"])


def _witness(best: Status, by_node: _ByNode) -> Status | None:
    """The status that names the newest leader, which this client may be unable to reach."""

    def is_credible(status: Status) -> bool:
        leader = _leader_of(status)
        is_related = _origin(status) in (None, _origin(best))
        if leader is None or not is_related or status["membership"]["epoch"] != best["membership"]["epoch"]:
            return False
        # A follower names its leader until an election timeout, also after that one has died.
        return status["role"] == "leader" or not (leader in by_node or leader in status["silent_seconds"])

    return max(filter(is_credible, by_node.values()), key=lambda status: status["term"], default=None)


def _leader_of(status: Status) -> str | None:
    leader: str | None = status["node_id"] if status["role"] == "leader" else status["leader"]
    return leader


def _row(node: str, best: Status, status: Status | None, queried_at: str, silent: Mapping[str, str]) -> NodeRow:
    recorded = best["membership"]["members"].get(node, {})
    address = recorded.get("address") or queried_at
    row: dict[str, Any] = {
        "node": node,
        "address": address,
        "member": _member_kind(node, best["membership"]),
        "stays_learner": recorded.get("stays_learner", False),
        "answers": status is not None,
        "why_silent": "" if status else silent.get(address, "not asked"),
        "incarnation": recorded.get("incarnation", 0),
        "incarnation_shown": status["incarnation"] if status else best["incarnations_seen"].get(node, 0),
        "lag": _lag(node, best, status),
        "silent_seconds": best["silent_seconds"].get(node),
    }
    if status is not None:  # the other fields are the node's own
        row["git_commit"] = status.get("git_commit", "")  # a node of 0.18.0 reports none
        row |= {each.name: status[each.name] for each in fields(NodeRow) if each.name not in row}
    return NodeRow(**row)


def _member_kind(node: str, membership: Mapping[str, Any]) -> str:
    if node in membership["voters"]:
        return "voter"
    if node in membership["voters_outgoing"]:
        return "outgoing"
    return "learner" if node in membership["learners"] else "none"


def _lag(node: str, best: Status, status: Status | None) -> int | None:
    if best["role"] != "leader":
        return None
    if node == best["node_id"]:
        return 0
    match: int | None = next((peer["match_index"] for peer in best["peers"] if peer["node"] == node), None)
    if match is None or (match == 0 and status is None):
        return None  # a new leader knows nothing of a follower that has not answered it yet
    last: int = best["last_index"]
    return last - match


def _leaderless_seconds(by_node: _ByNode) -> float:
    return min(float(status["leaderless_seconds"]) for status in by_node.values())


def _notes(best: Status, witness: Status | None, rows: tuple[NodeRow, ...], by_node: _ByNode) -> list[str]:
    busy = _busy_nodes(by_node)
    notes = [f"{node}: too busy to answer: {activity or 'see its log'}" for node, activity in busy.items()]
    if witness is not None and witness["role"] != "leader" and witness["leader"] not in busy:
        notes.append(
            f"{witness['node_id']} reports {witness['leader']} as leader, which is unreachable at its member address: "
            "list every node in --endpoints to see them all"
        )
    elif witness is None:
        notes.append("no leader: no reachable node has heard from one for " + duration(_leaderless_seconds(by_node)))
    notes += dict.fromkeys(f"the alarm {each['kind']} is active: {each['text']}" for each in best.get("alarms", ()))
    blocked, rolling = _rollout_notes(best, by_node)
    notes += blocked + _divergence_notes(by_node)
    for row in rows:
        if row.failure:
            notes.append(f"{row.node}: failed: {row.failure}")
        if row.fenced:
            notes.append(f"{row.node}: {row.fenced}")
        elif row.fenced_by_epoch:
            notes.append(
                f"{row.node}: fenced, because the cluster was recovered without it (epoch {row.fenced_by_epoch}): "
                "it may have writes that the recovered node lacks. To keep those, stop the recovered node and run "
                f"`replog recover DATA_DIR` on {row.node}; to give them up, run `replog reset DATA_DIR --yes` on "
                f"{row.node}, start it without initial_members and add it as a learner"
            )
        elif row.removed:
            notes.append(f"{row.node}: removed from the membership and no longer serving: stop it, or add it again")
        elif row.member == "none" and not row.bootstrap_pending.startswith("joining"):
            add = f"`replog member add-learner {row.node} ADDRESS`"  # peers may dial another one than we did
            notes.append(f"{row.node}: running, but not a member: add it ({add}) or stop it")
        elif advice := restore_advice(best, row.node):
            notes.append(f"{row.node}: {advice}")
    # The notes above are about a cluster or a node that does not serve. Those below may be effects.
    if best["transfer_target"]:
        notes.append(f"leadership is being transferred to {best['transfer_target']}")
    mistyped = sorted({name for status in by_node.values() for name in status.get("mistyped_attributes", ())})
    notes += [f"{name} holds a value that contradicts its annotation; see a node's log" for name in mistyped]
    for row in rows:
        if row.corruption:
            notes.append(f"{row.node}: {row.corruption}")
        if row.bootstrap_pending:
            notes.append(f"{row.node}: {row.bootstrap_pending}")
        # A disk may run low again and again, so only the last time is shown.
        latest = {
            repair["kind"]: repair
            for repair in row.repairs
            if repair["kind"] in ("disk_low", "disk_full", "memory_low")
        }
        notes += [f"{row.node}: {each['text']}" for each in row.repairs if latest.get(each["kind"], each) is each]
        # A failure of `apply` goes to the command's caller. The other methods have no caller.
        notes += [f"{row.node}: {each['last']}" for each in row.application_failures if each["hook"] != "apply"]
        if row.certificate_seconds_left is not None:
            notes += _expiry_notes(by_node[row.node])
        if row.disk_stalls and not row.failure:
            notes.append(f"{row.node}: disk stalled: a write has taken longer than an election timeout")
        is_reported = any(repair["kind"] == "directory_restored" for repair in row.repairs)
        is_reported |= _is_of_another_restore(best, row.node)
        if row.incarnation and row.incarnation_shown and row.incarnation != row.incarnation_shown and not is_reported:
            notes.append(
                f"{row.node}: its data directory ({row.incarnation_shown}) is not the recorded one "
                f"({row.incarnation}), so it is refused until the leader readmits it as a learner. If that does not "
                "happen, check that no second process has this id, and that the directory is from this cluster; "
                f"without auto_readmit, run `replog member readmit {row.node}`. Do not readmit a copy that runs on "
                f"another machine, as for staging: stop it, and start the real {row.node} at {row.address}"
            )
        if not row.answers and row.node not in busy:
            since = f" for {duration(row.silent_seconds)}" if row.silent_seconds is not None else ""
            notes.append(f"{row.node} at {row.address}: no answer{since}: {_cause(row.why_silent, row.address)}")
    notes += _copy_notes(rows)
    notes += _different_histories(rows) + _different_machines(by_node) + _different_releases(by_node)
    notes += _absence_notes(best, rows) + _size_notes(best, rows)
    notes += _backup_notes(by_node) + _different_sqlite(by_node)
    notes += [
        f"{node}: cannot read the whole revocation list, so a revoked certificate may be accepted: {error}"
        for node, status in by_node.items()
        if (error := status.get("revocation_error"))
    ]
    warned: dict[str, list[str]] = {}
    for node, status in by_node.items():
        for kind, text in status.get("warnings", {}).items():
            if kind != "revocation_list_unreadable":  # it has its own note above
                warned.setdefault(text, []).append(node)
    notes += [f"{', '.join(nodes)}: {text}" for text, nodes in warned.items()]
    notes += [
        f"{node}: {_snapshot_note(each)}"
        for node, status in by_node.items()
        for each in status.get("snapshot_progress", ())
    ]
    notes += [f"{node}: {low}" for node, status in by_node.items() if (low := status.get("disk_low"))]
    notes += [f"{node}: {low}" for node, status in by_node.items() if (low := status.get("memory_low"))]
    notes += [
        f"{node}: lags or is short of space, so it adds no fault tolerance" for node in best.get("stuck_voters", ())
    ]
    notes += rolling
    silent = {row.node for row in rows if not row.answers}
    fenced = {row.node for row in rows if row.fenced_by_epoch or row.fenced}
    for node, status in by_node.items():
        for peer, error in sorted(status["peer_errors"].items()):
            if peer == node or peer in silent or {node, peer} & fenced:
                continue
            is_refusal = "refused this node" in error or error.startswith("refused ")
            if node == best["node_id"] and peer not in best["membership"]["members"] and not is_refusal:
                text = f"{peer} was removed, but is unreachable and cannot be notified: {_cause(error)}"
                notes.append(f"{node}: {text}; if its process has stopped, there is nothing to do")
            else:
                notes.append(f"{node}: not connected to {peer}: {_cause(error)}")
    return notes


def _is_of_another_restore(best: Status, node: str) -> bool:
    return "restored_from: " in best["peer_errors"].get(node, "")


def restore_advice(best: Status, node: str) -> str:
    """The remedy if `node` and the leader refuse each other for `restored_from`; otherwise empty.

    Without a leader, no majority is known to have the data, so a reset is not advised.
    """
    if best["role"] != "leader" or not _is_of_another_restore(best, node):
        return ""
    return (
        "its data is not from the same restore as the leader's, so it cannot be readmitted. To keep the leader's "
        f"data, stop {node}, run `replog reset DATA_DIR --yes` there, and start it. To go back to a backup, restore "
        "it on every node"
    )


def _expiry_notes(status: Status) -> list[str]:
    left = timedelta(seconds=status["certificate_seconds_left"])
    expiring = status["certificate_expiring"]
    verb = "expires" if left > timedelta() else "expired"
    advice = "rotate it (`replog cert rotate`)" if expiring == "CA" else "renew it (`replog cert renew`)"
    return [f"{status['node_id']}: its {expiring} {verb} {remaining(left)}: {advice}"] if expiring else []


def _rollout_notes(best: Status, by_node: _ByNode) -> tuple[list[str], list[str]]:
    """The notes on a blocked rollout, and on one in progress.

    Every node describes the same rollout, so only one is quoted: a blocked one, or `best`.
    """
    reports = [status["rollout"] for status in (best, *by_node.values()) if status["rollout"]]
    blocked = [f"the rollout is {each}" for each in reports if each.startswith("blocked:")]
    return (blocked[:1], []) if blocked else ([], [f"a rollout is in progress: {each}" for each in reports[:1]])


def _divergence_notes(by_node: _ByNode) -> list[str]:
    notes = [
        f"{node}: its state has diverged at or before index {index}; it serves nothing until a peer has repaired it"
        for node, status in by_node.items()
        if (index := status.get("diverged_since"))
    ]
    if disputed := [index for status in by_node.values() if (index := status.get("disputed_since"))]:
        remedy = "run `replog accept DATA_DIR` there"
        if max(status["cluster_version"] for status in by_node.values()) < VERSION_9:
            remedy = "reset the others (`replog reset DATA_DIR --yes`)"
        notes.append(
            f"the nodes' states differ since index {min(disputed)}, and none has a majority, so only the node that has"
            f" returned the results serves: their logs name what differs. Choose one to keep, and {remedy}"
        )
    return notes


def _copy_notes(rows: tuple[NodeRow, ...]) -> list[str]:
    """A note per copy that calls the members. The other kinds of conflict have their own notes."""
    refusers: dict[tuple[str, str, str], list[str]] = {}
    for row in rows:
        for each in row.history_conflicts:
            if each["kind"] in ("duplicate", "copy"):
                refusers.setdefault((each["node"], each["kind"], each["difference"]), []).append(row.node)
    notes = []
    for (node, kind, difference), nodes in refusers.items():
        names = ", ".join(nodes)
        if kind == "duplicate":
            notes.append(f"{names}: refused a copy of the running member {node} ({difference}): stop the copy")
        else:
            notes.append(
                f"{names}: refused {node}, which is in a copy of this cluster ({difference}): stop the copy, or remove "
                f"{names} from the copy's membership. After a move of at least half of the voters, this ends by itself"
            )
    return notes


def _different_histories(rows: tuple[NodeRow, ...]) -> list[str]:
    nodes: dict[str, list[str]] = {}
    for row in rows:
        if row.history_id:
            nodes.setdefault(row.history_id, []).append(row.node)
    listed = "; ".join(f"{history} on {', '.join(names)}" for history, names in nodes.items())
    return [f"these nodes are of different histories, and never work together: {listed}"] if len(nodes) > 1 else []


def _snapshot_note(progress: Mapping[str, Any]) -> str:
    note = f"{progress['phase']} snapshot {progress['index']}"
    if progress["peer"]:
        note += f" {'for' if progress['phase'] == 'writing' else 'to'} {progress['peer']}"
    # A small snapshot takes time only if it lists files, such as an event log's segments. Its own
    # percentage says nothing about those.
    if (size_bytes := progress["size_bytes"]) >= MIB:
        note += f": {100 * progress['done_bytes'] // size_bytes}% of {size_bytes / MIB:,.1f} MiB"
    return note


def _backup_notes(by_node: _ByNode) -> list[str]:
    backups = {node: status["backup"] for node, status in by_node.items() if status.get("backup")}
    notes = [
        f"{node}: backup_to is not set, so nothing is backed up while it leads"
        for node, status in by_node.items()
        if backups and node not in backups and node in status["membership"]["voters"]
    ]
    if len({backup["destination"].rstrip("/") for backup in backups.values()}) > 1:
        destinations = ", ".join(f"{node} has {backup['destination']}" for node, backup in backups.items())
        notes.append(f"backup_to differs between nodes: {destinations}")
    keys = {node: backup.get("recipients") or "none" for node, backup in backups.items()}
    if len(set(keys.values())) > 1:
        notes.append("backup_recipients differs between nodes: " + ", ".join(map(" has ".join, keys.items())))
    for node, backup in backups.items():
        age = backup["age_seconds"] or 0.0
        if backup["error"]:
            since = f" (last complete {duration(age)} ago)" if backup["age_seconds"] is not None else ""
            notes.append(f"{node}: backup {backup['error']}{since}")
        elif age > _BACKUP_DELAY_SECONDS + backup["interval_seconds"]:
            # The age includes the time in which a former leader has uploaded nothing.
            causes = "the store is slow or does not respond, or this node has only just become the leader"
            notes.append(f"{node}: the backup is {duration(age)} behind: {causes}")
        elif backup.get("unverified"):
            notes.append(f"{node}: the verification of the backup is overdue: the store is slow or does not respond")
        if backup["gap"]:
            notes.append(f"{node}: backup gap: {backup['gap']}")
    return notes


def _different_machines(by_node: _ByNode) -> list[str]:
    """A note if the nodes apply their commands with different state machines."""
    nodes: dict[str, list[str]] = {}
    for node, status in by_node.items():
        if status["state_machine"]:
            nodes.setdefault(status["state_machine"], []).append(node)
    first, *others = nodes or [""]
    if all(are_alike(first, each) for each in others):
        return []
    each = "; ".join(f"{name} on {', '.join(where)}" for name, where in sorted(nodes.items()))
    advice = "unless an upgrade renamed the class, restart the misconfigured nodes with the right one"
    return [f"the nodes have different state machines, so their results differ: {each}: {advice}"]


def _different_sqlite(by_node: _ByNode) -> list[str]:
    """A note if the SQLite libraries differ by more than a patch, and no rollout covers it."""
    if any(status["code_version_in_force"] for status in by_node.values()):
        return []  # SQLite is part of the code version
    versions = {node: status["sqlite_version"] for node, status in by_node.items() if status["sqlite_version"]}
    if len({version.rpartition(".")[0] for version in versions.values()}) < 2:
        return []
    each = ", ".join(f"{version} on {node}" for node, version in sorted(versions.items()))
    return [f"the nodes have different SQLite versions, so their results may differ: {each}: use one version"]


def _different_releases(by_node: _ByNode) -> list[str]:
    """A note if some nodes support a newer cluster version than others."""
    supported = {node: status["cluster_version_max"] for node, status in by_node.items()}
    newest_version = max(supported.values())
    older = ", ".join(node for node, version in supported.items() if version < newest_version)
    advice = "upgrade replog there, or raise cluster_version_max"
    return [f"cluster version {newest_version} is not supported by {older}: {advice}"] if older else []


def _absence_notes(best: Status, rows: tuple[NodeRow, ...]) -> list[str]:
    """What follows from the absence of members, beside the loss of their votes."""
    absent = [row for row in rows if not row.answers and row.silent_seconds is not None and best["role"] == "leader"]
    notes = [
        f"{row.node} has never connected, and can join only while there is a leader: start it before another node fails"
        for row in absent
        if row.member == "voter" and not row.incarnation
    ]
    if absent and best["cluster_version"] < best["cluster_version_max"]:
        names = ", ".join(row.node for row in absent)
        notes.append(f"the cluster version stays at {best['cluster_version']} without {names}: start or remove them")
    return notes


def _size_notes(best: Status, rows: tuple[NodeRow, ...]) -> list[str]:
    """A note if the cluster is more fragile than its number of machines suggests."""
    voters, intended = len(best["membership"]["voters"]), best["membership"].get("intended_voters", 0)
    standbys = [row.node for row in rows if row.standby and row.member == "learner"]
    possible = min(VOTERS_MAX, voters + len(standbys))
    if 0 < 2 * intended <= voters:
        return [
            (
                f"there are {voters} voters instead of the intended {intended}, so the quorum depends on the extra "
                "nodes: run `replog member remove NODE` for spare ones before you power them off, or set "
                f"expected_size = {voters} on all nodes to keep them"
            )
        ]
    if (possible - 1) // 2 > (voters - 1) // 2:
        return [
            (
                f"standbys ({', '.join(standbys)}) do not vote, so the cluster tolerates the simultaneous failure of "
                f"{(voters - 1) // 2} of its voters instead of {(possible - 1) // 2}: unless they are spares or "
                f"replacements, restart them with expected_size = {possible - 1 + possible % 2}"
            )
        ]
    return []


def _cause(error: str, address: str = "") -> str:
    """The cause of a failed connection, without the address."""
    error = error.removeprefix(f"{address}: ")
    return error.rpartition(": ")[2] if "failed to connect to all addresses" in error else error


def newest(statuses: Iterable[Status | str]) -> Status | None:
    """The most authoritative status; None if no node responded.

    That is the one of the leader with the highest term, or else the one with the newest membership.
    A restored cluster or a test cluster has epochs and terms of its own, and may answer at a former
    member's address. So only the nodes of the most common origin are compared.
    """
    answering = [status for status in statuses if isinstance(status, dict)]
    origins = [each for each in map(_origin, answering) if each is not None]
    origin = mode(origins) if origins else None
    return max(
        (status for status in answering if _origin(status) == origin),
        key=lambda status: (
            status["membership"]["epoch"],
            status["role"] == "leader",
            status["term"],
            status["membership_index"],
        ),
        default=None,
    )


def _origin(status: Status) -> str | None:
    """The backup or copy that the node's cluster began with, if any; None if the node is empty."""
    membership = status["membership"]
    return str(membership.get("origin", "")) if membership["members"] else None


def members(statuses: Iterable[Status | str]) -> list[tuple[str, str]]:
    """(node, address) of the newest membership that is known, sorted."""
    best = newest(statuses)
    return sorted((node, member["address"]) for node, member in best["membership"]["members"].items()) if best else []


def duration(seconds: float) -> str:
    """In the largest unit of which there are at least two: ``90 s``, ``25 h``."""
    for unit, size in (("d", 86_400), ("h", 3_600), ("min", 60)):
        if seconds >= 2 * size:
            return f"{seconds / size:.0f} {unit}"
    return f"{seconds:.0f} s"
