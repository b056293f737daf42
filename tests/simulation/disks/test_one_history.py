"""Wiped and rolled-back disks neither split a cluster nor lose a write silently.

Each scenario has a mutant, which removes the rule that it depends on.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from copy import deepcopy
from dataclasses import replace
from unittest.mock import patch

import pytest
from prometheus_client import generate_latest

from replog.errors import NodeStopped, OutcomeUnknown
from replog.history import History
from replog.net.dial import ConnectFailed
from replog.raft.rules.membership import AddLearner, RemoveNode
from replog.replica.admission import table
from replog.storage import hard_state
from replog.storage.quorum_recovery import execute_lost_quorum_recovery, plan_lost_quorum_recovery
from replog.testing.shell import run
from tests.machinery.mutants.planting import Edit, edited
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
from tests.support.sweeps import sweep

pytestmark = pytest.mark.usefixtures("old_versions")

LONG_ENOUGH = 8
"""Seconds in which nodes that may found a cluster or elect a leader have done so."""


async def start(cluster, name, initial_members):
    """Start a node with its own list."""
    cluster.config = replace(
        cluster.config, initial_members={each: cluster.addresses[each] for each in initial_members}
    )
    await cluster.start(name)


async def grow(cluster, leader, *names):
    for name in names:
        await start(cluster, name, ())
        await cluster.nodes[leader].change_membership([AddLearner(node=name, address=cluster.addresses[name])])
        await until(lambda name=name: cluster.nodes[leader].status().membership.is_voter(name), "promoted")
        await asyncio.sleep(1)


async def write(cluster, name, text):
    await cluster.nodes[name].propose(text.encode(), timeout=LONG_ENOUGH)
    await asyncio.sleep(1)


async def grown_cluster():
    cluster = cluster_of()
    await start(cluster, "n1", ["n1"])
    await write(cluster, "n1", "old=1")
    await grow(cluster, "n1", "n2", "n3")
    return cluster


def fenced(cluster):
    return sorted(name for name, node in cluster.nodes.items() if node.status().fenced)


def pairs(cluster, name):
    return cluster.nodes[name].state_machine.pairs


def recover(cluster, name):
    disk = cluster.disks[name]
    execute_lost_quorum_recovery(plan_lost_quorum_recovery("data", fs=disk), fs=disk)


def images_of(cluster, *names):
    """Snapshots of running nodes' disks."""
    images = {name: image_of(cluster, name) for name in names}
    for image in images.values():
        image.process_exit()
    return images


def roll_back(cluster, images):
    for name in images:
        if name in cluster.nodes:
            cluster.kill(name)
    cluster.disks.update(images)


async def forked_cluster(*, writes=True):
    """The leader has a write that the others lost. They then continue without it."""
    cluster = cluster_of()
    await cluster.start()
    intact, *others = await whole(cluster)
    images = images_of(cluster, *others)
    await write(cluster, intact, "lost=1")
    await cluster.stop(intact)
    roll_back(cluster, images)
    await cluster.start(*others)
    leader = await cluster.leader()
    if writes:
        await write(cluster, leader, "new=1")
    return cluster, intact, others


# -- founding ------------------------------------------------------------------------------------


async def wiped_founder_that_is_reached():
    cluster = await grown_cluster()
    wipe(cluster, "n1")
    await write(cluster, "n2", "new=1")
    await start(cluster, "n1", ["n1"])
    await asyncio.sleep(LONG_ENOUGH)
    assert pairs(cluster, "n1") == {"old": "1", "new": "1"}, "unsafe: a second cluster"
    await whole(cluster)
    await cluster.stop()


