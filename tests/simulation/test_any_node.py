"""An operator or a client that can reach only one follower can do everything, without delay."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from replog.cli.cluster.calls import ClusterCalls
from replog.client import AdminClient
from replog.client.admin import demote, remove
from replog.client.cluster_report import report_of
from replog.errors import MembershipRefused, NotLeader
from replog.kv.etcd.api import EtcdApi
from replog.kv.store import KeyValueStore
from replog.rpc.etcd import api_pb2 as pb
from replog.testing.shell import VirtualCluster
from replog.testing.shell.cluster import PORT
from tests.simulation.disks.support import Pairs, virtual, whole
from tests.simulation.end_to_end.grpc_client import GrpcClient


class WithPeerAddresses(VirtualCluster):
    """Clients use the port after the members' own."""

    def _node_config(self, name):
        config = super()._node_config(name)
        return replace(config, peer_bind_address=config.bind_address, bind_address=f"{name}:{PORT + 1}")


async def only_follower(cluster):
    """Cut the operator off from all nodes but one follower. Returns the leader and that node."""
    leader, follower, other = await whole(cluster)
    cluster.network.host("operator")
    cluster.network.part(["operator"], [leader, other])
    return leader, follower


@pytest.mark.parametrize(("kind", "port"), [(VirtualCluster, PORT), (WithPeerAddresses, PORT + 1)])
@virtual
async def test_status_and_admin_commands_work_through_one_follower(kind, port):
    async with kind(Pairs) as cluster:
        leader, follower = await only_follower(cluster)
        with cluster.machine("operator"):
            async with ClusterCalls([f"{follower}:{port}"], 30, tls="") as calls:
                report = report_of(await calls.statuses())
                assert (report.leader, report.notes, report.failures_tolerated) == (leader, (), 1)
                assert report.commit_seconds > 0

                with pytest.raises(MembershipRefused, match="n9"):
                    await calls.at_leader(lambda admin: admin.change_membership([demote("n9")]))
                assert await calls.at_leader(lambda admin: admin.change_membership([remove(leader)]))

        assert leader not in cluster.nodes[await cluster.leader()].status().membership.members


@virtual
async def test_a_follower_forwards_only_when_it_is_asked_to():
    async with VirtualCluster(Pairs) as cluster:
        _, follower = await only_follower(cluster)
        with cluster.machine("operator"):
            async with AdminClient(cluster.addresses[follower], tls="") as admin:
                with pytest.raises(NotLeader):
                    await admin.transfer_leadership(follower)
            async with AdminClient(cluster.addresses[follower], tls="", forward=True) as admin:
                await admin.transfer_leadership(follower)

        assert await cluster.leader() == follower


@virtual
async def test_a_follower_that_cannot_reach_the_leader_has_changed_nothing():
    async with VirtualCluster(Pairs) as cluster:
        leader, follower = await only_follower(cluster)
        cluster.network.link(follower, leader).change(refuse=True)
        with cluster.machine("operator"):
            async with AdminClient(cluster.addresses[follower], tls="", forward=True) as admin:
                with pytest.raises(NotLeader):
                    await admin.transfer_leadership(follower)


WRITES = {
    "KV/Put": pb.PutRequest(key=b"k", value=b"v"),
    "KV/Txn": pb.TxnRequest(success=[pb.RequestOp(request_put=pb.PutRequest(key=b"k", value=b"v"))]),
}


@pytest.mark.parametrize("method", WRITES)
@virtual
async def test_an_etcd_write_through_a_follower_takes_two_round_trips_and_is_visible_there(method):
    round_trip, clock = 0.02, asyncio.get_running_loop().time
    async with VirtualCluster(KeyValueStore, services=EtcdApi) as cluster:
        leader = await cluster.leader()
        follower = next(name for name in cluster.names if name != leader)
        for source in cluster.names:
            for target in set(cluster.names) - {source}:
                cluster.network.link(source, target).change(latency_seconds=round_trip / 2, jitter_seconds=0)
        client, latencies = GrpcClient([follower], PORT), []
        with cluster.machine("client"):
            for number in range(6):
                began = clock()
                await client.call(f"/etcdserverpb.{method}", WRITES[method].SerializeToString(), 5)
                latencies.append(clock() - began)
                assert cluster.nodes[follower].state_machine.revision == number + 2
                await asyncio.sleep(0.037)
            await client.close()

    assert max(latencies[1:]) < 2.5 * round_trip  # the first one connects to the leader


@pytest.mark.parametrize("frozen_first", [True, False], ids=["listed first", "forwarded to"])
@virtual
async def test_a_command_gets_past_a_frozen_leader(frozen_first):
    async with VirtualCluster(Pairs) as cluster:
        leader, *followers = await whole(cluster)
        asyncio.get_running_loop().pause(leader)
        names = [leader, *followers] if frozen_first else followers
        async with ClusterCalls([cluster.addresses[name] for name in names], 30, tls="") as calls:
            assert await calls.at_leader(lambda admin: admin.change_membership([remove(leader)]))
        asyncio.get_running_loop().resume(leader)
