"""Reads of etcd's clients by the leader's lease: nobody is asked, and the lease ends in time."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest

from cluster.chaos.stores import ChannelFailed
from replog.kv.etcd.api import EtcdApi
from replog.kv.etcd.options import EtcdOptions
from replog.kv.store import KeyValueStore
from replog.rpc.etcd import api_pb2 as pb
from replog.testing.shell import VirtualCluster, run
from replog.testing.shell.cluster import PORT
from replog.testing.shell.running import virtual_loop
from tests.simulation.end_to_end.grpc_client import GrpcClient

GET = pb.RangeRequest(key=b"k")
READS = {
    "a lone key": ("KV/Range", GET),  # which has a way of its own
    "a range": ("KV/Range", pb.RangeRequest(key=b"k", range_end=b"l")),
    "a transaction that only reads": ("KV/Txn", pb.TxnRequest(success=[pb.RequestOp(request_range=GET)])),
}


async def answering_time(path: str, request: bytes, *, lease_reads: bool) -> float:
    """How long a leader that was cut off still answers, in parts of the least election timeout."""
    options = EtcdOptions(lease_reads=lease_reads)
    async with VirtualCluster(KeyValueStore, services=lambda node: EtcdApi(node, options)) as cluster:
        clock, leader = asyncio.get_running_loop().time, await cluster.leader()
        with cluster.machine(leader):
            client = GrpcClient([leader], PORT)
            await client.call("/etcdserverpb.KV/Put", pb.PutRequest(key=b"k").SerializeToString(), 5.0)
            await client.call(f"/etcdserverpb.{path}", request, 5.0)  # the leader takes a lease on demand
            await cluster.advance(1.0)
            cluster.cut(leader)
            begun = last = clock()
            with suppress(ChannelFailed):
                while last < begun + 10:
                    await client.call(f"/etcdserverpb.{path}", request, 0.1)
                    last = clock()
                    await cluster.advance(0.01)
            await client.close()
        cluster.heal()
    return (last - begun) * 1000 / cluster.config.tick_ms / cluster.config.election_timeout_ticks_min


@pytest.mark.long
@pytest.mark.parametrize("read", READS)
def test_a_leader_that_is_cut_off_answers_until_another_one_could_be_elected(read: str) -> None:
    """While it answers there, it asks nobody: nobody could reply."""
    path, request = READS[read]

    parts = run(answering_time(path, request.SerializeToString(), lease_reads=True), seed=1)

    assert 0.5 < parts < 1


def test_without_lease_reads_a_leader_that_is_cut_off_answers_nothing() -> None:
    assert run(answering_time("KV/Range", GET.SerializeToString(), lease_reads=False), seed=1) == 0


async def lease_before_and_after_a_pause() -> tuple[bool, bool]:
    async with VirtualCluster(KeyValueStore) as cluster:
        leader = await cluster.leader()
        await cluster.advance(1.0)
        await cluster.nodes[leader].lease_read()
        before = cluster.nodes[leader]._group.reads.has_newest_state()
        virtual_loop().pause(leader)
        await cluster.advance(2.0)
        after = cluster.nodes[leader]._group.reads.has_newest_state()
        virtual_loop().resume(leader)
    return before, after


@pytest.mark.long
def test_a_process_that_stood_still_has_no_lease_also_before_it_has_looked_at_the_clock() -> None:
    """A request may be the first thing that it finds then."""
    assert run(lease_before_and_after_a_pause(), seed=1) == (True, False)
