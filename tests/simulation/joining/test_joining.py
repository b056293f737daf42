"""An empty node with seed addresses becomes a member of an existing cluster."""

from __future__ import annotations

import asyncio

import pytest

from replog.node.joining import service
from replog.raft.rules.membership import AddLearner, RemoveNode, UpdateMember
from replog.testing.shell import run
from tests.machinery.mutants.planting import edited
from tests.simulation.disks.support import Pairs, until, virtual, wipe
from tests.simulation.joining.support import LONG_ENOUGH, SeededCluster, mutant
from tests.support.sweeps import sweep

THREE = ("n1", "n2", "n3")


class Running(SeededCluster):
    """Three initial members that have committed k=1. The others have seeds, and are stopped."""

    def __init__(self, count=4, **node_options):
        super().__init__(count, initial=THREE)
        for options in self.options.values():
            options |= node_options

    async def __aenter__(self):
        await self.start(*THREE)
        await self.formed()
        await self.nodes["n1"].propose(b"k=1")
        return self

    async def change(self, *changes):
        await self.nodes[await self.leader()].change_membership(changes)

    async def refuses(self, name, text):
        before = await self.membership()
        await self.start(name)
        await self.says(name, text)
        await self.stays_empty(name)
        assert await self.membership() == before


@virtual
async def test_a_node_becomes_a_voter_through_a_follower():
    async with Running() as cluster:
        follower = next(name for name in THREE if name not in cluster.leaders())
        cluster.options["n4"]["join"] = [f"{follower}:7000"]

        await cluster.start("n4")
        await cluster.formed()

        assert await cluster.nodes["n4"].query(b"k") == b"1"
        assert await cluster.nodes["n4"].propose(b"k=2") == b"ok"
        await until(lambda: "data/joining" not in cluster.disks["n4"].paths(), "the record is removed")


@virtual
async def test_a_name_is_resolved_again_until_it_leads_to_a_member():
    async with Running() as cluster:
        cluster.options["n4"]["join"] = ["later:7000"]
        await cluster.start("n4")
        await cluster.says("n4", "later:7000: the virtual network has no host")
        cluster.network.aliases["later"] = ["n4"]
        await cluster.stays_empty("n4")

        cluster.network.aliases["later"] = ["n4", "n2"]

        await cluster.formed()


@virtual
async def test_many_nodes_join_together_and_those_beyond_seven_stay_learners():
    async with Running(9) as cluster:
        await cluster.start(*cluster.names[3:])
        await cluster.formed()

        assert len((await cluster.membership()).learners) == 2


@virtual
async def test_nodes_join_at_their_peer_addresses():
    cluster = SeededCluster(4, expected_size=3)
    for name in cluster.names:
        cluster.options[name]["peer_bind_address"] = f"{name}:7001"
    cluster.options["n4"]["join"] = ["n1:7001"]
    cluster.network.aliases["all"] = THREE
    await cluster.start(*THREE)
    await cluster.formed()

    await cluster.start("n4")
    await cluster.formed()

    assert (await cluster.membership()).members["n4"].address.endswith(":7001")
    await cluster.stop()


@pytest.mark.parametrize(
    ("settings", "options", "text"),
    [
        ({"cluster_id": "other"}, {}, "its cluster_id is replog, not other"),
        ({"checksum_type": "crc64"}, {}, "checksum_type is crc64 on n4, but crc32 on n"),
        ({"tick_ms": 10}, {}, "tick_ms is 10 on n4, but 20 on n"),
        ({}, {"cluster_version_max": 16}, "raise its cluster_version_max"),
        ({}, {"advertise_address": "n4:7009"}, "cannot reach n4 at its advertise_address: n4:7009"),
        ({}, {"advertise_address": "all:7000"}, "another node answers"),
    ],
)
@virtual
async def test_an_unfit_node_is_not_added_and_says_why(settings, options, text):
    async with Running() as cluster:
        await until(lambda: cluster.nodes["n1"].status().cluster_version > 16, "the newest version")
        cluster.network.aliases["all"] = THREE
        cluster.settings["n4"] |= settings
        cluster.options["n4"] |= options
        await cluster.refuses("n4", text)


@virtual
async def test_a_node_with_another_state_machine_is_not_added():
    async with Running() as cluster:
        cluster.machine_type = type("Other", (Pairs,), {})
        await cluster.refuses("n4", "the state machine is Other on n4, but Pairs on n")


@virtual
async def test_joins_end_at_the_limit_on_members(monkeypatch):
    monkeypatch.setattr(service, "MEMBERS_MAX", 3)
    async with Running() as cluster:
        await cluster.refuses("n4", "the cluster has 3 members")


@virtual
async def test_an_operator_can_refuse_joins_and_still_add_the_node():
    cluster = Running()
    for name in THREE:
        cluster.options[name]["accept_joins"] = False
    async with cluster:
        await cluster.refuses("n4", "accept_joins is off")

        await cluster.change(AddLearner(node="n4", address=cluster.addresses["n4"]))

        await cluster.formed()


@virtual
async def test_a_wiped_member_is_readmitted_also_if_joins_are_refused():
    async with SeededCluster(3, expected_size=3, accept_joins=False) as cluster:
        await cluster.formed()
        await cluster.nodes["n1"].propose(b"k=1")

        for name in cluster.names:
            wipe(cluster, name)
            await cluster.start(name)
            await cluster.formed()

        assert await cluster.nodes["n1"].query(b"k") == b"1"
        assert len(cluster.foundings) == 1


