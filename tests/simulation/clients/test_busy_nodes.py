"""A client waits for a busy node or a slow link, and sends nothing twice."""

from __future__ import annotations

import asyncio
import json
from contextlib import asynccontextmanager
from functools import partial
from types import SimpleNamespace

import pytest

from replog.cli.cluster.calls import ClusterCalls
from replog.client import AdminClient
from replog.client.cluster_report import is_stuck, report_of
from replog.errors import DeadlineExceeded, Unavailable
from replog.kv.commands import encode_put
from replog.net.grpc.client import NodeChannel
from replog.rpc.etcd import api_pb2 as pb
from replog.testing.shell import VirtualCluster
from tests.simulation.disks.support import Pairs, virtual, whole
from tests.simulation.test_failover import settled

IN_QUERY = "a query is running in Slow.query (app.py:1)"
VALUE = bytes(1_000_000)


class Slow(Pairs):
    """A query takes the given number of seconds. The command `slow=` and snapshots take ten."""

    queries = 0
    has_slow_snapshots = False

    def apply(self, entry):
        if entry.payload == b"slow=":
            asyncio.get_running_loop().block(10)
        return super().apply(entry)

    def query(self, request):
        self.queries += 1
        asyncio.get_running_loop().block(float(request))
        return b"done"

    def snapshot(self):
        if self.has_slow_snapshots:
            asyncio.get_running_loop().block(10)
        return super().snapshot()


@asynccontextmanager
async def connected(role="leader"):
    """A cluster, a client, and the node to which that is connected."""
    async with VirtualCluster(Slow) as cluster, cluster.client(timeout=40) as client:
        node = cluster.nodes[(await whole(cluster))[0]]
        await client.propose(b"key=value")
        if role == "follower":
            await node.transfer_leadership()
        await asyncio.sleep(1)
        node._group.owner.pulses._watchdog = SimpleNamespace(activity=lambda: IN_QUERY)  # virtual time has no watchdog
        yield cluster, client, node


def queries(cluster):
    return sum(node.state_machine.queries for node in cluster.nodes.values())


@pytest.mark.parametrize("role", ["leader", "follower"])
@virtual
async def test_a_slow_query_runs_once(role):
    async with connected(role) as (cluster, client, _):
        assert await client.query(b"10") == b"done"
        assert (queries(cluster), client.retries) == (1, 0)


@pytest.mark.long
@virtual
async def test_a_slow_command_and_the_commands_behind_it_are_logged_once():
    async with connected() as (cluster, client, leader), cluster.client(timeout=40) as newcomer:
        follower = next(node for node in cluster.nodes.values() if node is not leader)
        with cluster.machine(follower.config.node_id):
            await asyncio.ensure_future(follower.propose(b"key=value"))
        slow = asyncio.ensure_future(client.propose(b"slow="))
        await asyncio.sleep(1)
        with cluster.machine(follower.config.node_id):
            forwarded = asyncio.ensure_future(follower.propose(b"forwarded="))
        await asyncio.gather(slow, forwarded, newcomer.propose(b"new="))
        await asyncio.sleep(15)

        storage = leader._group.owner.replica.storage
        log = bytes(storage.read_frames(1, leader.status().last_index, 1 << 20).buffer)
        assert [log.count(each) for each in (b"slow=", b"forwarded=", b"new=")] == [1, 1, 1]


@pytest.mark.long
@pytest.mark.parametrize("role", ["leader", "follower"])
@virtual
async def test_a_query_stays_with_the_node_that_it_has_stopped_while_commands_move_on(role):
    async with connected(role) as (cluster, client, stuck):
        query = asyncio.ensure_future(client.query(b"50"))
        await asyncio.sleep(1)
        await client.propose(b"key=value", timeout=25)

        others = {
            name: json.loads(each.status().to_json()) for name, each in cluster.nodes.items() if each is not stuck
        }
        assert is_stuck(others.values(), None)
        assert report_of(others).notes[0] == f"{stuck.config.node_id}: too busy to answer: {IN_QUERY}"
        with pytest.raises(DeadlineExceeded, match=r"Slow\.query"):
            await query
        assert queries(cluster) == 1


