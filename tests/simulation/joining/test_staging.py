"""Copies of the disks start while a real member is down. Their seeds or logs give them away."""

from __future__ import annotations

import asyncio
import json
import re
from contextlib import suppress
from unittest import mock

import pytest

from replog import ReplogError
from replog.client.cluster_report import report_of
from replog.raft.rules.membership import AddLearner, UpdateMember
from replog.replica.admission.identity import Identity
from replog.rpc import methods
from replog.storage import hard_state
from replog.storage.quorum_recovery import record_move
from replog.testing.shell import run
from tests.machinery.mutants.planting import Edit, edited
from tests.simulation.disks.support import until, virtual
from tests.simulation.joining.test_copies import THREE, Production
from tests.simulation.sequences.machines import file_number, files_of

pytestmark = pytest.mark.usefixtures("old_versions")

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


async def a_copy_is_readmitted_by_mistake():
    async with Production() as cluster:
        await cluster.stop("n3")
        cluster.copy("n3", join=STAGING)
        cluster.disks["n6"] = files_of(cluster.disks["n6"])
        await cluster.start("n6")
        await asyncio.sleep(3)
        for names in (("n1", "n2"), ("n1", "n2", "n6")):
            statuses = {cluster.addresses[name]: json.loads(cluster.nodes[name].status().to_json()) for name in names}
            (advice,) = [note for note in report_of(statuses).notes if "member readmit" in note]
            assert "Do not readmit a copy" in advice
        assert "Do not readmit a copy" in cluster.nodes["n6"].not_ready_reason()
        with suppress(ReplogError):
            await cluster.nodes["n1"].readmit_member("n3", timeout=3)
        assert cluster.nodes["n1"].status().membership.members["n3"] != cluster.members["n3"]

        await cluster.start("n3")

        await until(lambda: len(cluster.nodes["n1"].status().membership.voters) == 3, "the real n3 votes", 15)
        await cluster.is_unharmed()


def test_the_advice_to_readmit_warns_of_copies_and_the_real_member_returns_beside_one(monkeypatch):
    monkeypatch.setattr(hard_state, "file_number", file_number)
    run(a_copy_is_readmitted_by_mistake(), seed=1)


@virtual
async def test_a_staging_copy_is_not_told_to_rejoin_production(monkeypatch, caplog):
    monkeypatch.setattr(hard_state, "file_number", file_number)
    async with Production() as cluster:
        await cluster.stop("n3")
        cluster.copy("n3", join=STAGING)
        cluster.disks["n6"] = files_of(cluster.disks["n6"])
        await cluster.start("n6")
        await asyncio.sleep(3)

    advice = [line for line in caplog.messages if "learner" in line]
    assert advice
    assert [line for line in advice if "staging" not in line] == []


@pytest.mark.parametrize("has_moved", [False, True])
@virtual
async def test_the_warning_of_a_mistyped_seed_names_it(has_moved, caplog):
    async with Production() as cluster:
        if has_moved:
            await cluster.stop("n3")
            await cluster.start(*cluster.copy("n3", join=["mistyped:7000"]))
        else:
            await start_at_the_address_of_n3(cluster, ["mistyped:7000"])
        await asyncio.sleep(8)

        assert any("mistyped:7000" in node.not_ready_reason() for node in cluster.nodes.values())
    warnings = [line for line in caplog.messages if "lead to no member" in line]
    assert warnings or has_moved
    assert all("mistyped:7000" in line for line in warnings)


def test_mutant_that_lets_a_readmitted_copy_keep_its_original_out(monkeypatch):
    monkeypatch.setattr(hard_state, "file_number", file_number)
    mutant = Edit("replog.replica.admission.readmission", "Readmission._is_outdated", " and not is_original", "")
    with edited(mutant), pytest.raises(AssertionError, match="the real n3 votes"):
        run(a_copy_is_readmitted_by_mistake(), seed=1)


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
        options |= {"dead_member_seconds": 8}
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


