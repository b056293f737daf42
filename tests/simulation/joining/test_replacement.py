"""The machines of a cluster that joins by address are replaced without a command."""

from __future__ import annotations

import asyncio
from itertools import groupby, product

import pytest

from replog.cluster_version import VERSION_9
from replog.errors import NodeStopped, Unavailable
from replog.node import endpoints
from replog.node.joining import search, service
from replog.raft.events import MembershipChanged
from replog.raft.rules import membership as rules
from replog.raft.rules.membership import AddLearner, AddVoter, RemoveNode
from replog.replica.peers import replacement
from replog.replica.peers.replacement import Replacement
from replog.storage.quorum_recovery import execute_lost_quorum_recovery, plan_lost_quorum_recovery
from replog.testing.shell import run
from tests.machinery.mutants.planting import edit, edited
from tests.simulation.disks.support import until, virtual
from tests.simulation.joining.support import SeededCluster
from tests.simulation.joining.test_joining import THREE, Running
from tests.simulation.sequences.machines import image_of
from tests.support.sweeps import sweep

pytestmark = pytest.mark.usefixtures("old_versions")

GONE = 4
"""Seconds after which a silent member is no longer taken to be restarting."""
DEAD = 8
"""The value of `dead_member_seconds`."""


class Fleet(SeededCluster):
    """Machines n1, n2, ..., of which the first `size` found a cluster. Ids may differ from them."""

    def __init__(self, count=4, size=3, **options):
        super().__init__(count, **{"expected_size": size, "dead_member_seconds": DEAD, **options})
        self._founders = self.names[:size]
        self.network.aliases["all"] = list(self._founders)
        self.memberships = []
        """Those that any node has adopted since the founding."""
        self.written = []

    async def __aenter__(self):
        await self.start(*self._founders)
        await self.formed()
        self.network.aliases["all"] = list(self.names)
        await asyncio.sleep(0.5)
        await self.write()
        self.memberships.clear()
        return self

    def _observe(self, observed):
        self.memberships += [each.membership for each in observed.events if isinstance(each, MembershipChanged)]

    def id_of(self, machine):
        return self.options[machine].get("node_id", machine)

    async def launch(self, machine, node_id=None, **options):
        """Start `machine` with an empty disk."""
        self.disks[machine].wipe()
        self.options[machine] |= {"node_id": node_id or machine, **options}
        await self.start(machine)

    async def ready(self, machine):
        await until(lambda: not self.nodes[machine].not_ready_reason(), f"{machine} is ready", 20)

    async def write(self):
        key = f"k{len(self.written)}"
        await until(self.leaders, "a leader", 10)
        await self.nodes[await self.leader()].propose(f"{key}=1".encode(), timeout=10)
        self.written.append(key)

    async def change(self, *changes):
        await self.nodes[await self.leader()].change_membership(changes)

    async def becomes(self, voters, learners=(), seconds=3 * DEAD):
        wanted = tuple(sorted(voters)), (), tuple(sorted(learners))

        def found():
            held = [self.nodes[name].status().membership for name in self.leaders()]
            return [(each.voters, each.voters_outgoing, each.learners) for each in held]

        await until(lambda: found() == [wanted], f"the membership is {wanted}", seconds)

    async def grow(self, *machines):
        """Start nodes that state no size, and so become voters beyond the intended ones."""
        for machine in machines:
            await self.launch(machine, expected_size=0)
        await self.settles()

    async def settles(self, standbys=()):
        """The running nodes become the only members, and have every acknowledged write."""
        await self.becomes({*map(self.id_of, self.nodes)} - {*standbys}, standbys)
        for machine, node in self.nodes.items():
            await self.ready(machine)
            await node.read_barrier(timeout=10)
            assert set(self.written) <= set(node.state_machine.pairs)

    async def follower(self):
        leader = await self.leader()
        return next(name for name in self.nodes if name != leader)

    async def replace(self, old, new, node_id, *, starts_first, power=False):
        """As a supervisor does it, which waits for nothing but readiness."""
        if starts_first:
            await self.launch(new, node_id)
            await (asyncio.sleep(1) if node_id == self.id_of(old) else self.ready(new))
        if power:
            self.kill(old, power=True)
        else:
            await self.stop(old)
        if not starts_first:
            await self.launch(new, node_id)
        await self.ready(new)
        await self.write()


