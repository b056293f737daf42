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


def joined_before_its_first_membership(seed: int) -> Simulator | None:
    """n1 adds n2, which has applied something but has no membership yet.

    None: the limits of this seed bring it all at once.
    """
    simulator = Simulator(Plan(seed=seed, faults=FaultProfile(nodes=1, clients=1), wire_share=0.0))
    first = simulator.add_node("n1")
    simulator.start_node("n1")
    simulator.seconds(1)
    joining = simulator.add_node("n2", joins=True)
    simulator.start_node("n2")
    leader = first.replica
    assert leader is not None
    first.change(lambda: leader.core.change_membership([AddLearner(node="n2", address="n2:1")]))
    for _ in range(4000):
        simulator.seconds(0.00005)
        assert joining.replica is not None
        if joining.replica.applied_index:
            return simulator if not joining.replica.core.membership.voters else None
    raise AssertionError("n2 was sent nothing")


def newest_snapshot(node: SimulatedNode) -> SnapshotMeta | None:
    assert node.replica is not None
    return node.replica.state.snapshots.meta


def test_no_snapshot_is_taken_before_a_membership_is_known() -> None:
    simulator = next(found for seed in range(1, 30) if (found := joined_before_its_first_membership(seed)) is not None)
    joining = simulator.nodes["n2"]
    assert joining.replica is not None
    responses = []

    simulator.network.part(["n1"], ["n2"])
    joining.take_snapshot(responses.append)
    simulator.seconds(0.01)
    simulator.network.heal()
    simulator.seconds(1)

    assert [each.exception() for each in responses] == [None], "it is answered, with what there is: nothing"
    assert newest_snapshot(joining) is None
    assert "n2" in joining.replica.core.membership.nodes

    joining.take_snapshot()
    simulator.seconds(1)

    taken = newest_snapshot(joining)
    assert taken is not None
    assert "n2" in taken.membership.nodes
