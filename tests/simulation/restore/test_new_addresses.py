"""A stopped cluster moves to new addresses and loses nothing."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from replog.errors import ConfigError, StorageError
from replog.raft.rules.membership import UpdateMember
from replog.storage.quorum_recovery import record_move
from replog.testing.shell import run
from tests.simulation.disks.support import until
from tests.simulation.gate.states import Scene
from tests.support.sweeps import sweep

pytestmark = pytest.mark.slow


def move(cluster, port):
    cluster.addresses = {name: f"{name}:{port}" for name in cluster.names}
    for name in cluster.names:
        record_move("data", cluster.addresses, fs=cluster.disks[name])


async def settled(cluster):
    def is_settled(name):
        members = cluster.nodes[name].status().membership.members
        is_logged = {node: member.address for node, member in members.items()} == cluster.addresses
        return is_logged and not cluster.disks[name].exists("data/addresses")

    await until(lambda: all(map(is_settled, cluster.nodes)))


@pytest.mark.long
@pytest.mark.parametrize("edits_settings", sweep([False, True]))
def test_logs_of_different_lengths_keep_every_write_and_the_revision(edits_settings):
    async def main():
        async with Scene("store") as scene:
            cluster = scene.cluster
            await scene.compact_without_victim()
            await scene.write(5)
            state = cluster.nodes[scene.leader].state_machine
            for name in cluster.names:
                cluster.kill(name, power=True)
            cluster.heal()

            move(cluster, 8000)
            if edits_settings:
                cluster.config = replace(cluster.config, initial_members=cluster.addresses)
            await cluster.start(scene.victim, scene.third)  # the quorum needs the node that is behind
            await settled(cluster)
            await cluster.start(scene.leader)
            await settled(cluster)

            for node in cluster.nodes.values():
                await node.read_barrier()
                assert (node.state_machine.revision, node.state_machine.state_digest()) == (
                    state.revision,
                    state.state_digest(),
                )

    run(main())


@pytest.mark.long
def test_a_cluster_moves_back_and_a_later_online_change_is_kept():
    async def main():
        async with Scene("store") as scene:
            cluster = scene.cluster
            for port in (8000, 7000):
                await cluster.stop()
                move(cluster, port)
                await cluster.start()
                await settled(cluster)

            await cluster.stop("n3")
            leader = cluster.nodes[await cluster.leader()]
            await asyncio.sleep(1)
            cluster.addresses["n3"] = "n3:9000"
            await leader.change_membership([UpdateMember(node="n3", address="n3:9000")])
            await cluster.stop()
            await cluster.start()
            await asyncio.sleep(10)
            await settled(cluster)

    run(main())


def test_a_misspelled_name_or_a_corrupt_file_is_refused():
    async def main():
        async with Scene("store") as scene:
            cluster, disk = scene.cluster, scene.cluster.disks["n1"]
            await cluster.stop()
            with pytest.raises(ConfigError, match="missing: n3"):
                record_move("data", {"n1": "a:1", "n2": "b:1", "n4": "c:1"}, fs=disk)
            with pytest.raises(ConfigError, match="a different address"):
                record_move("data", {"n1": "a:1", "n2": "a:1", "n3": "c:1"}, fs=disk)
            assert record_move("data", {"n1": "a:1"}, dry_run=True, fs=disk)["n2"] == ("n2:7000", "n2:7000")
            assert not disk.exists("data/addresses")

            move(cluster, 8000)
            disk.open("data/addresses", writable=True).pwrite(b"9", 42)
            with pytest.raises(StorageError, match="corrupt; run `replog moved"):
                await cluster.start("n1")
            move(cluster, 8000)
            await cluster.start()
            await settled(cluster)

    run(main())
