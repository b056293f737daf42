"""How long callers feel one fault of the shell. Each is a short story in virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import BinaryIO

import pytest

from cluster.chaos.stores import ChannelFailed
from replog.client import ReplogClient
from replog.errors import Busy, OutcomeUnknown, PermissionDenied, ProposalTooLarge, ReplogError, Unavailable
from replog.kv import EtcdApi, commands
from replog.kv.store import KeyValueStore
from replog.node.node import Node
from replog.raft.rules.membership import AddLearner
from replog.replica.pending import Interrupted
from replog.rpc.etcd import api_pb2 as pb
from replog.statemachine import BytesSnapshot, StateMachine
from replog.testing.shell import Connection, VirtualCluster, network, run
from replog.testing.shell.cluster import PORT
from replog.types import NO_NUMBERS, CommandError, Entry, SnapshotWriter
from tests.simulation.end_to_end.grpc_client import GrpcClient
from tests.support.sweeps import sweep

PUT = commands.encode_put(b"key", b"value")
Fault = Callable[[VirtualCluster, str], None]


async def outage_seconds(client: ReplogClient, seconds: float = 8.0) -> float:
    """Write again and again; returns the longest time from one success to the next."""
    clock = asyncio.get_running_loop().time
    longest, last, until = 0.0, clock(), clock() + seconds
    while clock() < until:
        try:
            await client.propose(PUT, timeout=1.0)
        except ReplogError:
            continue
        longest, last = max(longest, clock() - last), clock()
        await asyncio.sleep(0.1)
    return max(longest, clock() - last)


def connections_of(name: str, change: Callable[[Connection], None]) -> None:
    for connection in (*network().connections(None, name), *network().connections(name)):
        change(connection)


def never_reads(cluster: VirtualCluster, name: str) -> None:
    for other in (*cluster.names, "local"):
        cluster.network.link(other, name).change(unread=True)


FAULTS_OF_THE_LEADER: dict[str, Fault] = {
    "its process ends": lambda cluster, name: cluster.kill(name),
    "its machine loses power": lambda cluster, name: cluster.kill(name, power=True),
    "it is cut off": lambda cluster, name: cluster.cut(name),
    "it is cut off from the other nodes only": lambda cluster, name: cluster.network.part(
        [name], [other for other in cluster.names if other != name]
    ),
    "its clients do not hear it": lambda cluster, name: cluster.silence(name, "local"),
    "it does not hear its clients": lambda cluster, name: cluster.silence("local", name),
    "it stands still": lambda _cluster, name: asyncio.get_running_loop().pause(name),  # type: ignore[attr-defined]
    "it reads nothing": never_reads,
    "its connections are reset": lambda _, name: connections_of(name, Connection.reset),
    "its connections are half-closed": lambda _, name: connections_of(name, Connection.half_close),
    "its connections swallow all": lambda _, name: connections_of(name, lambda each: each.change(cut=True)),
    "its connections carry single bytes": lambda _, name: connections_of(
        name, lambda each: each.change(piece_bytes_max=1)
    ),
}


@pytest.mark.long
@pytest.mark.parametrize("fault", sweep(FAULTS_OF_THE_LEADER))
def test_clients_write_again_soon_when_of_the_leader(fault: str) -> None:
    async def main() -> float:
        async with VirtualCluster(KeyValueStore) as cluster, cluster.client() as client:
            leader = await cluster.leader()
            await client.propose(PUT)
            FAULTS_OF_THE_LEADER[fault](cluster, leader)
            outage = await outage_seconds(client)
            asyncio.get_running_loop().resume(leader)  # type: ignore[attr-defined]
            for other in (*cluster.names, "local"):
                cluster.network.link(other, leader).change(unread=False)
            cluster.heal()
            return outage

    assert run(main()) < 6.0


def test_a_client_of_a_lone_node_gets_over_a_connection_that_swallows_everything() -> None:
    async def main() -> None:
        async with VirtualCluster(KeyValueStore, count=1) as cluster, cluster.client() as client:
            await client.propose(PUT)
            cluster.network.connections("local", "n1")[0].change(cut=True)
            revision = cluster.nodes["n1"].state_machine.revision

            assert await client.propose(PUT, timeout=3.0)
            assert cluster.nodes["n1"].state_machine.revision == revision + 1

    run(main())


@pytest.mark.long
def test_idle_connections_that_have_died_together_cost_a_client_no_call() -> None:
    async def main() -> None:
        async with VirtualCluster(KeyValueStore) as cluster, cluster.client() as client:
            for name in cluster.names:  # so that it has a connection to each node
                leader = await cluster.leader()
                with cluster.machine(leader):
                    await cluster.nodes[leader].transfer_leadership(name)
                await client.propose(PUT)
            await cluster.advance(10)
            assert len(cluster.network.connections("local")) == len(cluster.names)
            for connection in cluster.network.connections("local"):
                connection.change(cut=True)
            for _ in range(4):
                await client.propose(PUT, timeout=5.0)

    run(main())


class Log(StateMachine):
    """Keeps every command that it applies."""

    def __init__(self) -> None:
        self.commands: list[bytes] = []

    def apply(self, entry: Entry) -> bytes:
        self.commands.append(entry.payload)
        return entry.payload

    def snapshot(self) -> SnapshotWriter:
        return BytesSnapshot(b",".join(self.commands))

    def restore(self, source: BinaryIO) -> None:
        self.commands = source.read().split(b",")


@pytest.mark.long
@pytest.mark.parametrize("through", sweep(["a client", "its own node", "a client without a session"]))
@pytest.mark.parametrize("fault", FAULTS_OF_THE_LEADER)
def test_every_command_is_applied_once_and_answered_when_of_the_leader(fault: str, through: str) -> None:
    """... 40 commands are in flight, by way of a client or of the leader's own process.

    A client of somebody else may have no session. What a node hands on for it is done once, too.
    """
    given = [b"%d" % number for number in range(40)]

    async def propose(client: ReplogClient, node: Node, command: bytes) -> bytes | CommandError:
        match through:
            case "a client":
                return await client.propose(command, timeout=60)
            case "its own node":
                return await node.propose(command)
            case _:
                return (await node._group.writes.propose_numbered([command], NO_NUMBERS))[0]

    async def main() -> None:
        async with VirtualCluster(Log) as cluster, cluster.client() as client:
            leader = await cluster.leader()
            if through != "a client" and fault in ("its process ends", "its machine loses power"):
                return  # the callers end with it
            node = cluster.nodes[leader]
            with cluster.machine(leader if through != "a client" else "local"):
                proposing = [asyncio.ensure_future(propose(client, node, command)) for command in given[:20]]
                await asyncio.sleep(0.0003)
                FAULTS_OF_THE_LEADER[fault](cluster, leader)
                proposing += [asyncio.ensure_future(propose(client, node, command)) for command in given[20:]]
            await cluster.advance(8)
            asyncio.get_running_loop().resume(leader)  # type: ignore[attr-defined]
            for other in (*cluster.names, "local"):
                cluster.network.link(other, leader).change(unread=False)
            cluster.heal()

            assert await asyncio.gather(*proposing) == given

            await cluster.advance(3)
            for name in cluster.leaders():
                machine = cluster.nodes[name].state_machine
                assert isinstance(machine, Log)
                assert sorted(machine.commands) == sorted(given)

    run(main())


@pytest.mark.long
@pytest.mark.parametrize(
    "refusal",
    [Unavailable("no leader"), Busy("proposals", 2, 1), ProposalTooLarge(2, 1), PermissionDenied("no role")],
    ids=lambda error: type(error).__name__,
)
def test_the_outcome_stays_unknown_if_a_retry_is_refused(refusal):
    async def refuse():
        raise refusal

    async def main():
        async with VirtualCluster(Log) as cluster:
            leader = await cluster.leader()
            node = cluster.nodes[leader]
            await node.propose(b"first")
            node._group.writes.forwarder = refuse
            for other in {*cluster.names} - {leader}:
                cluster.silence(other, leader)
            with cluster.machine(leader):
                calls = (
                    node.propose(b"a"),
                    node.propose_many([b"b"]),
                    node._group.writes.propose_numbered([b"c"], NO_NUMBERS),
                )
                errors = await asyncio.gather(*calls, return_exceptions=True)
                with pytest.raises(type(refusal)):
                    await node._group.writes.propose_numbered([b"never appended"], NO_NUMBERS)
            cluster.heal()
            await cluster.advance(8)

            assert sorted(node.state_machine.commands) == [b"a", b"b", b"c", b"first"]
            assert [isinstance(error, OutcomeUnknown) for error in errors] == [True] * 3

    run(main())


@pytest.mark.long
def test_a_retry_waits_while_its_own_node_leads_and_is_busy():
    """A caller can repeat a command after `Busy`, but not after `OutcomeUnknown`."""
    large = [b"a" * 3000, b"b" * 3000]

    async def main():
        options = {"uncommitted_bytes_max": 4096, "turn_bytes_max": 4096}
        async with VirtualCluster(Log, cluster_options={"entry_bytes_max": 4096}, node_options=options) as cluster:
            leader = await cluster.leader()
            node = cluster.nodes[leader]
            await node.propose(b"first")
            for other in {*cluster.names} - {leader}:
                cluster.network.link(other, leader).change(latency_seconds=0.1)
            with cluster.machine(leader):
                uncommitted = node.submit(large[0])
                await asyncio.sleep(0.01)
                with pytest.raises(Busy):
                    await node.propose(large[1])
                interrupted = Interrupted("leadership was lost", NO_NUMBERS, [])
                assert await node._group.writes.propose_numbered(large[1:], NO_NUMBERS, interrupted) == large[1:]
                await uncommitted

            assert node.state_machine.commands == [b"first", *large]

    run(main())


def test_the_outcome_stays_unknown_if_a_stalled_leader_fails_during_the_retry():
    async def main():
        async with VirtualCluster(Log) as cluster:
            leader = await cluster.leader()
            node, disk = cluster.nodes[leader], cluster.disks[leader]
            await node.propose(b"first")
            await cluster.advance(2)
            disk.space, disk.free_bytes = lambda _: None, 0
            pending = node.submit(b"a")
            for other in {*cluster.names} - {leader}:
                cluster.silence(other, leader)
            await cluster.advance(5)
            assert not pending.done()
            disk.free_bytes, disk.fail_syncs = None, 1
            with pytest.raises(ReplogError) as caught:
                await pending

            assert cluster.nodes[other].state_machine.commands == [b"first", b"a"]
            assert isinstance(caught.value, OutcomeUnknown)

    run(main())


def test_a_membership_change_that_times_out_has_an_unknown_outcome():
    async def main():
        async with VirtualCluster(Log) as cluster:
            leader = await cluster.leader()
            await cluster.advance(3)
            group = cluster.nodes[leader]._group
            core, learner = group.started().replica.core, AddLearner(node="n4", address="n4:7000")
            cluster.cut(leader)
            with pytest.raises(ReplogError) as caught:
                await group.commit_change(lambda: core.change_membership([learner]), 0.1)
            cluster.heal()
            await cluster.advance(3)

            assert "n4" in core.membership_at(core.committed_index).nodes
            assert isinstance(caught.value, OutcomeUnknown)

    run(main())


@pytest.mark.long
@pytest.mark.parametrize("prev_kv", [False, True], ids=["batched", "general"])
def test_an_etcd_write_with_an_unknown_outcome_times_out_even_without_a_leader(prev_kv):
    async def main():
        async with VirtualCluster(KeyValueStore, services=EtcdApi) as cluster:
            leader = await cluster.leader()
            await cluster.advance(3)
            revision = cluster.nodes[leader].state_machine.revision
            for other in {*cluster.names} - {leader}:
                cluster.silence(other, leader)
            client, put = GrpcClient([leader], PORT), pb.PutRequest(key=b"k", value=b"v", prev_kv=prev_kv)
            with pytest.raises(ChannelFailed) as caught:
                await client.call("/etcdserverpb.KV/Put", put.SerializeToString(), 30.0)
            await client.close()

            assert cluster.nodes[other].state_machine.revision == revision + 1
            assert "etcdserver: request timed out" in str(caught.value)

    run(main())
