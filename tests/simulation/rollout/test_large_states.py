"""Rollouts whose snapshots take long to send or to restore, as those of a large state do."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest

from replog.errors import DiskFull, ReplogError
from replog.node.driver.pulses import Pulses
from replog.node.driver.snapshot_threads import SnapshotThreads
from replog.replica.audit.mixed.whole_digest import WholeDigest
from replog.testing.shell import run
from tests.simulation.disks.support import until, virtual
from tests.simulation.rollout.shop import Shops, as_custom, as_object

SLOW_LINK = {"snapshot_chunk_bytes": 4096, "snapshot_bytes_per_second": 4096}
GRACE_SECONDS = 15


async def fill(cluster, seconds):
    """Grow the state until its transfer over `SLOW_LINK` takes this long."""
    leader = cluster.nodes[await cluster.leader()]
    for _ in range(seconds):
        await leader.propose(b"9" * 4000)


async def restart_the_followers(cluster):
    """Give both followers the fix, and a command that they apply differently."""
    leader, *followers = await cluster.by_role()
    for name in followers:
        await cluster.ready()
        await cluster.stop(name)
        await cluster.order(cluster.nodes[leader])
        await cluster.deploy("fixed", name)
    return leader


async def a_supervisor_waits_for_readiness_and_kills_a_slow_stop():
    async with Shops(as_custom, **SLOW_LINK) as cluster:
        await fill(cluster, GRACE_SECONDS + 5)
        leader = await restart_the_followers(cluster)
        await until(lambda: not any(node.not_ready_reason() for node in cluster.nodes.values()), "ready", 120)
        assert all(cluster.transfers[name] == 1 for name in cluster.names if name != leader)
        await asyncio.wait_for(cluster.stop(leader), GRACE_SECONDS)
        await cluster.order(cluster.nodes[await cluster.leader()])


@pytest.mark.long
def test_the_node_that_completes_the_majority_is_ready_once_the_last_may_stop():
    run(a_supervisor_waits_for_readiness_and_kills_a_slow_stop(), seed=1)


async def the_last_exact_node_is_stopped_at_once():
    async with Shops(as_custom, **SLOW_LINK) as cluster:
        await fill(cluster, 45)
        leader = await restart_the_followers(cluster)
        await asyncio.sleep(0.5)
        await cluster.stop(leader)
        await asyncio.sleep(10)
        assert not cluster.blocked()
        await cluster.order(cluster.nodes[await cluster.leader()])


@pytest.mark.long
def test_the_last_exact_node_stops_only_after_a_long_transfer():
    run(the_last_exact_node_is_stopped_at_once(), seed=1)


@pytest.mark.long
@virtual
async def test_the_advice_after_a_kill_in_a_transfer_is_to_start_that_node():
    async with Shops(as_custom, **SLOW_LINK) as cluster:
        await fill(cluster, 5)
        leader = await restart_the_followers(cluster)
        await asyncio.sleep(2)
        cluster.kill(leader)
        await until(cluster.blocked, "the cluster is blocked")
        assert f"Start {leader}, which may have them; during a restart, just wait." in cluster.blocked()[0]
        await cluster.deploy("fixed", leader)
        await cluster.check("fixed")


def refuse_chunks_after(node, offset_max):
    storage = node._group.owner.replica.storage
    receive = storage.receive_chunk

    def receive_until_full(meta, offset, *args, **kwargs):
        if offset > offset_max:
            raise DiskFull("the disk is full")
        return receive(meta, offset, *args, **kwargs)

    storage.receive_chunk = receive_until_full


async def no_follower_has_space_for_the_snapshot():
    async with Shops(as_custom, **SLOW_LINK) as cluster:
        await fill(cluster, 5)
        leader = await restart_the_followers(cluster)
        for name in set(cluster.names) - {leader}:
            refuse_chunks_after(cluster.nodes[name], 4096)
        await asyncio.sleep(2)
        with suppress(TimeoutError):
            await asyncio.wait_for(cluster.order(cluster.nodes[leader]), 60)
        assert list(cluster.seen.values()) == [179] * 4


@pytest.mark.long
def test_a_transfer_that_fails_again_and_again_does_not_hold_writes_back_forever():
    run(no_follower_has_space_for_the_snapshot(), seed=1)


async def restores_outlast_an_election_timeout():
    restore = SnapshotThreads.restore

    async def restore_slowly(self, meta):
        await asyncio.sleep(3)
        await restore(self, meta)

    async with Shops(as_custom) as cluster:
        term = cluster.nodes[await cluster.leader()].term
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(SnapshotThreads, "restore", restore_slowly)
            patch.setattr(Pulses, "_send", lambda *_: None)  # as if `restore` were one C call that holds the GIL
            leader = await restart_the_followers(cluster)
            node = cluster.nodes[leader]
            await until(lambda: not node.is_leader, "the leader hands over")
            assert node.term == term + 1, "the leader has lost its quorum"
            await cluster.ready()
        assert node.term == term + 1


def test_the_followers_restore_in_turn_so_that_the_leader_keeps_its_quorum():
    run(restores_outlast_an_election_timeout(), seed=1)


async def a_canary_starts_with_a_backlog():
    async with Shops(as_custom) as cluster:
        leader, canary, _ = await cluster.by_role()
        await cluster.stop(canary)
        await fill(cluster, 30)
        cluster.network.link(leader, canary).change(latency_seconds=0.03)
        await cluster.deploy("fixed", canary)
        await asyncio.sleep(3)
        assert not cluster.transfers


def test_a_canary_that_is_not_read_fetches_no_snapshot():
    run(a_canary_starts_with_a_backlog(), seed=1)


@virtual
async def test_writes_wait_for_no_digest_if_the_new_code_is_known_to_differ(monkeypatch):
    monkeypatch.setattr(WholeDigest, "get", lambda _, **__: None)  # it never ends
    async with Shops(as_object) as cluster:
        cluster.begin_traffic()
        leader = await restart_the_followers(cluster)
        await until(lambda: not cluster.nodes[leader].is_leader, "the new code leads")


async def switch_without_one_follower(cluster):
    """One follower takes over, and the other has no space. Returns them after the old leader."""
    old, new, stuck = await cluster.by_role()
    for name in (stuck, new):
        await cluster.stop(name)
        await cluster.order(cluster.nodes[old])
        await cluster.deploy("fixed", name)
        refuse_chunks_after(cluster.nodes[stuck], -1)
        await asyncio.sleep(2)
    await until(lambda: cluster.nodes[new].is_leader, "the new code leads")
    await cluster.order(cluster.nodes[new])
    return old, new, stuck


@virtual
async def test_a_node_that_cannot_get_the_state_keeps_no_majority_from_being_ready():
    async with Shops(as_custom) as cluster:
        old, new, _ = await switch_without_one_follower(cluster)
        await cluster.stop(old)
        await cluster.deploy("fixed", old)
        await until(
            lambda: not any(cluster.nodes[name].not_ready_reason() for name in (old, new)), "both are ready", 20
        )


@pytest.mark.long
@virtual
async def test_snapshots_for_the_reads_of_old_code_do_not_delay_a_stop(monkeypatch):
    take = SnapshotThreads._take_snapshot

    async def take_slowly(self, effect):
        await asyncio.sleep(0.05)
        await take(self, effect)

    async def write_and_read():
        while True:
            with suppress(ReplogError):
                await cluster.order(cluster.nodes[old])
                await cluster.nodes[old].read_barrier(timeout=2)
            await asyncio.sleep(1)

    monkeypatch.setattr(SnapshotThreads, "_take_snapshot", take_slowly)
    async with Shops(as_custom) as cluster:
        old, new, _ = await switch_without_one_follower(cluster)
        reading = asyncio.create_task(write_and_read())
        stopping = asyncio.create_task(cluster.stop(new))
        done, _ = await asyncio.wait([stopping], timeout=25)
        reading.cancel()
        assert done