async def all_machines_are_replaced(*, new_id=True, new_address=True, starts_first=False, power=False, rounds=1):
    async with Fleet(3 + 3 * rounds) as fleet:
        machines = list(THREE)
        for number in range(4, 4 + 3 * rounds):
            old = machines.pop(0)
            machines.append(f"n{number}" if new_address else old)
            node_id = f"n{number}" if new_id else fleet.id_of(old)
            await fleet.replace(old, machines[-1], node_id, starts_first=starts_first, power=power)
        await fleet.settles()
        assert (await fleet.membership()).intended_voters == 3


WAYS = [
    {"new_id": new_id, "new_address": new_address, "starts_first": starts_first}
    for new_id, new_address, starts_first in product((True, False), repeat=3)
    if new_address or not starts_first  # two nodes cannot listen at one address
]


def _name(way):
    return "-".join(key for key, value in way.items() if value) or "same"


@pytest.mark.parametrize("way", WAYS, ids=_name)
def test_all_machines_are_replaced(way):
    run(all_machines_are_replaced(**way), seed=1)


@pytest.mark.parametrize("way", WAYS, ids=_name)
def test_all_machines_lose_power_and_are_replaced_twice(way):
    run(all_machines_are_replaced(**way, power=True, rounds=2), seed=2)


@pytest.mark.parametrize("seed", sweep(range(40), always=range(1), in_ci=4))
def test_machines_are_replaced_in_any_way_while_leadership_moves(seed):
    async def main():
        async with Fleet(8) as fleet:
            chance = fleet._chance
            for number in range(4, 9):
                old, way = chance.choice(sorted(fleet.nodes)), chance.choice(WAYS)
                new = chance.choice(sorted({*fleet.names} - {*fleet.nodes})) if way["new_address"] else old
                node_id = f"m{number}" if way["new_id"] else fleet.id_of(old)
                await fleet.replace(old, new, node_id, starts_first=way["starts_first"], power=chance.random() < 0.5)
                running = {*map(fleet.id_of, fleet.nodes)}
                await until(lambda ids=running: fleet.memberships[-1].all_voters == ids, "the running nodes vote")
                await asyncio.sleep(chance.choice((0.1, 1, DEAD)))
                if chance.random() < 0.5:
                    await fleet.restart(restarted := await fleet.leader())
                    await fleet.ready(restarted)
            await fleet.settles()

    run(main(), seed=seed)


@pytest.mark.parametrize(
    "mutant",
    [
        edit(Replacement._promote, "[promotion, AddLearner(node=absent[0])]", "[promotion]"),
        edit(Replacement._promote, "self._have_answered(learner) and not absent", "not absent"),
    ],
    ids=["keeps the absent voter", "does not wait for answers"],
)
def test_mutant_that_promotes_beside_a_dead_voter(mutant):
    with edited(mutant), pytest.raises(AssertionError, match="the quorum grew"):
        run(voters_are_swapped(), seed=1)


def test_mutant_that_is_ready_without_a_vote():
    mutant = edit(service.Joiner.awaited_promotion, "if not (config.join", "if True or not (config.join")
    with edited(mutant), pytest.raises(AssertionError, match="never"):
        run(all_machines_are_replaced(power=True), seed=1)


async def voters_are_swapped():
    async with Fleet() as fleet:
        await fleet.stop("n1")
        await fleet.launch("n4", expected_size=0)
        await fleet.becomes(["n2", "n3", "n4"], ["n1"])
        assert {each.voters for each in fleet.memberships} == {THREE, ("n2", "n3", "n4")}, "the quorum grew"

        await fleet.start("n1")

        await fleet.settles(standbys=["n1"])
        await fleet.stop("n2")
        await fleet.becomes(["n1", "n3", "n4"], ["n2"])


def test_one_joint_change_swaps_the_voters_and_the_absent_one_can_vote_again():
    run(voters_are_swapped(), seed=1)


async def next_machine_stops_a_second_later(*, leader_first):
    async with Fleet(5) as fleet:
        first = await (fleet.leader() if leader_first else fleet.follower())
        second = next(name for name in THREE if name != first)
        await fleet.launch("n4")
        await fleet.ready("n4")
        await fleet.stop(first)
        await asyncio.sleep(1)

        await fleet.replace(second, "n5", "n5", starts_first=False)

        await fleet.settles()


