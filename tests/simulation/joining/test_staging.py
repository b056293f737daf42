"""Copies of the disks start while a real member is down. Their seeds or logs give them away."""

from __future__ import annotations

import asyncio
import re
from contextlib import suppress
from unittest import mock

import pytest

from replog import ReplogError
from replog.raft.rules.membership import AddLearner, UpdateMember
from replog.replica.admission.identity import Identity
from replog.rpc import methods
from replog.storage import hard_state
from replog.storage.quorum_recovery import record_move
from replog.testing.mutants.planting import Edit, edited
from replog.testing.shell import run
from tests.simulation.disks.support import until, virtual
from tests.simulation.joining.test_copies import THREE, Production
from tests.simulation.sequences.machines import file_number, files_of

STAGING = ["n4:7000", "n5:7000", "n6:7000"]


async def stays_apart(cluster, machines, down=()):
    """Run the copies with their clients, and then start the members that are `down`."""
    await cluster.start(*machines)
    await asyncio.sleep(9)
    async with cluster.client([cluster.addresses[machines[0]]]) as client:
        for access in (client, cluster.nodes[machines[0]]):
            with suppress(ReplogError):
                await access.propose(b"staging=1", timeout=2)
    if down:
        await cluster.start(*down)
    await asyncio.sleep(2)
    await cluster.is_unharmed()
    assert not any("staging" in cluster.nodes[name].state_machine.pairs for name in THREE)


async def current_copies_have_their_own_seeds(names=("n3",), seeds=STAGING):
    async with Production() as cluster:
        await cluster.stop(names[0])
        await stays_apart(cluster, cluster.copy(*names, join=seeds), names[:1])


@pytest.mark.parametrize(
    ("names", "seeds"),
    [(("n3",), STAGING), (THREE, STAGING), (("n3", "n2"), STAGING), (("n3",), ["unknown:7000"])],
    ids=["the first to boot", "all", "a majority", "seeds that do not resolve yet"],
)
def test_a_copy_whose_seeds_lead_to_no_member_takes_no_seat(names, seeds):
    run(current_copies_have_their_own_seeds(names, seeds), seed=1)


@virtual
async def test_edited_initial_members_count_as_seeds():
    async with Production() as cluster:
        await cluster.stop("n3")
        cluster.settings["n6"] = {"initial_members": dict(zip(THREE, STAGING, strict=True))}
        await stays_apart(cluster, cluster.copy("n3"), ["n3"])


async def a_majority_is_down():
    async with Production() as cluster:
        await cluster.stop("n1", "n2")
        await cluster.start(*cluster.copy(*THREE, join=STAGING))
        await asyncio.sleep(20)
        assert not cluster.leaders()
        await cluster.start("n1", "n2")
        await cluster.is_unharmed()


def test_copies_elect_no_leader_while_one_of_their_originals_runs():
    run(a_majority_is_down(), seed=1)


@virtual
async def test_a_whole_cluster_completes_its_move_once_the_last_old_machine_stops():
    async with Production() as cluster:
        await cluster.stop("n1", "n2")
        await cluster.start(*cluster.copy(*THREE, join=STAGING))
        await asyncio.sleep(8)
        assert "its seeds lead to no member" in cluster.nodes["n4"].not_ready_reason()

        await cluster.stop("n3")

        assert await cluster.nodes["n4"].propose(b"k=moved", timeout=30) == b"ok"


@virtual
async def test_a_majority_that_has_moved_with_all_seeds_brings_the_other_members_along():
    async with Production() as cluster:
        await cluster.stop("n1", "n2")
        await cluster.start(*cluster.copy("n1", "n2", join=STAGING[:2]))
        assert await cluster.nodes["n3"].propose(b"k=moved", timeout=30) == b"ok"


@virtual
async def test_copies_of_a_majority_that_is_down_take_no_seat_if_their_seeds_lead_nowhere():
    async with Production() as cluster:
        await cluster.stop("n1", "n2")
        await stays_apart(cluster, cluster.copy("n1", "n2", join=["unknown:7000"]), ["n1", "n2"])


@virtual
async def test_copies_of_a_majority_that_is_down_take_no_seat_if_a_running_members_copy_starts_first():
    async with Production() as cluster:
        await cluster.stop("n1", "n2")
        await cluster.start(*cluster.copy("n3", join=STAGING))
        await asyncio.sleep(3)
        await stays_apart(cluster, cluster.copy("n1", "n2", join=STAGING), ["n1", "n2"])


