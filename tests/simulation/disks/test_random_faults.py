"""Random disk faults under load, on whole nodes, with only a supervisor that restarts them.

Logs are lost on one node at a time. Hard states are lost, disks fill up and state machines fail on
any number of nodes.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import suppress
from random import Random

import pytest

from replog import DiskFull, LocalFailure, ReplogError
from replog.config import KIB, TEST_MIN
from replog.errors import CommandFailed, StorageError
from replog.raft.events import LeaderChanged
from replog.testing.shell import VirtualCluster, run
from tests.simulation.disks.support import FAST, Pairs, image_of, local_failure, lose_hard_state, until, whole, wipe
from tests.support.sweeps import sweep


class DiskFaults:
    def __init__(self, seed):
        self.random = Random(seed)
        self.errors, self.leaders, self.acknowledged, self.met = {}, {}, set(), Counter()
        self.flipped = set()
        self.is_over = False
        self.cluster = VirtualCluster(
            lambda: Pairs(self.errors),
            count=self.random.choice((3, 3, 5)),
            cluster_options={**FAST, "state_digest_entries": 16},
            node_options=TEST_MIN,
            observers=[self.observe],
        )

    def observe(self, observed):
        for event in observed.events:
            if isinstance(event, LeaderChanged) and event.leader is not None:
                self.leaders.setdefault(event.term, set()).add(event.leader)

    async def play(self):
        async with self.cluster as cluster, cluster.client(timeout=2) as client:
            await whole(cluster)
            for disk in cluster.disks.values():
                disk.free_bytes = 512 * KIB
            writing = asyncio.create_task(self.write(client))
            for _ in range(3):
                await self.lose_data(self.random.choice(cluster.names))
                for _ in range(4):
                    self.random.choice((self.crash, self.cut, self.fill, self.fail_apply, self.flip))(
                        self.random.choice(cluster.names)
                    )
                    await asyncio.sleep(self.random.random() * 0.6)
                    await self.supervise()
                await self.heal()
            self.is_over = True
            await writing
            await self.heal()
            await until(lambda: not any(node.status().disk_low for node in cluster.nodes.values()), "space")
            await asyncio.sleep(1)  # until the leader has heard of that
            await client.propose(b"last=1")
            await whole(cluster)
            states = [node.state_machine.pairs for node in cluster.nodes.values()]
            assert all(state == states[0] for state in states), "the states differ"
            assert self.acknowledged <= states[0].keys(), "an acknowledged write is lost"
            assert all(len(leaders) == 1 for leaders in self.leaders.values()), "two leaders in one term"
            assert not any(node.status().divergences for node in cluster.nodes.values()), "a false divergence"

    async def write(self, client):
        number = 0
        while not self.is_over:
            number += 1
            try:
                await client.propose(b"k%d=%s" % (number, b"x" * 40))
                self.acknowledged.add(f"k{number}")
                with suppress(CommandFailed):
                    await client.propose(b"fails on every node")
            except CommandFailed:
                raise
            except ReplogError as error:
                self.met[type(error).__name__] += 1
            await asyncio.sleep(0.05)

    async def lose_data(self, name):
        cluster = self.cluster
        kind = self.random.choice(("wipe", "hard state", "older copy", "hard states"))
        self.met[kind] += 1
        cluster.kill(name)
        if kind == "wipe":
            wipe(cluster, name)
        elif kind == "older copy":
            image = image_of(cluster, name)
            for _ in range(2):  # so that all peers know a later run
                await cluster.restart(name)
                await asyncio.sleep(1.2)
            cluster.kill(name)
            cluster.disks[name] = image
            # The restored node cannot start past that run before a peer has seen it.
            await cluster.start(name)
            await asyncio.sleep(0.2)
        elif kind == "hard state":
            lose_hard_state(cluster, name)
        else:
            await self.lose_hard_states(name)

    async def lose_hard_states(self, first):
        """On a majority or more, and not all at once. The first node may be rolled back too."""
        cluster, random = self.cluster, self.random
        others = [name for name in cluster.names if name != first]
        image = image_of(cluster, first)
        await cluster.start(first)
        await asyncio.sleep(random.random())
        victims = [first, *random.sample(others, random.randint(len(others) // 2, len(others)))]
        for name in victims:
            cluster.kill(name, power=random.random() < 0.5)
            lose_hard_state(cluster, name)
            await asyncio.sleep(random.choice((0, 0.01, 0.4)))
        if random.random() < 0.3:
            cluster.disks[first] = image
            lose_hard_state(cluster, first)
        await self.supervise()
        await asyncio.sleep(random.random() * 4)  # so that the next faults strike at any stage

    def crash(self, name):
        if name in self.cluster.nodes:
            self.cluster.kill(name, power=self.random.random() < 0.5)

    def cut(self, name):
        self.cluster.heal()
        self.cluster.cut(name)

    def fill(self, _):
        for name in self.random.sample(self.cluster.names, self.random.randint(1, len(self.cluster.names))):
            self.cluster.disks[name].free_bytes = self.random.choice((0, 100, 5 * KIB))

    def fail_apply(self, name):
        self.errors[name] = local_failure()

    def flip(self, name):
        disk = self.cluster.disks[name]
        if name in self.cluster.nodes and self.cluster.nodes[name].status().cluster_version >= 4:
            self.cluster.kill(name)
            for path in ("data/applied", "data/suspects", "data/hard_state"):
                if disk.exists(path) and disk.size(path) and (path, name) not in self.flipped:
                    self.flipped.add((path, name))  # a second flip could hit the other record
                    disk.flip_bits(path, self.random.randrange(disk.size(path)), 1 << self.random.randrange(8))

    async def supervise(self):
        """Restart the nodes that have ended. Only a failed state machine may end one."""
        for name in self.cluster.names:
            node = self.cluster.nodes.get(name)
            if node is not None and node.failure is not None:
                assert isinstance(node.failure, LocalFailure), node.failure
                self.met["local failure"] += 1
            if node is None or node.failure is not None:
                try:
                    await self.cluster.restart(name)
                except StorageError as error:
                    assert isinstance(error, DiskFull), error  # noqa: PT017 - most starts succeed

    async def heal(self):
        self.cluster.heal()
        self.errors.clear()
        for disk in self.cluster.disks.values():
            disk.free_bytes = 512 * KIB
        await self.supervise()
        await whole(self.cluster)


def play(seed):
    async def main():
        faults = DiskFaults(seed)
        await faults.play()
        return faults.met

    return run(main(), seed=seed)


@pytest.mark.parametrize("seed", sweep(range(1, 7), in_ci=1))
def test_no_write_is_lost_and_the_cluster_heals_by_itself(seed):
    play(seed)
