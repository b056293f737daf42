"""A node that was just added knows no membership, and must not take a snapshot yet.

Found by seed 54 of the profile `changing-members`. The node applied its first entries one by one,
and a snapshot was asked for in between. It said that the cluster has no members. A node restored
from it would have been in a cluster of nobody.
"""

from __future__ import annotations

from replog.raft.rules.membership import AddLearner
from replog.testing.simulator.node import SimulatedNode
from replog.testing.simulator.profiles import FaultProfile
from replog.testing.simulator.simulator import Plan, Simulator
from replog.types import SnapshotMeta


def joined_before_its_first_membership(simulator: Simulator) -> bool:
    """n1 adds n2, which has applied something but has no membership yet.

    False: the limits of this seed bring it all at once.
    """
    first = simulator.add_node("n1")
    simulator.start_node("n1")
    simulator.seconds(1)
    joining = simulator.add_node("n2", joins=True)
    simulator.start_node("n2")
    leader = first.replica
    assert leader is not None
    first.change(lambda: leader.core.change_membership([AddLearner(node="n2", address="n2:7000")]))
    for _ in range(4000):
        simulator.seconds(0.00005)
        assert joining.replica is not None
        if joining.replica.applied_index:
            return not joining.replica.core.membership.voters
    raise AssertionError("n2 was sent nothing")


def newest_snapshot(node: SimulatedNode) -> SnapshotMeta | None:
    assert node.replica is not None
    return node.replica.state.snapshots.stored.meta


def test_no_snapshot_is_taken_before_a_membership_is_known() -> None:
    for seed in range(1, 30):
        with Simulator(Plan(seed=seed, faults=FaultProfile(nodes=1, clients=1))) as simulator:
            if joined_before_its_first_membership(simulator):
                check_snapshots(simulator)
                return
    raise AssertionError("every seed brings the membership with the first entries")


def check_snapshots(simulator: Simulator) -> None:
    joining = simulator.nodes["n2"]
    assert joining.replica is not None
    responses = []

    simulator.isolate(joining)
    joining.take_snapshot(responses.append)
    simulator.seconds(0.01)
    simulator.reconnect()
    simulator.seconds(1)

    assert [each.exception() for each in responses] == [None], "it is answered, with what there is: nothing"
    assert newest_snapshot(joining) is None
    assert "n2" in joining.replica.core.membership.nodes

    joining.take_snapshot()
    simulator.seconds(1)

    taken = newest_snapshot(joining)
    assert taken is not None
    assert "n2" in taken.membership.nodes