@pytest.mark.parametrize("leader_first", [False, True])
def test_a_surplus_voter_is_demoted_so_that_the_next_machine_may_stop_first(leader_first):
    run(next_machine_stops_a_second_later(leader_first=leader_first))


async def surplus_voter_is_killed():
    async with Fleet() as fleet:
        await fleet.grow("n4")

        fleet.kill(name := await fleet.follower())
        await asyncio.sleep(0.25)

        assert (await fleet.membership()).learners == (name,), "it still votes"


def test_a_surplus_voter_is_demoted_within_a_few_heartbeats_of_its_crash():
    run(surplus_voter_is_killed())


def test_mutant_that_ignores_the_closed_connection_of_a_surplus_voter():
    mutant = edit(Replacement._is_demotion_due, " or not self._capabilities.is_connected(voter)", "")
    with edited(mutant), pytest.raises(AssertionError, match="it still votes"):
        run(surplus_voter_is_killed())


async def surplus_voter_freezes():
    async with Fleet(5) as fleet:
        await fleet.grow("n4")

        asyncio.get_running_loop().pause(name := await fleet.follower())  # its connections stay open
        await asyncio.sleep(0.8)
        learners = (await fleet.membership()).learners
        fleet.kill(name)

        assert learners == (name,), "it still votes"
        await fleet.replace(await fleet.follower(), "n5", "n5", starts_first=False)
        await fleet.settles()


def test_a_surplus_voter_that_freezes_is_demoted_after_an_election_timeout():
    run(surplus_voter_freezes())


def test_mutant_that_waits_for_a_surplus_voter_with_an_open_connection():
    mutant = edit(Replacement._is_demotion_due, "silent_ticks >= self._absent_ticks", "self.is_absent(voter)")
    with edited(mutant), pytest.raises(AssertionError, match="it still votes"):
        run(surplus_voter_freezes())


@virtual
async def test_a_cluster_that_has_doubled_tolerates_a_failure_soon_after_its_old_machines_stop():
    async with Fleet(6, dead_member_seconds=600) as fleet:
        await fleet.grow("n4", "n5")
        await fleet.launch("n6", expected_size=0)
        await fleet.ready("n6")
        for name in ("n1", "n2"):
            await fleet.stop(name)
            await asyncio.sleep(GONE)
        assert (await fleet.membership()).voters == fleet.names[1:]  # these tolerate a failure

        await fleet.stop("n3")

        await fleet.becomes(["n4", "n5", "n6"], THREE, GONE)
        fleet.kill(await fleet.leader())
        await fleet.write()


