"""A state machine whose own storage can fail, and faults for the disks of a `VirtualCluster`."""

from __future__ import annotations

import asyncio
import copy
import json
from functools import wraps
from random import Random

from replog import BytesSnapshot, LocalFailure, StateMachine
from replog.testing.shell import VirtualCluster, run
from replog.testing.shell.hosts import HOST

FAST = {"tick_ms": 20, "heartbeat_ticks": 3, "election_timeout_ticks_min": 15, "election_timeout_ticks_max": 30}


def virtual(test):
    """Run an async test in virtual time."""

    @wraps(test)
    def in_virtual_time(*arguments, **options):
        run(test(*arguments, **options), seed=1)

    return in_virtual_time


def run_with_seeds(scenario):
    """For a mutant whose effect depends on who wins an election or dials first."""
    for seed in range(1, 5):
        run(scenario(), seed=seed)


class Pairs(StateMachine):
    """`key=value` sets a key, `-prefix` deletes keys. `errors`: what to raise once, by node."""

    def __init__(self, errors=None):
        self.pairs = {}
        self._errors = errors if errors is not None else {}
        self._node = HOST.get().name

    def apply(self, entry):
        if self._node in self._errors:
            raise self._errors.pop(self._node)
        text = entry.payload.decode()
        if text.startswith("-"):
            self.pairs = {key: value for key, value in self.pairs.items() if not key.startswith(text[1:])}
        else:
            key, value = text.split("=")
            self.pairs[key] = value
        return b"ok"

    def frees_space(self, command):
        return command.startswith(b"-")

    def query(self, request):
        return self.pairs.get(request.decode(), "").encode()

    def snapshot(self):
        return BytesSnapshot(json.dumps(self.pairs).encode())

    def restore(self, source):
        self.pairs = json.loads(source.read())


def cluster_of(machine=Pairs, count=3, **node_options):
    cluster = VirtualCluster(machine, count=count, cluster_options=FAST, node_options=node_options)
    for name, disk in cluster.disks.items():  # without keys, runs differ only by their numbers
        disk.run_keys = Random(f"runs {name} {asyncio.get_running_loop().seed}")
    return cluster


class Never(AssertionError):
    """A condition did not come true in time."""


async def until(condition, what="the condition holds", seconds=60):
    for _ in range(seconds * 20):
        if condition():
            return
        await asyncio.sleep(0.05)
    raise Never(f"never: {what}")


def is_whole(cluster):
    """Whether all nodes are ready voters with their recorded directories and the same log."""
    if len(cluster.leaders()) != 1 or len(cluster.nodes) != len(cluster.names):
        return False
    leading = cluster.nodes[cluster.leaders()[0]].status()
    return leading.membership.voters == cluster.names and all(
        leading.membership.members[name].incarnation == node.status().incarnation
        and node.status().applied_index == leading.last_index
        and not node.not_ready_reason()
        for name, node in cluster.nodes.items()
    )


async def whole(cluster):
    """Wait for `is_whole`, and return the leader's name and then the followers'."""
    await until(lambda: is_whole(cluster), "every node is a voter and has caught up")
    leader = await cluster.leader()
    return [leader, *(name for name in cluster.names if name != leader)]


def repairs(node):
    return node.status().repair_counts


def wipe(cluster, name):
    if name in cluster.nodes:
        cluster.kill(name)
    cluster.disks[name].wipe()


def image_of(cluster, name):
    """A snapshot of a stopped node's whole disk."""
    disk = cluster.disks[name]
    return copy.deepcopy(disk, {id(disk.run_keys): disk.run_keys})  # or it repeats the original's keys


def lose_hard_state(cluster, name):
    if name in cluster.nodes:
        cluster.kill(name)
    cluster.disks[name].remove("data/hard_state")


def local_failure():
    return LocalFailure("my disk failed")