async def wiped_founder_that_is_cut_off():
    cluster = await grown_cluster()
    wipe(cluster, "n1")
    cluster.cut("n1")
    await start(cluster, "n1", ["n1"])
    await write(cluster, "n1", "own=1")
    cluster.heal()
    await asyncio.sleep(LONG_ENOUGH)
    assert fenced(cluster) == ["n1"], "unsafe: two clusters serve"
    await write(cluster, "n2", "new=1")
    assert [(each.node, each.kind) for each in cluster.nodes["n2"].status().history_conflicts] == [("n1", "foreign")]
    assert b'replog_history_conflicts{kind="foreign"} 1.0' in generate_latest(cluster.nodes["n2"].registry)
    assert b"replog_fenced 1.0" in generate_latest(cluster.nodes["n1"].registry)

    cluster.cut("n1")
    await cluster.restart("n1")
    with pytest.raises(NodeStopped, match=r"n1 founded history \w{32} with an empty data directory"):
        await cluster.nodes["n1"].propose(b"more=1")
    cluster.heal()
    wipe(cluster, "n1")
    await cluster.start("n1")
    await whole(cluster)
    await cluster.stop()


async def wiped_majority_whose_survivor_is_down():
    async with cluster_of() as cluster:
        survivor, *wiped = await whole(cluster)
        await write(cluster, survivor, "old=1")
        await cluster.stop(survivor)
        for name in wiped:
            wipe(cluster, name)
        await cluster.start(*wiped)
        await asyncio.sleep(5 * LONG_ENOUGH)
        assert not cluster.leaders(), "unsafe: a second cluster"
        assert f"not connected: {survivor}" in cluster.nodes[wiped[0]].not_ready_reason()
        await cluster.start(survivor)
        await until(lambda: "replog recover" in cluster.nodes[wiped[0]].not_ready_reason(), "it names the remedy")

        await cluster.stop()
        recover(cluster, survivor)
        await cluster.start(survivor)
        await write(cluster, survivor, "new=1")
        await grow(cluster, survivor, *wiped)
        assert pairs(cluster, wiped[0]) == {"old": "1", "new": "1"}


async def wiped_founder_that_restarts_alone():
    cluster = await grown_cluster()
    cluster.kill("n2")
    wipe(cluster, "n1")
    await start(cluster, "n1", ["n1"])
    await asyncio.sleep(3)
    await cluster.stop()
    await start(cluster, "n1", ["n1"])
    await asyncio.sleep(LONG_ENOUGH)
    assert not cluster.leaders(), "unsafe: a second cluster"
    assert "n3 of the same cluster has a log" in cluster.nodes["n1"].not_ready_reason()
    await cluster.stop()


async def removed_nodes_that_return_empty():
    async with cluster_of() as cluster:
        leader, *removed = await whole(cluster)
        for name in removed:
            await cluster.nodes[leader].change_membership([RemoveNode(node=name)])
        await until(lambda: not cluster.nodes[leader].status().peers, "they know")
        for name in removed:
            wipe(cluster, name)
        await cluster.start(*removed)
        await asyncio.sleep(LONG_ENOUGH)
        assert cluster.leaders() == [leader], "unsafe: a second cluster"


async def corrupt_survivor():
    async with cluster_of() as cluster:
        survivor, *wiped = await whole(cluster)
        await write(cluster, survivor, "old=1")
        await cluster.stop()
        disk = cluster.disks[survivor]
        disk.flip_bits(next(path for path in disk.paths() if path.endswith(".wal")), 40, 1)
        for name in wiped:
            wipe(cluster, name)
        await cluster.start()
        await asyncio.sleep(LONG_ENOUGH)
        assert not any(cluster.nodes[name].status().last_index for name in wiped), "unsafe: a second cluster"


# -- disks that go back in time ------------------------------------------------------------------


async def rolled_back_majority_beside_the_intact_node():
    async with cluster_of() as cluster:
        intact, *others = await whole(cluster)
        images = images_of(cluster, *others)
        await write(cluster, intact, "kept=1")
        roll_back(cluster, images)
        await until(lambda: not cluster.leaders(), "it steps down")
        await cluster.start(*others)
        await asyncio.sleep(0.1)
        await cluster.stop()
        await cluster.start(*others)
        await asyncio.sleep(LONG_ENOUGH)
        assert not cluster.leaders(), "unsafe: a leader lacks a write that is known to be committed"
        assert "is committed, and this log lacks it" in cluster.nodes[others[0]].not_ready_reason()
        await cluster.start(intact)
        await whole(cluster)
        assert pairs(cluster, others[0]) == {"kept": "1"}


