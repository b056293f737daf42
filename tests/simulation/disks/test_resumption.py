"""Without a leader, a node resumes only if no node that claims it contradicts its witnesses."""

import asyncio
from dataclasses import replace

import pytest

from replog.raft.rules.membership import AddLearner, RemoveNode
from replog.replica.admission import table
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
    wipe,
)
from tests.simulation.disks.test_one_history import LONG_ENOUGH, fenced, grow, pairs, recover, start, write
from tests.support.sweeps import sweep

pytestmark = pytest.mark.usefixtures("old_versions")

EVERYTHING = {"old": "1", "kept": "1"}


async def pair(**options):
    cluster = cluster_of(count=4, **options)
    for name in ("n1", "n2"):
        await start(cluster, name, ["n1", "n2"])
    await write(cluster, "n1", "old=1")
    return cluster


async def pair_without_n1(*later, is_upgraded_afterwards=False):
    """n1 is stopped, and has missed its removal. In its membership, n2 completes a quorum."""
    cluster = await pair(cluster_version_max=4 if is_upgraded_afterwards else 5)
    if await cluster.leader() != "n2":
        await cluster.nodes["n1"].transfer_leadership("n2")
    await asyncio.sleep(2)
    cluster.kill("n1")
    await cluster.nodes["n2"].change_membership([RemoveNode(node="n1")])
    await asyncio.sleep(3)
    if is_upgraded_afterwards:
        cluster._node_options["cluster_version_max"] = 5
        await cluster.restart("n2")
        await asyncio.sleep(3)
    await grow(cluster, "n2", *later)
    await write(cluster, "n2", "kept=1")
    return cluster


async def return_beside_n1(cluster, lose=wipe):
    """n1 is ready to attest when n2 starts."""
    lose(cluster, "n2")
    await start(cluster, "n1", ())
    await asyncio.sleep(6)
    await start(cluster, "n2", ())
    await asyncio.sleep(2 * LONG_ENOUGH)


async def ends_with_everything(cluster):
    assert pairs(cluster, "n2") == EVERYTHING, "unsafe or stuck: it has not returned to its cluster"
    assert "n1" not in cluster.leaders(), "unsafe: n1 leads"
    assert "n2" not in fenced(cluster)
    await write(cluster, "n2", "new=1")
    await cluster.stop()


async def beside_a_removed_node():
    cluster = await pair_without_n1("n3")
    await return_beside_n1(cluster)
    await ends_with_everything(cluster)


async def beside_a_node_that_was_removed_before_version_5():
    cluster = await pair_without_n1("n3", "n4", is_upgraded_afterwards=True)
    await return_beside_n1(cluster)
    await ends_with_everything(cluster)


async def beside_a_removed_node_that_knows_only_early_runs(lose, later):
    cluster = await pair_without_n1(*later)
    for _ in range(3):
        await cluster.restart("n2")
        await asyncio.sleep(3)
    await return_beside_n1(cluster, lose)
    await ends_with_everything(cluster)


async def beside_a_superseded_node(later=("n3",)):
    cluster = await pair()
    await cluster.stop()
    recover(cluster, "n2")
    await start(cluster, "n2", ())
    await write(cluster, "n2", "kept=1")
    await grow(cluster, "n2", *later)
    if len(later) > 1:  # so the two histories know it by different incarnations
        wipe(cluster, "n2")
        await start(cluster, "n2", ())
        await asyncio.sleep(LONG_ENOUGH)
    await return_beside_n1(cluster)
    await ends_with_everything(cluster)


async def while_n3_is_down(cluster):
    await start(cluster, "n1", ())
    await asyncio.sleep(2 * LONG_ENOUGH)
    assert "member_readmitted" not in repairs(cluster.nodes["n2"]), "unsafe: it has resumed with n1"

    await start(cluster, "n3", ())
    await asyncio.sleep(2 * LONG_ENOUGH)
    await ends_with_everything(cluster)


async def after_a_brief_contact_with_a_later_member(*, restarts=False):
    cluster = await pair_without_n1("n3")
    wipe(cluster, "n2")
    await start(cluster, "n2", ())
    await asyncio.sleep(1.5)
    await cluster.stop("n3")
    if restarts:
        await cluster.restart("n2")
    await while_n3_is_down(cluster)


async def after_that_contact_and_a_restart():
    await after_a_brief_contact_with_a_later_member(restarts=True)


async def with_a_log_that_has_removed_the_witness():
    cluster = await pair_without_n1("n3")
    await cluster.stop("n3")
    lose_hard_state(cluster, "n2")
    await start(cluster, "n2", ())
    await while_n3_is_down(cluster)


