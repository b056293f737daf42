"""Nodes find each other after members have moved, although the log names the old addresses."""

from __future__ import annotations

import asyncio

import pytest

from replog import OutcomeUnknown
from replog.node.writes import Writes
from replog.raft.rules.membership import UpdateMember
from replog.replica.admission.routes import Routes
from replog.storage.quorum_recovery import record_move
from replog.testing.shell import run
from tests.machinery.mutants.planting import edit, edited
from tests.simulation.disks.support import until, virtual, wipe
from tests.simulation.joining.support import SeededCluster

pytestmark = pytest.mark.usefixtures("old_versions")

THREE = ("n1", "n2", "n3")


class Moving(SeededCluster):
    """Initial members whose log takes many messages between any two changes of address."""

    def __init__(self, initial=THREE):
        super().__init__(len(initial) + 1, initial=initial)
        self.initial, self.spare = initial, self.names[-1]
        for options in self.options.values():
            options |= {"in_flight_messages_max": 1, "append_bytes_max": 4096}

    async def __aenter__(self):
        await self.start(*self.initial)
        await self.formed()
        await self.fill()
        return self

    async def fill(self):
        leader = self.nodes[await self.leader()]
        for _ in range(20):
            await leader.propose(b"k=" + b"x" * 4000)

    async def move_all(self, port):
        """Move the stopped cluster, as `replog moved --addresses` does."""
        await self.stop()
        moved = {name: f"{name}:{port}" for name in self.initial}
        self.addresses |= moved
        for name in self.initial:
            record_move("data", moved, fs=self.disks[name])
        await self.start(*self.initial)
        await until(lambda: not any(self.disks[name].exists("data/addresses") for name in self.initial))
        await self.fill()

    async def start_spare(self):
        self.options[self.spare]["join"] = [self.addresses["n1"]]
        await self.start(self.spare)

    async def start_replay(self):
        """Start the spare node, and wait until it has only the first addresses."""
        await self.start_spare()
        core = self.nodes[self.spare]._group.owner.replica.core
        while core.persisted_index < 8:
            await asyncio.sleep(0.0001)
        assert core.membership.members["n1"].address == "n1:7000"


class Listener(asyncio.Protocol):
    """Whatever has taken over a former address. It counts the connections."""

    def __init__(self):
        self.connections = 0

    def connection_made(self, transport):
        self.connections += 1
        transport.close()


async def a_node_joins_after_moves(initial=THREE):
    async with Moving(initial) as cluster:
        for port in (8000, 9000):
            await cluster.move_all(port)
        listener, servers, serve = Listener(), [], asyncio.get_running_loop().create_server
        for name in initial:
            with cluster.machine(name):
                servers += [await serve(lambda: listener, name, port) for port in (7000, 8000)]
        try:
            await cluster.start_spare()
            await cluster.formed()
        finally:
            for server in servers:
                server.close()
        assert listener.connections == 0


@pytest.mark.parametrize("initial", [("n1",), THREE])
def test_a_new_node_catches_up_without_dialling_a_former_address(initial):
    run(a_node_joins_after_moves(initial), seed=1)


async def a_replay_is_interrupted():
    async with Moving() as cluster:
        await cluster.move_all(8000)
        await cluster.start_replay()
        await cluster.restart("n4")
        await cluster.formed()


def test_a_node_that_restarts_with_an_old_membership_catches_up():
    run(a_replay_is_interrupted(), seed=1)


@virtual
async def test_a_wiped_member_catches_up_although_its_initial_members_have_moved():
    async with Moving() as cluster:
        await cluster.move_all(8000)
        wipe(cluster, "n3")
        await cluster.start("n3")
        await cluster.formed()


async def a_replaying_node_proposes():
    async with Moving() as cluster:
        await cluster.move_all(8000)
        await cluster.start_replay()
        assert await cluster.nodes["n4"].propose(b"k=early", timeout=5) == b"ok"


def test_a_command_that_is_proposed_during_the_replay_reaches_the_leader():
    run(a_replaying_node_proposes(), seed=1)


@virtual
async def test_a_recorded_address_that_works_is_preferred_to_the_advertised_one():
    cluster = Moving()
    for name in THREE:
        cluster.options[name]["advertise_address"] = f"{name}:1"
    async with cluster:
        await cluster.restart(await cluster.leader())
        await cluster.formed()