async def a_copy_has_a_former_address_of_its_original():
    async with Production() as cluster:
        cluster.network.aliases["former"] = ["n2"]
        await cluster.nodes["n1"].change_membership([UpdateMember(node="n2", address="former:7000")])
        await asyncio.sleep(1)
        await cluster.stop("n3")
        machines = cluster.copy("n3", "n1", "n2", join=["n4:7000", "former:7000", "n6:7000"])
        await cluster.nodes["n1"].change_membership([UpdateMember(node="n2", address="n2:7000")], force=True)
        cluster.network.aliases["former"] = ["n5"]
        await stays_apart(cluster, machines, ["n3"])


def test_a_reused_address_among_the_seeds_does_not_pass_for_a_member():
    run(a_copy_has_a_former_address_of_its_original(), seed=1)


async def an_outdated_copy_has_the_real_seeds(name="n3", *, of_files=False):
    async with Production() as cluster:
        (machine,) = cluster.copy(name, join=["n2:7000"])
        if of_files:
            cluster.disks[machine] = files_of(cluster.disks[machine])
        await cluster.nodes["n1"].propose(b"k=newer")
        await asyncio.sleep(9 if name == "n1" else 0.2)
        cluster.kill(name)
        await stays_apart(cluster, [machine], [name])


@pytest.mark.parametrize("of_files", [False, True], ids=["image", "files"])
@pytest.mark.parametrize("name", ["n1", "n3"], ids=["leader", "follower"])
def test_a_copy_that_lacks_acknowledged_entries_takes_no_seat(name, of_files, monkeypatch):
    monkeypatch.setattr(hard_state, "file_number", file_number)
    run(an_outdated_copy_has_the_real_seeds(name, of_files=of_files), seed=1)


async def a_copy_lacks_a_restart():
    async with Production() as cluster:
        machines = cluster.copy("n3")
        await cluster.restart("n3")
        await asyncio.sleep(2)
        await cluster.stop()
        await cluster.start("n1", "n2")
        await stays_apart(cluster, machines, ["n3"])


def test_a_copy_from_before_a_restart_is_known_although_all_members_have_restarted():
    run(a_copy_lacks_a_restart(), seed=1)


async def a_clone_has_the_settings_of_its_original():
    async with Production() as cluster:
        await stays_apart(cluster, cluster.copy("n3", advertise_address="n3:7000"))


def test_a_copy_that_does_not_know_its_address_forwards_no_client():
    run(a_clone_has_the_settings_of_its_original(), seed=1)


@pytest.mark.parametrize("seed", ["n2:7000", "n3:7000", "second:7000", "all:7000"])
@virtual
async def test_a_real_move_needs_only_one_seed_that_is_a_member_or_its_own_former_address(seed):
    async with Production() as cluster:
        cluster.network.aliases["second"] = ["n2"]
        cluster.kill("n3", power=True)
        await cluster.nodes["n1"].propose(b"k=missed")
        await cluster.start(*cluster.copy("n3", join=[seed]))
        await until(lambda: not cluster.nodes["n6"].not_ready_reason(), "it has moved", 15)


@pytest.mark.parametrize(("cause", "remedy"), [("seeds", "seeds"), ("seeds", "update"), ("log", "update")])
@virtual
async def test_a_member_that_is_taken_for_a_copy_names_remedies_that_work(cause, remedy):
    async with Production() as cluster:
        cluster.copy("n3", join=["gone:7000" if cause == "seeds" else "n1:7000"])
        if cause == "log":
            await cluster.nodes["n1"].propose(b"k=newer")
            await asyncio.sleep(0.2)
        await cluster.stop("n3")
        await cluster.start("n6")
        await asyncio.sleep(8)
        reason = cluster.nodes["n6"].not_ready_reason()
        assert "`replog member update n3 n6:7000`" in reason
        assert ("its seeds lead to no member" if cause == "seeds" else "this node is a copy") in reason

        if remedy == "seeds":
            cluster.options["n6"]["join"] = ["n2:7000"]
            await cluster.restart("n6")
        else:
            await cluster.nodes["n1"].change_membership([UpdateMember(node="n3", address="n6:7000")])

        await until(lambda: not cluster.nodes["n6"].not_ready_reason(), "it is ready")
        await until(lambda: len(cluster.nodes["n1"].status().membership.voters) == 3, "it votes")
        assert await cluster.nodes["n6"].propose(b"k=moved", timeout=5) == b"ok"