async def resume(cluster, name):
    """Start the node, and return before any peer has seen that it has resumed."""
    await start(cluster, name, ())
    async with asyncio.timeout(2 * LONG_ENOUGH):
        while "member_readmitted" not in repairs(cluster.nodes[name]):
            await asyncio.sleep(0.0002)


async def after_later_runs_of_its_original_directory():
    """The volume was only missing for a while, and then goes missing again."""
    cluster = await pair()
    await asyncio.sleep(2)
    cluster.kill("n2")
    original = image_of(cluster, "n2")
    wipe(cluster, "n2")
    await resume(cluster, "n2")
    cluster.kill("n2")
    resumed, cluster.disks["n2"] = cluster.disks["n2"], original
    await start(cluster, "n2", ())
    await write(cluster, "n1", "kept=1")
    await cluster.stop()

    cluster.disks["n2"] = resumed
    await cluster.start("n1", "n2")

    await until(lambda: pairs(cluster, "n2") == EVERYTHING, "it catches up")
    assert "member_readmitted" in repairs(cluster.nodes["n2"]), "unsafe: it has continued as the same voter"
    await cluster.stop()


def _edit(function, old, new):
    return Edit("replog.replica.admission.readmission", function, old, new)


NO_VETO = _edit("Readmission._of_every_quorum", "if self._outsiders(intact, lost)", "if False")
NO_DELAY = _edit("Readmission._witnesses", "if oldest < 0", "if False")
MUTANTS = {
    beside_a_node_that_was_removed_before_version_5: [NO_VETO, NO_DELAY],
    beside_a_removed_node: [_edit("_succeeds", "and is_removed and", "and False and")],
    beside_a_superseded_node: [_edit("_succeeds", "if new.epoch > old.epoch:", "if False:")],
    after_a_brief_contact_with_a_later_member: [NO_VETO],
    after_that_contact_and_a_restart: [_edit("Readmission.__init__", "set(found.history.claimants)", "set()")],
    with_a_log_that_has_removed_the_witness: [_edit("Readmission._knows_better", "return is_ahead", "return False")],
    after_later_runs_of_its_original_directory: [_edit("Readmission.resumption", ") + 1, run", ") + 1000, run")],
}


@pytest.mark.parametrize("seed", sweep(range(1, 4), in_ci=1))
@pytest.mark.parametrize("scenario", MUTANTS)
def test_it_returns_to_the_cluster_that_has_every_write(scenario, seed):
    run(scenario(), seed=seed)


@pytest.mark.long
@pytest.mark.parametrize("scenario", MUTANTS)
def test_the_scenario_finds_its_mutant(scenario):
    with edited(*MUTANTS[scenario]), pytest.raises(AssertionError, match="unsafe"):
        run_with_seeds(scenario)


@pytest.mark.long
def test_a_leader_readmits_it_beside_a_superseded_node():
    run(beside_a_superseded_node(("n3", "n4")), seed=1)


@pytest.mark.long
@pytest.mark.parametrize(("lose", "later"), [(wipe, ["n3", "n4"]), (lose_hard_state, ["n3"])])
def test_it_does_not_take_its_run_from_a_removed_node(lose, later):
    run(beside_a_removed_node_that_knows_only_early_runs(lose, later), seed=1)


@virtual
async def test_between_two_unrelated_clusters_it_waits_and_its_remedy_works(monkeypatch):
    monkeypatch.setattr(table, "ESTABLISHED_MS", 0)
    cluster = await pair()
    await cluster.stop()
    wipe(cluster, "n2")
    for name in ("n2", "n3"):
        await start(cluster, name, ["n2", "n3"])
    await write(cluster, "n2", "kept=1")
    await asyncio.sleep(3)

    await return_beside_n1(cluster)

    assert not cluster.leaders()
    assert "member_readmitted" not in repairs(cluster.nodes["n2"])
    assert "n1, n3 know this node as a member" in cluster.nodes["n2"].not_ready_reason()
    await cluster.stop("n1")
    wipe(cluster, "n2")
    await start(cluster, "n2", ())
    await until(lambda: pairs(cluster, "n2") == {"kept": "1"}, "it rejoins")
    await cluster.stop()


