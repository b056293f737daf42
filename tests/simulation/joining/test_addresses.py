"""Nodes find each other after members have moved, although the log names the old addresses."""

from __future__ import annotations

import asyncio

import pytest

from replog import OutcomeUnknown
from replog.node.group import Group
from replog.raft.rules.membership import UpdateMember
from replog.replica.admission.admission import Admission
from replog.replica.peers.members import Members
from replog.storage.quorum_recovery import record_move
from replog.testing.mutants.planting import edit, edited
from replog.testing.shell import run
from replog.transport.transport import PeerTransport
from tests.simulation.disks.support import image_of, until, virtual, wipe
from tests.simulation.joining.support import SeededCluster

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


async def the_leader_is_cloned():
    async with Moving() as cluster:
        leader = await cluster.leader()
        follower = next(name for name in THREE if name != leader)
        for name in THREE:  # so that the leader's term outlasts it
            cluster.nodes[name]._group.owner.replica.core.abstain(500)
        cluster.kill(leader)
        cluster.disks["n4"] = image_of(cluster, leader)
        cluster.options["n4"] = {"node_id": leader}
        await cluster.start("n4")
        await asyncio.sleep(5)
        clone = cluster.nodes["n4"]._group.owner.replica
        assert cluster.nodes[follower]._group.owner.replica.peers.announcer.is_connected(leader)
        assert not any(map(clone.peers.announcer.is_connected, THREE))


def test_no_member_dials_a_clone_of_its_leader():
    run(the_leader_is_cloned(), seed=1)


@pytest.mark.parametrize(
    ("change", "scenario"),
    [
        ((Members.announce, "self._admission.lacks_commit", "False"), a_node_joins_after_moves),
        ((Members.announce, "self._core.is_cut_off", "False"), the_leader_dies_during_a_replay),
        ((PeerTransport._other_address, "node == self._leader()", "False"), a_replay_is_interrupted),
        ((Admission.presumed_leader, "== claim.run.latest", ""), the_leader_is_cloned),
        ((Group._follow_addresses, "has_changed and", "False and"), a_replaying_node_proposes),
    ],
)
def test_a_scenario_finds_the_mutant(change, scenario):
    with edited(edit(*change)), pytest.raises((AssertionError, OutcomeUnknown)):
        run(scenario(), seed=1)