async def the_leader_dies_during_a_replay():
    """n2 is down while n3 moves. It has passed that entry, but not caught up, when n1 dies."""
    async with Moving() as cluster:
        await cluster.nodes[await cluster.leader()].transfer_leadership("n1")
        await cluster.stop("n2")
        await cluster.fill()
        await cluster.stop("n3")
        cluster.addresses["n3"] = "n3:8000"
        move = cluster.nodes["n1"].change_membership([UpdateMember(node="n3", address="n3:8000")], force=True)
        await asyncio.gather(move, cluster.start("n3"))
        await cluster.fill()
        await cluster.fill()
        await cluster.start("n2")
        core = cluster.nodes["n2"]._group.owner.replica.core
        while core.membership_at(core.persisted_index).members["n3"].address != "n3:8000":
            await asyncio.sleep(0.0001)
        cluster.kill("n1")
        await until(cluster.leaders, "the majority elects a leader", 10)
        assert await cluster.nodes["n3"].propose(b"k=late", timeout=5) == b"ok"


def test_a_node_without_a_leader_dials_the_newest_addresses_that_it_has():
    run(the_leader_dies_during_a_replay(), seed=1)


async def restart_at(cluster, port, *names, **options):
    for name in names:
        await cluster.stop(name)
    for name in names:
        cluster.addresses[name] = f"{name}:{port}"
        cluster.options[name] |= options
    await cluster.start(*names)


async def has_moved(cluster):
    """Wait until the cluster has recorded the addresses at which its nodes run, and serves."""

    def is_recorded(node):
        members = node.status().membership.members
        return all(members[name].address == cluster.addresses[name] for name in cluster.nodes)

    await until(lambda: all(map(is_recorded, cluster.nodes.values())), "the addresses are recorded", 30)
    for node in cluster.nodes.values():
        assert await node.propose(b"k=moved", timeout=5) == b"ok"


async def members_move(*names, initial=THREE, **options):
    async with Moving(initial) as cluster:
        for port in (8000, 9000, 7000):
            await restart_at(cluster, port, *names, **options)
            await has_moved(cluster)
            await cluster.formed()
        await cluster.start_spare()
        await cluster.formed()


@pytest.mark.parametrize(
    ("names", "initial"), [(("n3",), THREE), (("n2", "n3"), THREE), (("n2",), ("n1", "n2"))], ids=str
)
def test_members_rejoin_at_new_addresses_while_one_stays(names, initial):
    run(members_move(*names, initial=initial), seed=1)


@virtual
async def test_a_whole_cluster_finds_itself_through_its_seeds():
    async with Moving() as cluster:
        for port in (8000, 9000):
            cluster.settings = {name: {} for name in cluster.names}
            await restart_at(cluster, port, *THREE, join=[f"all:{port}"])
            await has_moved(cluster)


@virtual
async def test_a_whole_cluster_finds_itself_through_edited_initial_members():
    async with Moving() as cluster:
        for name in THREE:
            cluster.settings[name] = {"initial_members": {each: f"{each}:8000" for each in THREE}}
        await restart_at(cluster, 8000, *THREE)
        await has_moved(cluster)


async def a_node_joins_a_sole_voter_that_has_moved():
    async with Moving(("n1",)) as cluster:
        await restart_at(cluster, 8000, "n1")
        listener = Listener()
        with cluster.machine("n1"):
            server = await asyncio.get_running_loop().create_server(lambda: listener, "n1", 7000)
        await cluster.start_spare()
        await has_moved(cluster)
        server.close()
        assert listener.connections == 0


def test_the_former_address_of_a_sole_voter_is_not_dialled():
    run(a_node_joins_a_sole_voter_that_has_moved(), seed=1)


async def a_forwarder_outlasts_all_of_its_addresses():
    async with Moving() as cluster:
        await cluster.nodes[await cluster.leader()].transfer_leadership("n1")
        await asyncio.sleep(1)
        await cluster.nodes["n3"].propose(b"k=early")
        for name in ("n1", "n2"):
            cluster.kill(name)  # a leader that stops cleanly names its successor
            cluster.addresses[name] = f"{name}:8000"
        await cluster.start("n1", "n2")
        await asyncio.sleep(15)
        await cluster.nodes[await cluster.leader()].transfer_leadership("n1")
        await asyncio.sleep(1)
        await has_moved(cluster)


def test_a_follower_forwards_to_a_leader_at_a_new_address():
    run(a_forwarder_outlasts_all_of_its_addresses(), seed=1)


