"""A copy of a member's disk runs beside the cluster, and cannot stop it."""

from __future__ import annotations

import asyncio
from random import Random

import pytest
from prometheus_client import generate_latest

from replog import ReplogError
from replog.raft.rules.membership import AddLearner, RemoveNode, UpdateMember
from replog.replica.admission.judge import ClaimJudge
from replog.replica.admission.processes import Processes
from replog.replica.admission.routes import Routes
from replog.storage import hard_state
from replog.storage.copies import confirm_copy
from replog.storage.new_cluster import make_new_cluster
from replog.storage.quorum_recovery import execute_lost_quorum_recovery, plan_lost_quorum_recovery, record_move
from replog.testing.shell import run
from tests.machinery.mutants.planting import edit, edited
from tests.simulation.disks.support import image_of, until, virtual
from tests.simulation.joining.support import SeededCluster
from tests.simulation.sequences.machines import file_number, files_of

THREE = ("n1", "n2", "n3")
MACHINES = {"n1": "n4", "n2": "n5", "n3": "n6"}
"""Where the copy of each member runs."""


class Production(SeededCluster):
    """Three members, of which n1 leads, and four machines for copies and their joiners."""

    def __init__(self, initial=THREE):
        super().__init__(7, initial=initial)
        self.initial = initial
        self.keys = Random(1)
        for disk in self.disks.values():
            disk.run_keys = self.keys

    async def __aenter__(self):
        await self.start(*self.initial)
        await self.formed()
        await self.nodes[await self.leader()].transfer_leadership("n1")
        await self.nodes["n1"].propose(b"k=first")
        await asyncio.sleep(1)
        self.members = self.nodes["n1"].status().membership.members
        return self

    def copy(self, *names, **options):
        """Take an image of each disk, and return the machines that have them."""
        for name in names:
            self.disks[MACHINES[name]] = image = image_of(self, name)
            image.process_exit()
            image.run_keys = self.keys
            self.options[MACHINES[name]] = {"node_id": name, **options}
        return [MACHINES[name] for name in names]

    def alerts(self, name):
        return [(each.node, each.kind) for each in self.nodes[name].status().history_conflicts]

    async def is_unharmed(self):
        for name in self.initial:
            node = self.nodes[name]
            assert not node.status().fenced
            assert await node.propose(b"k=later", timeout=5) == b"ok"
            assert node.status().membership.members == self.members
            assert node.status().incarnation == self.members[name].incarnation


async def clones_run_during_a_rolling_restart(names=THREE, **options):
    async with Production() as cluster:
        term = cluster.nodes["n1"].term
        await cluster.start(*cluster.copy(*names, **options))
        await asyncio.sleep(3)
        assert cluster.nodes["n1"].term == term
        assert cluster.alerts("n2") == [(name, "duplicate") for name in names if name != "n2"]
        await cluster.is_unharmed()

        for name in THREE:
            await cluster.stop(name)
            await asyncio.sleep(6)
            await cluster.start(name)
            await asyncio.sleep(1)
        await cluster.is_unharmed()


@pytest.mark.parametrize(
    ("names", "options"),
    [
        (("n1",), {}),
        (("n3",), {"advertise_address": "n3:7000"}),
        (THREE, {"join": ["n4:7000", "n5:7000", "n6:7000"]}),
    ],
    ids=["the leader", "with the original's settings", "all, with seeds of their own"],
)
def test_clones_do_not_take_the_places_of_their_originals(names, options):
    run(clones_run_during_a_rolling_restart(names, **options), seed=1)


@virtual
async def test_both_sides_name_a_clone_and_its_remedy_works():
    async with Production() as cluster:
        await cluster.start(*cluster.copy("n3"))
        await asyncio.sleep(3)
        (conflict,) = cluster.nodes["n1"].status().history_conflicts
        assert "n3 at n6:7000" in conflict.difference
        assert b'replog_history_conflicts{kind="duplicate"} 1.0' in generate_latest(cluster.nodes["n1"].registry)
        assert "this node is a copy" in cluster.nodes["n6"].not_ready_reason()
        assert "`replog member update n3 n6:7000`" in cluster.nodes["n6"].not_ready_reason()

        await cluster.nodes["n1"].propose(b"k=missed")
        await cluster.stop("n3")
        await cluster.nodes["n1"].change_membership([UpdateMember(node="n3", address="n6:7000")])
        await until(lambda: not cluster.nodes["n6"].not_ready_reason(), "the copy is ready")
        await until(lambda: len(cluster.nodes["n1"].status().membership.voters) == 3, "it votes")
        assert cluster.nodes["n6"].status().incarnation != cluster.members["n3"].incarnation


