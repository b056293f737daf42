"""Empty nodes with `expected_size` found one cluster, exactly once."""

from __future__ import annotations

import asyncio
import itertools
from random import Random

import pytest

from replog.rpc import methods
from replog.testing.disks.virtual import PowerCut
from replog.testing.shell import run
from tests.machinery.mutants.planting import edited
from tests.simulation.disks.support import run_with_seeds, until, virtual, wipe
from tests.simulation.joining.support import LONG_ENOUGH, SeededCluster, mutant
from tests.support.sweeps import sweep

TWICE = "founded twice"


def founded_once(cluster):
    assert len(cluster.foundings) <= 1, f"{TWICE}: {cluster.foundings}"


@pytest.mark.parametrize(
    ("count", "expected_size"), sweep([(3, 3), (1, 1), (5, 3), (2, 2), (9, 3)], always=[(3, 3), (1, 1), (9, 3)])
)
@virtual
async def test_nodes_that_start_together_found_one_cluster(count, expected_size):
    async with SeededCluster(count, expected_size=expected_size) as cluster:
        await cluster.formed()

        assert await cluster.nodes["n1"].propose(b"k=1") == b"ok"
        founded_once(cluster)


@virtual
async def test_one_seed_and_one_node_with_expected_size_suffice():
    cluster = SeededCluster(3, join=["n3:7000"])
    cluster.options["n3"]["expected_size"] = 3
    async with cluster:
        await cluster.formed()


@virtual
async def test_they_wait_for_the_expected_size_and_for_a_majority_of_the_seeds():
    cluster = SeededCluster(6, expected_size=3)
    await cluster.start("n5", "n6")
    await cluster.says("n5", "found 2 of 3 nodes for a new cluster (n5, n6); 10.0.0.1:7000: ")
    await cluster.start("n4")
    await cluster.says("n4", "a majority of the 6 seed addresses; found 3")
    await cluster.stays_empty("n4", "n5", "n6")

    await cluster.start("n3")

    await cluster.formed()
    await cluster.stop()


@pytest.mark.parametrize(
    ("settings", "options", "text"),
    [
        ({}, {"expected_size": 3}, "expected_size is 3 on n3, but 2 on this node"),
        ({"tick_ms": 10}, {}, "tick_ms is 10 on n3, but 20 on n1"),
        ({"initial_members": {"n3": "n3:7000", "x": "n3:7001"}}, {"join": [], "expected_size": 0}, "initial_members"),
    ],
)
@virtual
async def test_nodes_that_disagree_found_nothing(settings, options, text):
    cluster = SeededCluster(3, expected_size=2)
    cluster.settings["n3"] |= settings
    cluster.options["n3"] |= options
    async with cluster:
        await cluster.says("n1", text)
        await cluster.stays_empty(*cluster.names)


@pytest.mark.parametrize("wrong", ["n1", "n2"])
@virtual
async def test_an_unreachable_advertised_address_does_not_enter_the_log(wrong):
    cluster = SeededCluster(2)
    cluster.options["n1"]["expected_size"] = 2
    cluster.options[wrong]["advertise_address"] = f"{wrong}:7009"
    async with cluster:
        await cluster.says("n1", f"at its advertise_address: {wrong}:7009")
        await cluster.stays_empty("n1", "n2")


@virtual
async def test_a_node_that_cannot_store_its_pledge_gives_none():
    cluster = SeededCluster(2)
    cluster.options["n1"]["expected_size"] = 2
    await cluster.start("n2")
    await asyncio.sleep(1)
    cluster.disks["n2"].fail_writes = 10**6
    await cluster.start("n1")
    await cluster.says("n1", "data/joining: writing")

    cluster.disks["n2"].fail_writes = 0

    await cluster.formed()
    await cluster.stop()


# -- pledges and evidence, each scenario with the mutants that it kills ---------------------------


async def founder_is_cut_off(cluster):
    """n1 has entry 1, and n2 has nothing but its pledge. n3 has not started."""
    cluster.options["n2"]["expected_size"] = 0
    cluster.on_founded = lambda: cluster.cut("n1")
    await cluster.start("n1", "n2")
    await until(lambda: cluster.foundings, "n1 founds")
    cluster.on_founded = lambda: None


async def pledge_survives_a_power_cut():
    cluster = SeededCluster(3, expected_size=2)
    await founder_is_cut_off(cluster)
    cluster.kill("n2", power=True)
    await cluster.start("n2", "n3")
    await asyncio.sleep(LONG_ENOUGH)
    founded_once(cluster)
    await cluster.says("n2", "waiting for n1 at n1:7000 to found the cluster")

    cluster.heal()

    await cluster.formed()
    await cluster.stop()


async def wiped_proposer_releases_no_pledge():
    cluster = SeededCluster(3, expected_size=2)
    await founder_is_cut_off(cluster)
    wipe(cluster, "n1")
    cluster.heal()
    await cluster.start("n1", "n3")
    await asyncio.sleep(LONG_ENOUGH)
    founded_once(cluster)
    await cluster.says("n2", "run `replog reset DATA_DIR --yes`")

    wipe(cluster, "n2")
    await cluster.start("n2")

    await cluster.formed()
    await cluster.stop()


