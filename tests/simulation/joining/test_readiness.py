"""A node that has joined is ready only if a supervisor can safely stop the machine it replaces.

Here `cluster_version_max` stands in for an earlier release. The real ones are in
`tests/integration/programs/test_serve_replacement.py`.
"""

from __future__ import annotations

import asyncio

import pytest

from replog.cluster_version import NEWEST_VERSION, VERSION_16
from replog.replica.peers.replacement import Replacement
from replog.testing.shell import run
from tests.machinery.mutants.planting import edit, edited
from tests.simulation.disks.support import until, virtual
from tests.simulation.joining.test_blue_green import GREEN, STATED, add, by_role
from tests.simulation.joining.test_joining import THREE
from tests.simulation.joining.test_replacement import DEAD, GONE, Fleet

NEW = {"cluster_version_max": NEWEST_VERSION}


@STATED
@virtual
async def test_an_upgrade_replaces_one_machine_at_a_time_and_leaves_no_dead_voter(expected_size):
    async with Fleet(6, cluster_version_max=VERSION_16) as fleet:
        for old, new in zip(reversed(await by_role(fleet)), GREEN, strict=True):
            await add(fleet, new, expected_size=expected_size, **NEW)
            await fleet.stop(old)

        await fleet.becomes(GREEN, THREE, seconds=2)


@virtual
async def test_a_member_that_restarts_is_ready_although_another_is_down():
    async with Fleet(cluster_version_max=VERSION_16) as fleet:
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
