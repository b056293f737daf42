"""A leader that resumes from an image of its memory writes its term again, with the same nonce.

A process cannot be copied, but the simulation is deterministic. So one run continues past the
image, and a second one stops at it and gives the other nodes their disks from the first.
"""

import asyncio
from contextlib import suppress
from random import Random
from unittest.mock import patch

import pytest

from replog.errors import ReplogError
from replog.testing.shell import run
from tests.machinery.mutants.planting import Edit, edited
from tests.simulation.disks.support import cluster_of, until, whole, wipe
from tests.simulation.disks.test_one_history import fenced, images_of, pairs, write
from tests.support.sweeps import sweep

SETTLED = 4
PASSED_ON = "a lagging node passes on a longer branch"


async def up_to_the_image():
    cluster = cluster_of()
    await cluster.start()
    if (leader := (await whole(cluster))[0]) != "n1":
        await cluster.nodes[leader].transfer_leadership("n1")
    await write(cluster, "n1", "old=1")
    return cluster


async def original():
    cluster = await up_to_the_image()
    for number in range(3):
        await cluster.nodes["n1"].propose(b"kept%d=1" % number)
    await asyncio.sleep(1)
    disks = images_of(cluster, "n2", "n3")
    await cluster.stop()
    return disks


def resume(scenario, *arguments, seed=1):
    """Run `scenario` with the cluster at the image, and the followers' later disks."""

    async def resumed(disks):
        cluster = await up_to_the_image()
        await scenario(cluster, disks, *arguments)
        await cluster.stop()

    with patch("random._urandom", Random(seed).randbytes):
        disks = run(original(), seed=seed)
    with patch("random._urandom", Random(seed).randbytes):
        run(resumed(disks), seed=seed)


async def propose_unheard(cluster, disks, count):
    """Clients reach n1 before it notices that its connections are dead."""
    for name, disk in disks.items():
        cluster.kill(name)
        cluster.disks[name] = disk
    proposals = (cluster.nodes["n1"].propose(b"other%d=1" % number, timeout=0.02) for number in range(count))
    await asyncio.gather(*proposals, return_exceptions=True)


async def serving(cluster):
    """Read through every node from now on. Returns those that have answered."""
    names = set()

    async def read(name):
        with suppress(ReplogError):
            assert await cluster.nodes[name].query(b"kept0", timeout=SETTLED) == b"1", f"unsafe: {name} lacks a write"
            names.add(name)

    await asyncio.gather(*map(read, cluster.nodes), asyncio.sleep(SETTLED))
    assert not any("other0" in pairs(cluster, name) for name in cluster.nodes), "unsafe: the logs are mixed"
    return sorted(names)


async def after_an_election(cluster, disks, count, restarts=False):
    await propose_unheard(cluster, disks, count)
    cluster.cut("n1")
    if restarts:
        await cluster.restart("n1")
    await cluster.start("n2", "n3")
    await write(cluster, "n2", "new=1")
    cluster.heal()
    await serving(cluster)  # the dials that began during the cut must time out first
    assert await serving(cluster) == (["n2", "n3"] if count else ["n1", "n2", "n3"])
    assert fenced(cluster) == (["n1"] if count else [])


async def before_an_election(cluster, disks, count, seconds):
    await propose_unheard(cluster, disks, count)
    await asyncio.sleep(seconds)
    await cluster.start("n2", "n3")
    assert await serving(cluster) == ["n2", "n3"]
    assert fenced(cluster) == ["n1"]


async def beside_a_wiped_node(cluster, disks, count):
    await propose_unheard(cluster, disks, count)
    wipe(cluster, "n2")
    await cluster.start("n2")
    assert await serving(cluster) == []
    await cluster.start("n3")
    await serving(cluster)
    assert "kept2" in pairs(cluster, "n3")
    assert fenced(cluster) == (["n1"] if count else [])


async def beside_a_lagging_node(cluster, disks, count):
    """They are a quorum, and serve until the first contact."""
    await propose_unheard(cluster, {"n3": disks["n3"]}, count)
    await asyncio.sleep(1)
    await cluster.restart("n1")
    await write(cluster, "n1", "new=1")
    await cluster.start("n3")
    await asyncio.sleep(SETTLED)
    assert fenced(cluster) == ["n1", "n2", "n3"], "unsafe: a branch continues"


async def through_a_lagging_node(cluster, disks, count):
    """n2 and n3 are connected before n2 gets the other branch from n1, which never meets n3."""
    cluster.cut("n1")
    await propose_unheard(cluster, {"n3": disks["n3"]}, count)
    await cluster.start("n3")
    await asyncio.sleep(0.03)
    cluster.heal()
    cluster.network.part(["n1"], ["n3"])
    last_index = cluster.nodes["n1"].status().last_index
    await until(lambda: cluster.nodes["n2"].status().last_index == last_index, "n2 has the other branch", seconds=1)
    cluster.kill("n1")
    await asyncio.sleep(SETTLED)
    assert "n2" in fenced(cluster), "unsafe: the logs are mixed"
    assert not any("kept2" in pairs(cluster, name) and "other0" in pairs(cluster, name) for name in cluster.nodes)
    assert "kept2" in pairs(cluster, "n3")


CASES = {
    "no new entry": (after_an_election, 0),
    "a shorter log": (after_an_election, 1),
    "a longer log": (after_an_election, 100),
    "a restart": (after_an_election, 1, True),
    "it still leads, with a shorter log": (before_an_election, 1, 0),
    "it still leads, with a longer log": (before_an_election, 100, 0),
    "it would win the election": (before_an_election, 100, 1),
    "a wiped node, and no new entry": (beside_a_wiped_node, 0),
    "a wiped node": (beside_a_wiped_node, 5),
    "both branches are committed": (beside_a_lagging_node, 5),
    "a lagging node passes on a branch of the same length": (through_a_lagging_node, 3),
    PASSED_ON: (through_a_lagging_node, 100),
}


@pytest.mark.parametrize("case", sweep(CASES, always=["a shorter log", "both branches are committed", PASSED_ON]))
def test_its_log_is_never_taken_for_the_original(case):
    resume(*CASES[case])


@pytest.mark.parametrize(
    ("module", "function", "old", "new", "case"),
    [
        ("table", "_first_difference", "a != b", "False", "a shorter log"),
        ("leaders", "LeaderVerifier.follow", "not self._has_sample(peer)", "False", PASSED_ON),
    ],
)
def test_it_is_without_the_samples(module, function, old, new, case):
    edit = Edit(f"replog.replica.admission.{module}", function, old, new)
    with edited(edit), pytest.raises(AssertionError, match="unsafe"):
        resume(*CASES[case])