async def corrupt_record_forbids_founding():
    cluster = SeededCluster(3, expected_size=2)
    await founder_is_cut_off(cluster)
    await cluster.stop("n2")
    cluster.disks["n2"].flip_bits("data/joining", 70, 1)
    await cluster.start("n2", "n3")
    await cluster.says("n2", "the corrupt file data/joining")
    await cluster.stays_empty("n2", "n3")
    await cluster.stop()


async def two_proposers_share_a_node():
    cluster = SeededCluster(3, expected_size=2)
    cluster.options["n2"]["expected_size"] = 0
    cluster.network.part(["n1"], ["n3"])
    for name in ("n1", "n3"):
        cluster.network.link("n2", name).change(latency_seconds=0.2)
    await cluster.start("n2")
    await asyncio.sleep(5)
    await cluster.start("n1", "n3")
    await asyncio.sleep(2 * LONG_ENOUGH)
    founded_once(cluster)

    cluster.heal()

    await cluster.formed()
    await cluster.stop()


async def slow_proposer_keeps_its_pledges():
    """n1 waits long for the pledge of n3. Meanwhile n2 polls n1, and n4 and n5 look for a third."""
    cluster = SeededCluster(5)
    cluster.options["n1"]["expected_size"] = cluster.options["n4"]["expected_size"] = 3
    cluster.network.part(["n1", "n3"], ["n4", "n5"])
    await cluster.start("n1", "n2", "n3")
    seeds = cluster.nodes["n1"]._joiner.seeds
    call = seeds.call

    async def slow_call(address, method, own):
        reply = await call(address, method, own)
        if method == methods.PLEDGE:
            await asyncio.sleep(LONG_ENOUGH)
        return reply

    seeds.call = slow_call
    await until(lambda: "data/joining" in cluster.disks["n2"].paths(), "n2 pledges")
    await cluster.start("n4", "n5")
    await asyncio.sleep(2 * LONG_ENOUGH)
    founded_once(cluster)
    cluster.heal()
    await cluster.formed()
    await cluster.stop()


async def partition_leaves_one_majority():
    cluster = SeededCluster(5, expected_size=2)
    cluster.network.part(["n1", "n2"], ["n3", "n4", "n5"])
    async with cluster:
        await asyncio.sleep(LONG_ENOUGH)
        founded_once(cluster)
        cluster.heal()
        await cluster.formed()


async def evidence_outlives_its_source():
    cluster = SeededCluster(5, initial=["n1"], expected_size=3)
    cluster.options["n1"]["accept_joins"] = False
    await cluster.start("n1", "n2")
    await asyncio.sleep(5)
    cluster.kill("n1")
    cluster.kill("n2", power=True)
    await cluster.start("n2", "n3")  # n3 hears of the cluster only from n2
    await asyncio.sleep(5)
    cluster.kill("n2")
    await cluster.start("n4", "n5")
    await asyncio.sleep(LONG_ENOUGH)
    assert not cluster.foundings, TWICE
    await cluster.says("n3", "the cluster exists, according to n2")
    await cluster.stop()


async def late_seed_is_awaited():
    async with SeededCluster(3, expected_size=2) as cluster:
        await cluster.formed()
        wipe(cluster, "n1")
        wipe(cluster, "n2")
        cluster.kill("n3")
        await cluster.start("n1", "n2")
        await asyncio.sleep(5)
        await cluster.start("n3")
        await asyncio.sleep(LONG_ENOUGH)
        founded_once(cluster)
        await cluster.says("n1", "n3 knows no leader; if a majority has lost its data, see `replog recover DATA_DIR`")


async def wiped_sole_seed_hears_from_later_members():
    cluster = SeededCluster(3, join=["n1:7000"], auto_readmit=False)
    cluster.options["n1"]["expected_size"] = 1
    async with cluster:
        await cluster.formed()
        await cluster.nodes["n1"].propose(b"k=1")
        wipe(cluster, "n1")
        await asyncio.sleep(LONG_ENOUGH)
        await cluster.start("n1")
        await asyncio.sleep(LONG_ENOUGH)
        founded_once(cluster)
        await cluster.nodes[await cluster.leader()].readmit_member("n1")
        await cluster.formed()
        assert await cluster.nodes["n1"].query(b"k") == b"1"


