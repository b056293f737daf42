"""A member that has lost its directory or its hard state rejoins safely by itself."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from replog import Node
from replog.errors import HardStateCorrupt
from replog.raft.events import MembershipCommitted
from replog.raft.rules.membership import AddLearner, RemoveNode
from replog.testing.shell import VirtualCluster, run
from tests.machinery.mutants.planting import Edit, edited
from tests.simulation.disks.support import (
    FAST,
    Pairs,
    cluster_of,
    image_of,
    lose_hard_state,
    repairs,
    until,
    virtual,
    whole,
    wipe,
)


def recorded(cluster, at, name):
    return cluster.nodes[at].status().membership.members[name].incarnation


@pytest.mark.parametrize("fault", [wipe, lose_hard_state])
@virtual
async def test_each_member_in_turn_returns_as_a_learner_and_is_promoted(fault):
    learners = set()

    def observe(observed):
        for event in observed.events:
            if isinstance(event, MembershipCommitted):
                learners.update(event.membership.learners)

    async with VirtualCluster(Pairs, cluster_options=FAST, observers=[observe]) as cluster:
        for name in cluster.names:
            leader, *_ = await whole(cluster)
            await cluster.nodes[leader].propose(f"{name}=1".encode())
            await whole(cluster)
            assert name not in learners
            fault(cluster, name)
            await cluster.start(name)
            leader, *_ = await whole(cluster)
            assert name in learners
            assert repairs(cluster.nodes[leader])["member_readmitted"]
            assert ("hard_state_replaced" in repairs(cluster.nodes[name])) == (fault is lose_hard_state)
        for node in cluster.nodes.values():
            assert node.state_machine.pairs == {"n1": "1", "n2": "1", "n3": "1"}


@virtual
async def test_a_disk_that_was_rolled_back_is_readmitted():
    async with cluster_of() as cluster:
        leader, victim, _ = await whole(cluster)
        await cluster.stop(victim)
        image = image_of(cluster, victim)
        for _ in range(2):  # virtual runs have no random keys, so only their number reveals it
            await cluster.restart(victim)
            await cluster.nodes[leader].propose(b"k=1")
            await whole(cluster)
        before = recorded(cluster, leader, victim)
        cluster.kill(victim)
        cluster.disks[victim] = image
        await cluster.start(victim)
        await whole(cluster)
        assert recorded(cluster, leader, victim) != before
        assert cluster.nodes[victim].state_machine.pairs == {"k": "1"}


@virtual
async def test_the_setting_leaves_both_faults_to_an_operator():
    async with cluster_of(auto_readmit=False) as cluster:
        leader, victim, _ = await whole(cluster)
        lose_hard_state(cluster, victim)
        with pytest.raises(HardStateCorrupt, match="replog reset data --yes"):
            await cluster.start(victim)
        wipe(cluster, victim)
        await cluster.start(victim)
        await asyncio.sleep(10)
        assert cluster.nodes[victim].status().last_index == 0
        await cluster.nodes[leader].readmit_member(victim)
        await whole(cluster)


async def a_node_without_its_vote_elects_no_leader():
    """The write is on the leader and the victim. The third node must not win without it."""
    cluster = cluster_of()
    for disk in cluster.disks.values():
        disk.run_keys = None  # or they would reveal the loss even without a new incarnation
    async with cluster:
        leader, victim, third = await whole(cluster)
        await cluster.stop(victim)
        image = image_of(cluster, victim)
        cluster.kill(third)
        await cluster.start(victim)
        await cluster.nodes[leader].propose(b"k=1")
        cluster.kill(leader)
        cluster.kill(victim)
        cluster.disks[victim] = image
        lose_hard_state(cluster, victim)
        await cluster.start(victim, third)
        await asyncio.sleep(10)
        assert not cluster.leaders(), "a node that forgot its promises has voted"
        await cluster.start(leader)
        await whole(cluster)
        assert cluster.nodes[third].state_machine.pairs == {"k": "1"}


async def the_member_stays_while_its_address_leads_to_a_second_process():
    async with cluster_of() as cluster:
        leader, member, _ = await whole(cluster)
        before = cluster.nodes[leader].status().membership_index
        cluster.kill(member)
        original, config = cluster.disks[member], cluster.config
        # The member now runs elsewhere and connects from there. An empty twin has its address.
        cluster.disks[member] = image_of(cluster, member)
        cluster.disks[member].wipe()
        twins = VirtualCluster(Pairs, count=4, cluster_options={**FAST, "initial_members": config.initial_members})
        twins.disks["n4"] = original
        made = twins._make("n4")
        with cluster.machine("n4"):
            moved = Node(
                config,
                replace(made.config, node_id=member),
                made.state_machine,
                open_storage=made._open_storage,
                clock=asyncio.get_running_loop().time,
            )
            await asyncio.create_task(moved.start())
        await cluster.start(member)
        await asyncio.sleep(10)
        statuses = [cluster.nodes[leader].status().membership_index]
        with cluster.machine("n4"):
            await asyncio.create_task(moved.stop())
        assert statuses == [before], "a live member was replaced"
        await whole(cluster)


async def a_member_that_missed_a_readmission_follows_the_readmitted_leader():
    async with cluster_of(count=5) as cluster:
        leader, absent, victim, *_ = await whole(cluster)
        await cluster.stop(absent)
        wipe(cluster, victim)
        await cluster.start(victim)
        node = cluster.nodes[victim]
        await until(lambda: not node.not_ready_reason() and node.status().membership.is_voter(victim), "readmitted")
        await cluster.nodes[leader].transfer_leadership(victim)
        await cluster.start(absent)
        await whole(cluster)


async def a_second_cluster_neither_admits_nor_leads_a_survivor():
    """The operator shortens `initial_members`, although the cluster has run before."""
    async with cluster_of() as cluster:
        leader, *wiped = await whole(cluster)
        await cluster.nodes[leader].propose(b"old=1")
        cluster.kill(leader)
        for name in wiped:
            wipe(cluster, name)
        config = cluster.config
        cluster.config = replace(config, initial_members={name: cluster.addresses[name] for name in wiped})
        await cluster.start(*wiped)
        cluster.config = config
        await cluster.nodes[await cluster.leader()].propose_many([b"new=1"] * 20)
        await cluster.nodes[await cluster.leader()].transfer_leadership()
        await cluster.start(leader)
        last_index = cluster.nodes[leader].status().last_index
        await asyncio.sleep(10)
        assert cluster.nodes[leader].status().last_index == last_index, "two clusters have mixed their logs"
        assert all(cluster.nodes[name].status().fenced for name in wiped), "the second cluster still serves"


RULES = {
    a_node_without_its_vote_elects_no_leader: Edit(
        "replog.storage.corruption.lost_hard_state",
        "replace_hard_state",
        "path = join(directory, hard_state_file.FILE_NAME)",
        "stored = replace(stored, incarnation=member.incarnation)\n    path = join(directory, 'hard_state')",
    ),
    the_member_stays_while_its_address_leads_to_a_second_process: Edit(
        "replog.replica.admission.readmission", "Readmission._is_outdated", "self._is_connected(node)", "False"
    ),
    a_member_that_missed_a_readmission_follows_the_readmitted_leader: Edit(
        "replog.replica.admission.directories", "Directories.presented", "if peer.recorded_at > newest", "if False"
    ),
    a_second_cluster_neither_admits_nor_leads_a_survivor: Edit(
        "replog.replica.admission.judge", "ClaimJudge._compare", "table.OF_HISTORY", "()"
    ),
}


@pytest.mark.parametrize("scenario", RULES)
def test_the_rule_holds(scenario):
    run(scenario(), seed=1)


@pytest.mark.long
@pytest.mark.parametrize("scenario", RULES)
def test_the_scenario_finds_its_mutant(scenario):
    with (
        edited(RULES[scenario]),
        pytest.raises(AssertionError, match=r"has voted|was replaced|never: every|mixed|still serves"),
    ):
        run(scenario(), seed=1)


@virtual
async def test_a_sole_voter_replaces_its_hard_state_and_serves():
    async with cluster_of(count=1) as cluster:
        await whole(cluster)
        await cluster.nodes["n1"].propose(b"k=1")
        term = cluster.nodes["n1"].term
        lose_hard_state(cluster, "n1")
        await cluster.start("n1")
        await whole(cluster)
        assert await cluster.nodes["n1"].query(b"k") == b"1"
        assert cluster.nodes["n1"].term > term + 1


@pytest.mark.parametrize("offset", [4, 9, 700])
@virtual
async def test_a_flipped_bit_in_every_hard_state_is_repaired_from_the_second_record(offset):
    async with cluster_of() as cluster:
        leader, *_ = await whole(cluster)
        await cluster.nodes[leader].propose(b"k=1")
        before = cluster.nodes[leader].status().membership
        for name in cluster.names:
            cluster.kill(name)
            cluster.disks[name].flip_bits("data/hard_state", offset, 1)
        await cluster.start()
        await whole(cluster)
        for node in cluster.nodes.values():
            assert repairs(node) == {"hard_state_repaired": 1}
            assert node.status().membership == before
            assert await node.query(b"k") == b"1"


@virtual
async def test_a_member_that_is_removed_and_added_at_once_gets_its_incarnation_recorded():
    async with cluster_of() as cluster:
        leader, name, _ = await whole(cluster)
        await cluster.nodes[leader].change_membership([RemoveNode(node=name)])
        await cluster.nodes[leader].change_membership([AddLearner(node=name, address=cluster.addresses[name])])
        await until(lambda: cluster.nodes[leader].status().membership.members[name].incarnation, seconds=5)
