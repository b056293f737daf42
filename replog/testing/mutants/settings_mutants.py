"""Bugs in leases while the nodes' timers differ, and the scenarios that expose them."""

from __future__ import annotations

from typing import Final

from replog.testing.mutants.cluster_scenarios import idle_cluster
from replog.testing.mutants.kills import Scenario
from replog.testing.mutants.planting import Edit, Mutant
from replog.testing.simulator.node import SimulatedNode
from replog.testing.simulator.simulator import Simulator

_SETTINGS: Final = "replog.replica.peer_settings"
_LONG_TICKS: Final = 200
_SHORT_TICKS: Final = 15
_STEP_SECONDS: Final = 0.02


def _restart(simulator: Simulator, nodes: list[SimulatedNode], timeout_ticks: int) -> None:
    for node in nodes:
        node.stop(power=True)
        node.configure({"election_timeout_ticks_min": timeout_ticks, "election_timeout_ticks_max": 2 * timeout_ticks})
        simulator.start_node(node.node)


def _slow_cluster() -> tuple[Simulator, SimulatedNode, list[SimulatedNode]]:
    """A cluster with a long election timeout, its leader and its followers."""
    simulator, _ = idle_cluster()
    _restart(simulator, [*simulator.nodes.values()], _LONG_TICKS)
    while simulator.leader is None:
        simulator.seconds(0.5)
    leader = simulator.leader
    return simulator, leader, [node for node in simulator.nodes.values() if node is not leader]


def _partition_during_a_lease(simulator: Simulator, leader: SimulatedNode, followers: list[SimulatedNode]) -> None:
    assert leader.replica is not None
    leader.replica.core.is_newest(0, 0)  # counts as a lease read, so the leader takes a lease
    simulator.seconds(0.1)
    assert leader.replica.core.lease_is_valid()
    simulator.network.part([[leader.node], [node.node for node in followers]])


def _check_succession(simulator: Simulator, old: SimulatedNode) -> None:
    assert old.replica is not None
    for _ in range(500):
        simulator.seconds(_STEP_SECONDS)
        if (new := simulator.leader) not in (old, None):
            assert not old.replica.core.lease_is_valid(), f"S12: {old.node} has a lease, but {new.node} was elected"
            return
    raise AssertionError("L1: no leader after the partition")


def followers_have_shorter_timeouts() -> None:
    simulator, leader, followers = _slow_cluster()
    _restart(simulator, followers, _SHORT_TICKS)
    simulator.seconds(3)
    _partition_during_a_lease(simulator, leader, followers)
    _check_succession(simulator, leader)


def timeouts_shrink_during_a_lease() -> None:
    """The partitioned leader never learns of it. The followers restart twice."""
    simulator, leader, followers = _slow_cluster()
    _partition_during_a_lease(simulator, leader, followers)
    for _ in range(2):
        _restart(simulator, followers, _SHORT_TICKS)
        simulator.seconds(0.1)
    _check_succession(simulator, leader)


_SHRINKING: Final = (Scenario(timeouts_shrink_during_a_lease, ("S12",)),)

SETTINGS: tuple[Mutant, ...] = (
    Mutant(
        name="lease by the leader's own timeout",
        breaks="a leader's lease outlasts the shorter election timeout of its followers",
        edits=(Edit(_SETTINGS, "PeerSettings.seen", "self._limit_lease(theirs)", "pass"),),
        kills=(Scenario(followers_have_shorter_timeouts, ("S12",)),),
    ),
    Mutant(
        name="earlier lease promise forgotten",
        breaks="a node that restarts with a shorter election timeout votes during a lease",
        edits=(Edit("replog.raft.rules.election", "abstains", "state.ticks < state.abstains_until", "False"),),
        kills=_SHRINKING,
    ),
    Mutant(
        name="shorter lease promise recorded early",
        breaks="a second restart ends the longer promise of the run before",
        edits=(Edit(_SETTINGS, "PeerSettings.tick", "0 < self._earlier_promise_ticks <= now_ticks", "True"),),
        kills=_SHRINKING,
    ),
)
