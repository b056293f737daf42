"""Directed runs of the simulator, for bugs that random faults expose too rarely."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from replog.testing.simulator.clients import AdminRequest
from replog.testing.simulator.liveness import hold_quiet
from replog.testing.simulator.node import SimulatedNode
from replog.testing.simulator.simulator import Plan, Simulator
from replog.testing.simulator.world.clock import SECOND
from replog.testing.simulator.world.faults import Weather


def idle_cluster(*, without: tuple[str, ...] = ()) -> tuple[Simulator, SimulatedNode]:
    """Three nodes that sync in a thread and have no clients, and their leader."""
    simulator = Simulator(Plan(seed=1, weather=Weather(nodes=3, clients=1), wire_share=0.0, without=without))
    for name in ("n1", "n2", "n3"):
        node = simulator.add_node(name)
        node.config = replace(node.config, node=replace(node.config.node, sync_mode="thread"))
        simulator.start_node(name)
    simulator.seconds(2)
    assert simulator.leader is not None
    return simulator, simulator.leader


def _replaced_leader() -> tuple[Simulator, SimulatedNode, SimulatedNode]:
    """A leader that is partitioned with uncommitted entries, and its successor."""
    simulator, old = idle_cluster()
    simulator.network.part([[old.node], [name for name in simulator.nodes if name != old.node]])
    old.propose_group([b"1 put k a", b"2 put k b"], AdminRequest("put"))
    simulator.seconds(1)
    new = simulator.leader
    assert new is not None
    assert new is not old
    return simulator, old, new


def all_crash_before_the_next_mark() -> None:
    """A node applies a command behind its mark, crashes, and comes back without a quorum."""
    simulator, leader = idle_cluster()
    leader.propose_group([b"1 put k v"], AdminRequest("put"))
    simulator.seconds(0.02)
    for node in simulator.nodes.values():
        node.stop(power=False)
    record = f"{leader.config.node.directory}/outcomes"
    if leader.disk.exists(record):  # it is not synced, and would prove the commit too
        leader.disk.remove(record)
    simulator.start_node(leader.node)
    simulator.seconds(2)


def leader_is_frozen() -> None:
    """The leader's process is paused, and no other node can take over."""
    simulator, leader = idle_cluster()
    next(node for node in simulator.nodes.values() if node is not leader).stop(power=False)
    before = leader.cluster_time
    leader.pause(5 * SECOND)
    simulator.seconds(5.05)
    assert simulator.leader is leader
    passed = leader.cluster_time - before
    assert passed < 1_000, f"S17: {passed} ms have passed on the cluster's clock while its leader was frozen"


def replaced_leader_leads_again() -> None:
    """The old leader's entries, which were ahead in time, are replaced before it leads again."""
    simulator, old, new = _replaced_leader()
    simulator.network.heal()
    simulator.seconds(0.2)
    assert new.replica is not None
    new.request(partial(new.replica.core.transfer_leadership, old.node), AdminRequest("transfer"))
    simulator.seconds(0.2)
    assert simulator.leader is old


def replaced_leader_returns_during_a_slow_sync() -> None:
    """The first messages that the old leader gets from the new one are keepalives."""
    simulator, _, new = _replaced_leader()
    new.sync_us_max = 1000 * SECOND
    new.propose_group([b"3 put k c"], AdminRequest("put"))
    simulator.seconds(0.02)
    simulator.network.heal()
    simulator.seconds(0.1)
    assert new.busy


def lock_expires_in_an_idle_cluster() -> None:
    """No command follows the one that takes a lock for 100 ms."""
    simulator, leader = idle_cluster()
    leader.propose_group([b"1 hold k 100"], AdminRequest("hold"))
    hold_quiet(simulator)


def leaders_change_while_a_lock_is_held() -> None:
    """No command follows the one that takes a lock for a minute. Terms are short and long."""
    simulator, leader = idle_cluster()
    leader.propose_group([b"1 hold k 60000"], AdminRequest("hold"))
    simulator.seconds(0.1)
    for seconds in (0.3, 0.3, 0.8, 3):
        before = leader.cluster_time
        assert leader.replica is not None
        leader.request(partial(leader.replica.core.transfer_leadership, None), AdminRequest("transfer"))
        simulator.seconds(seconds)
        assert simulator.leader is not None
        assert simulator.leader is not leader
        leader = simulator.leader
        lost = before + 1000 * seconds - leader.cluster_time
        assert lost < 250, f"L3: a leader change has delayed an expiry by {lost} ms"