async def a_copy_has_the_address_of_a_retired_member():
    cluster = Production()
    for options in cluster.options.values():
        options["dead_member_seconds"] = 8
    async with cluster:
        seeds = ["n4:7000", "n5:7000", "n3:7000"]
        machines = cluster.copy("n1", "n2", join=seeds)
        await cluster.stop("n3")
        cluster.options["n7"]["join"] = ["n1:7000"]
        await cluster.start("n7")
        await until(lambda: cluster.nodes["n1"].status().membership.retired, "n3 is retired")

        cluster.options["n3"], cluster.settings["n3"] = {"join": seeds}, {}
        await cluster.start("n3")
        await asyncio.sleep(0.2)  # it has found no copy at its seeds, and has not yet asked to return
        await cluster.start(*machines)
        await asyncio.sleep(10)
        assert cluster.nodes["n1"].status().membership.nodes == ("n1", "n2", "n7")


def test_a_copy_does_not_return_in_place_of_a_member_that_was_removed_as_dead():
    run(a_copy_has_the_address_of_a_retired_member(), seed=1)


async def start_at_the_address_of_n3(cluster, seeds):
    """Start copies of n1 and n2, and then the disk of n3 at its own address, with `seeds`."""
    await cluster.stop("n3")
    await cluster.start(*cluster.copy("n1", "n2", join=["n4:7000", "n5:7000", "n3:7000"]))
    cluster.options["n3"]["join"], cluster.settings["n3"] = seeds, {}
    await cluster.start("n3")


async def a_copy_has_the_address_of_its_original(seeds=("n4:7000", "n5:7000", "n3:7000")):
    async with Production() as cluster:
        await start_at_the_address_of_n3(cluster, seeds)
        await cluster.nodes["n1"].propose(b"real=1")
        await asyncio.sleep(9)
        with suppress(ReplogError):
            await cluster.nodes["n4"].propose(b"staging=1", timeout=2)
        await cluster.restart("n3")
        await asyncio.sleep(3)
        await cluster.stop("n4", "n5")
        await asyncio.sleep(3)
        async with cluster.client(["n3:7000"]) as client:
            for access in (client, cluster.nodes["n3"]):
                with suppress(ReplogError):
                    await access.propose(b"staging=1", timeout=2)

        assert "real" not in cluster.nodes["n3"].state_machine.pairs
        for name in ("n1", "n2"):
            assert await cluster.nodes[name].propose(b"k=later", timeout=5) == b"ok"
            assert "staging" not in cluster.nodes[name].state_machine.pairs
            assert cluster.nodes[name].status().membership.members == cluster.members


@pytest.mark.parametrize("seeds", [("n4:7000", "n5:7000", "n3:7000"), ("n5:7000", "unknown:7000")], ids=str)
def test_a_copy_at_the_address_of_its_original_takes_no_seat_if_its_seeds_lead_to_copies(seeds):
    run(a_copy_has_the_address_of_its_original(seeds), seed=1)


@pytest.mark.parametrize("remedy", ["correct the seeds", "stop the copies"])
@virtual
async def test_a_member_whose_seeds_lead_only_to_copies_names_remedies_that_work(remedy):
    async with Production() as cluster:
        await start_at_the_address_of_n3(cluster, ["n4:7000"])
        await asyncio.sleep(3)
        assert "its seeds lead to no member, but to a copy of n1 at n4:7000" in cluster.nodes["n3"].not_ready_reason()

        if remedy == "correct the seeds":
            cluster.options["n3"]["join"] = ["n2:7000"]
        else:
            await cluster.stop("n4", "n5")
        await cluster.restart("n3")

        await cluster.is_unharmed()


async def a_member_restarts_with_edited_seeds(seeds):
    async with Production() as cluster:
        cluster.network.aliases["second"] = ["n2"]
        cluster.network.part(["n3"], ["n7"])
        await start_at_the_address_of_n3(cluster, seeds)
        await cluster.is_unharmed()


@pytest.mark.parametrize(
    "seeds",
    [["mistyped:7000"], ["n7:7000"], ["n3:7000"], ["n4:7000", "n2:7000"], ["n4:7000", "second:7000"], ["all:7000"]],
    ids=["mistyped", "silent", "only itself", "a copy and a member", "a copy and an alias", "every machine"],
)
def test_a_member_with_edited_seeds_rejoins_beside_copies(seeds):
    run(a_member_restarts_with_edited_seeds(seeds), seed=1)


