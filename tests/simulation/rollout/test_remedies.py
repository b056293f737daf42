"""Each refusal and each dispute is provoked, and its advice leads to a serving cluster."""

from __future__ import annotations

import asyncio
import re

import pytest

from replog import Unavailable
from replog.errors import ReplayDiverged
from replog.raft.rules.membership import AddLearner, AddVoter
from replog.storage.acceptance import AcceptanceFile
from replog.testing.shell import run
from tests.simulation.audit.support import KINDS as COUNTER_KINDS
from tests.simulation.audit.support import Counters, doubles_seven
from tests.simulation.disks.support import until, virtual, whole, wipe
from tests.simulation.rollout.shop import Shops, as_custom, as_object, as_opaque, as_sqlite
from tests.simulation.rollout.test_rollouts import redeploy
from tests.support.sweeps import sweep

each_kind = pytest.mark.parametrize("kind", sweep([as_object, as_sqlite, as_custom]))


def kept(node):
    return [each.text for each in node.status().repairs if each.kind == "state_kept"]


def advised_node(cluster):
    return re.search(r"run `replog accept (?:\S*data|DATA_DIR)` on (\w+)", cluster.blocked()[0])[1]


async def crash_after_an_order(cluster):
    """Only the leader has applied the last order. The others have stored all earlier ones."""
    roles = await cluster.by_role()
    await asyncio.sleep(0.5)
    for node in cluster.nodes.values():
        await node.take_snapshot()
    await cluster.order(cluster.nodes[roles[0]])
    for name in roles:
        cluster.kill(name)
    return roles


@each_kind
@virtual
async def test_a_developer_accepts_an_edit_after_a_kill_and_the_next_kill_needs_nothing(kind):
    async with Shops(kind, 1) as cluster:
        cluster.kill("n1")
        with pytest.raises(ReplayDiverged, match=r"run `replog accept .*data` on n1"):
            await cluster.deploy("fixed")
        cluster.accept("n1")
        cluster.seen = {1: 180}
        for _ in range(2):
            await cluster.start()
            await cluster.check("fixed")
            cluster.kill("n1")
        with pytest.raises(ReplayDiverged):
            await cluster.deploy("newest")


@each_kind
@pytest.mark.parametrize("options", [{}, {"snapshot_entries": 0, "snapshot_bytes": 0}])
@virtual
async def test_a_single_node_keeps_its_outcomes_with_the_code_that_the_refusal_names(kind, options):
    async with Shops(kind, 1, **options) as cluster:
        cluster.kill("n1")
        with pytest.raises(ReplayDiverged, match=r"restart the nodes with code version old.*only that fault fixed"):
            await cluster.deploy("fixed")
        await cluster.deploy("old")
        await cluster.ready()
        if options:
            await cluster.nodes["n1"].take_snapshot()
        await cluster.roll("fixed", "n1")
        await cluster.check("fixed")


@each_kind
@virtual
async def test_accepting_one_node_unblocks_a_replay_that_contradicts_the_record(kind):
    async with Shops(kind) as cluster:
        await crash_after_an_order(cluster)
        await cluster.deploy("fixed")
        await until(cluster.blocked, "the cluster is blocked")
        assert "gives other outcomes" in cluster.blocked()[0]
        cluster.accept(advised_node(cluster))
        cluster.seen[2] = 180
        await cluster.check("fixed", is_routine=False)


@each_kind
@pytest.mark.parametrize("remedy", ["keep", "accept"])
@virtual
async def test_a_leader_with_a_stored_provisional_state_offers_both_remedies(kind, remedy):
    async with Shops(kind, 2) as cluster:
        old, new = await cluster.by_role()
        await cluster.roll("fixed", new)
        await cluster.order(cluster.nodes[old])
        await asyncio.sleep(2)
        await cluster.nodes[new].take_snapshot()
        cluster.kill(old)
        await cluster.deploy("fixed", old)
        await until(cluster.blocked, "the cluster is blocked")
        if remedy == "accept":
            cluster.accept(advised_node(cluster))
            cluster.seen.clear()
        else:
            await redeploy(cluster, cluster.blocked()[0])
        await cluster.check("fixed", is_routine=False)


@virtual
async def test_stopping_the_node_that_does_not_apply_its_log_ends_the_wait_for_it():
    async with Shops(as_object) as cluster:
        leader, second, stuck = await crash_after_an_order(cluster)
        await cluster.deploy("refactored", stuck)
        cluster.nodes[stuck]._group.started().replica.state.trust.is_blocked = True
        await cluster.deploy("refactored", leader)
        await asyncio.sleep(25)
        assert f"If {stuck} makes no progress, stop it" in cluster.blocked()[0]
        await cluster.deploy("refactored", second)
        await cluster.stop(stuck)
        await cluster.check("refactored", is_routine=False)


