"""A node that is unhealthy, or runs another state machine, does not become a voter."""

from __future__ import annotations

import asyncio

import pytest

from replog import BytesSnapshot, StateMachine
from replog.errors import MembershipRefused
from replog.kv import KeyValueClient, KeyValueStore
from replog.node.machine_kind.peers import other_kind
from replog.objects import Counter
from replog.objects.machine import ObjectMachine
from replog.raft.rules import reconfiguration
from replog.raft.rules.membership import AddLearner, AddVoter, RemoveNode
from replog.replica.peers.fitness import Fitness
from replog.testing.shell import run
from tests.machinery.mutants.planting import edit, edited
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


# -- an application's own classes ----------------------------------------------------------------


class Tally(StateMachine):
    """It accepts the commands of `Pairs`, but not its snapshots."""

    count = 0

    def apply(self, entry):
        self.count += 1
        return b"%d" % self.count

    def snapshot(self):
        return BytesSnapshot(b"%d" % self.count)

    def restore(self, source):
        self.count = int(source.read())


class Renamed(Pairs):
    pass


async def another_class_is_added(own=Pairs, *, is_compacted=False):
    cluster = Running(trailing_entries=0, trailing_bytes=0, segment_bytes_max=4096, join=())
    cluster.machine_type = own
    await cluster.start(*THREE)
    await cluster.formed()
    async with cluster.client(["n1:7000"]) as client:
        for value in [b"v" * 4096] * 3:
            await (client.propose(b"k=" + value) if own is Pairs else KeyValueClient(client).put(b"k", value))
    for node in cluster.nodes.values() if is_compacted else ():
        await node.take_snapshot()
        await until(lambda node=node: node.status().first_index > 1, "the log is compacted")

    await add(cluster, Tally)
    await cluster.nodes[await cluster.leader()].transfer_leadership(None)
    await asyncio.sleep(5)

    assert (await cluster.membership()).voters == THREE, "promoted"
    with pytest.raises(MembershipRefused, match=r"n4 (has no usable state|runs Tally, which no voter does)"):
        await cluster.change(AddVoter(node="n4"))
    await cluster.stop()


@pytest.mark.parametrize("is_compacted", [False, True])
@pytest.mark.parametrize("own", [Pairs, KeyValueStore])
def test_a_class_that_cannot_reproduce_the_state_stays_a_learner(own, is_compacted):
    run(another_class_is_added(own, is_compacted=is_compacted), seed=1)


def test_mutant_without_probation():
    with (
        edited(edit(Fitness.is_on_probation, "is_open and", "False and")),
        pytest.raises(AssertionError, match="promoted"),
    ):
        run(another_class_is_added(), seed=1)


@virtual
async def test_new_code_with_other_outcomes_is_promoted_under_the_same_name():
    async with Running() as cluster:
        await add(cluster, type("Pairs", (Tally,), {}))
        assert "n4" in (await cluster.membership()).voters


# -- AddVoter ------------------------------------------------------------------------------------


async def add_voter(cluster, machine_type):
    cluster.machine_type, cluster.options["n4"] = machine_type, {}
    if machine_type is not None:
        await cluster.start("n4")
    await cluster.change(AddVoter(node="n4", address=cluster.addresses["n4"]))


@pytest.mark.parametrize(
    ("machine_type", "text", "learners"), [(KeyValueStore, "the key-value store", ()), (Tally, "Tally", ("n4",))]
)
@virtual
async def test_a_running_node_with_another_state_machine_is_not_added_as_a_voter(machine_type, text, learners):
    async with Running() as cluster:
        with pytest.raises(MembershipRefused, match=f"n4 runs {text}"):
            await add_voter(cluster, machine_type)

        membership = await cluster.membership()
        assert (membership.voters, membership.learners) == (THREE, learners)


@pytest.mark.parametrize("machine_type", [Pairs, Renamed, None])
@virtual
async def test_the_same_class_a_renamed_one_and_a_node_that_has_yet_to_start_are_added_as_voters(machine_type):
    async with Running() as cluster:
        await add_voter(cluster, machine_type)

        membership = await cluster.membership()
        assert "n4" in membership.voters
        assert not membership.members["n4"].stays_learner


# -- health --------------------------------------------------------------------------------------


@virtual
async def test_a_learner_that_has_died_is_promoted_only_by_force():
    async with Running(auto_promote=False) as cluster:
        await add(cluster, Pairs)
        cluster.kill("n4")
        await asyncio.sleep(1)

        with pytest.raises(MembershipRefused, match="n4 does not answer"):
            await cluster.change(AddVoter(node="n4"))

        await cluster.nodes[await cluster.leader()].change_membership([AddVoter(node="n4")], force=True)


@virtual
async def test_a_joiner_that_is_low_on_space_is_promoted_once_it_has_more():
    async with Running() as cluster:
        disk = cluster.disks["n4"]
        disk.space = lambda _path: (30_000, 1 << 20)
        await cluster.start("n4")
        await until(lambda: cluster.nodes["n4"].status().disk_low and cluster.nodes["n4"].status().applied_index)
        await asyncio.sleep(8)
        assert (await cluster.membership()).learners == ("n4",)
        assert "waits to become a voter" in cluster.nodes["n4"].not_ready_reason()

        del disk.space

        await cluster.formed()