async def a_follower_moves_under_the_same_leader():
    async with Moving() as cluster:
        await cluster.nodes[await cluster.leader()].transfer_leadership("n1")
        await asyncio.sleep(1)
        forwarder = await cluster.nodes["n3"]._group.writes.forwarder()
        await restart_at(cluster, 8000, "n2")
        await has_moved(cluster)
        # The forwarder dials these when the leader falls silent, before an election has a result.
        assert sorted(forwarder._leader_tracker.candidates()) == ["n1:7000", "n2:8000", "n3:7000"]


def test_a_forwarder_learns_of_a_move_without_an_election():
    run(a_follower_moves_under_the_same_leader(), seed=1)


@virtual
async def test_a_member_moves_while_another_is_down_and_that_one_returns_elsewhere_too():
    async with Moving() as cluster:
        await cluster.stop("n1")
        await restart_at(cluster, 8000, "n2")
        await has_moved(cluster)
        cluster.addresses["n1"] = "n1:9000"
        await cluster.start("n1")
        await has_moved(cluster)


@virtual
async def test_a_member_that_was_down_follows_a_majority_that_has_moved():
    async with Moving() as cluster:
        await cluster.stop("n3")
        for name in ("n1", "n2"):
            await restart_at(cluster, 8000, name)
            await has_moved(cluster)
        await cluster.start("n3")
        await has_moved(cluster)


@virtual
async def test_without_auto_readmit_a_moved_member_names_the_remedy():
    cluster = Moving()
    for name in THREE:
        cluster.options[name]["auto_readmit"] = False
    async with cluster:
        await restart_at(cluster, 8000, "n3")
        await asyncio.sleep(15)
        assert "run `replog member update n3 n3:8000`" in cluster.nodes["n3"].not_ready_reason()

        await cluster.nodes[await cluster.leader()].change_membership([UpdateMember(node="n3", address="n3:8000")])
        await has_moved(cluster)


@pytest.mark.parametrize("options", [{"auto_readmit": False}, {"cluster_version_max": 9}], ids=str)
@virtual
async def test_a_follower_that_missed_the_move_of_its_leader_always_catches_up(options):
    cluster = Moving()
    for name in THREE:
        cluster.options[name] |= options
    async with cluster:
        await cluster.nodes[await cluster.leader()].transfer_leadership("n2")
        await cluster.stop("n1", "n3")
        cluster.addresses["n1"] = "n1:8000"
        move = cluster.nodes["n2"].change_membership([UpdateMember(node="n1", address="n1:8000")], force=True)
        await asyncio.gather(move, cluster.start("n1"))
        await cluster.nodes[await cluster.leader()].transfer_leadership("n1")
        await cluster.start("n3")
        await has_moved(cluster)


@virtual
async def test_a_follower_that_missed_a_new_name_of_its_leader_does_not_bring_back_the_old_one():
    async with Moving() as cluster:
        cluster.network.aliases["first"] = ["n1"]
        await cluster.nodes[await cluster.leader()].transfer_leadership("n2")
        await cluster.stop("n3")
        await cluster.nodes["n2"].change_membership([UpdateMember(node="n1", address="first:7000")], force=True)
        await cluster.nodes["n2"].transfer_leadership("n1")
        await cluster.start("n3")
        await asyncio.sleep(5)
        await cluster.nodes["n1"].transfer_leadership("n3")
        await asyncio.sleep(2)
        assert (await cluster.membership()).members["n1"].address == "first:7000"


@virtual
async def test_a_member_address_that_has_led_to_the_node_is_kept_while_it_does_not_resolve():
    async with Moving() as cluster:
        cluster.network.aliases["third"] = ["n3"]
        await cluster.nodes[await cluster.leader()].transfer_leadership("n1")
        await cluster.nodes["n1"].change_membership([UpdateMember(node="n3", address="third:7000")])
        await restart_at(cluster, 7000, "n3")
        await cluster.formed()

        del cluster.network.aliases["third"]
        await restart_at(cluster, 7000, "n3")
        await asyncio.sleep(10)
        assert (await cluster.membership()).members["n3"].address == "third:7000"


@pytest.mark.parametrize(
    ("change", "scenario"),
    [
        ((Routes.follow, "if not leader.addresses or", "if True or"), a_node_joins_a_sole_voter_that_has_moved),
        ((Routes.tick, "offer.first_tick <= oldest", "False"), lambda: members_move("n3")),
        ((Routes.record, "if updates:", "if False:"), lambda: members_move("n3")),
        ((Writes.redirect_forwarder, "MembershipChanged | ", ""), a_follower_moves_under_the_same_leader),
    ],
)
def test_a_scenario_finds_the_mutant(change, scenario):
    with edited(edit(*change)), pytest.raises((AssertionError, OutcomeUnknown)):
        run(scenario(), seed=1)