async def a_clone_starts_while_its_original_restarts():
    async with Production() as cluster:
        clones = cluster.copy("n3")
        await cluster.stop("n3")
        await cluster.start(*clones)
        await asyncio.sleep(2)
        await cluster.start("n3")
        await asyncio.sleep(10)
        await cluster.is_unharmed()


def test_a_clone_that_starts_during_a_restart_of_its_original_is_not_its_successor():
    run(a_clone_starts_while_its_original_restarts(), seed=1)


async def a_recovered_copy_runs(*, is_original_up=True):
    async with Production() as cluster:
        (machine,) = cluster.copy("n3")
        disk = cluster.disks[machine]
        execute_lost_quorum_recovery(plan_lost_quorum_recovery("data", address="n6:7000", fs=disk), fs=disk)
        await cluster.nodes["n1"].propose(b"k=newer")
        if not is_original_up:
            await cluster.stop("n3")
        await cluster.start(machine)
        await asyncio.sleep(3)
        assert [node for node, _ in cluster.alerts("n1")] == ["n3"]
        cluster.options["n7"]["join"] = ["n6:7000"]
        await cluster.start("n7")
        await asyncio.sleep(10)
        if not is_original_up:
            await cluster.start("n3")
        await cluster.is_unharmed()
        assert await cluster.nodes["n7"].propose(b"k=test") == b"ok"


@pytest.mark.parametrize("is_original_up", [True, False])
def test_a_recovered_copy_and_its_joiner_serve_beside_the_original(is_original_up):
    run(a_recovered_copy_runs(is_original_up=is_original_up), seed=1)


async def a_moved_copy_still_lists_an_original():
    """Two of three disks were copied. The new cluster and its joiner keep dialling the real n3."""
    async with Production() as cluster:
        machines = cluster.copy("n1", "n2")
        for machine in machines:
            record_move("data", {"n1": "n4:7000", "n2": "n5:7000"}, fs=cluster.disks[machine])
        await cluster.stop("n3")
        await cluster.start(*machines)
        cluster.options["n7"]["join"] = ["n4:7000"]
        await cluster.start("n7")
        await until(lambda: not cluster.nodes["n7"].not_ready_reason(), "the copy has grown")
        await cluster.nodes["n1"].propose(b"k=newer")
        await cluster.start("n3")
        await asyncio.sleep(10)
        assert ("n7", "copy") in cluster.alerts("n3")
        await cluster.is_unharmed()


def test_a_moved_copy_and_its_joiner_do_not_fence_a_member_that_they_dial():
    run(a_moved_copy_still_lists_an_original(), seed=1)


async def a_moved_copy_gets_the_address_of_its_original(*, has_writes=True, has_leader=True, returns_at="n3"):
    async with Production() as cluster:
        machines = cluster.copy(*THREE)
        for machine in machines:
            record_move("data", {name: f"{MACHINES[name]}:7000" for name in THREE}, fs=cluster.disks[machine])
        await cluster.start(*machines)
        await cluster.nodes["n4"].propose(b"k=test", timeout=10)
        if has_writes:
            await cluster.nodes["n1"].propose(b"k=real")
        await asyncio.sleep(1)
        await cluster.stop("n3", "n6", *(() if has_leader else ("n2",)))
        await asyncio.sleep(3)
        original, cluster.disks["n3"] = cluster.disks["n3"], cluster.disks["n6"]
        cluster.settings["n3"] = {}

        await cluster.start("n3")
        await asyncio.sleep(12)

        assert cluster.alerts("n1") == [("n3", "copy")]
        if not has_leader:
            await cluster.start("n2")
        assert await cluster.nodes["n3"].propose(b"k=test", timeout=5) == b"ok"
        assert await cluster.nodes["n2"].propose(b"k=real", timeout=5) == b"ok"
        if returns_at == "n3":
            await cluster.stop("n3")
        cluster.disks[returns_at], cluster.options[returns_at] = original, {"node_id": "n3"}
        await cluster.start(returns_at)
        await until(lambda: not cluster.nodes[returns_at].not_ready_reason(), "the original is back")
        assert cluster.nodes[returns_at].state_machine.pairs == {"k": "real"}
        assert not any(node.status().fenced for node in cluster.nodes.values())


@pytest.mark.parametrize("options", [{}, {"has_writes": False}, {"has_leader": False}, {"returns_at": "n7"}], ids=str)
def test_a_copy_at_a_reused_address_fences_nobody(options):
    run(a_moved_copy_gets_the_address_of_its_original(**options), seed=1)


@virtual
async def test_the_old_machines_of_a_moved_majority_give_way():
    async with Production() as cluster:
        await cluster.stop("n1", "n2")
        await cluster.start(*cluster.copy("n1", "n2"))
        assert await cluster.nodes["n3"].propose(b"k=moved", timeout=20) == b"ok"
        await asyncio.sleep(10)

        await cluster.start("n1", "n2")
        await asyncio.sleep(10)
        for name in ("n1", "n2"):
            assert "this node is a copy" in cluster.nodes[name].not_ready_reason()
        assert await cluster.nodes["n3"].propose(b"k=later", timeout=5) == b"ok"


