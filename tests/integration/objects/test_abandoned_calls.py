"""A caller that gives up on a barrier, a lock or a job leaves nothing behind. In virtual time."""

from __future__ import annotations

import asyncio
import gc
from contextlib import suppress

import pytest

from replog import testing
from replog.objects import Queue
from replog.objects.recipes.lease import Holder
from replog.testing.shell import run
from tests.unit.objects.samples import Flags

TTL = 30.0


@testing.virtual_time
async def test_an_exception_leaves_the_block_of_a_job_without_a_quorum() -> None:
    async with testing.cluster(Queue[str]) as cluster:
        node = cluster.nodes["n1"]
        await node.call(Queue[str]().put, "a")

        async def fail() -> None:
            async with node.job(Queue[str](), ttl=TTL):
                cluster.cut("n1")
                raise KeyError

        with pytest.raises(KeyError):
            await asyncio.wait_for(fail(), 2)
        cluster.heal()
        async with node.job(Queue[str](), timeout=TTL / 2) as job:
            assert job.failures == 1


@pytest.mark.long
@testing.virtual_time
async def test_an_abandoned_acknowledgement_fails_silently_when_the_node_stops() -> None:
    async def work() -> None:
        await cluster.nodes["n1"].call(Queue[str]().put, "a")
        async with cluster.nodes["n1"].job(Queue[str]()):
            cluster.cut("n1")

    reports = []
    asyncio.get_running_loop().set_exception_handler(lambda _, report: reports.append(report["message"]))
    async with testing.cluster(Queue[str]) as cluster:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(work(), 2)
    gc.collect()
    assert reports == []


async def through_an_outage(role, fault, scenario) -> None:
    """Run `scenario(access, outage)` on a node or a client that at first has no quorum."""
    async with testing.cluster(Flags) as cluster, cluster.client() as client:
        leader = await cluster.leader()
        name = min({*cluster.names} - {leader}) if role == "follower" else leader
        access = client if role == "client" else cluster.nodes[name]
        await access.call(Flags().put, "dark", True)
        others = sorted({*cluster.names} - {name})
        for other in others:
            (cluster.kill if fault == "kill" else cluster.cut)(other)

        async def outage() -> None:
            await cluster.advance(7)
            cluster.heal()
            for other in others if fault == "kill" else ():
                await cluster.restart(other)
            await cluster.advance(8)

        await scenario(access, asyncio.create_task(outage()))


async def retry_entering(access, outage) -> None:
    while not outage.done():
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(access.double_barrier("import", 2, ttl=TTL).enter(), 1)
    pair = [access.double_barrier("import", 2, ttl=TTL) for _ in range(2)]
    async with asyncio.timeout(2):
        await asyncio.gather(*(each.enter() for each in pair))
        await asyncio.gather(*(each.leave() for each in pair))


@pytest.mark.long
@pytest.mark.parametrize(("role", "fault"), [("leader", "cut"), ("follower", "kill"), ("client", "kill")])
def test_a_participant_that_retries_entering_counts_once(role, fault) -> None:
    run(through_an_outage(role, fault, retry_entering), seed=2)


@testing.virtual_time
async def test_a_double_barrier_can_be_entered_after_a_cancelled_leave() -> None:
    async with testing.cluster(Flags, size=1) as cluster:
        barrier = cluster.nodes["n1"].double_barrier("import", 1, ttl=TTL)
        await barrier.enter()
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0):
                await barrier.leave()
        async with asyncio.timeout(1), barrier:
            pass


async def cancel_acquiring(access, outage) -> None:
    for _ in range(2):
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(access.lock("report", ttl=TTL).acquire(), 1)
    await outage
    assert await access.lock("report").contenders() == []


async def time_out_acquiring(access, outage) -> None:
    for _ in range(2):
        with pytest.raises(TimeoutError):
            await access.lock("report", ttl=TTL, timeout=1).acquire()
    await outage
    assert await access.lock("report").contenders() == []


@pytest.mark.long
@pytest.mark.parametrize(
    ("role", "scenario"), [("leader", time_out_acquiring), ("follower", cancel_acquiring), ("client", cancel_acquiring)]
)
def test_an_abandoned_acquire_leaves_no_hold(role, scenario) -> None:
    run(through_an_outage(role, "kill", scenario), seed=0)


@pytest.mark.long
@pytest.mark.parametrize("timeout", [None, 1])
@testing.virtual_time
async def test_attempts_to_acquire_do_not_pile_up_without_a_quorum(timeout) -> None:
    async def acquire() -> None:
        while True:
            with suppress(TimeoutError):
                async with cluster.nodes["n1"].lock("report", ttl=6, timeout=timeout):
                    return

    async with testing.cluster(Flags) as cluster:
        await acquire()
        cluster.kill("n2")
        cluster.kill("n3")
        acquiring = asyncio.create_task(acquire())
        await cluster.advance(15)
        tasks = len(asyncio.all_tasks())
        await cluster.advance(15)
        assert len(asyncio.all_tasks()) < tasks + 5
        await cluster.restart("n2")
        await asyncio.wait_for(acquiring, 5)


@testing.virtual_time
async def test_an_acquire_does_not_wait_for_the_abandoned_entry_of_another(monkeypatch) -> None:
    async def slow_entry(*arguments):
        await asyncio.sleep(0.3)
        return await send_entry(*arguments)

    send_entry = Holder._send_entry
    async with testing.cluster(Flags) as cluster:
        node = cluster.nodes["n1"]
        async with node.semaphore("pool", 2):
            monkeypatch.setattr(Holder, "_send_entry", slow_entry)
        abandoned = asyncio.create_task(node.semaphore("pool", 2).acquire())
        await asyncio.sleep(0.01)
        abandoned.cancel()
        await asyncio.sleep(0.01)
        async with node.semaphore("pool", 2, timeout=0.5) as lease:
            assert lease.token