async def branches_that_meet():
    cluster, intact, others = await forked_cluster()
    await cluster.start(intact)
    await asyncio.sleep(LONG_ENOUGH)
    assert fenced(cluster) == list(cluster.names), "unsafe: the cluster continues without a write"
    parent = cluster.nodes[intact].status().history_id

    await cluster.stop()
    await cluster.start(*others)
    assert fenced(cluster) == others
    await cluster.stop()
    recover(cluster, intact)
    await cluster.start(intact)
    assert await cluster.nodes[intact].query(b"lost", timeout=LONG_ENOUGH) == b"1"
    status = cluster.nodes[intact].status()
    assert status.history_id not in ("", parent)
    assert status.parent_history_id == parent
    for name in others:
        wipe(cluster, name)
    await grow(cluster, intact, *others)
    await whole(cluster)
    await cluster.stop()


async def conflict_that_only_a_follower_sees():
    cluster, intact, others = await forked_cluster()
    leader = await cluster.leader()
    cluster.network.part([intact], [leader])
    await cluster.start(intact)
    await asyncio.sleep(LONG_ENOUGH)
    assert leader in fenced(cluster), "unsafe: the leader does not learn of the conflict"
    assert set(others) <= set(fenced(cluster))
    await cluster.stop()


async def branches_with_equal_terms():
    async with cluster_of() as cluster:
        await whole(cluster)
        await cluster.stop()
        image = image_of(cluster, "n1")
        for names, text in ((("n1", "n2"), "first=1"), (("n1", "n3"), "second=1")):
            cluster.disks["n1"] = deepcopy(image)
            await cluster.start(*names)
            await write(cluster, await cluster.leader(), text)
            await cluster.stop()
        await cluster.start("n2", "n3")
        ends = {node._group.owner.replica.core.last_entry for node in cluster.nodes.values()}
        assert len(ends) == 1
        await asyncio.sleep(LONG_ENOUGH)
        assert fenced(cluster) == ["n2", "n3"], "unsafe: different logs pass as equal"


async def branch_that_arrives_through_a_third_node():
    """Its handshake with the intact node was made while its log was still a common prefix."""
    async with cluster_of(count=5) as cluster:
        intact, lagging, other, *lost = await whole(cluster)
        await cluster.stop(lagging, other)
        images = images_of(cluster, *lost)
        await write(cluster, intact, "lost=1")
        await cluster.stop(intact)
        roll_back(cluster, images)
        await cluster.start(other, *lost)
        await write(cluster, await cluster.leader(), "new=1")
        cluster.network.part([intact, lagging], [other, *lost])
        await cluster.start(intact, lagging)
        await asyncio.sleep(3)
        for name in (other, *lost):
            cluster.network.link(name, lagging).change(cut=False)
            cluster.network.link(lagging, name).change(cut=False)
        await asyncio.sleep(LONG_ENOUGH)
        assert fenced(cluster) == list(cluster.names), "unsafe: the cluster continues without a write"


async def rolled_back_founder_without_writes():
    cluster = cluster_of()
    await start(cluster, "n1", ["n1"])
    await write(cluster, "n1", "old=1")
    images = images_of(cluster, "n1")
    await grow(cluster, "n1", "n2", "n3")
    roll_back(cluster, images)
    await write(cluster, "n2", "new=1")
    cluster.cut("n1")
    await start(cluster, "n1", ["n1"])
    await asyncio.sleep(1)
    await cluster.restart("n1")
    await asyncio.sleep(1)
    cluster.heal()
    await asyncio.sleep(LONG_ENOUGH)
    assert fenced(cluster) == ["n1"], "unsafe: the healthy majority has stopped, or the branch has not"
    await write(cluster, "n2", "newer=1")
    await cluster.stop()


