"""`initial_members` may be edited once a node has a log, and still keeps other clusters out."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest

from replog.config import ClusterConfig, NodeConfig
from replog.errors import ConfigError
from replog.node.endpoints import _advertised
from replog.replica.start import base_membership
from replog.types import Member, Membership
from tests.integration.cluster_of_nodes import NodeCluster, nodes, until

OLD = {"a": "h:1", "b": "h:2"}


async def restarted_with(cluster: NodeCluster, name, members):
    await until(lambda: all(each.incarnation for each in cluster.nodes[name].status().membership.members.values()))
    await cluster.nodes["n1"].propose(b"recorded everywhere")
    await cluster.nodes[name].read_barrier()
    await cluster.nodes[name].stop()
    cluster.cluster = replace(cluster.cluster, initial_members=members)
    return await cluster.start(name)


async def test_a_node_without_a_log_must_be_in_the_list():
    cluster = NodeCluster(1)
    cluster.cluster = replace(cluster.cluster, initial_members={"n2": "127.0.0.1:1"})

    with pytest.raises(ConfigError, match="one of initial_members: n2"):
        await cluster.start("n1")


@pytest.mark.parametrize("dropped", ["", "n3"])
async def test_a_member_takes_part_whatever_the_list_says_now(dropped):
    async with nodes(3) as cluster:
        original = dict(cluster.cluster.initial_members)
        kept = {name: address for name, address in original.items() if name != dropped}
        node = await restarted_with(cluster, "n3", {**kept, "n4": "127.0.0.1:1"})

        await asyncio.wait_for(node.propose(b"through the edited node"), 30)

        assert node.status().membership.voters == ("n1", "n2", "n3")
        base = base_membership(cluster.cluster, node._group.owner.replica.storage.recovered)
        assert {name: member.address for name, member in base.members.items()} == original


def test_a_node_on_all_interfaces_advertises_its_address_in_the_log():
    membership = Membership(voters=("a",), members={"a": Member(address="moved:1")})
    config = NodeConfig(node_id="a", data_dir="unused", bind_address="0.0.0.0:1")
    peers = SimpleNamespace(relocation=SimpleNamespace(addresses={}))
    replica = SimpleNamespace(core=SimpleNamespace(membership=membership), peers=peers)

    for listed in (OLD, {}):
        assert _advertised(ClusterConfig(initial_members=listed), replica, config) == "moved:1"
