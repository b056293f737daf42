"""`initial_members` may be edited once a node has a log, and still keeps other clusters out."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest

from replog.compat.identity import Identity
from replog.config import ClusterConfig, NodeConfig
from replog.errors import ConfigError, PeerRefused
from replog.node.host import _advertised
from replog.replica.start import base_membership
from replog.types import Member, Membership
from tests.integration.cluster_of_nodes import NodeCluster, nodes, until


def identity(node_id, members, incarnation, recorded=None, **fields):
    return Identity(
        node_id=node_id,
        cluster_id="replog",
        fingerprint="same",
        members_fingerprint=ClusterConfig(initial_members=members).members_fingerprint(),
        incarnation=incarnation,
        expected_incarnation=lambda node: (recorded or {}).get(node, 0),
        **fields,
    )


OLD, EDITED = {"a": "h:1", "b": "h:2"}, {"a": "h:1", "b": "h:2", "c": "h:3"}


def test_a_member_that_insists_gets_one_hello_without_the_list():
    """As an earlier release does, or a member whose log does not have the caller yet."""
    caller, member = identity("c", EDITED, 3, {"a": 1}), identity("a", OLD, 1)

    caller.refused_by("a", member.validate_hello(caller.hello("a")))

    assert member.validate_hello(caller.hello("a")) is None
    caller.validate_accepted(member.accepted(), "a")
    assert caller.hello("a").members_fingerprint, "whoever has the address next is checked again"


@pytest.mark.parametrize("recorded", [{}, {"a": 1}])
def test_a_node_of_another_cluster_is_refused_both_ways_and_never_recorded(recorded):
    seen = []
    ours = identity("b", OLD, 2, recorded, on_incarnation_seen=lambda *shown: seen.append(shown))
    stranger = identity("a", EDITED, 99)

    for _ in range(2):
        refused = stranger.validate_hello(ours.hello("a"))
        assert refused.field == ours.validate_hello(stranger.hello("b")).field == "initial_members.c"
        ours.refused_by("a", refused)
    assert seen == []


def test_a_node_without_a_log_is_held_to_its_list_even_if_an_earlier_release_has_recorded_it():
    ours, empty = identity("b", OLD, 2, {"a": 1}), identity("a", EDITED, 1, joining=lambda: True)

    assert ours.validate_hello(empty.hello("b")) is not None
    ours.refused_by("a", empty.validate_hello(ours.hello("a")))
    ours.hello("a")
    with pytest.raises(PeerRefused, match="start it without initial_members"):
        ours.validate_accepted(empty.accepted(), "a")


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
    replica = SimpleNamespace(core=SimpleNamespace(membership=membership), relocation=SimpleNamespace(addresses={}))

    for listed in (OLD, {}):
        assert _advertised(ClusterConfig(initial_members=listed), replica, config) == "moved:1"