async def rollback_that_another_leader_must_readmit():
    async with cluster_of() as cluster:
        leader, victim, third = await whole(cluster)
        images = images_of(cluster, victim)
        await write(cluster, leader, "k=1")
        roll_back(cluster, images)
        before = cluster.nodes[leader].status().membership.members[victim].incarnation
        for link in ((leader, victim), (victim, leader)):
            cluster.network.link(*link).change(refuse=True)
        await cluster.start(victim)
        await until(lambda: victim not in cluster.nodes[third].status().peer_errors, "the third node is connected")
        cluster.network.link(victim, leader).change(refuse=False)
        await until(lambda: cluster.nodes[victim].status().incarnation != before, "detected")
        await cluster.nodes[leader].transfer_leadership(third)
        await asyncio.sleep(LONG_ENOUGH)
        assert "member_readmitted" in repairs(cluster.nodes[third]), "unsafe: never readmitted"


async def cluster_that_n3_holds_at_version_4():
    """Snapshots of version 4 have erased the leader's first entry, and with it the id."""
    cluster = cluster_of(cluster_version_max=4, trailing_entries=0, snapshots_retained=1, segment_bytes_max=4096)
    await cluster.start()
    await whole(cluster)
    cluster._node_options["cluster_version_max"] = 5
    for name in ("n1", "n2"):
        await cluster.restart(name)
        leader, *_ = await whole(cluster)
    if leader != "n1":
        await cluster.nodes[leader].transfer_leadership("n1")
    for _ in range(6):
        await write(cluster, "n1", "k=" + "x" * 3000)
    for node in cluster.nodes.values():
        await node.take_snapshot()
    return cluster


async def upgrade_that_only_the_leader_completes():
    cluster = await cluster_that_n3_holds_at_version_4()
    await cluster.restart("n3")
    while cluster.nodes["n1"].status().cluster_version < 5:
        await asyncio.sleep(0.0005)
    cluster.cut("n1")
    await asyncio.sleep(0.1)
    for name in cluster.names:
        cluster.kill(name)
    await cluster.start()
    await asyncio.sleep(3)
    assert len({node.status().history_id for node in cluster.nodes.values()} - {""}) == 1, "unsafe: two ids"
    cluster.heal()
    await whole(cluster)
    await cluster.nodes[await cluster.leader()].transfer_leadership()
    await asyncio.sleep(2)
    assert len({stored_history(cluster, name) for name in cluster.names}) == 1
    await cluster.stop()


# -- without a leader ----------------------------------------------------------------------------


@pytest.mark.parametrize(("count", "lost"), sweep([(2, [0]), (2, [1]), (4, [0, 1]), (4, [2, 3]), (6, [0, 2, 4])]))
@pytest.mark.parametrize("has_list", [True, False])
@virtual
async def test_half_of_the_voters_rejoin_the_intact_half(count, lost, has_list):
    async with cluster_of(count=count) as cluster:
        names = await whole(cluster)
        await write(cluster, names[0], "k=1")
        for at in lost:
            wipe(cluster, names[at])
        for at in lost:
            await start(cluster, names[at], cluster.names if has_list else ())
        await whole(cluster)
        assert all(pairs(cluster, name) == {"k": "1"} for name in names)


async def wiped_majority_beside_a_lagging_node():
    async with cluster_of() as cluster:
        leader, other, lagging = await whole(cluster)
        await cluster.stop(lagging)
        await write(cluster, leader, "k=1")
        wipe(cluster, leader)
        wipe(cluster, other)
        await cluster.start()
        await asyncio.sleep(LONG_ENOUGH)
        assert not cluster.leaders(), "unsafe: a write is given up silently"


