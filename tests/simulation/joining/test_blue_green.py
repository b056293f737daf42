"""New machines run beside the old ones for any length of time, and then take over their votes."""

from __future__ import annotations

import asyncio
from itertools import permutations

import pytest

from replog.node import operations
from replog.raft.rules.membership import AddLearner, AddVoter
from replog.replica.peers.replacement import Replacement
from replog.testing.shell import run
from tests.machinery.mutants.planting import edit, edited
from tests.simulation.disks.support import Pairs, until, virtual
from tests.simulation.joining.test_joining import THREE
from tests.simulation.joining.test_replacement import DEAD, GONE, Fleet

GREEN = ("n4", "n5", "n6")
STATED = pytest.mark.parametrize("expected_size", [3, 0], ids=["stated", "unstated"])


async def add(fleet, *names, **options):
    for name in names:
        await fleet.launch(name, **options)
    for name in names:
        await fleet.ready(name)


async def by_role(fleet):
    """The running old machines, of which the leader is the first."""
    leader = await fleet.leader()
    return sorted(THREE, key=lambda name: name != leader)


async def stop_in_order(fleet, names, pause):
    """Signal each node `pause` seconds after the previous one, whether or not that has exited."""
    async with asyncio.TaskGroup() as stops:
        for name in names:
            stops.create_task(fleet.stop(name))
            await asyncio.sleep(pause)


async def seconds_of(work):
    clock = asyncio.get_running_loop().time
    began = clock()
    await work
    return clock() - began


# -- the size ------------------------------------------------------------------------------------


async def surplus_nodes_wait():
    async with Fleet(6) as fleet:
        await add(fleet, *GREEN)
        await fleet.nodes[await fleet.leader()].transfer_leadership()

        await asyncio.sleep(2 * DEAD)

        assert {each.voters for each in fleet.memberships} == {THREE}, "it has grown"
        assert (await fleet.membership()).intended_voters == 3
        assert not any(node.not_ready_reason() for node in fleet.nodes.values())
        assert {name for name, node in fleet.nodes.items() if node.status().standby} == {*GREEN}


def test_nodes_beyond_the_stated_size_are_ready_standbys_under_every_leader():
    run(surplus_nodes_wait())


def test_mutant_that_promotes_beyond_the_stated_size():
    mutant = edit(Replacement._asks_for_seat, "return not size or count < size", "return True")
    with edited(mutant), pytest.raises(AssertionError, match="it has grown"):
        run(surplus_nodes_wait())


async def green_loses_power(expected_size=0):
    async with Fleet(6) as fleet:
        await add(fleet, *GREEN, expected_size=expected_size)
        for _ in range(2):  # the second time, the machines return as demoted voters
            await asyncio.sleep(GONE)
            voters = (await fleet.membership()).voters
            assert len(voters) < 6, "the old machines are no majority"
            await fleet.nodes[await fleet.leader()].transfer_leadership(max(voters))

            for name in GREEN:
                fleet.kill(name)

            await fleet.write()
            await fleet.becomes(THREE, GREEN)
            for name in reversed(GREEN):
                await fleet.start(name)
                await fleet.ready(name)


@STATED
def test_an_abandoned_replacement_leaves_the_old_machines_serving(expected_size):
    run(green_loses_power(expected_size), seed=1)


def test_mutant_that_gives_half_of_the_votes_to_spare_machines():
    mutant = edit(Replacement._has_seat, "if not is_doubling", "if True")
    with edited(mutant), pytest.raises(AssertionError, match="no majority"):
        run(green_loses_power(), seed=1)


@pytest.mark.parametrize(("count", "expected_size"), [(4, 0), (5, 0), (7, 0), (6, 6)])
@virtual
async def test_a_cluster_grows_by_one_ready_node_at_a_time(count, expected_size):
    async with Fleet(count) as fleet:
        for name in fleet.names[3:]:
            await add(fleet, name, expected_size=expected_size)

        await fleet.becomes(fleet.names)


@STATED
@virtual
async def test_a_long_overlap_leaves_no_dead_voters(expected_size):
    async with Fleet(6) as fleet:
        await add(fleet, *GREEN, expected_size=expected_size)
        await asyncio.sleep(2 * DEAD)

        for name in THREE:
            fleet.kill(name)
            await asyncio.sleep(GONE)

        await fleet.settles()
        assert (await fleet.membership()).intended_voters == 3


@virtual
async def test_standbys_become_voters_when_they_restart_with_a_larger_size():
    async with Fleet(5) as fleet:
        await add(fleet, "n4", "n5")

        for name in ("n4", "n5"):
            fleet.options[name]["expected_size"] = 5
            await fleet.restart(name)

        await fleet.settles()
        await until(lambda: fleet.memberships[-1].intended_voters == 5, "the size is 5")


@pytest.mark.parametrize("expected_size", [3, 0])
@pytest.mark.parametrize("leader_changes", [False, True])
@virtual
async def test_learners_that_an_operator_adds_become_voters_and_raise_the_size(expected_size, leader_changes):
    async with Fleet(5) as fleet:
        await fleet.change(*(AddLearner(node=name, address=f"{name}:7000") for name in ("n4", "n5")))
        if leader_changes:
            await fleet.restart(await fleet.leader())

        await add(fleet, "n4", "n5", expected_size=expected_size)

        await fleet.settles()
        await until(lambda: fleet.memberships[-1].intended_voters == 5, "the size is 5")


@virtual
async def test_an_operator_raises_the_size_by_promoting_standbys():
    async with Fleet(6) as fleet:
        await add(fleet, *GREEN)

        await fleet.change(AddVoter(node="n4"), AddVoter(node="n5"))

        await until(lambda: fleet.memberships[-1].intended_voters == 5, "the size is 5")
        await fleet.becomes([*THREE, "n4", "n5"], ["n6"])


