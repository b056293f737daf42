"""Without a leader, a node resumes only if no node that claims it contradicts its witnesses."""

import asyncio

import pytest

from replog.raft.rules.membership import RemoveNode
from replog.replica.admission import table
from replog.testing.mutants.planting import Edit, Mutant, planted
from replog.testing.shell import run
from tests.simulation.disks.support import (
    cluster_of,
    lose_hard_state,
    repairs,
    run_with_seeds,
    until,
    virtual,
    wipe,
)
from tests.simulation.disks.test_one_history import LONG_ENOUGH, fenced, grow, pairs, recover, start, write
from tests.sweeps import sweep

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
    """n1 is ready to testify when n2 starts."""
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
}


@pytest.mark.parametrize("seed", sweep(range(1, 4)))
@pytest.mark.parametrize("scenario", MUTANTS)
def test_it_returns_to_the_cluster_that_has_every_write(scenario, seed):
    run(scenario(), seed=seed)


@pytest.mark.long
@pytest.mark.parametrize("scenario", MUTANTS)
def test_the_scenario_finds_its_mutant(scenario):
    mutant = Mutant(name=scenario.__name__, breaks="", edits=tuple(MUTANTS[scenario]), kills=())
    with planted(mutant), pytest.raises(AssertionError, match="unsafe"):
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
async def test_a_removed_node_that_has_seen_later_runs_does_not_undo_it():
    cluster = await pair_without_n1("n3")
    await cluster.stop("n3")
    await start(cluster, "n1", ())
    for _ in range(2):
        await cluster.restart("n2")
        await asyncio.sleep(3)
    wipe(cluster, "n2")

    for name in ("n3", "n2"):
        await start(cluster, name, ())
    await asyncio.sleep(2 * LONG_ENOUGH)

    await ends_with_everything(cluster)
