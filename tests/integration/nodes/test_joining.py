"""Joining by address over real sockets: what a certificate authorizes, and what seeds answer."""

from __future__ import annotations

import asyncio
import json
import logging
import os
from dataclasses import replace

import pytest

from replog import ClusterConfig, Node, NodeConfig
from replog.errors import ConfigError, MalformedMessage, ReplogError
from replog.node.joining.seeds import Seeds
from replog.rpc import methods
from replog.server.local_files import free_ports
from replog.server.reset import reset_directory
from tests.integration.cluster_of_nodes import NodeCluster, until
from tests.integration.door import Door
from tests.support.certificates import Authority, revoke
from tests.unit.replica.harness import Register

FAST = ClusterConfig(tick_ms=10, heartbeat_ticks=3, election_timeout_ticks_min=25, election_timeout_ticks_max=50)


@pytest.fixture
def authority(tmp_path):
    return Authority(tmp_path)


@pytest.fixture
async def start(tmp_path):
    nodes = []

    async def start(name, files=None, **options):
        directory = os.path.dirname(files.certificate) if files is not None else ""
        config = NodeConfig(node_id=name, data_dir=tmp_path / name, certificates=directory, insecure=True, **options)
        nodes.append(Node(FAST, config, Register()))
        await nodes[-1].start()
        return nodes[-1]

    yield start
    await asyncio.gather(*(node.stop() for node in nodes))


async def founder(start, files=None, **options):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    node = await start("n1", files, bind_address=address, join=[address], expected_size=1, **options)
    await until(lambda: not node.not_ready_reason())
    return node


async def says(node, text):
    await until(lambda: text in node.status().bootstrap_pending)


@pytest.mark.long
async def test_a_node_certificate_adds_its_node_and_is_audited(start, authority, caplog):
    caplog.set_level(logging.INFO, "replog.audit")
    first = await founder(start, authority.node("n1"), peer_bind_address="127.0.0.1:0")
    by_name = first.bound_address.replace("127.0.0.1", "localhost")  # which no certificate names

    await start("n2", authority.node("n2"), join=[by_name], peer_bind_address="127.0.0.1:0")

    await until(lambda: first.status().membership.voters == ("n1", "n2"))
    lines = [json.loads(record.getMessage()) for record in caplog.records if record.name == "replog.audit"]
    (line,) = [each for each in lines if each["kind"] == "admin"]
    assert (line["user"], line["action"]) == ("n2", methods.admin_method(methods.JOIN))
    assert line["result"].startswith("adding n2 at 127.0.0.1:")


@pytest.mark.long
@pytest.mark.parametrize("method", [methods.DISCOVER, methods.PLEDGE, methods.JOIN])
async def test_no_other_certificate_speaks_for_a_node(start, authority, tmp_path, method):
    own, revoked = authority.node("n1"), authority.node("n2")
    revoke(revoked, known_to=own)
    first = await founder(start, own)
    others = {
        "a node certificate is required": authority.client("n2"),
        "the certificate is that of n3, not of n2": authority.node("n3"),
        "revoked": revoked,
        "certificate": None,
    }
    profile = replace(first._joiner.profile(), node_id="n2", proposal=1)

    for text, files in others.items():
        directory = os.path.dirname(files.certificate) if files is not None else ""
        seeds = Seeds(NodeConfig(node_id="n2", data_dir=tmp_path, certificates=directory))
        with pytest.raises(ReplogError, match=text):
            await seeds.call(first.bound_address, method, profile)

    assert first.status().membership.nodes == ("n1",)


@pytest.mark.long
@pytest.mark.parametrize("fields", [{"node_id": "a b"}, {"address": "nowhere"}, {"incarnation": 0}])
async def test_a_malformed_request_is_rejected(start, fields):
    first = await founder(start)
    with pytest.raises(MalformedMessage, match=next(iter(fields))):
        await first._joiner.seeds.call(first.bound_address, methods.JOIN, replace(first._joiner.profile(), **fields))


@pytest.mark.long
async def test_a_seed_that_refuses_the_certificate_forbids_founding(start, authority, tmp_path):
    first = await founder(start, authority.node("n1"))

    second = await start("n2", Authority(tmp_path, "other").node("n2"), join=[first.bound_address], expected_size=1)

    await says(second, "a seed may belong to an existing cluster")


async def test_a_seed_of_an_earlier_release_forbids_founding_even_after_it_has_stopped(start):
    addresses = [f"127.0.0.1:{port}" for port in free_ports(2)]
    old = Door(unary={})
    seeds = [*addresses, await old.bind("127.0.0.1:0")]
    await old.start()
    nodes = [await start(f"n{at}", bind_address=each, join=seeds, expected_size=2) for at, each in enumerate(addresses)]
    for node in nodes:
        await says(node, "a release without joining by address")

    await old.stop()

    view = await nodes[0]._joiner.seeds.discover(nodes[0]._joiner.profile())
    assert list(view.refusals) == seeds[2:]
    assert not any(node._joiner.profile().can_pledge for node in nodes)


@pytest.mark.long
async def test_a_dual_stack_name_counts_each_node_once(start, monkeypatch):
    port = free_ports(1)[0]

    async def look_up(_loop, host, port):
        hosts = ["::1", "127.0.0.1"] if host == "both.test" else [host]
        return [(0, 0, 0, "", (each, port)) for each in hosts]

    monkeypatch.setattr("replog.net.dial._look_up", look_up)
    node = await start("n1", bind_address=f"127.0.0.1:{port}", join=[f"both.test:{port}"], expected_size=1)

    await until(lambda: node.is_leader)


@pytest.mark.long
async def test_a_reset_forgets_the_cluster_that_a_node_has_seen(start, tmp_path):
    first = await founder(start, accept_joins=False)
    second = await start("n2", join=[first.bound_address])
    await says(second, "accept_joins is off")
    await second.stop()
    assert (tmp_path / "n2" / "joining").exists()

    reset_directory(str(tmp_path / "n2"))

    assert not (tmp_path / "n2" / "joining").exists()


async def test_seeds_need_a_data_directory_and_exclude_initial_members():
    cluster = NodeCluster(1, join=["127.0.0.1:1"])
    with pytest.raises(ConfigError, match=r"initial_members: .* because `join` is set"):
        await cluster.start("n1")
    cluster.cluster = FAST
    with pytest.raises(ConfigError, match="no data directory"):
        await cluster.start("n1")