@virtual
async def test_a_seed_that_names_a_silent_member_neither_holds_nor_delays_a_member():
    async with Production() as cluster:
        cluster.network.part(["n3"], ["n2"])
        await start_at_the_address_of_n3(cluster, ["n2:7000", "n4:7000"])
        await asyncio.sleep(0.1)
        assert not cluster.nodes["n3"]._group.owner.replica.admission.routes.stays_apart


@virtual
async def test_a_copy_of_a_member_that_was_catching_up_stays_apart_too():
    async with Production() as cluster:
        with mock.patch.object(Identity, "lacks_commit", new=True):
            await start_at_the_address_of_n3(cluster, ["n4:7000"])
            await asyncio.sleep(1)
            assert cluster.nodes["n3"]._group.owner.replica.admission.routes.stays_apart


@virtual
async def test_a_member_whose_seed_leads_to_an_unrelated_node_with_a_members_id_rejoins():
    async with Production() as cluster:
        cluster.options["n4"], cluster.settings["n4"] = {"node_id": "n1"}, {"initial_members": {"n1": "n4:7000"}}
        await cluster.start("n4")
        await cluster.nodes["n4"].propose(b"k=unrelated", timeout=10)
        cluster.options["n3"]["join"], cluster.settings["n3"] = ["n4:7000"], {}
        await cluster.restart("n3")
        await cluster.is_unharmed()


@pytest.mark.parametrize(("version", "pattern"), [(13, ""), (14, r"[0-9a-f]{32}:\d+:\d+:\d+")])
@virtual
async def test_a_discovery_reply_states_the_history_from_cluster_version_14_on(version, pattern):
    cluster = Production()
    for options in cluster.options.values():
        options["cluster_version_max"] = version
    async with cluster:
        caller = cluster.nodes["n2"]._joiner
        with cluster.machine("n2"):
            reply, _ = await caller.seeds.call("n1:7000", methods.DISCOVER, caller.profile())
        assert re.fullmatch(pattern, reply.member_of)


@virtual
async def test_the_refusal_of_a_node_that_stays_apart_is_pinned():
    async with Production() as cluster:
        await start_at_the_address_of_n3(cluster, ["n4:7000"])
        caller, copy = (cluster.nodes[name]._endpoints.identity for name in ("n1", "n3"))
        assert copy.validate_hello(caller.hello("n3")).SerializeToString() == (
            b"\n\x04join\x12\x0cedited seeds\x1a/seeds that do not lead to a copy of the cluster"
        )


@virtual
async def test_below_cluster_version_14_edited_seeds_keep_no_node_from_its_own_address():
    cluster = Production()
    for options in cluster.options.values():
        options["cluster_version_max"] = 13
    async with cluster:
        await start_at_the_address_of_n3(cluster, ["n4:7000"])
        await cluster.is_unharmed()


@virtual
async def test_copies_whose_addresses_were_set_offline_serve_with_their_own_seeds():
    async with Production() as cluster:
        machines = cluster.copy(*THREE, join=STAGING)
        for machine in machines:
            record_move("data", dict(zip(THREE, STAGING, strict=True)), fs=cluster.disks[machine])
        await cluster.start(*machines)
        for machine in machines:
            assert await cluster.nodes[machine].propose(b"staging=1", timeout=10) == b"ok"
        await cluster.is_unharmed()


@virtual
async def test_a_whole_cluster_restarts_with_mistyped_seeds():
    async with Production() as cluster:
        await cluster.stop()
        for name in THREE:
            cluster.options[name]["join"], cluster.settings[name] = ["mistyped:7000"], {}
        await cluster.start(*THREE)
        await cluster.is_unharmed()


async def a_seed_names_a_moved_member_whose_old_machine_runs():
    async with Production() as cluster:
        await cluster.stop("n3", "n1")
        await cluster.start(*cluster.copy("n1"))
        await cluster.nodes["n2"].propose(b"k=moved", timeout=30)
        await asyncio.sleep(3)
        await cluster.start("n1")
        await asyncio.sleep(3)
        cluster.options["n3"], cluster.settings["n3"] = {"join": ["n4:7000"]}, {}
        await cluster.start("n3")
        await asyncio.sleep(0.1)
        await cluster.stop("n1")
        assert await cluster.nodes["n3"].propose(b"k=later", timeout=30) == b"ok"


def test_the_old_machine_of_a_moved_member_does_not_make_the_new_one_a_copy():
    run(a_seed_names_a_moved_member_whose_old_machine_runs(), seed=1)