async def a_copy_at_the_address_of_its_original_starts_first(seeds=("n4:7000", "n5:7000", "n3:7000"), *, down=()):
    async with Production() as cluster:
        cluster.network.aliases["staging"] = ["n3"]  # it lists the machines that have booted
        await cluster.stop("n3", *down)
        machines = cluster.copy("n1", "n2", join=["n4:7000", "n5:7000"])
        cluster.options["n3"]["join"], cluster.settings["n3"] = seeds, {}
        await cluster.start("n3")
        for _ in range(2):
            await asyncio.sleep(6)
            with suppress(ReplogError):
                await cluster.nodes["n3"].propose(b"staging=1", timeout=2)
            assert "staging" not in cluster.nodes["n1"].state_machine.pairs
            assert "n3" in cluster.nodes["n1"].status().peer_errors
            if machines:
                cluster.network.aliases["staging"].append(machines[0])
                await cluster.start(machines.pop(0))


@pytest.mark.parametrize("down", [(), ("n2",)], ids=["with a leader", "without a leader"])
@pytest.mark.parametrize("seeds", [("n4:7000", "n5:7000", "n3:7000"), ("unknown:7000",), ("staging:7000",)], ids=str)
def test_a_copy_at_the_address_of_its_original_takes_no_seat_if_it_starts_first(seeds, down):
    run(a_copy_at_the_address_of_its_original_starts_first(seeds, down=down), seed=1)


async def a_copy_has_the_address_of_its_original_while_no_member_leads():
    async with Production() as cluster:
        await cluster.stop("n2", "n3")
        await asyncio.sleep(3)  # n1 forgets its leader
        await cluster.start(*cluster.copy("n1", join=["n4:7000", "n3:7000"]))
        cluster.options["n3"]["join"], cluster.settings["n3"] = ["n4:7000"], {}
        await cluster.start("n3")
        await asyncio.sleep(14)
        assert cluster.nodes["n3"]._group.owner.replica.admission.routes.stays_apart


def test_a_copy_whose_seed_has_a_running_original_takes_no_seat_without_a_leader():
    run(a_copy_has_the_address_of_its_original_while_no_member_leads(), seed=1)


async def two_copies_of_five_have_the_addresses_of_their_originals():
    async with Production(("n1", "n2", "n3", "n4", "n5")) as cluster:
        await cluster.stop("n4", "n5")
        for name in ("n4", "n5"):
            cluster.options[name]["join"], cluster.settings[name] = ["unknown:7000"], {}
        await cluster.start("n4", "n5")
        await asyncio.sleep(6)
        assert sorted(cluster.nodes["n1"].status().peer_errors) == ["n4", "n5"]


def test_a_minority_of_copies_at_the_addresses_of_their_originals_takes_no_seat():
    run(two_copies_of_five_have_the_addresses_of_their_originals(), seed=1)


async def add_read_replica(cluster):
    cluster.options["n2"] = {}
    await cluster.start("n2")
    await cluster.nodes["n1"].change_membership([AddLearner(node="n2", address="n2:7000", stays=True)])
    await asyncio.sleep(3)


async def the_only_voter_is_copied(machine="n1"):
    async with Production(("n1",)) as cluster:
        await add_read_replica(cluster)
        await cluster.stop("n1")
        cluster.copy("n1")
        cluster.options[machine]["join"], cluster.settings[machine] = [f"{machine}:7000", "n5:7000"], {}
        for _ in range(2):  # having led does not confirm its seeds
            await cluster.start(machine)
            assert await cluster.nodes[machine].propose(b"staging=1", timeout=5) == b"ok"
            await asyncio.sleep(14)
            assert "staging" not in cluster.nodes["n2"].state_machine.pairs
            await cluster.stop(machine)


@pytest.mark.parametrize("machine", ["n1", "n4"], ids=["at its address", "at another address"])
def test_a_copy_of_the_only_voter_does_not_lead_the_real_read_replica(machine):
    run(the_only_voter_is_copied(machine), seed=1)


@virtual
async def test_a_copy_of_the_only_voter_adds_no_node_to_the_real_read_replica():
    async with Production(("n1",)) as cluster:
        await add_read_replica(cluster)
        cluster.options["n1"]["join"], cluster.settings["n1"] = ["n1:7000", "n5:7000"], {}
        await cluster.restart("n1")
        cluster.options["n5"]["join"] = ["n1:7000"]
        await cluster.start("n5")
        await cluster.says("n5", "the edited seeds of n1 have led to none of its members")


