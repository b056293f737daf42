"""A majority has lost its hard state, so no leader can readmit those nodes."""

from __future__ import annotations

import asyncio

import pytest

from replog.raft.rules.membership import AddLearner
from replog.testing.shell import run
from tests.machinery.mutants.planting import Edit, edited
from tests.machinery.mutants.repair import WITHOUT_COMMIT_FLOOR
from tests.simulation.disks.support import (
    cluster_of,
    image_of,
    lose_hard_state,
    repairs,
    run_with_seeds,
    until,
    virtual,
    whole,
    wipe,
)
from tests.simulation.repair.scene import scene_with
from tests.support.sweeps import sweep

LONG_ENOUGH = 20
"""Seconds after which nodes that may resume have done so, and have elected a leader."""


async def written(cluster):
    """Commit k=1 on all nodes, and return their names with the leader's first."""
    names = await whole(cluster)
    await cluster.nodes[names[0]].propose(b"k=1")
    await until(lambda: all(node.status().cluster_version >= 4 for node in cluster.nodes.values()), "version 4")
    await asyncio.sleep(1)
    return names


async def restart_without_hard_state(cluster, *names):
    for name in names:
        lose_hard_state(cluster, name)
    await cluster.start(*names)


@pytest.mark.parametrize(("count", "first", "last"), sweep([(3, 0, 2), (3, 1, 3), (3, 0, 3), (2, 1, 2), (5, 0, 3)]))
@virtual
async def test_the_nodes_resume_their_incarnations(count, first, last):
    async with cluster_of(count=count) as cluster:
        names = await written(cluster)
        membership = cluster.nodes[names[0]].status().membership

        for _ in range(2):
            term = max(node.term for node in cluster.nodes.values())
            await restart_without_hard_state(cluster, *names[first:last])
            await whole(cluster)

            for name in names[first:last]:
                assert repairs(cluster.nodes[name]) == {"hard_state_replaced": 1, "member_readmitted": 1}
            for node in cluster.nodes.values():
                assert (await node.query(b"k"), node.status().membership) == (b"1", membership)
                assert node.term > term


@virtual
async def test_afterwards_a_majority_suffices_again_even_after_a_restart():
    async with cluster_of() as cluster:
        names = await written(cluster)
        await restart_without_hard_state(cluster, *names)
        await whole(cluster)
        await cluster.stop()

        await cluster.start(*names[1:])

        assert await cluster.nodes[await cluster.leader()].query(b"k") == b"1"


@virtual
async def test_they_wait_for_a_missing_member_and_name_it():
    async with cluster_of() as cluster:
        missing, *others = await written(cluster)
        cluster.kill(missing)
        await restart_without_hard_state(cluster, *others)
        await asyncio.sleep(LONG_ENOUGH)

        assert not cluster.leaders()
        assert f"waiting for {missing}; " in cluster.nodes[others[0]].not_ready_reason()

        await cluster.restart(others[0])
        await cluster.start(missing)
        await whole(cluster)


@virtual
async def test_one_member_without_auto_readmit_prevents_it():
    async with cluster_of() as cluster:
        intact, *others = await written(cluster)
        await cluster.stop()
        cluster._node_options["auto_readmit"] = False
        await cluster.start(intact)
        cluster._node_options["auto_readmit"] = True
        await restart_without_hard_state(cluster, *others)
        await asyncio.sleep(LONG_ENOUGH)

        assert f"waiting for {intact}; " in cluster.nodes[others[0]].not_ready_reason()


@virtual
async def test_a_learner_without_its_hard_state_takes_part():
    async with cluster_of(count=4) as cluster:
        leader, *_, learner = await written(cluster)
        await cluster.nodes[leader].change_membership([AddLearner(node=learner, stays=True)])
        await asyncio.sleep(1)

        await restart_without_hard_state(cluster, *cluster.names)

        await until(cluster.leaders, "a leader")
        assert await cluster.nodes[learner].query(b"k") == b"1"


@virtual
async def test_a_corrupt_entry_on_one_of_them_is_repaired_too():
    async with scene_with() as scene:
        for name in scene.cluster.names:
            lose_hard_state(scene.cluster, name)
        scene.flip("n1", 50)

        await scene.cluster.start()

        await whole(scene.cluster)
        await scene.check_everything_is_served()


