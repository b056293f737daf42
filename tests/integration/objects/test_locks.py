"""Locks, elections and queues while nodes die and are cut off, in virtual time."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Awaitable, Callable
from random import Random
from typing import Any

import pytest

import replog
from replog.errors import LeaseLost
from replog.objects import Queue
from replog.testing.shell import VirtualCluster, run
from replog.testing.shell.running import virtual_loop
from tests.support.sweeps import fresh_seeds
from tests.unit.objects.samples import Flags

TTL = 3.0


def start(cluster: VirtualCluster, name: str, work: Callable[[replog.Node], Awaitable[None]]) -> None:
    """Run `work` in the process of a node. It ends without a word when that is killed."""

    async def guarded(node: replog.Node) -> None:
        try:
            await work(node)
        except replog.NodeStopped:
            return

    with cluster.machine(name):
        asyncio.get_running_loop().create_task(guarded(cluster.nodes[name]))


@pytest.mark.long
def test_a_lock_whose_holder_has_died_goes_to_the_next_one_within_its_time() -> None:
    async def main() -> None:
        async with VirtualCluster(Flags) as cluster:
            held = asyncio.Event()

            async def hold(node: replog.Node) -> None:
                async with node.lock("report", ttl=TTL):
                    held.set()
                    await asyncio.sleep(1000)

            start(cluster, "n1", hold)
            await held.wait()
            clock = asyncio.get_running_loop().time
            cluster.kill("n1")
            killed = clock()
            async with cluster.nodes["n2"].lock("report", ttl=TTL) as lease:
                assert lease.token == 2
                assert clock() - killed < TTL + 3.0, "the time of the lock, and that of an election"

    run(main(), seed=1)


@pytest.mark.long
def test_a_holder_that_is_cut_off_is_cancelled_before_another_one_gets_the_lock() -> None:
    async def main() -> None:
        async with VirtualCluster(Flags) as cluster:
            clock = asyncio.get_running_loop().time
            held, told = asyncio.Event(), asyncio.get_running_loop().create_future()

            async def hold(node: replog.Node) -> None:
                try:
                    async with node.lock("report", ttl=TTL) as lease:
                        held.set()
                        await asyncio.sleep(1000)
                except LeaseLost:
                    assert not lease
                    told.set_result(clock())

            start(cluster, "n3", hold)
            await held.wait()
            cluster.cut("n3")
            async with cluster.nodes["n2"].lock("report", ttl=TTL):
                assert told.done()
                assert told.result() < clock()
            cluster.heal()
            await cluster.advance(5.0)

    run(main(), seed=2)


@pytest.mark.long
def test_a_block_that_outlives_its_ttl_keeps_the_lock_and_one_that_is_cancelled_gives_it_back() -> None:
    async def main() -> None:
        async with VirtualCluster(Flags) as cluster, cluster.client() as client:
            node = cluster.nodes["n1"]
            async with client.lock("report", ttl=1.0, identifier="ann") as lease:
                waiting = asyncio.get_running_loop().create_task(node.lock("report", identifier="bob").acquire())
                await cluster.advance(10.0)
                assert lease
                assert await node.lock("report").contenders() == ["ann", "bob"]
                waiting.cancel()
                await asyncio.wait([waiting])
                assert await node.lock("report").contenders() == ["ann"]
                with pytest.raises(TimeoutError, match="report: others held"):
                    await node.lock("report", timeout=0).acquire()
            assert not lease
            assert await node.lock("report").contenders() == []

    run(main(), seed=3)


@pytest.mark.long
def test_nobody_who_is_cancelled_keeps_a_lock_or_a_job() -> None:
    """The cancellation arrives while it waits, holds or releases."""

    async def main() -> None:
        queue = Queue[int]()
        async with VirtualCluster(lambda: [Queue[int]()], count=1) as cluster, cluster.client() as client:
            for access in (cluster.nodes["n1"], client):
                for turns in range(40):
                    await access.call(queue.put_all, [1, 2])
                    for use in (access.lock("report", ttl=60, timeout=1), access.job(queue, ttl=60, timeout=1)):

                        async def work(mine: Any = use) -> None:
                            async with mine:
                                await asyncio.sleep(0)

                        tasks = [asyncio.create_task(work()) for _ in range(2)]
                        for _ in range(turns):
                            await asyncio.sleep(0)
                        tasks[0].cancel()
                        await asyncio.wait(tasks)
                    async with access.lock("report", timeout=1):
                        pass
                    await asyncio.sleep(0.1)
                    assert await access.read(queue.has_job) or not await access.read(queue.qsize)

    run(main(), seed=1)


@pytest.mark.long
def test_who_blocks_the_event_loop_for_too_long_is_told_at_the_end_of_the_block() -> None:
    async def main() -> None:
        async with VirtualCluster(Flags) as cluster:

            async def work(node: replog.Node) -> None:
                with pytest.raises(LeaseLost):
                    async with node.lock("report", ttl=TTL):
                        virtual_loop().block(2 * TTL)
                told.set()

            told = asyncio.Event()
            start(cluster, "n2", work)
            async with asyncio.timeout(60):
                await told.wait()

    run(main(), seed=1)


def test_tasks_share_one_lock_object_as_they_share_one_of_pythons() -> None:
    async def main() -> None:
        async with VirtualCluster(Flags) as cluster:
            lock, tokens = cluster.nodes["n1"].lock("report"), list[int]()

            async def write() -> None:
                async with lock as lease:
                    tokens.append(lease.token)
                    await asyncio.sleep(0.1)
                    assert tokens[-1] == lease.token

            await asyncio.gather(*(write() for _ in range(5)))
            assert tokens == [1, 2, 3, 4, 5]

            lease = await lock.acquire()
            with pytest.raises(RuntimeError, match="already holds the lock"):
                await lock.acquire()
            assert await lock.acquire(blocking=False) is None
            other = cluster.nodes["n2"].lock("report")
            assert await other.acquire(blocking=False) is None
            assert await lock.lease_holders() == [f"{socket.gethostname()}:{os.getpid()}"]
            await asyncio.create_task(lock.release())  # as a program does at its end, in another task
            assert not lease
            assert await other.acquire(blocking=False)
            await other.release()

    run(main(), seed=8)


def test_three_may_hold_a_semaphore_of_three() -> None:
    async def main() -> None:
        async with VirtualCluster(Flags) as cluster:
            inside = most = 0

            async def download(name: str) -> None:
                nonlocal inside, most
                async with cluster.nodes[name].semaphore("downloads", 3):
                    inside += 1
                    most = max(most, inside)
                    await asyncio.sleep(0.1)
                    inside -= 1

            await asyncio.gather(*(download(name) for name in cluster.names * 4))
            assert most == 3

    run(main(), seed=4)


@pytest.mark.long
def test_workers_that_share_one_object_get_a_job_each() -> None:
    async def main() -> None:
        async with VirtualCluster(lambda: Queue[int]()) as cluster:
            queue, done = Queue[int](), list[int]()
            node = cluster.nodes["n1"]
            jobs = node.job(queue)

            async def work() -> None:
                async with jobs as job:
                    await asyncio.sleep(1 / job.item)
                    done.append(job.item)

            await node.call(queue.put_all, [1, 2, 3])
            await asyncio.gather(work(), work(), work())
            assert done == [3, 2, 1]
            assert await node.read(queue.qsize) == 0

    run(main(), seed=10)


@pytest.mark.long
def test_a_job_of_a_worker_that_dies_is_done_by_another_one() -> None:
    async def main() -> None:
        async with VirtualCluster(lambda: Queue[str]()) as cluster:
            queue, begun = Queue[str](), asyncio.Event()
            node = cluster.nodes["n2"]

            async def begin(node: replog.Node) -> None:
                async with node.job(queue, ttl=TTL) as job:
                    assert job.attempt == 1
                    begun.set()
                    await asyncio.sleep(1000)

            start(cluster, "n1", begin)
            await node.call(queue.put, "mail")
            await begun.wait()
            cluster.kill("n1")
            with pytest.raises(ZeroDivisionError):  # noqa: PT012
                async with node.job(queue, ttl=TTL) as job:
                    assert (job.item, job.attempt) == ("mail", 2)
                    1 / 0  # noqa: B018 - the worker fails, so the job is not done
            clock = asyncio.get_running_loop().time
            failed = clock()
            async with node.job(queue, ttl=TTL) as job:
                assert (job.attempt, job.failures) == (3, 2)
                assert 2.0 <= clock() - failed < 3.0, "it rests for longer with each failure"
                await cluster.advance(10.0)
            assert await node.read(queue.qsize) == 0
            with pytest.raises(TimeoutError, match="no job became available"):
                async with node.job(queue, timeout=0.5):
                    pass

    run(main(), seed=6)


@pytest.mark.long
def test_a_double_barrier_lets_all_begin_and_end_together_also_when_one_dies() -> None:
    async def main() -> None:
        async with VirtualCluster(Flags) as cluster:
            clock = asyncio.get_running_loop().time
            times: dict[str, list[float]] = {}

            async def take_part(node: replog.Node) -> None:
                seconds = times.setdefault(node.config.node_id, [])
                async with node.double_barrier("import", 3, ttl=TTL):
                    seconds.append(clock())
                    await asyncio.sleep(1000 if node.config.node_id == "n3" else 1)
                seconds.append(clock())

            for name in cluster.names:
                start(cluster, name, take_part)
                await cluster.advance(1.0)
            assert max(begun := [each[0] for each in times.values()]) - min(begun) < 0.5
            cluster.kill("n3")
            await cluster.advance(TTL + 5.0)

            assert [len(times[name]) for name in cluster.names] == [2, 2, 1]

    run(main(), seed=7)


async def run_with_faults(seed: int, faults: int) -> int:
    """Workers want one lock while nodes are killed and cut off. Returns how often it was held."""
    chance = Random(seed)
    async with VirtualCluster(Flags) as cluster:
        clock = asyncio.get_running_loop().time
        holders: dict[str, int] = {}
        tokens, wrong = [0], list[str]()

        async def work(node: replog.Node) -> None:
            name = node.config.node_id
            while True:
                try:
                    async with node.lock("x", ttl=1.0) as lease:
                        if holders or lease.token <= tokens[-1]:
                            wrong.append(
                                f"{name} got {lease} at {clock():.3f}; {holders} held it, {tokens[-1]} was last"
                            )
                        tokens.append(holders.setdefault(name, lease.token))
                        try:
                            await asyncio.sleep(chance.random() * 2)
                        finally:
                            del holders[name]
                except LeaseLost:
                    pass

        for name in cluster.names:
            start(cluster, name, work)
        for _ in range(faults):
            name = chance.choice(cluster.names)
            match chance.choice(["kill", "cut", "silence"]):
                case "kill":
                    cluster.kill(name)
                    holders.pop(name, None)
                    await cluster.advance(chance.random() * 3)
                    await cluster.start(name)
                    start(cluster, name, work)
                case "cut":
                    cluster.cut(name)
                case "silence":
                    cluster.silence(name, chance.choice(cluster.names))
            await cluster.advance(chance.random() * 5)
            cluster.heal()
            await cluster.advance(chance.random() * 2)
        assert wrong == []
        return len(tokens)


@pytest.mark.long
@pytest.mark.parametrize("seed", [1, 2])
def test_no_two_hold_a_lock_at_once_whatever_fails(seed: int) -> None:
    assert run(run_with_faults(seed, faults=15), seed=seed, may_leave=True) > 5


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_no_two_hold_a_lock_at_once_in_many_storms() -> None:
    for seed in fresh_seeds():
        try:
            assert run(run_with_faults(seed, faults=15), seed=seed, may_leave=True) > 5
        except BaseException as error:
            error.add_note(f"seed {seed}")
            raise


@pytest.mark.long
def test_entering_a_double_barrier_can_time_out_without_a_quorum() -> None:
    async def main() -> None:
        async with VirtualCluster(Flags) as cluster:
            barrier = cluster.nodes["n1"].double_barrier("import", 2, ttl=TTL)
            entering = asyncio.create_task(asyncio.wait_for(barrier.enter(), 5))
            await cluster.advance(4)
            cluster.kill("n2")
            cluster.kill("n3")
            await cluster.advance(3)
            assert isinstance(entering.exception(), TimeoutError)

            await cluster.restart("n2")
            await cluster.advance(TTL + 10)
            other = cluster.nodes["n1"].double_barrier("import", 2, ttl=TTL)
            entering = asyncio.create_task(other.enter())
            await cluster.advance(1)
            assert not entering.done()
            await asyncio.gather(barrier.enter(), entering)
            await asyncio.gather(barrier.leave(), other.leave())

    run(main(), seed=6)


@pytest.mark.long
@pytest.mark.parametrize("name", ["n1", "n2", "n3"])
def test_the_block_of_a_job_can_time_out_without_a_quorum(name) -> None:
    async def work(node: replog.Node) -> None:
        await node.call(Queue[str]().put, "a")
        async with node.job(Queue[str]()):
            await asyncio.Future()

    async def main() -> None:
        async with VirtualCluster(Queue[str]) as cluster:
            working = asyncio.create_task(asyncio.wait_for(work(cluster.nodes[name]), 5))
            await cluster.advance(4.9)
            for other in sorted({*cluster.names} - {name}):
                cluster.kill(other)
            await cluster.advance(2)
            assert isinstance(working.exception(), TimeoutError)
            await cluster.advance(60)

    run(main(), seed=6)
