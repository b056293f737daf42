"""A rollback can bring back overwritten entries, in a log that is no shorter."""

import asyncio

import pytest

from replog.errors import PeerRefused
from replog.testing.shell import run
from replog.transport.handshake import ReplicaHandshake
from tests.machinery.mutants.planting import Edit, edited
from tests.simulation.disks.support import cluster_of, run_with_seeds, virtual, whole
from tests.simulation.disks.test_one_history import images_of, pairs, write


async def overwritten(take_image):
    """Returns the cluster, its leader, the deposed one, and an image of that with its tail."""
    cluster = cluster_of()
    await cluster.start()
    old, other, _ = await whole(cluster)
    await write(cluster, old, "old=1")
    cluster.cut(old)
    await asyncio.sleep(0.05)
    proposals = (cluster.nodes[old].propose(b"lost%d=1" % number, timeout=0.05) for number in range(20))
    await asyncio.gather(*proposals, return_exceptions=True)
    image = take_image(cluster, old)
    await asyncio.sleep(2)
    await write(cluster, other, "kept=1")
    cluster.heal()
    leader, *_ = await whole(cluster)
    return cluster, leader, old, image


async def returns_with_its_old_tail():
    cluster, leader, old, image = await overwritten(images_of)
    cluster.kill(old)
    cluster.disks.update(image)
    cluster.network.part([old], [leader])  # it learns the term from the other follower
    await cluster.start(old)
    await asyncio.sleep(1)
    cluster.heal()
    while not {"kept", "lost0"} & pairs(cluster, old).keys():
        await asyncio.sleep(0.001)

    assert "lost0" not in pairs(cluster, old), "unsafe: it has applied an overwritten entry"
    await whole(cluster)
    assert pairs(cluster, old) == {"old": "1", "kept": "1"}
    await cluster.stop()


def test_the_tail_is_overwritten_again():
    run(returns_with_its_old_tail(), seed=1, seconds_max=60)


def test_it_is_committed_if_only_its_length_counts():
    edit = Edit("replog.replica.admission.table", "_differs_upto", "return ", "return False and ")
    with edited(edit), pytest.raises(AssertionError, match="unsafe"):
        run_with_seeds(returns_with_its_old_tail)


@virtual
async def test_a_memory_image_with_that_tail_is_refused_in_the_same_run():
    def handshake(cluster, name):
        return ReplicaHandshake(cluster.nodes[name]._group.owner.replica, "", "", b"", lambda *_: None)

    cluster, leader, old, response = await overwritten(lambda cluster, old: handshake(cluster, old).accepted())
    dialler = handshake(cluster, leader)
    dialler.hello(old)
    with pytest.raises(PeerRefused, match="acknowledged"):
        dialler.validate_accepted(response, old)
    await cluster.stop()
