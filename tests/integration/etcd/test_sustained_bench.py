"""The sustained benchmark sends the load that it describes."""

import pytest

from cluster.bench import sustained
from cluster.bench.disk_engine import Workload
from cluster.bench.outages import GrpcClient
from replog.rpc.etcd import api_pb2 as pb
from replog.server.local import LocalCluster


@pytest.mark.long
async def test_every_request_of_the_schedule_is_measured_and_about_half_are_puts(tmp_path):
    local = LocalCluster.create(str(tmp_path), 3, cluster_id="sustained", process={"app": "kv"}, secure=True)
    work = Workload(50, 100, 1.0, rounds=1, restarts=0, skipped=())

    async with sustained._replog(local) as system, GrpcClient(system.addresses, system.tls) as client:
        await client.until_serving()
        puts, reads = sustained._drive(system, work, 400)
        found = await client.call("n1", "KV/Range", pb.RangeRequest(key=b"\0", range_end=b"\0"), pb.RangeResponse)

        assert len(puts + reads) == 400
        assert min(puts + reads) > 0
        assert 140 < sum(each.version for each in found.kvs) == len(puts) < 260
        assert len(found.kvs) > 40
        assert system.snapshots() == 0
