"""What a node serves, and says to probes, between its start and having caught up."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from replog.errors import Unavailable
from replog.kv.client import KeyValueClient
from replog.kv.commands import decode_found, encode_get, encode_put
from replog.kv.store import KeyValueStore
from replog.raft.rules.membership import AddLearner
from replog.replica.replica import ReplicaConfig
from replog.testing.disks.virtual import open_virtual_storage
from replog.testing.shell import run
from replog.testing.shell.cluster import VirtualCluster
from replog.types import LogIndex
from tests.simulation.disks.support import until
from tests.simulation.gate import states
from tests.simulation.gate.states import COUNTER, KEY, LOCKS, Scene

pytestmark = pytest.mark.slow


async def stale_value(node):
    found = decode_found(await node.query(encode_get(KEY), "stale"))
    return found and found[1]


@pytest.mark.parametrize("how", ["stop", "kill", "power cut"])
def test_stale_reads_never_go_back_in_a_rolling_restart(how):
    async def main():
        async with Scene("store") as scene:
            cluster = scene.cluster
            for name in (scene.victim, scene.third):
                await cluster.nodes[scene.leader].propose(encode_put(KEY, name.encode()))
                await cluster.nodes[name].read_barrier()
                if how == "stop":
                    await cluster.stop(name)
                else:
                    cluster.kill(name, power=how == "power cut")
                await cluster.start(name)
                assert await stale_value(cluster.nodes[name]) == name.encode()

    run(main())


def test_entries_that_were_never_committed_do_not_keep_a_stopped_leader_from_serving():
    async def main():
        async with Scene("store") as scene:
            cluster, leader = scene.cluster, scene.leader
            await cluster.stop(scene.victim, scene.third)
            uncommitted = cluster.nodes[leader].submit(encode_put(KEY, b"uncommitted"))
            await asyncio.sleep(0.1)
            assert cluster.nodes[leader].status().last_index > cluster.nodes[leader].status().committed_index
            for _ in range(2):  # also after a run that has served nothing
                await cluster.stop(leader)
                await cluster.start(leader)
            await asyncio.gather(uncommitted, return_exceptions=True)
            assert await stale_value(cluster.nodes[leader]) == b"v" * 200

    run(main())


def test_the_objects_hold_what_is_known_to_be_committed_when_the_start_returns():
    async def main():
        async with Scene("objects") as scene:
            await scene.write(50)
            await states.restarted_alone_after_a_shutdown(scene)
            assert scene.node.state_machine.own_objects[0].get() == 52

    run(main())


@pytest.mark.long
def test_a_removed_node_does_not_serve_after_a_restart_in_isolation():
    async def main():
        async with Scene("store") as scene:
            await states.removed_while_stopped(scene)
            await until(lambda: scene.node.status().removed)
            scene.isolate()
            await scene.cluster.restart(scene.victim)
            with pytest.raises(Unavailable):
                await stale_value(scene.node)

    run(main())


def test_a_node_that_was_removed_in_its_absence_serves_when_it_is_added_again():
    async def main():
        async with Scene("store") as scene:
            await states.removed_while_cut_off(scene)
            await until(lambda: scene.node.status().removed)
            again = AddLearner(node=scene.victim, address=scene.cluster.addresses[scene.victim])
            await scene.cluster.nodes[scene.leader].change_membership([again])
            await until(lambda: not scene.node.not_ready_reason())
            assert await stale_value(scene.node) == b"v" * 200

    run(main())


@pytest.mark.long
def test_a_node_seeded_from_a_snapshot_is_not_removed_while_it_waits_to_be_added():
    async def main():
        async with Scene("store") as scene:
            cluster, leader = scene.cluster, scene.cluster.nodes[scene.leader]
            await scene.remove()
            await scene.write()
            await leader.take_snapshot()
            await asyncio.sleep(1)
            config = scene.node.config
            cluster.kill(scene.victim)
            disk, source = cluster.disks[scene.victim], cluster.disks[scene.leader]
            disk.wipe()
            cluster.config = replace(cluster.config, initial_members={})
            (name,) = source.list("data/snapshots")
            exported = source.open(f"data/snapshots/{name}")
            disk.create("seed").pwrite(exported.pread(exported.size(), 0), 0)
            storage = open_virtual_storage(disk, ReplicaConfig(cluster=cluster.config, node=config))
            storage.import_snapshot("seed")
            storage.close()

            await cluster.start(scene.victim)
            await asyncio.sleep(10)

            assert not scene.node.status().removed
            assert "removed" not in scene.node.not_ready_reason()
            with pytest.raises(Unavailable):
                await stale_value(scene.node)
            await leader.change_membership([AddLearner(node=scene.victim, address=cluster.addresses[scene.victim])])
            await until(lambda: not scene.node.not_ready_reason())
            assert await stale_value(scene.node) == b"v" * 200

    run(main())


@pytest.mark.long
def test_a_follower_is_not_ready_while_its_snapshot_is_in_flight():
    async def main():
        async with Scene("store", snapshot_bytes_per_second=4_096, snapshot_chunk_bytes=4_096) as scene:
            await scene.compact_without_victim()
            await asyncio.sleep(3)
            scene.cluster.heal()
            await until(lambda: scene.node.status().leader)
            await asyncio.sleep(1)
            goal = scene.cluster.nodes[scene.leader].applied_index
            assert "catching up" in scene.node.not_ready_reason()
            await until(lambda: not scene.node.not_ready_reason())
            assert scene.node.applied_index >= goal

    run(main())


@pytest.mark.long
def test_readiness_does_not_flap_under_write_load():
    async def main():
        async with VirtualCluster(KeyValueStore) as cluster:
            leader, nodes = cluster.nodes[await cluster.leader()], cluster.nodes.values()
            await until(lambda: not any(node.not_ready_reason() for node in nodes))
            seen = set()
            for node in nodes:
                owner = node._group.owner
                owner.watch_turns(
                    lambda node=node, replica=owner.replica: seen.add(
                        (node.not_ready_reason(), replica.state.applier.unapplied_entries > 0)
                    )
                )
            for _ in range(2):
                await leader.propose_many([encode_put(b"k", b"")] * 20_000)  # more than one turn applies
                await asyncio.sleep(2)
            assert seen == {("", False), ("", True)}

    run(main())


@pytest.mark.parametrize("state", [states.removed, states.wiped, states.diverged], ids=lambda state: state.__name__)
def test_the_native_client_takes_its_reads_and_its_watch_to_another_node(state):
    async def main():
        async with Scene("store") as scene:
            addresses = [scene.cluster.addresses[name] for name in (scene.victim, scene.third, scene.leader)]
            async with KeyValueClient(scene.cluster.client(addresses, follow_leader=False)) as store:
                since = scene.node.state_machine.revision + 1
                watching = store.watch(b"watched", since=since)
                event = asyncio.ensure_future(anext(watching))
                await asyncio.sleep(1)
                assert store.client.leader_address == addresses[0]

                await state(scene)

                assert await store.get_value(KEY, consistency="stale") is not None
                await scene.cluster.nodes[scene.leader].propose(encode_put(b"watched", b"news"))
                assert (await asyncio.wait_for(event, 3)).value == b"news"
                await watching.aclose()

    run(main())


@pytest.mark.parametrize("state", [states.removed, states.diverged], ids=lambda state: state.__name__)
def test_the_native_client_takes_its_feed_and_its_wait_to_another_node(state):
    async def main():
        async with Scene("objects") as scene:
            addresses = [scene.cluster.addresses[name] for name in (scene.victim, scene.third, scene.leader)]
            async with scene.cluster.client(addresses, follow_leader=False) as client:

                async def until_reset():
                    async for change in client.changes(COUNTER, since=LogIndex(scene.node.applied_index)):
                        if change.name == "Counter.set":
                            return

                feed = asyncio.create_task(until_reset())
                waiting = asyncio.create_task(client.wait_for(600, LOCKS.token, "lock", "me"))
                await asyncio.sleep(1)
                assert client.leader_address == addresses[0]

                await state(scene)

                leader = scene.cluster.nodes[scene.leader]
                await leader.call(COUNTER.set, 0)
                await leader.call(LOCKS.enter, "lock", "me", 60_000)
                assert await asyncio.wait_for(asyncio.gather(feed, waiting), 3) == [None, True]

    run(main())