@virtual
async def test_losing_the_connection_to_a_stuck_node_does_not_pass_its_query_on():
    async with connected() as (cluster, client, stuck):
        query = asyncio.ensure_future(client.query(b"50"))
        await asyncio.sleep(5)
        cluster.network.connections("local", stuck.config.node_id)[0].client.abort()
        with pytest.raises(Unavailable, match="not repeated"):
            await query
        assert queries(cluster) == 1


@virtual
async def test_an_operator_waits_for_a_slow_snapshot():
    async with connected() as (_, client, node), AdminClient(client.leader_address, timeout=30) as admin:
        node.state_machine.has_slow_snapshots = True
        await admin.take_snapshot()
        assert node.status().snapshot_index


@pytest.mark.long
@pytest.mark.parametrize("kind", ["native", "through a follower", "embedded", "etcd"])
@virtual
async def test_a_large_command_crosses_slow_links_once(kind):
    async with settled() as (cluster, leader, [follower, _]):
        for source in ("client", *cluster.names):
            for target in cluster.names:
                cluster.network.link(source, target).change(bytes_per_second=200_000, latency_seconds=0.04)
        before = cluster.nodes[leader].status()
        with cluster.machine("client"):
            if kind == "etcd":
                etcd = NodeChannel(cluster.addresses[follower], None, 1024)
                await etcd.call("/etcdserverpb.KV/Put", pb.PutRequest(key=b"k", value=VALUE).SerializeToString(), 30)
                await etcd.close()
            else:
                cluster.network.link("client", leader).change(refuse=kind == "through a follower")
                async with cluster.client() as client:
                    writer = cluster.nodes[follower] if kind == "embedded" else client
                    await writer.propose(encode_put(b"k", VALUE), timeout=30)
        await asyncio.sleep(10)
        after = cluster.nodes[leader].status()
        assert after.term == before.term
        assert len(VALUE) < after.log_bytes - before.log_bytes < 1.5 * len(VALUE)


@pytest.mark.long
@pytest.mark.parametrize("kind", ["client", "stale client", "embedded"])
@virtual
async def test_queries_whose_callers_have_timed_out_do_not_start(kind):
    async with connected() as (cluster, client, node):
        ask = partial(client.query, consistency="stale") if kind == "stale client" else client.query
        slow = asyncio.ensure_future(ask(b"10"))
        await asyncio.sleep(0)  # the first poll arrives with it, and the others while the node is busy
        if kind == "embedded":
            with cluster.machine(node.config.node_id):
                polls = [asyncio.ensure_future(node.query(b"10", timeout=seconds)) for seconds in (2, 3, 4, 5)]
            await asyncio.gather(*polls, return_exceptions=True)
        else:
            for _ in range(4):  # a dashboard polls the report
                with pytest.raises(DeadlineExceeded):
                    await ask(b"10", timeout=2)
        assert await slow == b"done"
        await client.propose(b"key=value")
        await asyncio.sleep(60)
        assert queries(cluster) == (2 if kind == "embedded" else 1)  # the first embedded one is in time


@virtual
async def test_the_status_fails_while_the_leader_is_too_busy_to_answer():
    async with connected() as (cluster, client, leader):
        leader._group.owner.pulses._watchdog = None
        query = asyncio.ensure_future(client.query(b"5"))
        await asyncio.sleep(2)
        statuses = [json.loads(each.status().to_json()) for each in cluster.nodes.values() if each is not leader]
        assert is_stuck(statuses, leader.config.node_id)
        assert not is_stuck(statuses, statuses[0]["node_id"])
        await query


@virtual
async def test_the_status_waits_for_its_whole_timeout_while_all_nodes_run_a_slow_command():
    async with connected() as (cluster, client, leader):
        slow = asyncio.ensure_future(client.propose(b"slow="))
        await asyncio.sleep(1)
        async with ClusterCalls([*cluster.addresses.values()], 5, tls="") as calls:
            calls.is_patient = True
            assert "slow command" in report_of(await calls.statuses()).notes[-1]
        async with ClusterCalls([*cluster.addresses.values()], 15, tls="") as calls:
            calls.is_patient = True
            assert report_of(await calls.statuses()).leader == leader.config.node_id
        await slow
