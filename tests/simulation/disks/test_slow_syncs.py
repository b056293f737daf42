"""Slow disks make a cluster slow. Only a disk that is slower than the others costs leadership."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from functools import partial

import pytest

from replog import OutcomeUnknown
from replog.node.driver.disk_monitor import DiskMonitor
from replog.node.driver.persist_thread import Persister
from replog.raft.rules.busy import on_peer_busy, wait_for_slow_voter
from replog.testing.disks.memory_files import DirectorySynced, Synced
from replog.testing.shell import VirtualCluster, run
from replog.testing.shell.hosts import HOST
from tests.machinery.mutants import Mutant, planted
from tests.machinery.mutants.planting import edit
from tests.simulation.disks.support import Pairs, until, virtual, whole

HUNG_SECONDS = 30.0


class SlowSyncs:
    """Makes each sync of a node take `seconds[name]`. One write may need several."""

    def __init__(self, cluster):
        self.seconds = dict.fromkeys(cluster.names, 0.0)
        self._loop = asyncio.get_running_loop()
        self._run_in_executor, self._loop.run_in_executor = self._loop.run_in_executor, self._in_thread
        for disk in cluster.disks.values():
            disk.observe = self._slowed(disk.observe)

    def set(self, seconds, *names):
        self.seconds.update(dict.fromkeys(names or self.seconds, seconds))

    def _slowed(self, observe):
        def slowed(operation, inode):
            observe(operation, inode)
            if isinstance(operation, Synced | DirectorySynced) and (seconds := self.seconds[HOST.get().name]):
                if asyncio._get_running_loop() is None:
                    self._loop._now += seconds
                else:
                    self._loop.block(seconds)

        return slowed

    def _in_thread(self, executor, work, *arguments):
        """A job sees its syncs on the clock, and its caller waits for as long."""

        def timed():
            began = self._loop._now
            try:
                return work(*arguments), self._loop._now - began
            finally:
                self._loop._now = began

        async def finish(job):
            result, seconds = await job
            if persister is not None:  # a real thread has no measurement until its write ends
                measured, persister.log_write_seconds = persister.log_write_seconds, previous
            await asyncio.sleep(seconds)
            if persister is not None:
                persister.log_write_seconds = measured
            return result

        persister = work.__self__ if isinstance(getattr(work, "__self__", None), Persister) else None
        previous = persister and persister.log_write_seconds
        return self._loop.create_task(finish(self._run_in_executor(executor, timed)))


@asynccontextmanager
async def running(count=3, sync_mode="thread", seconds=0.0):
    """A cluster with the default timers, and its disks."""
    cluster = VirtualCluster(Pairs, count=count, node_options={"sync_mode": sync_mode})
    syncs = SlowSyncs(cluster)
    syncs.set(seconds)
    async with cluster:
        await whole(cluster)
        await asyncio.sleep(1)
        yield cluster, syncs
        syncs.set(0)


def term_of(cluster):
    return max(node.status().term for node in cluster.nodes.values())


async def write_for(seconds, propose, pause=0.0):
    """Write one command after the other. The log fills a segment about every 30 commands."""
    loop = asyncio.get_running_loop()
    end = loop.time() + seconds
    while loop.time() < end:
        assert await propose(b"key=" + b"x" * 8000, timeout=20) == b"ok"
        await asyncio.sleep(pause)


async def all_disks_become_slow(count=3, seconds=1.2, sync_mode="thread", pause=0.0):
    async with running(count, sync_mode) as (cluster, syncs):
        leader, term = cluster.nodes[await cluster.leader()], term_of(cluster)
        syncs.set(seconds)
        await write_for(90, leader.propose, pause)
        assert term_of(cluster) == term
        assert leader.is_leader


@pytest.mark.parametrize("seconds", [0.6, 1.2])
@pytest.mark.parametrize(
    ("count", "sync_mode", "pause"), [(1, "adaptive", 0), (3, "adaptive", 0), (3, "thread", 0), (3, "thread", 3)]
)
def test_writes_succeed_without_an_election_while_all_disks_are_slow(count, seconds, sync_mode, pause):
    run(all_disks_become_slow(count, seconds, sync_mode, pause), seed=1)


async def followers_become_slow():
    async with running() as (cluster, syncs):
        leader, *followers = await whole(cluster)
        term = term_of(cluster)
        syncs.set(1.2, *followers)
        await write_for(15, cluster.nodes[leader].propose)
        # With a replaced `persist`, every write is a barrier, which delays heartbeat replies.
        for name in followers:
            storage = cluster.nodes[name]._group.owner.replica.storage
            storage.persist = partial(storage.persist)
        await write_for(15, cluster.nodes[leader].propose)
        assert term_of(cluster) == term


def test_a_leader_keeps_its_quorum_while_the_followers_write():
    run(followers_become_slow(), seed=1)


@virtual
async def test_a_leader_steps_down_if_the_disks_of_its_followers_hang():
    async with running() as (cluster, syncs):
        leader, *followers = await whole(cluster)
        syncs.set(HUNG_SECONDS, *followers)
        cluster.nodes[leader].submit(b"key=value").cancel()
        await until(lambda: not cluster.leaders(), "the leader steps down", seconds=12)


async def slow_disks_elect(seconds=1.2, power=False):
    async with running(seconds=seconds) as (cluster, _), cluster.client(timeout=30) as client:
        await client.propose(b"key=before")
        term = term_of(cluster)
        cluster.kill(await cluster.leader(), power=power)
        await write_for(30, client.propose)
        assert term_of(cluster) <= term + 2


@pytest.mark.parametrize("seconds", [0.6, 1.2])
@pytest.mark.parametrize("power", [False, True])
def test_slow_disks_elect_a_first_leader_and_a_successor(seconds, power):
    run(slow_disks_elect(seconds, power), seed=1)


async def fast_disks_need_a_slow_vote():
    async with running(5) as (cluster, syncs):
        leader, *followers = await whole(cluster)
        term = term_of(cluster)
        syncs.set(1.2, *followers[2:])
        cluster.kill(leader)
        await asyncio.sleep(1)
        await write_for(30, cluster.nodes[await cluster.leader()].propose)
        assert term_of(cluster) <= term + 2


def test_fast_disks_wait_for_the_slow_vote_that_they_need():
    run(fast_disks_need_a_slow_vote(), seed=1)


async def the_leaders_disk_hangs(others_seconds=0.0, patience=1.1):
    async with running() as (cluster, syncs):
        leader, *_ = await whole(cluster)
        syncs.set(others_seconds)
        await cluster.nodes[leader].propose(b"key=before")
        syncs.set(HUNG_SECONDS, leader)
        async with asyncio.timeout(patience):
            await cluster.nodes[leader].propose(b"key=after")
        assert [node.status().role for node in cluster.nodes.values()].count("leader") == 1
        assert set(cluster.leaders()) - {leader}


@pytest.mark.parametrize(("others_seconds", "patience"), [(0.0, 1.1), (0.05, 1.6), (0.6, 12)])
def test_a_leader_whose_disk_alone_hangs_hands_over(others_seconds, patience):
    run(the_leaders_disk_hangs(others_seconds, patience), seed=1)


@virtual
async def test_a_leader_hands_over_if_it_hangs_in_a_write_without_entries():
    async with running() as (cluster, syncs):
        leader, *_ = await whole(cluster)
        await cluster.nodes[leader].propose(b"key=value")
        syncs.set(HUNG_SECONDS, leader)
        disk = cluster.nodes[leader]._group.owner.disk
        await until(lambda: disk.is_blocking and disk._waited_ticks, "it rewrites its hard state")
        await asyncio.sleep(1.1)
        assert set(cluster.leaders()) - {leader}


@virtual
async def test_a_leader_that_hangs_in_an_inline_sync_is_replaced_after_an_election_timeout():
    async with running(sync_mode="inline") as (cluster, syncs):
        leader, *_ = await whole(cluster)
        syncs.set(HUNG_SECONDS, leader)
        cluster.nodes[leader].submit(b"key=value").cancel()
        await until(lambda: set(cluster.leaders()) - {leader}, "another node leads", seconds=2)


@pytest.mark.parametrize("fast", [0, 1])
@virtual
async def test_leadership_goes_to_the_only_fast_disk(fast):
    async with running() as (cluster, syncs):
        leader, *followers = await whole(cluster)
        term = term_of(cluster)
        syncs.set(1.2, leader, followers[1 - fast])
        await write_for(40, cluster.nodes[leader].propose)
        assert (cluster.leaders(), term_of(cluster)) == ([followers[fast]], term + 1)


@pytest.mark.parametrize(
    ("change", "scenario"),
    [
        ((DiskMonitor._has_stalled, "bool(self._faster_voters(elapsed))", "True"), all_disks_become_slow),
        ((DiskMonitor._has_stalled, "bool(self._faster_voters(elapsed))", "False"), the_leaders_disk_hangs),
        ((on_peer_busy, "node in state.peers", "False"), followers_become_slow),
        ((wait_for_slow_voter, "state.election_elapsed = 0", "pass"), slow_disks_elect),
        ((wait_for_slow_voter, "if granted and", "if False and"), fast_disks_need_a_slow_vote),
    ],
)
def test_a_scenario_finds_the_mutant(change, scenario):
    mutant = Mutant(name="slow syncs", breaks="availability", edits=(edit(*change),), kills=())
    with planted(mutant), pytest.raises((AssertionError, TimeoutError, OutcomeUnknown)):
        run(scenario(), seed=1)
