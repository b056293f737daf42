"""A learner that runs another kind of state machine does not become a voter."""

from __future__ import annotations

import asyncio

import pytest

from replog.errors import MembershipRefused
from replog.kv import KeyValueStore
from replog.node.machine_kind.peers import other_kind
from replog.objects import Counter
from replog.objects.machine import ObjectMachine
from replog.raft.rules import reconfiguration
from replog.raft.rules.membership import AddLearner, AddVoter, RemoveNode
from replog.testing.mutants.planting import edit, edited
from replog.testing.shell import run
from tests.simulation.disks.support import Pairs, until, virtual, wipe
from tests.simulation.joining.test_joining import THREE, Running


async def add(cluster, machine_type):
    cluster.machine_type = machine_type
    await cluster.change(AddLearner(node="n4", address=cluster.addresses["n4"]))
    await cluster.start("n4")
    await asyncio.sleep(3)


async def another_kind_is_added():
    async with Running() as cluster:
        await add(cluster, KeyValueStore)
        await cluster.nodes[await cluster.leader()].transfer_leadership(None)
        await asyncio.sleep(2)
        assert (await cluster.membership()).voters == THREE
        follower = next(name for name in THREE if name not in cluster.leaders())
        for changes in ([AddVoter(node="n4")], [AddVoter(node="n4"), RemoveNode(node=follower)]):
            with pytest.raises(MembershipRefused, match="n4 runs the key-value store, but the cluster runs a custom"):
                await cluster.change(*changes)

        wipe(cluster, "n4")
        cluster.machine_type = Pairs
        await cluster.start("n4")
        await cluster.formed()


def test_another_kind_stays_a_learner_until_it_is_corrected():
    run(another_kind_is_added(), seed=1)


@virtual
async def test_a_wiped_member_that_returns_as_another_kind_stays_a_learner():
    async with Running() as cluster:
        wipe(cluster, "n3")
        cluster.machine_type = KeyValueStore
        await cluster.start("n3")
        await until(lambda: cluster.nodes["n1"].status().membership.learners == ("n3",))
        await asyncio.sleep(3)
        assert (await cluster.membership()).learners == ("n3",)


@virtual
async def test_a_renamed_class_is_promoted():
    async with Running() as cluster:
        await add(cluster, type("Renamed", (Pairs,), {}))
        assert "n4" in (await cluster.membership()).voters


@virtual
async def test_an_operator_can_force_the_promotion():
    async with Running() as cluster:
        await add(cluster, KeyValueStore)
        await cluster.nodes[await cluster.leader()].change_membership([AddVoter(node="n4")], force=True)
        assert "n4" in (await cluster.membership()).voters


@pytest.mark.parametrize(
    ("own", "name", "differs"),
    [
        (KeyValueStore, "SQLService", True),
        (KeyValueStore, "objects jobs", True),
        (KeyValueStore, "WrappedStore", False),
        (KeyValueStore, "", False),
        (type("Extended", (KeyValueStore,), {}), "KeyValueStore", False),
        (type("KeyValueStore", (Pairs,), {}), "KeyValueStore", False),
        (lambda: ObjectMachine({"hits": Counter()}), "KeyValueStore", True),
        (lambda: ObjectMachine({"hits": Counter()}), "objects jobs", False),
    ],
)
@virtual
async def test_only_the_name_of_a_built_in_state_machine_proves_a_difference(own, name, differs):
    with Running().machine("n1"):
        assert bool(other_kind(own(), name)) == differs


def test_the_scenario_finds_a_leader_that_promotes_any_learner():
    with (
        edited(edit(reconfiguration.promote, "learner in state.unfit_to_vote", "False")),
        pytest.raises(AssertionError),
    ):
        run(another_kind_is_added(), seed=1)