@virtual
async def test_a_directory_whose_resumption_has_skipped_runs_keeps_working():
    cluster = await pair()
    await write(cluster, "n1", "kept=1")
    await asyncio.sleep(2)
    wipe(cluster, "n2")
    skip = _edit("Readmission.resumption", ") + 1, run", ") + 1_000_000, run")
    with edited(skip):
        await resume(cluster, "n2")
    await write(cluster, "n2", "kept=1")

    await cluster.restart("n2")
    await write(cluster, "n2", "kept=1")
    assert not repairs(cluster.nodes["n2"])
    wipe(cluster, "n2")
    await resume(cluster, "n2")
    await asyncio.sleep(LONG_ENOUGH)

    assert pairs(cluster, "n2") == EVERYTHING
    assert repairs(cluster.nodes["n2"]) == {"member_readmitted": 1}
    await cluster.stop()


@virtual
async def test_it_resumes_again_if_a_member_undoes_it():
    cluster = await pair_without_n1("n3")
    wipe(cluster, "n2")
    await resume(cluster, "n2")
    admission = cluster.nodes["n2"]._group.owner.replica.admission

    for count in (2, 3):
        before = admission.claims.claim("n3")
        claim = cluster.nodes["n3"]._group.owner.replica.admission.claims.claim("n2")
        admission.judge.decide(replace(claim, refused_run=before.run.latest), is_dialled=False)

        await until(lambda count=count: repairs(cluster.nodes["n2"])["member_readmitted"] == count, "it resumes again")
        assert admission.identity.incarnation == before.incarnation
        assert admission.claims.claim("n3").run.number > before.run.number
    await asyncio.sleep(LONG_ENOUGH)
    await ends_with_everything(cluster)


@virtual
async def test_a_member_that_joined_after_it_can_report_a_rollback():
    """The process that resumed has come back from an image of its memory."""
    cluster = await pair()
    await asyncio.sleep(2)
    wipe(cluster, "n2")
    await resume(cluster, "n2")
    await asyncio.sleep(LONG_ENOUGH)
    await grow(cluster, await cluster.leader(), "n3")
    admission = cluster.nodes["n2"]._group.owner.replica.admission
    before = admission.claims.claim("n3")
    claim = cluster.nodes["n3"]._group.owner.replica.admission.claims.claim("n2")

    admission.judge.decide(replace(claim, refused_run=before.run.latest), is_dialled=False)

    await until(lambda: admission.identity.incarnation != before.incarnation, "it takes a new incarnation", seconds=5)
    await cluster.stop()


@pytest.mark.parametrize("seed", sweep(range(1, 4), in_ci=1))
@pytest.mark.parametrize("lose", [wipe, lose_hard_state])
def test_a_removed_node_that_has_seen_later_runs_does_not_undo_it(lose, seed):
    async def scenario():
        cluster = await pair_without_n1("n3")
        await cluster.stop("n3")
        await start(cluster, "n1", ())
        for _ in range(2):
            await cluster.restart("n2")
            await asyncio.sleep(3)
        lose(cluster, "n2")

        for name in ("n3", "n2"):
            await start(cluster, name, ())
        await asyncio.sleep(2 * LONG_ENOUGH)
        assert repairs(cluster.nodes["n2"])["member_readmitted"] == 1
        await cluster.restart("n2")
        await asyncio.sleep(2 * LONG_ENOUGH)

        assert not repairs(cluster.nodes["n2"])
        await ends_with_everything(cluster)

    run(scenario(), seed=seed)


@pytest.mark.parametrize("is_up", [False, True])
@pytest.mark.parametrize(
    ("lose", "victims"), [(wipe, ["n2"]), (lose_hard_state, ["n2"]), (lose_hard_state, ["n1", "n2"])]
)
@virtual
async def test_beside_a_learner_without_an_incarnation_it_names_a_remedy_that_works(lose, victims, is_up):
    cluster = await pair()
    await cluster.nodes[await cluster.leader()].change_membership(
        [AddLearner(node="n3", address=cluster.addresses["n3"])]
    )
    await asyncio.sleep(2)
    for name in victims:
        lose(cluster, name)
    for name in (*victims, *["n3"] * is_up):
        await start(cluster, name, ())
    await asyncio.sleep(2 * LONG_ENOUGH)

    reason = cluster.nodes["n2"].not_ready_reason()
    assert not cluster.leaders()
    assert "waiting for n3; " in reason
    assert "has never joined" in reason
    assert "`replog recover DATA_DIR`" in reason

    await cluster.stop()
    recover(cluster, "n1")
    await start(cluster, "n1", ())
    await write(cluster, "n1", "kept=1")
    assert pairs(cluster, "n1") == EVERYTHING
    await cluster.stop()