async def the_old_machines_of_a_moved_majority_elect_a_leader(*, restarts=False):
    async with Production() as cluster:
        await cluster.stop("n1", "n2")
        await cluster.start(*cluster.copy("n1", "n2"))
        await cluster.nodes["n3"].propose(b"k=moved", timeout=20)
        await asyncio.sleep(10)
        cluster.network.part(["n1", "n2"], ["n3", "n4", "n5"])
        if restarts:
            await cluster.stop("n3")
            await cluster.start("n3")
        await cluster.start("n1", "n2")
        await cluster.nodes["n1"].propose(b"k=old", timeout=20)

        cluster.heal()
        await asyncio.sleep(15)

        assert {name for name, node in cluster.nodes.items() if node.status().fenced} == {"n1", "n2"}
        assert await cluster.nodes["n3"].propose(b"k=later", timeout=5) == b"ok"


@pytest.mark.parametrize("restarts", [False, True])
def test_a_member_that_has_stayed_fences_the_old_machines_of_a_moved_majority(restarts):
    run(the_old_machines_of_a_moved_majority_elect_a_leader(restarts=restarts), seed=1)


@virtual
async def test_a_clone_remembers_what_it_is_when_all_machines_restart():
    async with Production() as cluster:
        await cluster.start(*cluster.copy("n3"))
        await asyncio.sleep(3)
        await cluster.stop()
        await cluster.start("n1", "n2", "n6")
        await asyncio.sleep(8)
        await cluster.start("n3")
        await cluster.is_unharmed()


@virtual
async def test_a_follower_that_is_cut_off_does_not_follow_a_known_clone():
    async with Production() as cluster:
        cluster.network.part(["n2"], ["n1", "n3"])
        await cluster.start(*cluster.copy("n1"))
        await asyncio.sleep(10)
        cluster.heal()
        await cluster.is_unharmed()


async def a_clone_of_the_only_voter_reaches_its_read_replica_first():
    async with Production(("n1",)) as cluster:
        cluster.options["n2"] = {}
        await cluster.nodes["n1"].change_membership([AddLearner(node="n2", address="n2:7000", stays=True)])
        await cluster.start("n2")
        await asyncio.sleep(3)
        cluster.members = cluster.nodes["n1"].status().membership.members
        clones = cluster.copy("n1", advertise_address="n1:7000")
        await cluster.stop("n2")
        await cluster.nodes["n1"].propose(b"k=real")
        await cluster.start(*clones)
        await cluster.nodes["n4"].propose(b"k=test", timeout=5)
        cluster.network.link("n1", "n2").change(latency_seconds=0.05)
        await cluster.start("n2")
        await asyncio.sleep(5)
        await cluster.is_unharmed()
        await until(lambda: cluster.nodes["n2"].state_machine.pairs == {"k": "later"}, "the replica follows", 5)


def test_a_read_replica_follows_only_the_voter_that_it_has_reached():
    run(a_clone_of_the_only_voter_reaches_its_read_replica_first(), seed=1)


async def a_moved_copy_outlives_the_members_that_it_was_made_from():
    async with Production() as cluster:
        machines = cluster.copy("n1", "n2")
        for machine in machines:
            record_move("data", {"n1": "n4:7000", "n2": "n5:7000"}, fs=cluster.disks[machine])
        cluster.network.part(machines, ["n3"])
        await cluster.start(*machines)
        await cluster.nodes["n4"].propose(b"k=test", timeout=30)
        await cluster.nodes["n1"].transfer_leadership("n3")
        for name in ("n1", "n2"):
            await cluster.nodes["n3"].change_membership([RemoveNode(node=name)])
            await cluster.stop(name)
            await asyncio.sleep(1)
        await cluster.nodes["n3"].propose(b"k=real")
        await asyncio.sleep(10)
        cluster.heal()
        await asyncio.sleep(5)
        assert not cluster.nodes["n3"].status().fenced


def test_copies_of_former_members_do_not_fence_their_successors():
    run(a_moved_copy_outlives_the_members_that_it_was_made_from(), seed=1)


@virtual
async def test_a_copy_with_writes_of_its_own_does_not_return_in_place_of_a_retired_member():
    cluster = Production()
    for options in cluster.options.values():
        options["dead_member_seconds"] = 8
    async with cluster:
        machines = cluster.copy(*THREE)
        for machine in machines:
            record_move("data", {name: f"{MACHINES[name]}:7000" for name in THREE}, fs=cluster.disks[machine])
        await cluster.start(*machines)
        await cluster.nodes["n4"].propose(b"k=test", timeout=10)
        await asyncio.sleep(1)
        await cluster.stop(*machines, "n3")
        cluster.options["n7"]["join"] = cluster.options["n6"]["join"] = ["n1:7000"]
        await cluster.start("n7")
        await until(lambda: cluster.nodes["n1"].status().membership.retired, "n3 is retired")

        await cluster.start("n6")
        await asyncio.sleep(10)
        assert (await cluster.membership()).nodes == ("n1", "n2", "n7")