async def a_single_node_grows_after_its_seeds_were_edited():
    async with Production(("n1",)) as cluster:
        cluster.options["n1"]["join"], cluster.settings["n1"] = ["unknown:7000"], {}
        await cluster.restart("n1")
        await cluster.start("n2", "n3")
        await cluster.formed()


def test_a_single_node_with_edited_seeds_can_grow():
    run(a_single_node_grows_after_its_seeds_were_edited(), seed=1)


@pytest.mark.parametrize("remedy", [["n2:7000"], []], ids=["correct the seeds", "remove them"])
@pytest.mark.parametrize(("seed", "cause"), [("n4:7000", "but to a copy of n1 at n4:7000"), ("mistyped:7000", "")])
@virtual
async def test_a_member_whose_seeds_lead_to_no_member_names_remedies_that_work(seed, cause, remedy):
    async with Production() as cluster:
        await start_at_the_address_of_n3(cluster, [seed])
        await asyncio.sleep(3)
        reason = cluster.nodes["n3"].not_ready_reason()
        assert "seeds lead to no member" in reason
        assert cause in reason
        assert "correct or remove `join`" in reason

        cluster.options["n3"]["join"] = remedy
        await cluster.restart("n3")

        await cluster.is_unharmed()


@virtual
async def test_a_member_rejoins_without_a_restart_once_its_edited_seed_resolves():
    async with Production() as cluster:
        cluster.options["n3"]["join"], cluster.settings["n3"] = ["later:7000"], {}
        await cluster.restart("n3")
        await asyncio.sleep(20)
        cluster.network.aliases["later"] = ["n2"]
        await cluster.is_unharmed()


@virtual
async def test_a_member_that_stays_follows_the_others_to_the_addresses_in_its_edited_seeds():
    async with Production() as cluster:
        await cluster.stop()
        seeds = ["n4:7000", "n5:7000", "n3:7000"]
        cluster.options["n3"]["join"], cluster.settings["n3"] = seeds, {}
        await cluster.start("n3")
        await asyncio.sleep(5)
        await cluster.start(*cluster.copy("n1", "n2", join=seeds))
        assert await cluster.nodes["n3"].propose(b"k=moved", timeout=30) == b"ok"


async def a_member_restarts_with_edited_seeds(seeds):
    async with Production() as cluster:
        cluster.network.aliases["second"] = ["n2"]
        await start_at_the_address_of_n3(cluster, seeds)
        await cluster.is_unharmed()