async def wiped_node_beside_an_outdated_membership():
    """For all that n1 knows, n2 may have promoted n3, and have committed with it alone."""
    cluster = cluster_of(auto_promote=False)
    for name in ("n1", "n2"):
        await start(cluster, name, ["n1", "n2"])
    await write(cluster, "n1", "old=1")
    await start(cluster, "n3", ())
    leader = cluster.nodes[await cluster.leader()]
    await leader.change_membership([AddLearner(node="n3", address=cluster.addresses["n3"])])
    await asyncio.sleep(1)
    cluster.cut("n3")
    wipe(cluster, "n2")
    await start(cluster, "n2", ["n1", "n2"])
    await asyncio.sleep(LONG_ENOUGH)
    assert "member_readmitted" not in repairs(cluster.nodes["n2"]), "unsafe: resumed without hearing every member"
    cluster.heal()
    await until(lambda: pairs(cluster, "n2") == {"old": "1"}, "it rejoins")
    await cluster.stop()


def _edit(module, function, old, new):
    return Edit(f"replog.replica.admission.{module}", function, old, new)


NO_EVIDENCE = _edit("identity", "Identity.cluster_seen", "if not self.has_data and", "if False and")
NO_UNANIMITY = Edit("replog.raft.state", "State.__init__", "elif is_initial_member and", "elif False and")
MUTANTS = {
    wiped_founder_that_is_reached: NO_EVIDENCE,
    wiped_founder_that_is_cut_off: _edit("identity", "Identity._mint", "founders=founders", "founders=()"),
    wiped_majority_whose_survivor_is_down: NO_UNANIMITY,
    wiped_founder_that_restarts_alone: _edit("judge", "ClaimJudge._compare", "if is_listed and", "if False and"),
    removed_nodes_that_return_empty: NO_EVIDENCE,
    corrupt_survivor: NO_EVIDENCE,
    rolled_back_majority_beside_the_intact_node: _edit(
        "judge", "ClaimJudge._compare", "if is_news and", "if False and"
    ),
    branches_that_meet: _edit("table", "_is_fork", "m.is_forked", "False"),
    conflict_that_only_a_follower_sees: _edit("table", "fork", "reason=reason", "reason=reason, spreads=False"),
    branches_with_equal_terms: _edit(
        "admission", "Admission.begin_term", 'random[16:], "little") >> 1', 'b"", "little")'
    ),
    branch_that_arrives_through_a_third_node: _edit("table", "_is_fork", "m.is_forked", "False"),
    rolled_back_founder_without_writes: _edit("table", "_lacks_writes", "other.written", "other.committed"),
    upgrade_that_only_the_leader_completes: Edit(
        "replog.replica.log.timeline", "LogTimeline._note_histories", "decode_history(frames.payloads[at])", "None"
    ),
    rollback_that_another_leader_must_readmit: Edit(
        "replog.transport.inbound", "InboundConnections.close_replaced", "!= self.identity.generation", "< 0"
    ),
    wiped_majority_beside_a_lagging_node: _edit(
        "readmission", "Readmission._of_every_quorum", "== len(voters)", ">= len(voters)"
    ),
    wiped_node_beside_an_outdated_membership: _edit(
        "readmission", "Readmission._of_every_quorum", "if is_complete and", "if"
    ),
}


@pytest.mark.parametrize("seed", sweep(range(1, 5), in_ci=1))
@pytest.mark.parametrize("scenario", MUTANTS)
def test_the_rule_holds(scenario, seed):
    run(scenario(), seed=seed)


@pytest.mark.long
@pytest.mark.parametrize("scenario", MUTANTS)
def test_the_scenario_finds_its_mutant(scenario):
    second_guard = [NO_UNANIMITY] if scenario in (removed_nodes_that_return_empty, corrupt_survivor) else []
    with edited(MUTANTS[scenario], *second_guard), pytest.raises(AssertionError, match="unsafe"):
        run_with_seeds(scenario)


