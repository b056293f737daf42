"""A node that has joined is ready only if a supervisor can safely stop the machine it replaces.

Here `cluster_version_max` stands in for an earlier release. The real ones are in
`tests/integration/programs/test_serve_replacement.py`.
"""

from __future__ import annotations

import asyncio

import pytest

from replog.cluster_version import NEWEST_VERSION, VERSION_9, VERSION_13
from replog.replica.peers.newcomer import Newcomer
from replog.replica.peers.replacement import Replacement
from replog.testing.shell import run
from tests.machinery.mutants.planting import edit, edited
from tests.simulation.disks.support import until, virtual
from tests.simulation.joining.test_blue_green import GREEN, STATED, add, by_role
from tests.simulation.joining.test_joining import THREE
from tests.simulation.joining.test_replacement import DEAD, GONE, Fleet

pytestmark = pytest.mark.usefixtures("old_versions")

NEW = {"cluster_version_max": NEWEST_VERSION}


@STATED
@pytest.mark.parametrize("version", [VERSION_9, VERSION_13])
@virtual
async def test_an_upgrade_replaces_one_machine_at_a_time_and_leaves_no_dead_voter(version, expected_size):
    async with Fleet(6, cluster_version_max=version) as fleet:
        for old, new in zip(reversed(await by_role(fleet)), GREEN, strict=True):
            await add(fleet, new, expected_size=expected_size, **NEW)
            assert version == VERSION_13 or await fleet.leader() in GREEN
            await fleet.stop(old)

        await fleet.becomes(GREEN, THREE, seconds=2)


async def cluster_doubles_beside_voters_that_cannot_hand_over(expected_size=3):
    async with Fleet(6, cluster_version_max=VERSION_13) as fleet:
        await add(fleet, "n4", "n5", expected_size=expected_size, **NEW)
        await fleet.launch("n6", expected_size=expected_size, **NEW)
        await asyncio.sleep(2 * DEAD)

        assert "stop one of n1, n2, n3 first" in fleet.nodes["n6"].not_ready_reason(), "it is ready"

        await fleet.stop("n1")
        await fleet.ready("n6")
        await fleet.stop("n2", "n3")
        await fleet.settles()


@STATED
def test_a_node_is_not_ready_while_stopping_the_old_voters_would_end_the_quorum(expected_size):
    run(cluster_doubles_beside_voters_that_cannot_hand_over(expected_size))


def test_mutant_that_expects_only_one_old_voter_to_stop():
    mutant = edit(Newcomer._obstacle, "len(running) - size", "1")
    with edited(mutant), pytest.raises(AssertionError, match="it is ready"):
        run(cluster_doubles_beside_voters_that_cannot_hand_over())


@virtual
async def test_a_node_is_not_ready_under_a_leader_that_replaces_no_voter_and_keeps_leading():
    async with Fleet(cluster_version_max=VERSION_9, leader_priority=100) as fleet:
        await fleet.launch("n4", leader_priority=0, **NEW)

        await asyncio.sleep(2 * DEAD)

        assert "does not replace absent voters" in fleet.nodes["n4"].not_ready_reason()
        await fleet.write()


@virtual
async def test_a_node_is_not_ready_beside_a_dead_voter_that_its_leader_keeps():
    async with Fleet(cluster_version_max=VERSION_13, auto_replace=False) as fleet:
        await fleet.stop("n1")
        await fleet.launch("n4", auto_replace=True, **NEW)
        await asyncio.sleep(DEAD)

        assert "`replog member remove n1`" in fleet.nodes["n4"].not_ready_reason()

        await fleet.start("n1")
        await fleet.ready("n4")


@virtual
async def test_a_member_that_restarts_is_ready_although_another_is_down():
    async with Fleet(cluster_version_max=VERSION_13) as fleet:
        await fleet.stop("n1")
        fleet.options["n2"] |= NEW

        await fleet.restart("n2")

        await fleet.ready("n2")


@virtual
async def test_a_learner_that_the_leader_does_not_accept_never_becomes_ready():
    async with Fleet() as fleet:
        for node in fleet.nodes.values():
            node._group.owner.replica.peers.fitness.objection = lambda _node: "is unfit"
        await fleet.launch("n4")

        await asyncio.sleep(2 * DEAD)

        assert "waits to become a voter" in fleet.nodes["n4"].not_ready_reason()


async def voter_freezes_while_a_node_joins():
    async with Fleet() as fleet:
        await fleet.launch("n4")
        await until(lambda: "n4" in fleet.memberships[-1].learners if fleet.memberships else False, "n4 has joined")
        asyncio.get_running_loop().pause(frozen := (await by_role(fleet))[1])  # its connections stay open

        await fleet.ready("n4")

        voters = (await fleet.membership()).voters
        fleet.kill(frozen)
        assert frozen not in voters, "the next stop would end the quorum"
        await asyncio.sleep(GONE)
        await fleet.write()


def test_a_standby_is_not_ready_while_a_voter_is_silent():
    run(voter_freezes_while_a_node_joins())


def test_mutant_that_accepts_a_standby_beside_a_silent_voter():
    mutant = edit(Replacement._is_standby, "return are_running and ", "return ")
    with edited(mutant), pytest.raises(AssertionError, match="would end the quorum"):
        run(voter_freezes_while_a_node_joins())


@STATED
@virtual
async def test_surplus_voters_are_demoted_before_a_size_can_be_recorded(expected_size):
    async with Fleet(6, cluster_version_max=VERSION_9) as fleet:
        await add(fleet, "n4", "n5", expected_size=expected_size, **NEW)
        for name in ("n1", "n2"):
            await fleet.stop(name)
            await asyncio.sleep(1)
        await add(fleet, "n6", expected_size=expected_size, **NEW)
        await fleet.stop("n3")

        await fleet.becomes(GREEN, THREE)


@virtual
async def test_a_standby_is_ready_only_while_its_leader_would_give_it_a_vote():
    async with Fleet() as fleet:
        await add(fleet, "n4")
        standby, disk = fleet.nodes["n4"], fleet.disks["n4"]

        disk.space = lambda _path: (30_000, 1 << 20)
        await until(standby.not_ready_reason, "it is not ready", 1)
        del disk.space
        await fleet.ready("n4")

        fleet.nodes[await fleet.leader()]._group.owner.replica.peers.fitness.objection = lambda _node: "is unfit"
        await until(standby.not_ready_reason, "it is not ready", 2 * GONE)