@pytest.mark.parametrize(
    "seeds",
    [["n3:7000"], ["n4:7000", "n2:7000"], ["n4:7000", "second:7000"], ["all:7000"]],
    ids=["only itself", "a copy and a member", "a copy and an alias", "every machine"],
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
async def test_an_unrelated_node_with_a_members_id_neither_vouches_nor_passes_for_a_copy():
    async with Production() as cluster:
        cluster.options["n4"], cluster.settings["n4"] = {"node_id": "n1"}, {"initial_members": {"n1": "n4:7000"}}
        await cluster.start("n4")
        await cluster.nodes["n4"].propose(b"k=unrelated", timeout=10)
        cluster.options["n3"]["join"], cluster.settings["n3"] = ["n4:7000", "later:7000"], {}
        await cluster.restart("n3")
        await asyncio.sleep(3)
        assert "its edited seeds lead to no member;" in cluster.nodes["n3"].not_ready_reason()
        cluster.network.aliases["later"] = ["n2"]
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
            b"\n\x04join\x12\x0cedited seeds\x1a\x1bseeds that lead to a member"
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


async def all_seeds_are_mistyped(names=THREE, *, is_rolling=False):
    async with Production(names) as cluster:
        if not is_rolling:
            await cluster.stop()
        for name in names:
            cluster.options[name]["join"], cluster.settings[name] = [f"mistyped-on-{name}:7000"], {}
            await (cluster.restart if is_rolling else cluster.start)(name)
            await asyncio.sleep(5)
        await cluster.is_unharmed()
        await cluster.restart(names[-1])
        await cluster.is_unharmed()


@pytest.mark.parametrize("is_rolling", [False, True], ids=["at once", "rolling"])
@pytest.mark.parametrize("size", [1, 2, 3, 5])
def test_a_whole_cluster_restarts_with_mistyped_seeds(size, is_rolling):
    run(all_seeds_are_mistyped((*THREE, "n4", "n5")[:size], is_rolling=is_rolling), seed=1)


@virtual
async def test_a_member_whose_only_seed_is_another_name_of_itself_rejoins():
    async with Production() as cluster:
        cluster.network.aliases["first"] = ["n1"]
        cluster.options["n1"]["join"], cluster.settings["n1"] = ["first:7000"], {}
        await cluster.restart("n1")

        await until(lambda: not cluster.nodes["n1"].not_ready_reason(), "it is ready", 20)


@virtual
async def test_a_copy_takes_no_seat_because_the_members_are_silent_for_a_moment():
    async with Production() as cluster:
        cluster.network.part(["n3"], ["n1", "n2"])
        await start_at_the_address_of_n3(cluster, ["n4:7000", "n5:7000"])
        await asyncio.sleep(4)
        cluster.heal()
        await asyncio.sleep(12)

        assert cluster.nodes["n3"]._group.owner.replica.admission.routes.stays_apart


@virtual
async def test_members_whose_seeds_resolved_late_do_not_vouch_for_a_copy():
    async with Production() as cluster:
        await cluster.stop()
        for name in THREE:
            cluster.options[name]["join"], cluster.settings[name] = ["late:7000"], {}
        await cluster.start(*THREE)
        await cluster.is_unharmed()
        cluster.network.aliases["late"] = list(THREE)
        await asyncio.sleep(5)

        cluster.options["n3"]["join"] = ["staging:7000"]
        await cluster.restart("n3")
        await asyncio.sleep(3)

        assert cluster.nodes["n3"]._group.owner.replica.admission.routes.stays_apart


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
CHECK = "replog.node.joining.edited_seeds"


@pytest.mark.parametrize(
    ("change", "scenario"),
    [
        ((ROUTES, "Routes.may_tell", "not self.seeds()", "True"), current_copies_have_their_own_seeds),
        ((ROUTES, "Routes._may_try", "self.is_among_copies", "False"), a_majority_is_down),
        ((ROUTES, "Routes.is_admitted", "self._started_empty", "True"), a_clone_has_the_settings_of_its_original),
        ((SEARCH, "_has_rival", "return any", "return False and any"), a_copy_has_a_former_address_of_its_original),
        (
            (CHECK, "SeedCheck.is_uncontradicted", "not (has_rival or", "not (False and"),
            a_copy_has_the_address_of_its_original_while_no_member_leads,
        ),
        ((CHECK, "SeedCheck.is_uncontradicted", "bool(self._seeded) and", ""), the_only_voter_is_copied),
        ((CHECK, "SeedCheck.is_shared_mistake", "bool(others) and", ""), the_only_voter_is_copied),
        (
            (CHECK, "SeedCheck.is_shared_mistake", "2 * count >= len(voters)", "True"),
            two_copies_of_five_have_the_addresses_of_their_originals,
        ),
        ((CHECK, "SeedCheck.is_shared_mistake", "bool(others)", "False"), all_seeds_are_mistyped),
        ((ROUTES, "Routes.tick", "self.trust_seeds()", "pass"), a_single_node_grows_after_its_seeds_were_edited),
        (
            (HANDSHAKE, "ReplicaHandshake.validate_hello", "admission.routes.stays_apart", "False"),
            a_copy_has_the_address_of_its_original,
        ),
        (
            (CHECK, "SeedCheck.leads_to_members", "not self._seeded_leaders.isdisjoint", "False and set"),
            a_seed_names_a_moved_member_whose_old_machine_runs,
        ),
        ((ACKNOWLEDGED, "Acknowledged.is_outdated", "or lacks_entries", ""), an_outdated_copy_has_the_real_seeds),
        ((ACKNOWLEDGED, "Acknowledged.is_outdated", "lacks_run or", ""), a_copy_lacks_a_restart),
    ],
)
def test_a_scenario_finds_the_mutant(change, scenario):
    with edited(Edit(*change)), pytest.raises((AssertionError, ReplogError)):
        run(scenario(), seed=1)