@virtual
async def test_without_auto_replace_a_member_at_another_address_is_replaced_only_by_an_operator():
    async with Running(auto_replace=False) as cluster:
        await cluster.change(AddLearner(node="n4", address="n1:7009", incarnation=7))
        await cluster.refuses("n4", "n4 is a member at n1:7009")

        await cluster.change(UpdateMember(node="n4", address=f"{cluster.network.address('n4')}:7000"))

        await cluster.formed()


@virtual
async def test_without_auto_replace_the_address_of_a_member_is_not_given_to_another_id():
    async with Running(auto_replace=False) as cluster:
        cluster.options["n4"]["advertise_address"] = "n4:7000"
        await cluster.change(AddLearner(node="old", address="n4:7000"))
        await cluster.refuses("n4", "n4:7000 is the address of the member old")


async def two_nodes_claim_one_id():
    async with Running(5) as cluster:
        cluster.options["n5"]["node_id"] = "n4"
        leader = await cluster.leader()
        cluster.network.link(leader, "n5").change(latency_seconds=0.3)
        await cluster.start("n5")
        await until(lambda: cluster.network.connections(leader, "n5"), "the leader calls n5 back")
        cluster.options["n4"]["join"] = [f"{leader}:7000"]
        await cluster.start("n4")
        await asyncio.sleep(LONG_ENOUGH)

        member = (await cluster.membership()).members["n4"]
        assert member.incarnation == cluster.nodes["n4"].status().incarnation, "displaced"
        await cluster.says("n5", f"n4 is a member at {member.address}")


def test_a_member_is_not_displaced_by_a_node_that_asked_before_it():
    run(two_nodes_claim_one_id())


def test_mutant_that_does_not_check_again_inside_the_turn(monkeypatch):
    monkeypatch.setattr(service.JoinService, "_check_predecessor", lambda *_: asyncio.sleep(0))
    edit = "self._check(joiner)  # again", "pass  #"
    with edited(mutant("service", "JoinService._join", *edit)), pytest.raises(AssertionError, match="displaced"):
        run(two_nodes_claim_one_id())


async def removed_node_stays_out(*, is_running):
    async with Running() as cluster:
        await cluster.start("n4")
        await cluster.formed()
        await asyncio.sleep(1)
        if not is_running:
            cluster.kill("n4", power=True)
        await cluster.change(RemoveNode(node="n4"))
        await asyncio.sleep(LONG_ENOUGH)
        await cluster.restart("n4")
        await asyncio.sleep(LONG_ENOUGH)

        assert (await cluster.membership()).nodes == THREE, "it is back"

        wipe(cluster, "n4")
        await cluster.start("n4")
        await cluster.formed()


@pytest.mark.parametrize("is_running", [True, False])
def test_a_removed_node_joins_again_only_with_an_empty_directory(is_running):
    run(removed_node_stays_out(is_running=is_running))


def test_mutant_that_asks_the_seeds_despite_its_data():
    edit = "self._record == NO_RECORD or self._is_confirmed or is_committed or is_removed", "self._is_confirmed"
    with edited(mutant("joiner", "Joiner._is_done", *edit)), pytest.raises(AssertionError, match="it is back"):
        run(removed_node_stays_out(is_running=False))


async def addition_is_lost():
    async with Running() as cluster:
        leader = await cluster.leader()
        others = [name for name in THREE if name != leader]
        cluster.options["n4"]["join"] = [f"{leader}:7000"]
        cluster.network.part([leader, "n4"], others)
        await cluster.start("n4")
        await until(lambda: cluster.nodes["n4"].status().last_index, "n4 has entries")
        cluster.kill(leader, power=True)
        cluster.kill("n4", power=True)
        cluster.heal()
        assert (await cluster.membership()).nodes == THREE

        await cluster.start(leader, "n4")

        await cluster.formed()


def test_a_node_asks_again_if_its_addition_is_lost_after_it_has_received_entries():
    run(addition_is_lost())


def test_mutant_that_takes_entries_for_membership():
    edit = "self._record == NO_RECORD or", "True or"
    with edited(mutant("joiner", "Joiner._is_done", *edit)), pytest.raises(AssertionError, match="n4"):
        run(addition_is_lost())


@pytest.mark.parametrize("seed", sweep(range(40), always=range(3), in_ci=5))
def test_nodes_join_while_leaders_fail(seed):
    async def main():
        async with Running(6) as cluster:
            chance = cluster._chance
            await cluster.start(*cluster.names[3:])
            for _ in range(6):
                await asyncio.sleep(chance.choice((0.001, 0.003, 0.01, 0.1)) * chance.uniform(0.5, 2))
                name = chance.choice([await cluster.leader(), chance.choice(cluster.names)])
                cluster.kill(name, power=chance.random() < 0.5)
                await cluster.start(name)
            await cluster.formed()
            assert await cluster.nodes["n6"].query(b"k") == b"1"

    run(main(), seed=seed)


@virtual
async def test_a_follower_forwards_proposals_to_the_peer_address_of_its_leader():
    cluster = Running(3)
    for name in THREE:
        cluster.options[name] |= {"bind_address": f"{name}:7001", "peer_bind_address": cluster.addresses[name]}
    await cluster.start(*THREE)
    await cluster.formed()

    for name in THREE:
        await cluster.nodes[name].propose(f"{name}=1".encode(), timeout=LONG_ENOUGH)

    await until(lambda: all(set(node.state_machine.pairs) == set(THREE) for node in cluster.nodes.values()), "applied")
    await cluster.stop()
