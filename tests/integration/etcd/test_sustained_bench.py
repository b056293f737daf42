"""The benchmarks of the mixed load send what they describe."""

import pytest

from cluster.bench import connections, mixed_load
from cluster.bench.disk_engine import Workload
from cluster.bench.outages import GrpcClient
from replog.rpc.etcd import api_pb2 as pb
from replog.server.local import LocalCluster


@pytest.mark.long
async def test_every_request_of_the_schedule_is_measured_and_about_half_are_puts(tmp_path):
    local = LocalCluster.create(str(tmp_path), 3, cluster_id="sustained", process={"app": "kv"}, secure=True)
    work = Workload(50, 100, 1.0, rounds=1, restarts=0, skipped=())

    async with mixed_load.running_replog(local) as system, GrpcClient(system.addresses, system.tls) as client:
        await client.until_serving()
        puts, reads = mixed_load.drive(system, work, 400, in_flight=0)
        found = await client.call("n1", "KV/Range", pb.RangeRequest(key=b"\0", range_end=b"\0"), pb.RangeResponse)

        assert len(puts + reads) == 400
        assert min(puts + reads) > 0
        assert 140 < sum(each.version for each in found.kvs) == len(puts) < 260
        assert len(found.kvs) > 40
        assert system.snapshots() == 0


@pytest.mark.long
async def test_each_of_many_connections_has_a_request_in_flight(tmp_path):
    work = Workload(50, 100, 0.0, rounds=1, restarts=0, skipped=())

    async with (
        mixed_load.running_replog(mixed_load.local_cluster(str(tmp_path))) as system,
        GrpcClient(system.addresses, system.tls) as client,
    ):
        await client.until_serving()
        with mixed_load.connected(system, work, per_node=20) as clients:
            puts, reads = mixed_load.drive_clients(system, clients, work, 0, in_flight=len(clients))

        assert len(puts + reads) == len(clients) == 60
        assert {each.connection.next_stream for each in clients} == {5}, "one call to connect, and one of the load"
        work.seconds = 0.1
        assert connections.measure(system, work, 20).startswith("| 60 | replog | ")