@virtual
async def test_a_single_node_grows_to_three_without_a_stated_size():
    async with Fleet(3, 1) as fleet:
        await add(fleet, "n2", "n3", expected_size=0)

        await fleet.settles()
        await until(lambda: fleet.memberships[-1].intended_voters == 3, "the size is 3")


@virtual
async def test_readmitting_a_node_whose_vote_a_standby_has_taken_ends():
    async with Fleet() as fleet:
        await add(fleet, "n4")
        await fleet.stop(name := next(each for each in THREE if each not in fleet.leaders()))
        await add(fleet, name)

        await fleet.nodes[await fleet.leader()].readmit_member(name, timeout=10)

        assert (await fleet.membership()).learners == (name,)


# -- the handover --------------------------------------------------------------------------------


async def blue_stops(order=(0, 1, 2), pause=0.0, expected_size=3):
    async with Fleet(6) as fleet:
        await add(fleet, *GREEN, expected_size=expected_size)
        blue = await by_role(fleet)

        await stop_in_order(fleet, [blue[each] for each in order], pause)

        await fleet.becomes(GREEN, THREE, seconds=1)
        fleet.kill(await fleet.leader())
        await fleet.write()


@STATED
@pytest.mark.parametrize("pause", [0, 0.05, 0.15, 0.5])
@pytest.mark.parametrize("order", [*permutations(range(3))][::2], ids=str)
def test_the_old_machines_stop_together_or_in_any_order(order, pause, expected_size):
    run(blue_stops(order, pause, expected_size), seed=1)


@STATED
def test_mutant_that_stops_without_handing_over_its_vote(expected_size):
    mutant = edit(operations.give_up_vote, "and replacement.awaits_handover()", "and False")
    with edited(mutant), pytest.raises(AssertionError, match="never: the membership is"):
        run(blue_stops(expected_size=expected_size), seed=1)


class Shouting(Pairs):
    """A release whose commands have other outcomes."""

    def apply(self, entry):
        return super().apply(entry._replace(payload=entry.payload.replace(b"=1", b"=ONE")))


@STATED
@pytest.mark.parametrize("pause", [0, 0.5])
@virtual
async def test_new_machines_with_other_code_keep_the_acknowledged_state(expected_size, pause):
    async with Fleet(6, code_version="old") as fleet:
        acknowledged = dict(fleet.nodes[await fleet.leader()].state_machine.pairs)
        fleet.machine_type = type("Pairs", (Shouting,), {"__module__": Pairs.__module__})
        await add(fleet, *GREEN, expected_size=expected_size, code_version="new")

        await stop_in_order(fleet, await by_role(fleet), pause)

        await fleet.write()
        await fleet.settles()
        for node in fleet.nodes.values():
            assert node.state_machine.pairs == acknowledged | {"k1": "ONE"}


@pytest.mark.parametrize("size", [1, 5])
@virtual
async def test_clusters_of_other_sizes_are_replaced_at_once(size):
    async with Fleet(2 * size, size) as fleet:
        blue, green = fleet.names[:size], fleet.names[size:]
        await add(fleet, *green)

        await fleet.stop(*blue)

        await fleet.becomes(green, blue, seconds=1)
        await fleet.settles()


@pytest.mark.parametrize(("count", "expected_size"), [(3, 3), (6, 3), (4, 0), (5, 0), (6, 0)])
@virtual
async def test_a_restart_of_all_nodes_changes_no_membership_and_is_not_delayed(count, expected_size):
    async with Fleet(count) as fleet:
        await add(fleet, *fleet.names[3:], expected_size=expected_size)
        await asyncio.sleep(1)
        before = await fleet.membership()

        assert await seconds_of(fleet.stop()) < 0.6
        await fleet.start(*fleet.names)
        await fleet.write()
        await asyncio.sleep(GONE)

        assert await fleet.membership() == before


@virtual
async def test_the_wait_for_a_successor_is_bounded():
    async with Fleet() as fleet:
        await add(fleet, "n4")
        asyncio.get_running_loop().pause("n4")  # its connections stay open
        await asyncio.sleep(0.5)

        assert await seconds_of(fleet.stop((await by_role(fleet))[1])) < 2.5

        assert (await fleet.membership()).voters == THREE
        fleet.kill("n4")


@virtual
async def test_standbys_never_take_over_from_a_killed_majority_and_it_can_return():
    async with Fleet(6) as fleet:
        await add(fleet, *GREEN)

        for name in THREE:
            fleet.kill(name)
        await asyncio.sleep(DEAD)

        assert not fleet.leaders()
        assert all(fleet.nodes[name].not_ready_reason().startswith("no leader") for name in GREEN)
        await fleet.start("n1", "n2")
        await fleet.write()
        await fleet.stop("n1", "n2")
        await fleet.settles()


@virtual
async def test_a_vote_is_not_handed_to_a_newcomer_that_lacks_a_few_large_entries():
    async with Fleet() as fleet:
        leader, follower, _ = await by_role(fleet)
        for number in range(200):
            await fleet.nodes[leader].propose(b"large%d=%b" % (number, bytes(20_000)))
        fleet.network.host("n4")
        fleet.network.link(leader, "n4").change(bytes_per_second=400_000)
        await fleet.launch("n4")
        await until(lambda: fleet.nodes["n4"].status().last_index > 5, "n4 has its first entries", 10)
        await asyncio.sleep(1)

        await fleet.stop(follower)

        assert (await fleet.membership()).voters == THREE