@virtual
async def test_a_cluster_is_founded_without_a_missing_member_once_the_list_omits_it(caplog):
    cluster = cluster_of()
    await cluster.start("n1", "n2")
    await asyncio.sleep(5 * LONG_ENOUGH)
    assert not cluster.leaders()
    warnings = [each for each in caplog.messages if "all of initial_members" in each]
    assert sorted(each[:2] for each in warnings) == ["n1", "n2"]
    assert all("not connected: n3" in each and "remove" in each for each in warnings)

    await cluster.stop()
    for name in ("n1", "n2"):
        await start(cluster, name, ["n1", "n2"])
    await write(cluster, "n1", "k=1")
    await grow(cluster, "n1", "n3")
    assert pairs(cluster, "n3") == {"k": "1"}
    await cluster.stop()


# -- the id --------------------------------------------------------------------------------------


def stored_history(cluster, name) -> History:
    return hard_state.load(cluster.disks[name], "data").history.history


@virtual
async def test_all_nodes_keep_one_id_in_their_hard_state_log_and_snapshots():
    async with cluster_of(trailing_entries=0) as cluster:
        leader, victim, _ = await whole(cluster)
        await write(cluster, leader, "k=1")
        minted = stored_history(cluster, leader)
        wipe(cluster, victim)
        await cluster.start(victim)
        await whole(cluster)
        for name, node in cluster.nodes.items():
            assert node.status().history_id == minted.id
            assert stored_history(cluster, name) == (await node.take_snapshot()).timeline.history == minted
            assert minted.id.encode() in node._group.owner.replica.storage.read_frames(1, 1, 1).payloads[0]


@virtual
async def test_a_cluster_gets_its_id_when_its_version_rises():
    async with cluster_of(cluster_version_max=4) as cluster:
        await write(cluster, (await whole(cluster))[0], "k=1")
        cluster._node_options["cluster_version_max"] = 5
        for name in cluster.names:
            assert all(hard_state.load(disk, "data").cluster_version == 4 for disk in cluster.disks.values())
            await cluster.stop(name)
            await cluster.start(name)
            await whole(cluster)
        await asyncio.sleep(1)
        (minted,) = {stored_history(cluster, name) for name in cluster.names}
        assert minted is not None
        assert not minted.founders


@virtual
async def test_an_idle_cluster_stays_established_across_a_restart(monkeypatch):
    monkeypatch.setattr(table, "ESTABLISHED_MS", 4_000)
    cluster = await grown_cluster()
    await cluster.stop()
    wipe(cluster, "n1")
    await start(cluster, "n1", ["n1"])
    await asyncio.sleep(6)
    await cluster.restart("n1")
    await start(cluster, "n3", ())
    await asyncio.sleep(2)
    assert [each.kind for each in cluster.nodes["n1"].status().history_conflicts] == ["foreign"]
    assert not fenced(cluster)
    await cluster.stop()


@virtual
async def test_a_learner_of_a_recovered_cluster_may_restart_while_it_replays_the_parent():
    cluster = cluster_of(snapshot_entries=0, snapshot_bytes=0, append_entries_max=1, in_flight_messages_max=1)
    await cluster.start()
    survivor, learner, _ = await whole(cluster)
    await cluster.nodes[survivor].propose_many([b"k=1"] * 200)
    await cluster.stop()
    recover(cluster, survivor)
    wipe(cluster, learner)
    await cluster.start(survivor)
    await write(cluster, survivor, "k=2")
    await start(cluster, learner, ())
    cluster.network.link(survivor, learner).change(latency_seconds=0.05)
    await cluster.nodes[survivor].change_membership([AddLearner(node=learner, address=cluster.addresses[learner])])
    await until(lambda: cluster.nodes[learner].status().last_index > 20, "it catches up")
    await cluster.restart(learner)
    assert cluster.nodes[learner].status().membership.epoch == 0
    await until(lambda: pairs(cluster, learner) == {"k": "2"}, "it has caught up")
    await cluster.stop()