SCENARIOS = {
    pledge_survives_a_power_cut: [
        (
            "joiner",
            "Joiner.pledge",
            "self._store(JoinRecord(pledge=pledge))",
            "self._record = JoinRecord(pledge=pledge)",
        ),
        ("joiner", "Joiner._round", " and founding.is_released(pledge, view)", ""),
    ],
    wiped_proposer_releases_no_pledge: [("founding", "is_released", "pledge.incarnation)", "each.incarnation)")],
    corrupt_record_forbids_founding: [],
    two_proposers_share_a_node: [("joiner", "Joiner.pledge", "if own.pledged_to:", "if False:")],
    slow_proposer_keeps_its_pledges: [("founding", "is_released", "each.proposal != pledge.proposal", "True")],
    partition_leaves_one_majority: [("founding", "shortfall", "2 * present <= len(view.seeds)", "False")],
    evidence_outlives_its_source: [
        ("founding", "witness", "if each.knows_cluster", "if each.leader_address"),
        ("joiner", "Joiner._store", "self._file.store(record)", "pass"),
    ],
    late_seed_is_awaited: [("founding", "shortfall", "waited_timeouts < _SEEDS_TIMEOUTS", "False")],
    wiped_sole_seed_hears_from_later_members: [
        ("founding", "shortfall", "waited_timeouts < _MEMBERS_TIMEOUTS", "False"),
        ("joiner", "_knows_cluster", "replica.admission.identity.knows_cluster", "_has_data(replica)"),
    ],
}


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_no_second_cluster_is_founded(scenario):
    run(scenario(), seed=1)


@pytest.mark.parametrize(("scenario", "edit"), [(each, edit) for each, edits in SCENARIOS.items() for edit in edits])
def test_a_mutant_founds_a_second_cluster(scenario, edit):
    with edited(mutant(*edit)), pytest.raises(AssertionError, match=TWICE):
        run_with_seeds(scenario)


@virtual
async def test_a_proposer_that_restarts_releases_its_pledges():
    cluster = SeededCluster(3, expected_size=3)
    cluster.options["n2"]["expected_size"] = cluster.options["n3"]["expected_size"] = 0
    cluster.network.link("n2", "n1").change(latency_seconds=0.2)
    async with cluster:
        await until(lambda: "data/joining" in cluster.disks["n2"].paths(), "n2 pledges")
        assert not cluster.foundings

        await cluster.restart("n1")

        await cluster.formed()


# -- faults at any moment -------------------------------------------------------------------------


async def power_fails_at(victim, operations):
    """Returns whether `victim` makes that many disk operations before the cluster has formed."""
    cluster = SeededCluster(3)
    cluster.options["n1"]["expected_size"] = 3
    disk, failed = cluster.disks[victim], asyncio.Event()
    await cluster.start()
    observe, count = disk.observe, itertools.count()

    def fail(operation, inode):
        if disk.observe is fail and next(count) == operations:  # an open file keeps its observer
            disk.observe = observe
            cluster.kill(victim, power=True)
            failed.set()
            raise PowerCut
        observe(operation, inode)

    disk.observe = fail
    await until(lambda: failed.is_set() or cluster.leaders(), "a failure or a leader")
    disk.observe = observe
    if failed.is_set():
        await cluster.start(victim)
    await cluster.formed()
    founded_once(cluster)
    await cluster.stop()
    return failed.is_set()


@pytest.mark.parametrize(("seed", "victim"), sweep(itertools.product(range(5), ["n1", "n2"]), in_ci=2))
def test_the_power_fails_at_each_disk_operation(victim, seed):
    operations = 0
    while run(power_fails_at(victim, operations), seed=f"{seed} {operations}", may_leave=True):
        operations += 1
    assert operations > 5


async def random_faults(seed):
    chance = Random(seed)
    count = chance.choice((2, 3, 3, 4, 5, 6))
    has_fixed_seeds = chance.random() < 0.5
    smallest = 1 if has_fixed_seeds else count // 2 + 1  # either condition excludes two clusters
    cluster = SeededCluster(count, expected_size=chance.randint(smallest, count))
    names, network = cluster.names, cluster.network
    for source, target in itertools.permutations(names, 2):
        network.link(source, target).change(latency_seconds=chance.choice((0.001, 0.02, 0.1)))
    for name in () if has_fixed_seeds else names:
        cluster.options[name]["join"] = [f"seeds-of-{name}:7000"]
    for _ in range(150):
        name = chance.choice(names)
        match chance.choice(("start", "start", "start", "kill", "cut", "heal", "resolve")):
            case "start" if name not in cluster.nodes:
                others = [each for each in names if each not in cluster.nodes and chance.random() < 0.5]
                await cluster.start(*sorted({name, *others}))
            case "kill":
                # Preferably a node that is in the middle of founding.
                busy = [each for each, node in cluster.nodes.items() if node._joiner.profile().pledged_to]
                if victims := busy or [name] * (name in cluster.nodes):
                    cluster.kill(chance.choice(victims), power=chance.random() < 0.5)
            case "cut":
                cluster.silence(*chance.sample(names, 2))
            case "heal":
                cluster.heal()
            case "resolve":
                network.aliases[f"seeds-of-{name}"] = chance.sample(names, chance.randint(0, count))
        await asyncio.sleep(chance.choice((0.01, 0.1, 0.3, 1)) * chance.random())
        if cluster.leaders():
            break
    cluster.heal()
    for name in names:
        network.aliases[f"seeds-of-{name}"] = list(names)
        if name not in cluster.nodes:
            await cluster.start(name)
    try:
        await cluster.formed()
    finally:
        founded_once(cluster)
    await cluster.stop()


@pytest.mark.parametrize("seed", sweep(range(100), always=range(4), in_ci=8))
def test_one_cluster_forms_despite_crashes_partitions_and_changing_names(seed):
    run(random_faults(seed), seed=seed)
