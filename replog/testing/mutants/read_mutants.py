"""Bugs in what a node serves after a restart, and in how the clock treats an outage."""

from __future__ import annotations

from typing import Final

from replog.testing.mutants.kills import Scenario, Seed
from replog.testing.mutants.planting import Edit, Mutant
from replog.testing.simulator.clients import AdminRequest
from replog.testing.simulator.node import SimulatedNode
from replog.testing.simulator.simulator import Plan, Simulator
from replog.testing.simulator.world.clock import SECOND
from replog.testing.simulator.world.faults import Weather

_FLOOR: Final = "replog.replica.guards.read_floor"


def _idle_cluster() -> tuple[Simulator, SimulatedNode]:
    """Three nodes without clients, and their leader."""
    simulator = Simulator(Plan(seed=1, weather=Weather(nodes=3, clients=1), wire_share=0.0))
    for name in ("n1", "n2", "n3"):
        simulator.add_node(name)
        simulator.start_node(name)
    simulator.seconds(2)
    assert simulator.leader is not None
    return simulator, simulator.leader


def all_crash_before_the_next_mark() -> None:
    """A node applies a command behind its mark, crashes, and comes back without a quorum."""
    simulator, leader = _idle_cluster()
    leader.propose_group([b"1 put k v"], AdminRequest("put"))
    simulator.seconds(0.02)
    for node in simulator.nodes.values():
        node.stop(power=False)
    simulator.start_node(leader.node)
    simulator.seconds(2)


def leader_is_frozen() -> None:
    """The leader's process is paused, and no other node can take over."""
    simulator, leader = _idle_cluster()
    next(node for node in simulator.nodes.values() if node is not leader).stop(power=False)
    before = leader.cluster_time
    leader.pause(5 * SECOND)
    simulator.seconds(5.05)
    assert simulator.leader is leader
    passed = leader.cluster_time - before
    assert passed < 1_000, f"S17: {passed} ms have passed on the cluster's clock while its leader was frozen"


READS: tuple[Mutant, ...] = (
    Mutant(
        name="snapshot served at the start",
        breaks="a restarted node serves its state before it has replayed the log",
        edits=(Edit(_FLOOR, "ReadFloor.confirm", "if leads or (", "if True or ("),),
        kills=(Seed(profile="crash-loop", seed=3, breaks=("S18",)),),
    ),
    Mutant(
        name="outdated mark trusted",
        breaks="a node that crashed takes its last mark for all that it has served",
        edits=(Edit(_FLOOR, "ReadFloor.__init__", "if mark.is_final or ", "if True or "),),
        kills=(Scenario(all_crash_before_the_next_mark, ("S18",)),),
    ),
    Mutant(
        name="clock of a frozen leader runs",
        breaks="time in which nothing could be renewed counts",
        edits=(Edit("replog.replica.clock", "Clock.observe_time", "min(elapsed, self._grace_ms)", "elapsed"),),
        kills=(Scenario(leader_is_frozen, ("S17",)),),
    ),
)