@pytest.mark.parametrize("is_connected_early", [False, True])
@virtual
async def test_a_proposal_is_not_forwarded_to_another_history(monkeypatch, is_connected_early):
    monkeypatch.setattr(table, "ESTABLISHED_MS", 0)  # so that n1 is foreign, and not fenced
    async with cluster_of() as cluster:
        await whole(cluster)
        await cluster.stop()
        wipe(cluster, "n1")
        await start(cluster, "n1", ["n1"])
        await write(cluster, "n1", "own=1")
        await start(cluster, "n3", cluster.names)
        if is_connected_early:
            with suppress(OutcomeUnknown):
                await cluster.nodes["n3"].propose(b"own=1", timeout=1)
        await asyncio.sleep(2)

        with pytest.raises(OutcomeUnknown):
            await cluster.nodes["n3"].propose(b"stray=1", timeout=LONG_ENOUGH)
        assert cluster.leaders() == ["n1"]
        assert pairs(cluster, "n1") == {"own": "1"}


@pytest.mark.parametrize("seed", sweep(range(1, 4), in_ci=1))
@pytest.mark.parametrize("victims", [["n1"], ["n1", "n2", "n3"]])
def test_the_id_survives_a_crash_before_any_node_has_recorded_it(victims, seed):
    async def scenario():
        cluster = await cluster_that_n3_holds_at_version_4()
        await cluster.restart("n2")
        await whole(cluster)
        await cluster.restart("n3")
        while cluster.nodes["n1"]._group.owner.replica.storage.recovered.cluster_version < 5:
            await asyncio.sleep(0.0001)
        for name in victims:
            cluster.kill(name)
        await cluster.start(*victims)
        await write(cluster, (await whole(cluster))[0], "a=1")
        (minted,) = {stored_history(cluster, name) for name in cluster.names}
        assert minted is not None
        await cluster.stop()

    run(scenario(), seed=seed)


@virtual
async def test_a_recovery_after_an_upgrade_knows_its_parent():
    cluster = await cluster_that_n3_holds_at_version_4()
    await cluster.restart("n3")
    await write(cluster, (await whole(cluster))[0], "a=1")
    parent = stored_history(cluster, "n3").id
    await cluster.stop()
    recover(cluster, "n3")
    await cluster.start("n3")
    await write(cluster, "n3", "b=1")
    assert stored_history(cluster, "n3").parent == parent
    await cluster.stop()


@virtual
async def test_a_wiped_voter_rejoins_after_another_has_resumed_beside_a_learner():
    cluster = cluster_of(count=5, auto_promote=False)
    voters = cluster.names[:4]
    for name in voters:
        await start(cluster, name, voters)
    leader = await cluster.leader()
    await write(cluster, leader, "k=1")
    await start(cluster, "n5", ())
    await cluster.nodes[leader].change_membership([AddLearner(node="n5", address=cluster.addresses["n5"])])
    await asyncio.sleep(2)
    wiped = [name for name in voters if name != leader][1:]
    for name in wiped:
        wipe(cluster, name)
    for name in wiped:
        await start(cluster, name, voters)
        await asyncio.sleep(0.4)
    while len(late := [name for name in wiped if cluster.nodes[name].term < 1000]) == 2:
        await asyncio.sleep(0.0002)
    cluster.kill(late[0])
    await asyncio.sleep(2)
    await start(cluster, late[0], voters)
    await until(lambda: all(pairs(cluster, name) == {"k": "1"} for name in wiped), "they rejoin")
    await cluster.stop()


@virtual
async def test_a_voter_that_was_repaired_counts_as_intact():
    async with cluster_of(count=4) as cluster:
        leader, repaired, *_ = await whole(cluster)
        for number in range(3):
            await write(cluster, leader, f"k{number}=" + "x" * 3000)
        cluster.kill(repaired)
        disk = cluster.disks[repaired]
        path = max(path for path in disk.paths() if path.endswith(".wal"))
        data = disk.files()[path]
        sector = (data.rfind(b"k2=") + 1500) // 512 * 512
        for offset in range(sector, sector + 512):
            disk.flip_bits(path, offset, data[offset])
        await cluster.start(repaired)
        await asyncio.sleep(3)
        other, *wiped = (name for name in await whole(cluster) if name != repaired)
        for name in wiped:
            wipe(cluster, name)
        await cluster.restart(other)
        await cluster.start(*wiped)
        await whole(cluster)