async def the_acknowledging_node_is_awaited(kind=as_object):
    async with Shops(kind) as cluster:
        leader, *followers = await crash_after_an_order(cluster)
        await cluster.deploy("fixed", *followers)
        await until(lambda: len(cluster.blocked()) == 2, "both say why they wait")
        with pytest.raises(Unavailable, match=f"Start {leader}, which may have them"):
            await cluster.order(cluster.nodes[await cluster.leader()])
        await cluster.deploy("old", leader)
        await cluster.ready()
        await cluster.roll("fixed", leader)
        await cluster.check("fixed")


@each_kind
def test_new_code_waits_for_the_node_that_has_acknowledged_the_last_command(kind):
    run(the_acknowledging_node_is_awaited(kind), seed=1)


async def the_previous_code_on_one_node_unblocks(kind=as_object, role=1):
    async with Shops(kind) as cluster:
        name = (await crash_after_an_order(cluster))[role]
        await cluster.deploy("fixed")
        await until(cluster.blocked, "the cluster is blocked")
        await cluster.roll("old", name)
        await cluster.roll("fixed", name)
        await cluster.check("fixed")


@each_kind
@pytest.mark.parametrize("role", [0, 1])
def test_the_previous_code_on_any_node_keeps_the_outcomes(kind, role):
    run(the_previous_code_on_one_node_unblocks(kind, role), seed=1)


@pytest.mark.parametrize("remedy", ["keep", "accept"])
@virtual
async def test_the_advice_does_not_rely_on_a_canary_that_has_stored_its_state(remedy):
    async with Shops(as_custom) as cluster:
        leader, canary, other = await cluster.by_role()
        await cluster.order(cluster.nodes[leader])
        await cluster.roll("newest", canary)
        await cluster.order(cluster.nodes[leader])
        await asyncio.sleep(1)
        await cluster.roll("fixed", canary)
        cluster.kill(leader)
        cluster.kill(other)
        await cluster.deploy("fixed", leader, other)
        await until(cluster.blocked, "the cluster is blocked")
        advice = cluster.blocked()[0]
        assert "restart the nodes with code version old" in advice
        if remedy == "keep":
            await redeploy(cluster, advice)
        else:
            cluster.accept(advice.rpartition("` on ")[2])
            cluster.seen = dict.fromkeys(cluster.seen, 180)  # and not the canary's 181
        await cluster.check("fixed", is_routine=False)


@virtual
async def test_a_learner_of_a_blocked_cluster_can_be_promoted_and_accepted():
    async with Shops(as_custom) as cluster:
        leader, _, learner = await cluster.by_role()
        await cluster.nodes[leader].change_membership([AddLearner(node=learner, address=cluster.addresses[learner])])
        await cluster.order(cluster.nodes[leader])
        await asyncio.sleep(1)
        for name in cluster.names:
            cluster.kill(name)
        await cluster.deploy("fixed")
        await until(cluster.blocked, "the cluster is blocked")
        promotion = AddVoter(node=learner, address=cluster.addresses[learner])
        await cluster.nodes[await cluster.leader()].change_membership([promotion], timeout=5)
        cluster.accept(learner)
        cluster.seen = dict.fromkeys(cluster.seen, 180)
        await cluster.check("fixed", is_routine=False)


@each_kind
@pytest.mark.parametrize("role", [1, 2])
@virtual
async def test_an_operator_gives_up_on_the_acknowledging_node_which_keeps_its_state_when_it_returns(kind, role):
    async with Shops(kind) as cluster:
        roles = await crash_after_an_order(cluster)
        await cluster.deploy("fixed", *roles[1:])
        await until(cluster.blocked, "the cluster is blocked")
        cluster.accept(roles[role])
        cluster.seen[2] = 180
        await cluster.check("fixed")
        await cluster.deploy("old", roles[0])
        await until(lambda: kept(cluster.nodes[roles[0]]), "its state is kept")
        await cluster.roll("fixed", roles[0])
        await cluster.check("fixed", is_routine=False)


@virtual
async def test_a_replay_that_nothing_can_verify_is_reported():
    async with Shops(as_opaque, 1) as cluster:
        cluster.kill("n1")
        await cluster.deploy("fixed")
        await cluster.ready()
        (report,) = cluster.nodes["n1"].status().repairs
        assert "could not all be verified" in report.text