async def dead_voter_has_no_replacement(size):
    async with Fleet(size, size) as fleet:
        for _ in range((size - 1) // 2):
            fleet.kill(await fleet.follower())
        await asyncio.sleep(2 * DEAD)
        assert not fleet.memberships, "it has shrunk"


@pytest.mark.parametrize("size", [3, 4, 5])
def test_a_cluster_never_shrinks_below_its_intended_size(size):
    run(dead_voter_has_no_replacement(size))


def test_mutant_that_ignores_the_intended_size():
    mutant = edit(Replacement._surplus, "max(self._size(), _VOTERS_MIN)", "_VOTERS_MIN")
    with edited(mutant), pytest.raises(AssertionError, match="it has shrunk"):
        run(dead_voter_has_no_replacement(4))


@virtual
async def test_a_cluster_grows_and_keeps_its_stated_size():
    async with Fleet(5) as fleet:
        for name in ("n4", "n5"):
            await fleet.launch(name, expected_size=5)
        await fleet.settles()
        await asyncio.sleep(0.5)

        fleet.kill(await fleet.leader())
        await asyncio.sleep(DEAD + 3)

        membership = await fleet.membership()
        assert (membership.voters, membership.intended_voters) == (fleet.names, 5)


async def leader_dies_once_all_vote(fleet):
    leader, follower, size = await fleet.leader(), await fleet.follower(), len(fleet.names)
    async with asyncio.timeout(20):
        while len(fleet.nodes[follower].status().membership.voters) < size:
            await asyncio.sleep(0.001)  # less than a tick
    fleet.kill(leader)
    await asyncio.sleep(DEAD + 3)

    membership = await fleet.membership()
    assert (membership.voters, membership.intended_voters) == (fleet.names, size), "the growth is undone"


async def leader_dies_right_after_the_last_promotion(size):
    async with Fleet(size) as fleet:
        for name in fleet.names[3:]:
            await fleet.launch(name, expected_size=size)
        await leader_dies_once_all_vote(fleet)


@pytest.mark.parametrize("size", [4, 5])
def test_a_stated_size_outlives_the_leader_that_reached_it(size):
    run(leader_dies_right_after_the_last_promotion(size))


def test_mutant_that_records_the_size_after_the_promotion():
    mutant = edit(Replacement._growth_to, "if is_due", "if False")
    with edited(mutant), pytest.raises(AssertionError, match="the growth is undone"):
        run(leader_dies_right_after_the_last_promotion(5))


@pytest.mark.parametrize(("change", "size", "stated"), [(AddVoter, 5, 3), (AddLearner, 5, 3), (AddVoter, 4, 4)])
@virtual
async def test_a_commanded_size_outlives_the_leader_that_reached_it(change, size, stated):
    async with Fleet(size, auto_promote=change is AddLearner) as fleet:
        added = fleet.names[3:]
        for name in added:
            await fleet.launch(name, expected_size=stated)
        await fleet.settles(standbys=added)

        for name in added:
            await fleet.change(change(node=name))
        await leader_dies_once_all_vote(fleet)


@pytest.mark.parametrize("founders", [("n1",), ("n1", "n2")], ids=str)
@virtual
async def test_a_cluster_that_has_grown_without_a_stated_size_regains_its_voters_after_a_long_outage(founders):
    async with Fleet(5) as fleet:
        await fleet.grow("n4", "n5")
        await fleet.stop(*founders)
        await fleet.settles()
        await fleet.nodes[await fleet.leader()].transfer_leadership()

        await fleet.start(*founders)

        await fleet.settles()


@virtual
async def test_two_nodes_that_start_before_two_others_stop_are_no_growth():
    async with Fleet(5) as fleet:
        await fleet.grow("n4", "n5")

        await fleet.stop("n1")
        await fleet.stop("n2")

        await fleet.settles()


@virtual
async def test_an_operator_lowers_the_intended_size_by_removing_voters():
    async with Fleet(6, 5) as fleet:
        for _ in range(2):
            await fleet.change(RemoveNode(node=(name := await fleet.follower())))
            await fleet.stop(name)
        assert (await fleet.membership()).intended_voters == 3

        await fleet.replace(await fleet.follower(), "n6", "n6", starts_first=True)

        await fleet.settles()


@pytest.mark.parametrize("count", [3, 4, 5])
@virtual
async def test_a_rolling_restart_demotes_only_from_an_even_surplus_and_each_voter_once(count):
    async with Fleet(count) as fleet:
        await fleet.grow(*fleet.names[3:])
        fleet.memberships.clear()

        for name in fleet.names:
            await fleet.stop(name)
            await asyncio.sleep(2)
            await fleet.start(name)
            await fleet.settles()
        await asyncio.sleep(GONE)

        demoted = [learners for learners, _ in groupby(each.learners for each in fleet.memberships) if learners]
        assert demoted == ([(name,) for name in fleet.names] if count == 4 else [])
        assert (await fleet.membership()).voters == fleet.names


@virtual
async def test_new_leaders_demote_no_voter_that_runs():
    async with Fleet() as fleet:
        await fleet.grow("n4")
        fleet.memberships.clear()

        for _ in range(4):
            await fleet.nodes[await fleet.leader()].transfer_leadership(await fleet.follower())
            await asyncio.sleep(1)

        assert not fleet.memberships


@virtual
async def test_read_replicas_and_nodes_that_have_yet_to_start_are_not_removed():
    async with Fleet(5) as fleet:
        await fleet.change(
            AddLearner(node="n4", address="n4:7000", stays=True), AddLearner(node="n5", address="n5:7000")
        )
        fleet.options["n4"] = {}
        await fleet.start("n4")
        await fleet.ready("n4")
        await fleet.stop("n4")

        await asyncio.sleep(DEAD + 2)

        assert (await fleet.membership()).learners == ("n4", "n5")


@virtual
async def test_dead_learners_make_room_at_the_limit_on_members(monkeypatch):
    for module in (replacement, service):
        monkeypatch.setattr(module, "MEMBERS_MAX", 4)
    async with Fleet(5, dead_member_seconds=float("inf")) as fleet:
        await fleet.replace("n1", "n4", "n4", starts_first=False)
        await fleet.replace("n2", "n5", "n5", starts_first=False)
        await fleet.settles()


# -- a reused id ---------------------------------------------------------------------------------


async def member_still_answers(*, is_connected):
    async with Fleet() as fleet:
        name = await fleet.follower()
        before = (await fleet.membership()).members[name]
        if not is_connected:  # its peers refuse it
            fleet.settings[name]["entry_bytes_max"] = 64 << 20
            await fleet.restart(name)
        await fleet.launch("n4", name)

        await asyncio.sleep(DEAD)

        assert (await fleet.membership()).members[name] == before, "displaced"
        await fleet.says("n4", f"{name} is a member at {before.address}; stop that node")


@pytest.mark.parametrize("is_connected", [True, False])
def test_a_newcomer_never_displaces_a_member_that_answers(is_connected):
    run(member_still_answers(is_connected=is_connected))


def test_mutant_that_does_not_call_the_recorded_address():
    mutant = edit(service.JoinService._join, "await self._check_predecessor(joiner)", "pass")
    with edited(mutant), pytest.raises(AssertionError, match="displaced"):
        run(member_still_answers(is_connected=False))


@virtual
async def test_a_member_that_restarts_keeps_its_id_although_a_newcomer_waits_for_it():
    async with Fleet() as fleet:
        name = await fleet.follower()
        await fleet.launch("n4", name)
        await fleet.stop(name)
        await asyncio.sleep(2)
        await fleet.start(name)

        await asyncio.sleep(GONE)

        assert not fleet.memberships


# -- the way back --------------------------------------------------------------------------------


async def removed_member_returns():
    async with Fleet(6) as fleet:
        for old, new in zip(THREE, fleet.names[3:], strict=True):
            await fleet.replace(old, new, new, starts_first=False)
        await fleet.settles()

        await fleet.start("n1")  # it knows none of the members
        await fleet.settles(standbys=["n1"])

        fleet.kill("n1")
        await fleet.change(RemoveNode(node="n1"))
        await asyncio.sleep(DEAD)
        await fleet.start("n1")
        await asyncio.sleep(DEAD)
        assert "n1" not in (await fleet.membership()).nodes, "it is back"


def test_a_member_that_was_removed_as_dead_returns_with_its_data_until_an_operator_removes_it():
    run(removed_member_returns())


def test_mutant_that_keeps_a_returned_member_on_the_list():
    mutant = edit(rules._retired, "if each not in present", "")
    with edited(mutant), pytest.raises(AssertionError, match="it is back"):
        run(removed_member_returns())


@pytest.mark.parametrize("seconds", [0, 2 * DEAD])
@virtual
async def test_a_member_that_was_removed_during_a_partition_returns_when_that_ends(seconds):
    async with Fleet() as fleet:
        fleet.cut(name := await fleet.follower())
        await fleet.launch("n4")
        await fleet.becomes({*fleet.names} - {name})
        await asyncio.sleep(seconds)

        fleet.heal()

        await fleet.becomes({*fleet.names} - {name}, [name], seconds=60)


@virtual
async def test_a_removed_member_at_another_address_names_the_command_that_adds_it():
    async with Fleet() as fleet:
        await fleet.stop("n1")
        fleet.disks["n1"], fleet.disks["n4"] = fleet.disks["n4"], fleet.disks["n1"]
        await fleet.launch("n1", "m1")
        await fleet.settles()
        fleet.options["n4"]["node_id"] = "n1"
        await fleet.start("n4")

        await until(lambda: "`replog member add-learner n1 n4:7000`" in fleet.nodes["n4"].not_ready_reason())
        await fleet.change(AddLearner(node="n1", address="n4:7000"))

        await fleet.settles()


async def member_moves_under_a_leader_that_it_does_not_know():
    async with Fleet(5, dead_member_seconds=600) as fleet:
        await fleet.replace("n1", "n4", "n4", starts_first=False)
        await fleet.nodes[await fleet.leader()].transfer_leadership("n4")
        fleet.disks["n5"], fleet.options["n5"]["node_id"] = fleet.disks["n1"], "n1"

        await fleet.start("n5")

        await fleet.settles(standbys=["n1"])


def test_a_member_that_has_moved_finds_a_leader_that_joined_in_its_absence():
    run(member_moves_under_a_leader_that_it_does_not_know())


@virtual
async def test_a_member_that_has_moved_elects_a_voter_that_joined_in_its_absence():
    async with Fleet(5, auto_replace=False) as fleet:
        await fleet.stop("n1")
        await fleet.launch("n4")
        await fleet.becomes([*THREE, "n4"])
        await fleet.change(RemoveNode(node="n3"))
        await fleet.stop("n3")
        await fleet.write()
        fleet.kill("n2")
        fleet.disks["n5"], fleet.options["n5"]["node_id"] = fleet.disks["n1"], "n1"

        await fleet.start("n5")

        await fleet.ready("n5")
        await fleet.write()


def test_mutant_that_ignores_the_address_in_a_members_call():
    mutant = edit(service.JoinService._discover, "if sender.member_of:", "if False:")
    with edited(mutant), pytest.raises(AssertionError, match="never: n5 is ready"):
        run(member_moves_under_a_leader_that_it_does_not_know())


async def images_of_replaced_machines_run_for_a_while():
    async with Fleet(9) as fleet:
        drill = dict(zip(THREE, ("n7", "n8", "n9"), strict=True))
        for old, new in zip(THREE, ("n4", "n5", "n6"), strict=True):
            await fleet.replace(old, new, new, starts_first=False)
        await fleet.settles()
        for old, machine in drill.items():
            fleet.disks[machine] = fleet.disks[old]
            fleet.options[machine]["node_id"] = old
        await fleet.start(*drill.values())
        await asyncio.sleep(3 * DEAD)
        members = (await fleet.membership()).nodes

        for machine in drill.values():
            fleet.kill(machine)

        assert members == ("n4", "n5", "n6"), "an image has joined"
        await fleet.write()
        await fleet.settles()


def test_a_drill_with_images_of_replaced_machines_does_not_stop_their_successors():
    run(images_of_replaced_machines_run_for_a_while())


def test_mutant_that_lets_a_removed_member_return_at_another_address():
    mutant = edit(search._may_return, "not replica.admission.routes.new_address()", "True")
    with edited(mutant), pytest.raises(AssertionError, match="an image has joined"):
        run(images_of_replaced_machines_run_for_a_while())


@virtual
async def test_a_learner_that_is_cut_off_says_so():
    async with Fleet(auto_promote=False) as fleet:
        await fleet.launch("n4")
        await fleet.ready("n4")

        fleet.cut("n4")
        await asyncio.sleep(DEAD)

        assert fleet.nodes["n4"].not_ready_reason().startswith("no leader is known")


@virtual
async def test_a_seed_that_still_names_a_former_leader_does_not_keep_a_joiner_out():
    async with Fleet(6, auto_promote=False) as fleet:
        for name in ("n4", "n5"):
            await fleet.launch(name)
            await fleet.ready(name)
        await fleet.nodes[await fleet.leader()].transfer_leadership("n1")
        await asyncio.sleep(1)
        fleet.network.part(["n4", "n5"], THREE)
        await fleet.nodes["n1"].transfer_leadership("n2")

        await fleet.launch("n6", join=["n3:7000", "n4:7000", "n5:7000"])

        await fleet.ready("n6")


@virtual
async def test_a_leader_that_its_followers_know_by_another_name_is_one_leader(monkeypatch):
    monkeypatch.setattr(endpoints, "may_have_moved", lambda *_: False)  # as if they were bound to IP addresses
    cluster = SeededCluster(4, initial=THREE)
    for name in THREE:
        cluster.network.aliases[f"db-{name}"] = [name]
        cluster.settings[name] = {"initial_members": {each: f"db-{each}:7000" for each in THREE}}
        cluster.options[name] = {"bind_address": f"{name}:7000"}
    await cluster.start(*THREE)
    await cluster.formed()
    await cluster.stop(next(name for name in THREE if name not in cluster.leaders()))

    await cluster.start("n4")

    await until(lambda: not cluster.nodes["n4"].not_ready_reason(), "n4 is ready", 20)
    await cluster.stop()


@virtual
async def test_a_joiner_tells_the_leader_from_a_recovered_image_of_its_disk():
    async with Fleet(5) as fleet:
        leader = await fleet.leader()
        image = fleet.disks["n5"] = image_of(fleet.disks[leader])
        execute_lost_quorum_recovery(plan_lost_quorum_recovery("data", address="n5:7000", fs=image), fs=image)
        fleet.options["n5"]["node_id"] = leader
        await fleet.start("n5")
        await fleet.ready("n5")

        await fleet.launch("n4")
        await fleet.ready("n4")

        assert fleet.nodes["n4"].status().membership.nodes == (*THREE, "n4")


@pytest.mark.parametrize("is_leader", [False, True])
@virtual
async def test_a_frozen_member_whose_id_was_reused_serves_nothing_when_it_resumes(is_leader):
    async with Fleet() as fleet:
        name = await (fleet.leader() if is_leader else fleet.follower())
        frozen, loop = fleet.nodes.pop(name), asyncio.get_running_loop()
        loop.pause(name)
        await fleet.launch("n4", name)
        await until(lambda: not fleet.nodes["n4"].not_ready_reason(), "n4 is ready", 120)
        await fleet.write()

        loop.resume(name)
        fleet.nodes[name] = frozen
        await asyncio.sleep(DEAD)

        assert "removed from the membership" in frozen.not_ready_reason()
        with pytest.raises((NodeStopped, Unavailable)):
            await frozen.query(b"k0", consistency="stale", timeout=2)


@virtual
async def test_a_removed_member_does_not_take_back_an_id_that_was_reused():
    async with Fleet(5) as fleet:
        await fleet.replace("n1", "n4", "n4", starts_first=False)
        await fleet.settles()
        await fleet.launch("n5", "n1")
        await fleet.settles(standbys=["n1"])
        successor = (await fleet.membership()).members["n1"]

        await fleet.stop("n5")
        await fleet.start("n1")
        await asyncio.sleep(DEAD - 1)

        assert (await fleet.membership()).members["n1"] == successor


@virtual
async def test_an_initial_member_without_seeds_is_replaced_by_a_joiner_and_returns():
    async with Running(dead_member_seconds=DEAD) as cluster:
        await cluster.stop("n1")
        await cluster.start("n4")
        await cluster.formed()

        await cluster.start("n1")

        await cluster.formed()


# -- clusters in which nothing is replaced -------------------------------------------------------


@virtual
async def test_a_cluster_that_no_node_has_joined_by_address_is_left_alone():
    async with Running(dead_member_seconds=DEAD, join=()) as cluster:
        await cluster.stop("n1")
        await cluster.change(AddLearner(node="n4", address="n4:7000"))
        await cluster.start("n4")

        await asyncio.sleep(2 * DEAD)

        membership = await cluster.membership()
        assert (membership.voters, membership.intended_voters) == (cluster.names, 0)


@virtual
async def test_an_operator_can_turn_it_off():
    async with Fleet(5, auto_replace=False) as fleet:
        await fleet.stop("n1")
        await fleet.launch("n4")
        await fleet.launch("n5", "n1")

        await asyncio.sleep(2 * DEAD)

        assert (await fleet.membership()).voters == (*THREE, "n4")
        await fleet.says("n5", "replog member update n1")


@virtual
async def test_before_version_10_voters_are_swapped_and_nothing_is_recorded():
    async with Fleet(cluster_version_max=VERSION_9) as fleet:
        await fleet.replace("n1", "n4", "n4", starts_first=False)

        await asyncio.sleep(DEAD + 2)

        membership = await fleet.membership()
        assert (membership.voters, membership.learners) == (("n2", "n3", "n4"), ("n1",))
        assert not any(each.intended_voters or each.retired for each in fleet.memberships)


@virtual
async def test_a_joiner_is_ready_if_its_leader_promotes_nobody():
    async with Fleet(auto_promote=False) as fleet:
        await fleet.launch("n4", auto_promote=True)

        await fleet.ready("n4")

        assert (await fleet.membership()).learners == ("n4",)
