"""When an idle watch of etcd's API gets its progress notifications."""

import asyncio

from replog.kv.etcd.api import EtcdApi
from replog.kv.etcd.options import EtcdOptions
from replog.kv.store import KeyValueStore
from replog.rpc.etcd import api_pb2 as pb
from replog.testing.shell import VirtualCluster
from replog.testing.shell.cluster import PORT
from tests.simulation.disks.support import virtual
from tests.simulation.end_to_end.grpc_client import GrpcClient


@virtual
async def test_the_first_notification_comes_after_one_interval():
    options, clock = EtcdOptions(progress_seconds=3), asyncio.get_running_loop().time
    async with VirtualCluster(KeyValueStore, count=1, services=lambda node: EtcdApi(node, options)) as cluster:
        client = GrpcClient([await cluster.leader()], PORT)
        with cluster.machine("client"):
            call, began = await client.open_stream("/etcdserverpb.Watch/Watch"), clock()
            create = pb.WatchCreateRequest(key=b"k", start_revision=1, progress_notify=True)
            await call.write(pb.WatchRequest(create_request=create).SerializeToString())
            seen = [(pb.WatchResponse.FromString(await call.read()).created, round(clock() - began)) for _ in range(3)]
            await client.close()

    assert seen == [(True, 0), (False, 3), (False, 6)]
