"""The liveness properties L1 to L3, checked once the faults have ended.

L1: there is one leader, logs and states are equal, and then ten writes and ten reads succeed. L2:
there is no election while a majority is connected and idle (paper 5.6 and 9.3; thesis 9.6 explains
why this needs pre-vote). L3: expiry happens on every node, even without writes.

`Simulator.observe` checks L4 throughout a run: slow links and slow calls alone cause no election.
"""

from __future__ import annotations

from replog.cluster_version import NEWEST_VERSION
from replog.replica.replica import Replica
from replog.testing.properties.ledger import PropertyBroken
from replog.testing.simulator.simulator import Simulator

SETTLE_SECONDS = 60.0
QUIET_SECONDS = 3.0
_OPERATIONS = 10
_LATE_MS_MAX = 500
"""How late an expiry may be: a tick, a commit, and the heartbeat that tells the followers."""


def has_quorum(simulator: Simulator) -> bool:
    """Whether enough nodes can start.

    They must be a majority of every membership that may count: each node's newest one. A node that
    lacks entries it may have promised votes only if all nodes are there
    (`replog.raft.rules.election`), so it is counted only then.
    """
    cores = {name: node.replica.core for name, node in simulator.nodes.items() if node.replica is not None}
    whole = {name for name, core in cores.items() if not core.may_have_lost_entries}
    for core in cores.values():
        membership = core.membership
        counted = cores.keys() if all(name in cores for name in membership.nodes) else whole
        for half in (membership.voters, membership.voters_outgoing):
            if half and 2 * sum(1 for voter in half if voter in counted) <= len(half):
                return False
    return bool(cores)


def settle(simulator: Simulator) -> None:
    """Wait up to `SETTLE_SECONDS` for one leader, with all members equal to it."""
    simulator.ledger.machines_wake = False
    for _ in range(int(2 * SETTLE_SECONDS)):
        simulator.seconds(0.5)
        if not unsettled(simulator):
            simulator.coverage.add("settled")
            simulator.ledger.machines_wake = True
            return
    raise PropertyBroken("L1", f"{SETTLE_SECONDS:.0f} s after the faults ended: {unsettled(simulator)}")


def unsettled(simulator: Simulator) -> str:
    """What is still missing for L1. Empty: nothing."""
    leader = simulator.leader
    if leader is None or leader.replica is None:
        return f"no leader; {_roles(simulator)}"
    core = leader.replica.core
    if core.committed_index < core.last_index or core.membership.is_joint:
        return f"{leader.node} has committed {core.committed_index} of {core.last_index}; {_roles(simulator)}"
    if leader.record.machine_version < NEWEST_VERSION and all(
        simulator.nodes[name].up for name in core.membership.nodes
    ):
        return f"the cluster version is still {leader.record.machine_version}; {_roles(simulator)}"
    for name in core.membership.nodes:
        node = simulator.nodes[name]
        if node.replica is None:
            if node.retired:
                continue
            return f"{name} is down"
        replica = node.replica
        if replica.core.term != core.term or (replica.core.leader != leader.node):
            return f"{name} does not follow {leader.node} in term {core.term}; {_roles(simulator)}"
        if replica.applied_index != core.committed_index or leader.replica.applied_index != core.committed_index:
            return f"{name} has applied {replica.applied_index} of {core.committed_index}; {_roles(simulator)}"
        if node.record.log.chain_at(core.last_index) != leader.record.log.chain_at(core.last_index):
            return f"{name} has a different log than {leader.node} at {core.last_index}"
        assert node.machine is not None
        assert leader.machine is not None
        if node.machine.snapshot_bytes() != leader.machine.snapshot_bytes():
            raise PropertyBroken(
                "S15", f"{name} and {leader.node} have applied {core.committed_index}, and their states differ"
            )
        if _sessions_of(replica) != _sessions_of(leader.replica):
            raise PropertyBroken("S13", f"{name} and {leader.node} know different sessions, or different results")
    return ""


def _sessions_of(replica: Replica) -> object:
    """All that a snapshot would have of them, however the results were cut into batches."""
    *counts, sessions, keys = replica.application.sessions.freeze()
    return (
        counts,
        list(keys),
        [
            (
                (name, held.used, held.drawn, held.highest, held.acknowledged, held.missing, held.result_bytes),
                [(first + offset, repr(result)) for first, run in held.results for offset, result in enumerate(run)],
            )
            for name, held in sessions.items()
        ],
    )


def _roles(simulator: Simulator) -> str:
    parts = []
    for name, node in simulator.nodes.items():
        if node.replica is not None:
            core = node.replica.core
            parts.append(
                f"{name} {core.role.value} term {core.term} log {core.last_index} committed {core.committed_index}"
                f" applied {node.replica.applied_index}"
            )
        else:
            parts.append(f"{name} {'retired' if node.retired else 'down'}")
    return "; ".join(parts)


def require_operations(simulator: Simulator) -> None:
    """Ten writes and ten reads at the leader must succeed."""
    done = {"read": 0, "write": 0}
    attempts = 0
    while min(done.values()) < _OPERATIONS and attempts < 40 * _OPERATIONS:
        attempts += 1
        leader = simulator.leader
        if leader is None:
            simulator.seconds(0.1)
            continue
        task = simulator.clock.spawn(simulator.clients.perform(1_000_000 + attempts, leader))
        while not task.done():  # it has a timeout
            simulator.seconds(0.01)
        step, outcome = task.result()
        done["read" if step.payload is None else "write"] += outcome == "ok"
    if min(done.values()) < _OPERATIONS:
        raise PropertyBroken(
            "L1",
            f"after healing only {done['write']} writes and {done['read']} reads of {attempts} operations succeeded",
        )


def require_stable_leader(simulator: Simulator) -> None:
    """No term may rise and no leader may change while all is quiet."""
    leader = simulator.leader
    before = _terms(simulator)
    simulator.seconds(QUIET_SECONDS)
    after = _terms(simulator)
    if before != after or simulator.leader is not leader:
        raise PropertyBroken(
            "L2", f"an election in {QUIET_SECONDS:.0f} quiet seconds: terms were {before}, and are {after}"
        )
    for name in after:
        machine, now = simulator.nodes[name].machine, simulator.require_leader().cluster_time
        due = machine.wakes_at() if machine is not None else None
        if due is not None and due + _LATE_MS_MAX < now:
            raise PropertyBroken("L3", f"{name} has something that expires at {due}, and it is {now}")


def _terms(simulator: Simulator) -> dict[str, int]:
    """The terms of the members that are up. Other nodes may campaign in vain."""
    members = simulator.leader.core.membership.nodes if simulator.leader is not None else ()
    return {name: simulator.nodes[name].record.term for name in members if simulator.nodes[name].up}
