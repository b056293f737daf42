"""A learner becomes a voter only when it has the data, however few entries hold that data."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager, suppress
from random import Random

import pytest

from replog.events import EventLogService
from replog.node.handlers.membership_plans import MembershipPlan
from replog.raft.rules import reconfiguration
from replog.raft.rules.membership import AddLearner, AddVoter
from replog.testing.shell import run
from tests.machinery.mutants.planting import edit, edited
from tests.simulation.disks.support import until, virtual
from tests.simulation.events.support import NODE, SEGMENT, Log, shrink
from tests.simulation.joining.support import SeededCluster
from tests.simulation.joining.test_joining import THREE, Running

WAYS = ["auto_promote", "member promote", "member replace", "auto_replace"]


@asynccontextmanager
async def three_voters(way, **options):
    """A cluster in which only `way` can make a voter of n4."""
    options |= {"auto_promote": way.startswith("auto"), "auto_replace": way == "auto_replace"}
    # A small window makes the learner acknowledge the log piece by piece.
    async with Running(append_bytes_max=4096, in_flight_bytes_max=8192, **options) as cluster:
        if way != "auto_replace":
            cluster.options["n4"]["join"] = []
        yield cluster, cluster.nodes[await cluster.leader()]


def limit_links(cluster, **limits):
    for name in THREE:
        cluster.network.link(name, "n4").change(**limits)


async def write_large_entries(leader):
    """They take five seconds, or eight election timeouts, at 40 kB/s."""
    chance = Random(1)
    for _ in range(50):
        await leader.propose(b"k=" + chance.randbytes(2000).hex().encode())


async def promote(cluster, leader, way):
    """Start n4, and return its last index at the moment when it becomes a voter."""
    follower = next(name for name in THREE if cluster.nodes[name] is not leader)
    await cluster.start("n4")
    if way == "auto_replace":
        cluster.kill(follower)
    else:
        await leader.change_membership([AddLearner(node="n4", address=cluster.addresses["n4"])])
    async with asyncio.TaskGroup() as group:
        if way == "member promote":
            group.create_task(MembershipPlan(leader, 60).change([AddVoter(node="n4")]))
        elif way == "member replace":
            group.create_task(leader.replace_member(follower, "n4", timeout=60))
        await until(lambda: "n4" in leader.status().membership.voters, "n4 is a voter")
        return cluster.nodes["n4"].status().last_index


async def a_learner_joins_over_a_slow_link(way, **options):
    async with three_voters(way, **options) as (cluster, leader):
        await write_large_entries(leader)
        written = leader.status().committed_index
        limit_links(cluster, bytes_per_second=40_000)

        assert await promote(cluster, leader, way) >= written, "promoted without the data"


@pytest.mark.parametrize("way", WAYS)
def test_a_learner_that_lacks_few_but_large_entries_is_promoted_when_it_has_them(way):
    run(a_learner_joins_over_a_slow_link(way), seed=1)


def test_a_raised_entry_limit_still_leads_to_a_promotion():
    run(a_learner_joins_over_a_slow_link("auto_promote", promote_lag_entries=10**9), seed=1)


@pytest.mark.parametrize("way", WAYS)
def test_the_scenario_finds_a_leader_that_only_counts_entries(way):
    mutant = edit(reconfiguration.has_caught_up, " and state.ticks < peer.current_until_tick", "")
    with edited(mutant), pytest.raises(AssertionError, match="promoted without the data"):
        run(a_learner_joins_over_a_slow_link(way), seed=1)


async def more_is_written_while_a_learner_catches_up():
    async with three_voters("auto_promote") as (cluster, leader):
        await write_large_entries(leader)
        limit_links(cluster, bytes_per_second=40_000)
        promotion = asyncio.create_task(promote(cluster, leader, "auto_promote"))
        await asyncio.sleep(2)
        await write_large_entries(leader)
        written = leader.status().committed_index

        assert await promotion >= written, "promoted without the data"


def test_a_learner_also_needs_what_was_written_while_it_caught_up():
    run(more_is_written_while_a_learner_catches_up(), seed=1)


def test_the_scenario_finds_a_leader_that_accepts_a_slow_round():
    mutant = edit(reconfiguration.has_caught_up, "= peer.catch_up_deadline_tick", "= state.ticks + 1")
    with edited(mutant), pytest.raises(AssertionError, match="promoted without the data"):
        run(more_is_written_while_a_learner_catches_up(), seed=1)


@pytest.mark.parametrize("way", WAYS)
@virtual
async def test_a_distant_learner_is_promoted_although_it_never_has_the_latest_entry(way):
    async def write():
        while True:
            await leader.propose_many([b"k=1"] * 10)
            await asyncio.sleep(0.01)

    async with three_voters(way) as (cluster, leader):
        limit_links(cluster, latency_seconds=0.1)
        for name in THREE:
            cluster.network.link("n4", name).change(latency_seconds=0.1)
        writer = asyncio.create_task(write())

        assert await promote(cluster, leader, way) < leader.status().committed_index

        assert not writer.done()
        writer.cancel()
        with suppress(asyncio.CancelledError):
            await writer


@virtual
async def test_a_forced_promotion_does_not_wait_for_the_data():
    async with three_voters("member promote") as (cluster, leader):
        await write_large_entries(leader)
        written = leader.status().committed_index
        limit_links(cluster, bytes_per_second=40_000)
        await cluster.start("n4")
        await cluster.change(AddLearner(node="n4", address=cluster.addresses["n4"]))

        await MembershipPlan(leader, 60).change([AddVoter(node="n4")], force=True)

        assert "n4" in leader.status().membership.voters
        assert cluster.nodes["n4"].status().last_index < written


@virtual
async def test_a_learner_of_an_event_log_is_promoted_when_it_has_the_segments(monkeypatch):
    received = shrink(monkeypatch)
    cluster = SeededCluster(4, initial=THREE)
    cluster.machine_type = EventLogService
    cluster.options = dict.fromkeys(cluster.names, NODE)
    await cluster.start(*THREE)
    await cluster.formed()
    leader = cluster.nodes[await cluster.leader()]
    await Log(cluster, leader).fill(8)
    await leader.take_snapshot()
    limit_links(cluster, bytes_per_second=40_000)

    await promote(cluster, leader, "auto_promote")

    assert received["n4"] > 7 * SEGMENT
    await cluster.stop()