@virtual
async def test_a_voter_that_is_repaired_without_a_leader_counts_as_intact():
    async with cluster_of(count=4) as cluster:
        leader, repaired, *wiped = await whole(cluster)
        for number in range(3):
            await write(cluster, leader, f"k{number}=" + "x" * 3000)
        await cluster.stop()
        disk = cluster.disks[repaired]
        path = max(path for path in disk.paths() if path.endswith(".wal"))
        disk.flip_bits(path, disk.files()[path].rfind(b"k1=") + 100, 1)
        for name in wiped:
            wipe(cluster, name)
        await cluster.start()
        await whole(cluster)


@virtual
async def test_a_proposal_is_not_forwarded_to_another_history_before_the_first_handshake():
    async with cluster_of() as cluster:
        await whole(cluster)
        await cluster.stop()
        wipe(cluster, "n1")
        await start(cluster, "n1", ["n1"])
        await write(cluster, "n1", "own=1")
        with patch("replog.transport.peer.dial", side_effect=ConnectFailed("the peer connection is late")):
            await start(cluster, "n3", cluster.names)
            with pytest.raises(OutcomeUnknown):
                await cluster.nodes["n3"].propose(b"stray=1", timeout=LONG_ENOUGH)
        assert pairs(cluster, "n1") == {"own": "1"}


async def sole_voter_and_learner():
    cluster = cluster_of(count=2, auto_promote=False)
    await start(cluster, "n1", ["n1"])
    await start(cluster, "n2", ())
    await cluster.nodes[await cluster.leader()].change_membership(
        [AddLearner(node="n2", address=cluster.addresses["n2"])]
    )
    await write(cluster, "n1", "old=1")
    await asyncio.sleep(2)
    return cluster


@virtual
async def test_a_learner_follows_a_sole_voter_that_has_lost_its_hard_state():
    cluster = await sole_voter_and_learner()
    lose_hard_state(cluster, "n1")
    await start(cluster, "n1", ["n1"])
    await write(cluster, "n1", "new=1")
    await until(lambda: pairs(cluster, "n2") == {"old": "1", "new": "1"}, "the learner follows")
    await cluster.stop()


@virtual
async def test_a_learner_keeps_a_write_that_its_sole_voter_has_lost():
    cluster = await sole_voter_and_learner()
    images = images_of(cluster, "n1")
    await write(cluster, "n1", "lost=1")
    roll_back(cluster, images)
    await start(cluster, "n1", ["n1"])
    await asyncio.sleep(2 * LONG_ENOUGH)
    assert pairs(cluster, "n2") == {"old": "1", "lost": "1"}
    assert not cluster.leaders()
    assert "`replog recover DATA_DIR`" in cluster.nodes["n1"].not_ready_reason()

    await cluster.stop()
    recover(cluster, "n2")
    await start(cluster, "n2", ())
    await write(cluster, "n2", "new=1")
    assert pairs(cluster, "n2") == {"old": "1", "lost": "1", "new": "1"}
    await cluster.stop()


@virtual
async def test_a_recovered_former_member_does_not_fence_a_node_by_adding_its_address():
    cluster = await grown_cluster()
    cluster.kill("n3")
    await cluster.nodes["n1"].change_membership([RemoveNode(node="n3")])
    await asyncio.sleep(LONG_ENOUGH)
    recover(cluster, "n3")
    await cluster.start("n3")
    await write(cluster, "n3", "copy=1")
    assert fenced(cluster) == []

    await cluster.nodes["n3"].change_membership([AddLearner(node="n2", address=cluster.addresses["n2"])])
    await asyncio.sleep(2)

    assert fenced(cluster) == []
    await write(cluster, "n2", "new=1")
    await cluster.stop()