async def rolled_back_majority():
    async with cluster_of() as cluster:
        leader, *others = await written(cluster)
        images = {}
        for name in others:
            cluster.kill(name)
            images[name] = image_of(cluster, name)
            await cluster.start(name)
            await whole(cluster)
        await cluster.nodes[leader].propose(b"k=2")
        for name in others:
            cluster.kill(name)
        cluster.disks.update(images)
        await restart_without_hard_state(cluster, *others)
        await until(lambda: all("member_readmitted" in repairs(cluster.nodes[name]) for name in others), "resumed")
        cluster.cut(leader)
        await asyncio.sleep(LONG_ENOUGH)
        assert not cluster.leaders(), "unsafe: a leader lacks an acknowledged write"
        assert not any(node.status().fenced for node in cluster.nodes.values()), "unsafe: there was such a leader"

        cluster.heal()
        await whole(cluster)
        assert await cluster.nodes[others[0]].query(b"k") == b"2"


async def third_member_wiped():
    async with cluster_of() as cluster:
        leader, *others = await written(cluster)
        wipe(cluster, leader)
        await restart_without_hard_state(cluster, *others)
        await cluster.start(leader)
        await asyncio.sleep(LONG_ENOUGH)
        assert all("member_readmitted" not in repairs(cluster.nodes[name]) for name in others), "unsafe: resumed"


async def third_member_without_the_end_of_its_log():
    async with scene_with() as scene:
        for name in scene.cluster.names:
            lose_hard_state(scene.cluster, name)
        scene.remove("n3", scene.paths("n3", ".wal")[-1])
        await scene.cluster.start()
        await asyncio.sleep(LONG_ENOUGH)
        assert "waiting for n3; " in scene.cluster.nodes["n1"].not_ready_reason(), "unsafe: resumed"


async def applied_entries_on_no_disk():
    async with scene_with() as scene:
        for name in scene.cluster.names:
            lose_hard_state(scene.cluster, name)
            scene.remove(name, scene.paths(name, ".wal")[-1])
        await scene.cluster.start()
        await asyncio.sleep(3 * LONG_ENOUGH)
        assert not scene.cluster.leaders(), "unsafe: acknowledged writes are given up"


async def forgotten_term():
    """Two nodes elect a leader, and then lose every trace of its term."""
    async with cluster_of() as cluster:
        old, *others = await written(cluster)
        for name in cluster.names:
            cluster.kill(name)
        images = {name: image_of(cluster, name) for name in others}
        await cluster.start(*others)
        used = cluster.nodes[await cluster.leader()].term
        for name in others:
            cluster.kill(name)
        cluster.disks.update(images)
        await restart_without_hard_state(cluster, *others)
        await cluster.start(old)
        await until(lambda: any("member_readmitted" in repairs(cluster.nodes[name]) for name in others), "resumed")
        assert max(cluster.nodes[name].term for name in others) > used, "unsafe: a term is used again"


def _reclaim(method, old, new):
    return Edit("replog.replica.admission.readmission", f"Readmission.{method}", old, new)


MUTANTS = {
    rolled_back_majority: Edit("replog.raft.rules.repair", "assume_promised", "state.promised = (term, index)", "pass"),
    third_member_wiped: _reclaim("resumption", " and not self._silent()", ""),
    third_member_without_the_end_of_its_log: _reclaim("_of_this_log", "== members[claim.node].incarnation", ""),
    applied_entries_on_no_disk: Edit(
        "replog.storage.corruption.lost_hard_state", "replace_hard_state", "is_end_readable and", ""
    ),
    forgotten_term: _reclaim("resumption", " + TERMS_SKIPPED", " + 1"),
}


@pytest.mark.parametrize("scenario", sweep(MUTANTS, always=[rolled_back_majority, forgotten_term]))
def test_they_stay_safe(scenario):
    run(scenario(), seed=1)


@pytest.mark.parametrize("scenario", sweep(MUTANTS))
def test_the_scenario_finds_its_mutant(scenario):
    with edited(MUTANTS[scenario], WITHOUT_COMMIT_FLOOR), pytest.raises(AssertionError, match="unsafe"):
        run_with_seeds(scenario)