@pytest.mark.long
@pytest.mark.parametrize(("is_changed", "version"), [(False, "old"), (True, "old"), (True, "fixed"), (True, "newest")])
@virtual
async def test_nodes_that_all_run_different_code_survive_the_leader_and_report_a_change(is_changed, version):
    async with Shops(as_object) as cluster:
        leader, second, third = await cluster.by_role()
        await cluster.roll("fixed" if is_changed else "refactored", second)
        await cluster.roll("newest" if is_changed else "tidied", third)
        await asyncio.sleep(3)
        await cluster.order(cluster.nodes[leader])
        cluster.kill(leader)
        await asyncio.sleep(6)
        await cluster.order(cluster.nodes[second])
        await cluster.deploy(version, leader)
        await asyncio.sleep(3)
        node = cluster.nodes[leader]
        assert bool(node.status().divergences) == is_changed
        assert version != "old" or bool(kept(node)) == is_changed


@pytest.mark.parametrize(("hook", "seconds"), [("restore", 3), ("snapshot", 25)])
@virtual
async def test_the_old_code_continues_if_its_state_cannot_reach_the_new_code(hook, seconds):
    async with Shops(as_custom) as cluster:
        leader, *followers = await cluster.by_role()
        for name in followers:
            await cluster.stop(name)
            await cluster.order(cluster.nodes[leader])
            await cluster.deploy("fixed", name)
            broken = cluster.nodes[name if hook == "restore" else leader].state_machine
            setattr(broken, hook, lambda *_: 1 / 0)
            await asyncio.sleep(2)
        await asyncio.wait_for(cluster.order(cluster.nodes[leader]), seconds)
        assert set(cluster.seen.values()) == {179}
        delattr(broken, hook)
        await cluster.stop(*followers)
        await cluster.deploy("old", *followers)
        await cluster.check("old", is_routine=False)


@each_kind
@virtual
async def test_a_wiped_node_gets_the_outcomes_of_all_earlier_versions(kind):
    async with Shops(kind) as cluster:
        for version in ("fixed", "newest"):
            await cluster.roll(version, *cluster.names)
            await cluster.check(version)
        name = (await cluster.by_role())[1]
        wipe(cluster, name)
        await cluster.start(name)
        await cluster.check("newest", is_routine=False)
        assert not cluster.nodes[name].status().divergences


# -- one code version, whose nodes disagree --


@pytest.mark.parametrize("kind", sweep(COUNTER_KINDS))
@pytest.mark.parametrize(("role", "is_running"), [(0, True), (1, True), (1, False)])
@virtual
async def test_accepting_one_node_ends_a_dispute_and_keeps_the_other_states(kind, role, is_running):
    async with Counters(kind) as cluster:
        roles = await whole(cluster)
        for _ in range(20):  # an object's first calls would notice the change, and undo it
            await cluster.add(0)
        await asyncio.sleep(1)
        for number, name in enumerate(roles):
            cluster.tamper(name, 100 * number)
        await cluster.add(1)
        await until(lambda: all(node.status().disputed_since for node in cluster.nodes.values()), "a dispute")
        chosen = roles[role]
        if not is_running:
            await cluster.stop(chosen)
        (marker := AcceptanceFile(cluster.disks[chosen], "data")).create()
        if not is_running:
            await cluster.start(chosen)
        await until(lambda: not marker.exists(), "the state is adopted")
        await cluster.add(1)
        await asyncio.sleep(5)
        assert await cluster.totals() == {100 * role + 2}
        for name, node in cluster.nodes.items():
            assert (node.status().disputed_since, bool(kept(node))) == (None, name != chosen)


@pytest.mark.long
@pytest.mark.parametrize("kind", sweep(COUNTER_KINDS))
@pytest.mark.parametrize(
    ("count", "is_clean", "role", "total"),
    [(1, False, 0, 15), (3, False, 0, 15), (3, False, 1, 15), (3, True, 0, 8), (3, True, 1, 15)],
)
@virtual
async def test_accepting_one_node_ends_the_refusals_after_a_change_that_the_version_misses(
    kind, count, is_clean, role, total
):
    async with Counters(kind, count) as cluster:
        roles = await whole(cluster)
        await cluster.add(1)
        await asyncio.sleep(1)
        await cluster.add(7)
        for name in roles[1:]:
            cluster.kill(name)
        await cluster.stop() if is_clean else cluster.kill_all()
        errors = await cluster.deploy(doubles_seven)
        assert errors
        assert all("replog accept" in str(each) for each in errors.values())

        AcceptanceFile(cluster.disks[roles[role]], "data").create()
        await asyncio.sleep(1)

        assert not await cluster.deploy(doubles_seven, *errors)
        assert await cluster.totals() == {total}
        assert not any(node.status().disputed_since for node in cluster.nodes.values())