@virtual
async def test_a_client_that_connects_before_the_first_election_learns_the_other_addresses():
    async with Production() as cluster:
        await cluster.stop("n3")
        await cluster.nodes["n1"].propose(b"k=only n1 can lead")
        await cluster.stop()
        await cluster.start("n1")
        async with cluster.client(["n1:7000"], timeout=20) as client:
            first = asyncio.ensure_future(client.propose(b"k=1"))
            await asyncio.sleep(1)
            await cluster.start("n3")
            await first
            await cluster.start("n2")
            cluster.kill("n1")
            assert await client.propose(b"k=2") == b"ok"


async def all_nodes_move_in_turn_with_unedited_seeds():
    async with Production() as cluster:
        await cluster.stop()
        for name in THREE:
            cluster.options[name], cluster.settings[name] = {"join": ["n1:7000"]}, {"initial_members": {}}
        await cluster.start(*THREE)
        await asyncio.sleep(4)
        for name in THREE:
            await cluster.stop(name)
            await cluster.start(*cluster.copy(name, join=["n1:7000"]))
            await until(lambda: not any(each.not_ready_reason() for each in cluster.nodes.values()), "it has moved", 15)
            await asyncio.sleep(2)


def test_seeds_that_are_outdated_but_unedited_do_not_hinder_a_move():
    run(all_nodes_move_in_turn_with_unedited_seeds(), seed=1)


@virtual
async def test_a_founder_that_lists_only_itself_can_move():
    async with Production() as cluster:
        await cluster.stop("n1")
        cluster.settings["n4"] = {"initial_members": {"n1": "n4:7000"}}
        await cluster.start(*cluster.copy("n1"))
        await until(lambda: not cluster.nodes["n4"].not_ready_reason(), "it has moved", 15)


@virtual
async def test_a_copy_of_the_only_voter_refers_no_client_to_a_real_learner():
    async with Production(("n1",)) as cluster:
        await cluster.start("n2")
        await cluster.nodes["n1"].change_membership([AddLearner(node="n2", address="n2:7000", stays=True)])
        await asyncio.sleep(3)
        await cluster.start(*cluster.copy("n1", join=STAGING))
        await asyncio.sleep(5)
        async with cluster.client(["n4:7000"]) as client:
            await client.propose(b"k=1")
            await cluster.stop("n4")
            for _ in range(2):
                with suppress(ReplogError):
                    await client.propose(b"staging=1", timeout=8)
        assert "staging" not in cluster.nodes["n1"].state_machine.pairs


ROUTES, ACKNOWLEDGED = "replog.replica.admission.routes", "replog.replica.admission.acknowledged"
SEARCH, HANDSHAKE = "replog.node.joining.search", "replog.transport.handshake"


@pytest.mark.parametrize(
    ("change", "scenario"),
    [
        ((ROUTES, "Routes.may_tell", "not self.seeds()", "True"), current_copies_have_their_own_seeds),
        ((ROUTES, "Routes._may_try", "self.is_among_copies", "False"), a_majority_is_down),
        ((ROUTES, "Routes.is_admitted", "self._started_empty", "True"), a_clone_has_the_settings_of_its_original),
        ((SEARCH, "_has_rival", "return any", "return False and any"), a_copy_has_a_former_address_of_its_original),
        ((SEARCH, "_has_rival", "return any", "return False and any"), a_copy_has_the_address_of_a_retired_member),
        ((ROUTES, "Routes.seeds_checked", "bool(copy)", "False"), a_copy_has_the_address_of_its_original),
        (
            (HANDSHAKE, "ReplicaHandshake.validate_hello", "admission.routes.stays_apart", "False"),
            a_copy_has_the_address_of_its_original,
        ),
        (
            (SEARCH, "_seeded_copy", "each.leader_address not in leaders", "True"),
            a_seed_names_a_moved_member_whose_old_machine_runs,
        ),
        ((ACKNOWLEDGED, "Acknowledged.is_outdated", "or lacks_entries", ""), an_outdated_copy_has_the_real_seeds),
        ((ACKNOWLEDGED, "Acknowledged.is_outdated", "lacks_run or", ""), a_copy_lacks_a_restart),
    ],
)
def test_a_scenario_finds_the_mutant(change, scenario):
    with edited(Edit(*change)), pytest.raises((AssertionError, ReplogError)):
        run(scenario(), seed=1)