@pytest.mark.parametrize("members", [("n1", "n2"), ("n1",)])
@virtual
async def test_a_test_cluster_at_the_address_of_a_seed_does_not_capture_a_joiner(members):
    async with Production() as cluster:
        (machine,) = cluster.copy("n3")
        disk = cluster.disks[machine]
        make_new_cluster(plan_lost_quorum_recovery("data", address=f"{machine}:7000", fs=disk), fs=disk)
        await cluster.start(machine)
        await cluster.restart(machine)  # its term is now the highest
        await cluster.nodes[machine].propose(b"k=test", timeout=10)
        cluster.options["n7"]["join"] = [f"{name}:7000" for name in (machine, *members)]

        await cluster.start("n7")

        if len(members) == 1:
            await cluster.says("n7", "the seeds name different leaders")
            await cluster.stays_empty("n7")
            await cluster.stop(machine)
        await cluster.formed(*THREE, "n7")


@virtual
async def test_a_cluster_whose_files_were_all_copied_names_the_command_that_confirms_it(monkeypatch):
    monkeypatch.setattr(hard_state, "file_number", file_number)
    async with Production() as cluster:
        await cluster.stop(*THREE)
        machines = cluster.copy(*THREE, join=["all:7000"])
        for machine in machines:
            cluster.disks[machine] = files_of(cluster.disks[machine])
        await cluster.start(*machines)
        await asyncio.sleep(10)
        for machine in machines:
            reason = cluster.nodes[machine].not_ready_reason()
            assert "`replog moved data --yes`" in reason
            assert "member update" not in reason

        await cluster.stop(*machines)
        for machine in machines:
            confirm_copy(cluster.disks[machine], "data")
        await cluster.start(*machines)

        assert await cluster.nodes["n4"].propose(b"k=moved", timeout=30) == b"ok"


@pytest.mark.parametrize("second_move", ["confirmed", "confirmed after a start", "none"])
@virtual
async def test_a_directory_that_was_readmitted_keeps_its_new_incarnation_when_it_is_confirmed(monkeypatch, second_move):
    monkeypatch.setattr(hard_state, "file_number", file_number)
    async with Production() as cluster:
        await cluster.stop("n3")
        cluster.disks["n3"] = files_of(cluster.disks["n3"])
        await cluster.start("n3")
        await cluster.formed()
        readmitted = cluster.nodes["n3"].status().incarnation
        await cluster.stop("n2", "n3")
        if second_move != "none":
            cluster.disks["n3"] = files_of(cluster.disks["n3"])
        if second_move == "confirmed after a start":
            await cluster.start("n3")
            await cluster.stop("n3")

        confirm_copy(cluster.disks["n3"], "data")
        await cluster.start("n3")

        assert cluster.nodes["n3"].status().incarnation == readmitted
        assert await cluster.nodes["n3"].propose(b"k=moved", timeout=30) == b"ok"


RECORDS_A_CALLER = "self._processes.called(peer); self._directories.accepted(peer)"


@pytest.mark.parametrize(
    ("change", "scenario"),
    [
        ((Processes.is_rival, "return is_taken and", "return False and"), clones_run_during_a_rolling_restart),
        (
            (ClaimJudge.decide, "self._processes.called(peer)", RECORDS_A_CALLER),
            a_clone_starts_while_its_original_restarts,
        ),
        ((Routes.tick, "offer.first_tick <= oldest", "True"), a_clone_starts_while_its_original_restarts),
        (
            (ClaimJudge._meet, "is_sole_voter=core", "is_sole_voter=False and core"),
            a_clone_of_the_only_voter_reaches_its_read_replica_first,
        ),
        (
            (ClaimJudge._meet, "is_former_member=peer", "is_former_member=False and peer"),
            a_moved_copy_outlives_the_members_that_it_was_made_from,
        ),
        ((Routes.is_elsewhere, "return bool(same)", "return False"), a_moved_copy_still_lists_an_original),
        (
            (ClaimJudge._meet, "is_detached=self", "is_detached=False and self"),
            a_moved_copy_gets_the_address_of_its_original,
        ),
        ((ClaimJudge._has_stayed, "starts == 0", "False"), the_old_machines_of_a_moved_majority_elect_a_leader),
    ],
)
def test_a_scenario_finds_the_mutant(change, scenario):
    with edited(edit(*change)), pytest.raises((AssertionError, ReplogError)):
        run(scenario(), seed=1)
