"""A caller that gives up on a barrier, a lock or a job leaves nothing behind. In virtual time."""

from __future__ import annotations

import asyncio
import gc

import pytest

from replog import testing
from replog.objects import Queue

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
