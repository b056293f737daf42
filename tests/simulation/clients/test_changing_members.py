"""An idle client follows its cluster to new machines, and stays out of other clusters."""

from __future__ import annotations

import asyncio
import gc
from random import Random

import pytest

from replog.errors import Unavailable
from replog.raft.rules.membership import RemoveNode
from replog.testing.disks.virtual import VirtualDisk
from tests.simulation.disks.support import virtual
from tests.simulation.joining.support import SeededCluster
from tests.simulation.joining.test_replacement import Fleet

OLD, NEW = ("n1", "n2", "n3"), ("n4", "n5", "n6")


class Replaceable(SeededCluster):
    def __init__(self):
        super().__init__(6, initial=OLD)

    async def __aenter__(self):
        await self.start(*OLD)
        await self.formed()
        await self.nodes[await self.leader()].transfer_leadership("n1")
        return self

    async def replace_all(self, *, power=False, seconds=1):
        for old, new in zip(OLD, NEW, strict=True):
            await self.start(new)
            await self.formed()
            await self.nodes[await self.leader()].transfer_leadership(new)
            self.kill(old, power=power)
            await self.nodes[await self.leader()].change_membership([RemoveNode(node=old)])
            await asyncio.sleep(seconds)

    async def found_another_cluster(self, name):
        """It has the same `cluster_id`, and the node has the same name and address as before."""
        self.disks[name] = VirtualDisk(Random(0))
        self.settings[name] = {"initial_members": {name: self.addresses[name]}}
        await self.start(name)
        await self.nodes[name].propose(b"cluster=another")


@pytest.mark.parametrize(("power", "seconds"), [(False, 1), pytest.param(True, 16, marks=pytest.mark.long)])
@virtual
async def test_an_idle_client_survives_the_replacement_of_every_machine(power, seconds):
    async with Replaceable() as cluster, cluster.client(["n1:7000"]) as client:
        await client.propose(b"cluster=ours")
        await cluster.replace_all(power=power, seconds=seconds)
        assert await client.query(b"cluster", timeout=1) == b"ours"


@pytest.mark.long
@virtual
async def test_an_idle_client_survives_a_blue_green_replacement():
    async with Fleet(6) as fleet, fleet.client(["n1:7000"]) as client:
        await client.propose(b"cluster=ours")
        for name in NEW:
            await fleet.launch(name)
        for name in NEW:
            await fleet.ready(name)
        await fleet.stop(*OLD)
        await fleet.settles()
        assert await client.query(b"cluster", timeout=1) == b"ours"


@virtual
async def test_a_configured_address_that_the_cluster_has_left_is_used_only_once_the_cluster_is_gone():
    async with Replaceable() as cluster, cluster.client(["n1:7000"]) as client:
        await client.propose(b"cluster=ours")
        await cluster.replace_all()
        leader = await cluster.leader()
        await cluster.found_another_cluster("n1")
        await client.propose(b"key=value")
        cluster.kill(leader, power=True)
        assert await client.query(b"cluster") == b"ours"

        await cluster.stop(*(name for name in NEW if name != leader))
        assert await client.query(b"cluster") == b"another"


@virtual
async def test_a_client_enters_another_cluster_only_at_a_configured_address():
    async with Replaceable() as cluster, cluster.client(["n1:7000"]) as client:
        await client.propose(b"cluster=ours")
        await cluster.stop()
        await cluster.found_another_cluster("n2")
        with pytest.raises(Unavailable):
            await client.query(b"cluster", timeout=3)

        await cluster.found_another_cluster("n1")
        assert await client.query(b"cluster") == b"another"


@virtual
async def test_a_client_that_was_dropped_without_closing_does_not_reconnect():
    async with Replaceable() as cluster:
        with cluster.machine("client"):
            await cluster.client(["n1:7000"]).propose(b"key=value")
        await asyncio.sleep(0.1)
        gc.collect()
        cluster.kill("n1")
        await asyncio.sleep(2)
        assert not cluster.network.connections("client")


@virtual
async def test_another_cluster_at_a_configured_address_is_entered_only_if_ours_finds_no_leader():
    async with Replaceable() as cluster, cluster.client(["n1:7000", "n4:7000"]) as client:
        await client.propose(b"cluster=ours")
        cluster.options["n4"] = {}
        await cluster.found_another_cluster("n4")
        cluster.kill("n1")
        assert await client.query(b"cluster") == b"ours"

        cluster.kill("n2")
        assert await client.query(b"cluster") == b"another"
