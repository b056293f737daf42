"""The states of a node. Each function brings the victim of a healthy cluster into one."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from unittest.mock import patch

from replog.config import TEST_MIN
from replog.kv.commands import encode_put
from replog.kv.etcd.api import EtcdApi
from replog.kv.store import KeyValueStore
from replog.node import operations
from replog.node.driver.snapshot_threads import SnapshotThreads
from replog.objects.binding import named
from replog.objects.recipes.collections import Counter
from replog.objects.recipes.locks import LOCKS_NAME, Locks
from replog.raft.rules.membership import AddLearner, RemoveNode, UpdateMember
from replog.storage.quorum_recovery import execute_lost_quorum_recovery, plan_lost_quorum_recovery
from replog.testing.shell.cluster import VirtualCluster
from tests.simulation.disks.support import until
from tests.support.object_states import overwrite

KEY = b"precious"
COUNTER = Counter()
LOCKS = named(LOCKS_NAME, Locks())
"""These two only name the objects of the nodes."""
_SMALL_LOG = {"snapshot_entries": 10_000, "trailing_entries": 0, "segment_bytes_max": 4096}
_TIMING = {"tick_ms": 100, "heartbeat_ticks": 1, "election_timeout_ticks_min": 6, "election_timeout_ticks_max": 12}


class Scene:
    """Three nodes with the key-value store, or with a replicated counter."""

    def __init__(self, kind, **node_options):
        self.is_store = kind == "store"
        self.cluster = VirtualCluster(
            KeyValueStore if self.is_store else Counter,
            cluster_options={**_TIMING, "state_digest_entries": 16},
            node_options={**TEST_MIN, **_SMALL_LOG, "auto_readmit": False, **node_options},
            services=EtcdApi if self.is_store else None,
        )
        self.released = asyncio.Event()
        self.patches = []
        self.tasks = []

    async def __aenter__(self):
        await self.cluster.start()
        self.leader = await self.cluster.leader()
        self.victim, self.third = (name for name in self.cluster.names if name != self.leader)
        await self.write()
        await asyncio.sleep(1)
        return self

    async def __aexit__(self, *_):
        self.released.set()
        for each in self.patches:
            each.stop()
        await asyncio.gather(*self.tasks)
        await self.cluster.stop()

    @property
    def node(self):
        return self.cluster.nodes[self.victim]

    async def write(self, count=1):
        node = self.cluster.nodes[self.leader]
        for _ in range(count):
            await (node.propose(encode_put(KEY, b"v" * 200)) if self.is_store else node.call(COUNTER.add, 1))

    def patch(self, *arguments):
        self.patches.append(patch.object(*arguments))
        self.patches[-1].start()

    def hold_restores(self):
        restore = SnapshotThreads.restore

        async def held(threads, meta):
            await self.released.wait()
            await restore(threads, meta)

        self.patch(SnapshotThreads, "restore", held)

    def isolate(self):
        """Part the victim from its peers, but not from its clients."""
        self.cluster.network.part([self.victim], [self.leader, self.third])

    async def remove(self):
        await self.cluster.nodes[self.leader].change_membership([RemoveNode(node=self.victim)])

    async def compact_without_victim(self):
        self.isolate()
        await self.write(200)
        for name in (self.leader, self.third):
            for _ in range(2):  # the log is kept for the older one of two snapshots
                await self.write()
                await self.cluster.nodes[name].take_snapshot()

    def recover(self, name):
        disk = self.cluster.disks[name]
        execute_lost_quorum_recovery(plan_lost_quorum_recovery("data", fs=disk), fs=disk)


# -- it serves ------------------------------------------------------------------------------------


async def healthy(scene):
    pass


async def restarted(scene):
    await scene.cluster.restart(scene.victim)


async def cut_off(scene):
    scene.isolate()


async def restarted_alone_after_a_shutdown(scene):
    await scene.write()
    await scene.node.read_barrier()
    await scene.cluster.stop(scene.victim)
    await scene.cluster.stop()
    await scene.cluster.start(scene.victim)


async def restarted_alone_after_an_idle_crash(scene):
    last_index = None
    while last_index != (last_index := scene.node.status().last_index):  # a lease makes the leader log its time
        await asyncio.sleep(0.5)
    await _restart_alone_after_a_crash(scene)


async def _restart_alone_after_a_crash(scene):
    for name in scene.cluster.names:
        scene.cluster.kill(name)
    await scene.cluster.start(scene.victim)


# -- it refuses -----------------------------------------------------------------------------------


async def restarted_alone_after_a_crash_under_load(scene):
    await scene.write()
    await scene.node.read_barrier()
    await _restart_alone_after_a_crash(scene)


async def wiped(scene):
    scene.cluster.kill(scene.victim)
    scene.cluster.disks[scene.victim].wipe()
    await scene.cluster.start(scene.victim)


async def joining(scene):
    await scene.remove()
    scene.cluster.config = replace(scene.cluster.config, initial_members={})
    await asyncio.sleep(1)
    await wiped(scene)


async def restoring(scene):
    scene.hold_restores()
    await scene.compact_without_victim()
    scene.cluster.heal()
    await until(lambda: scene.node.status().snapshot_index)


async def unable_to_restore(scene):
    def fail(*_):
        raise ValueError("unreadable")

    scene.patch(scene.node.state_machine, "restore", fail)
    await scene.compact_without_victim()
    scene.cluster.heal()
    await until(lambda: scene.node.status().application_failures)


async def diverged(scene):
    scene.hold_restores()
    machine = scene.node.state_machine
    if scene.is_store:
        machine.versions.sum += 1
    else:
        overwrite(machine.own_hosted[0], value=machine.own_objects[0].value + 1)
    await scene.write(40)
    await until(lambda: scene.node.status().diverged_since)


async def removed(scene):
    await scene.remove()


async def removed_while_cut_off(scene):
    scene.isolate()
    await scene.remove()
    await until(lambda: len(scene.cluster.nodes[scene.leader].status().peers) == 1)  # the leader gives up on it
    scene.cluster.heal()


async def removed_while_stopped(scene):
    await scene.cluster.stop(scene.victim)
    await scene.remove()
    await until(lambda: len(scene.cluster.nodes[scene.leader].status().peers) == 1)
    await scene.cluster.start(scene.victim)


async def replaced_while_cut_off(scene):
    """Its name now stands for a data directory elsewhere."""
    scene.isolate()
    await scene.remove()
    other = AddLearner(node=scene.victim, address="elsewhere:7000")
    await scene.cluster.nodes[scene.leader].change_membership([other])
    await scene.cluster.nodes[scene.leader].change_membership([UpdateMember(node=scene.victim, incarnation=7)])
    await asyncio.sleep(10)  # until its connections have timed out
    scene.cluster.heal()


async def fenced(scene):
    await scene.cluster.stop(scene.leader, scene.third)
    scene.recover(scene.third)
    await scene.cluster.start(scene.third)
    await until(lambda: scene.node.status().fenced_by_epoch)


async def failed(scene):
    scene.cluster.disks[scene.victim].fail_syncs = 1
    await scene.write()
    await until(lambda: scene.node.failure)


async def stopping(scene):
    async def slow_transfer(*_):
        await scene.released.wait()

    await scene.cluster.nodes[scene.leader].transfer_leadership(scene.victim)
    scene.patch(operations, "transfer_leadership", slow_transfer)
    scene.tasks.append(asyncio.create_task(scene.cluster.stop(scene.victim)))


SERVING = (healthy, restarted)
WITHOUT_QUORUM = (cut_off, restarted_alone_after_a_shutdown, restarted_alone_after_an_idle_crash)
BEHIND = (restarted_alone_after_a_crash_under_load, wiped, joining, restoring, unable_to_restore, diverged)
"""These may pass. The embedding application has no other node, so its waits go on."""
GONE = (removed, removed_while_cut_off, removed_while_stopped, replaced_while_cut_off, fenced, failed, stopping)
