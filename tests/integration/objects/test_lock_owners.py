"""A release ends the hold that it belongs to, or raises, whichever tasks and threads take part."""

from __future__ import annotations

import asyncio
import inspect
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, suppress
from random import Random

import pytest

import replog
from replog.service.leases.blocks import Blocks
from replog.testing.shell import VirtualCluster, run
from tests.integration.cluster_of_nodes import free_ports
from tests.simulation.disks.support import virtual
from tests.support.sweeps import sweep
from tests.unit.objects.samples import Flags

WRAPPERS = {
    "directly": lambda call: call,
    "wait_for": lambda call: asyncio.wait_for(asyncio.ensure_future(call), 60),
    "shield": asyncio.shield,
    "create_task": asyncio.create_task,
}


@asynccontextmanager
async def one_node():
    async with VirtualCluster(Flags, count=1) as cluster:
        yield cluster.nodes["n1"]


@asynccontextmanager
async def held_by_a_task(lock):
    acquired, done = asyncio.Future(), asyncio.Event()

    async def hold():
        async with lock as lease:
            acquired.set_result(lease)
            await done.wait()

    task = asyncio.create_task(hold())
    yield await acquired
    done.set()
    await task


async def share(make_lock, seed):
    random = Random(seed)
    async with one_node() as node:
        lock = make_lock(node)

        async def work():
            for _ in range(6):
                try:
                    lease = await random.choice([*WRAPPERS.values()])(lock.acquire(timeout=random.choice((0.3, 60))))
                except TimeoutError:
                    lease = None
                await asyncio.sleep(random.random())
                assert lease is None or lease, "another task has released it"
                for _ in range(random.choice((1, 1, 2))):
                    with suppress(RuntimeError):
                        await random.choice([*WRAPPERS.values()])(lock.release())
                    assert not lease

        await asyncio.gather(*(work() for _ in range(4)))
        assert await lock.contenders() == []


@pytest.mark.parametrize("seed", sweep(range(3)))
@pytest.mark.parametrize(
    "make_lock",
    [lambda node: node.lock("a"), lambda node: node.semaphore("a", 2), lambda node: node.read_write_lock("a").read],
    ids=["lock", "semaphore", "readers"],
)
def test_tasks_release_only_their_own_holds_through_any_wrapper(make_lock, seed):
    run(share(make_lock, seed), seed=seed)


@virtual
async def test_a_release_after_a_timeout_raises_and_leaves_the_holder_alone():
    async with one_node() as node, held_by_a_task(lock := node.lock("a")) as lease:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(lock.acquire(), 1)
        with pytest.raises(RuntimeError, match="does not hold"):
            await lock.release()
        assert lease


@virtual
async def test_a_release_while_the_callers_own_acquire_waits_leaves_the_holder_alone():
    async with one_node() as node:
        lock, acquired = node.lock("a"), asyncio.Future()

        async def hold():
            acquired.set_result(await lock.acquire())
            await acquired.result().lost.wait()

        holder = asyncio.create_task(hold())
        lease = await acquired
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(asyncio.shield(waiting := asyncio.ensure_future(lock.acquire())), 1)
        with pytest.raises(RuntimeError, match="does not hold"):
            await lock.release()
        assert lease
        await lease.release()
        await asyncio.gather(holder, waiting)
        await lock.release()
        assert await lock.contenders() == []


@virtual
async def test_an_uninvolved_task_releases_the_only_hold_but_does_not_choose_among_several():
    async with one_node() as node:
        semaphore = node.semaphore("a", 2)

        async def acquire():
            return await semaphore.acquire()

        first, second = await asyncio.gather(acquire(), acquire())
        with pytest.raises(RuntimeError, match=r"lease\.release"):
            await semaphore.release()
        await first.release()
        await first.release()
        assert (bool(first), bool(second)) == (False, True)
        await semaphore.release()
        await semaphore.release()
        assert await semaphore.contenders() == []


@virtual
async def test_a_block_can_release_early_through_its_lease_and_acquire_again():
    async with one_node() as node:
        async with (lock := node.lock("a")) as lease:
            await lease.release()
            again = await lock.acquire()
            await lease.release()
            assert again
        assert await lock.contenders() == []
        assert inspect.iscoroutinefunction(lock.acquire)


@virtual
async def test_a_foreign_exit_ends_the_block_of_a_finished_task_and_none_of_several_running_ones():
    blocks, finished = Blocks(), asyncio.create_task(asyncio.sleep(0))
    running = [asyncio.create_task(asyncio.sleep(1)) for _ in range(2)]
    for task in (*running, finished):
        blocks.enter(task, task)
    await finished

    assert blocks.leave(asyncio.current_task()) is finished
    with pytest.raises(RuntimeError, match="several"):
        blocks.leave(asyncio.current_task())
    await asyncio.gather(*running)


@pytest.fixture
def node(tmp_path):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    config = replog.NodeConfig(node_id="n1", data_dir=tmp_path, bind_address=address, preallocate=False, insecure=True)
    with replog.blocking.Node(replog.ClusterConfig(initial_members={"n1": address}), config, Flags()) as node:
        yield node


@pytest.fixture
def threads():
    """Three functions that each run their argument in one thread."""
    with ExitStack() as stack:
        pools = [stack.enter_context(ThreadPoolExecutor(1)) for _ in range(3)]
        yield [lambda call, pool=pool: pool.submit(call).result() for pool in pools]


def test_threads_release_their_own_holds_or_raise(node, threads):
    one, two, three = threads
    semaphore = node.semaphore("a", 2, ttl=600)
    first, second = one(semaphore.acquire), two(semaphore.acquire)
    with pytest.raises(RuntimeError, match=r"lease\.release"):
        semaphore.release()
    with pytest.raises(TimeoutError):
        three(lambda: semaphore.acquire(timeout=0))
    first.release()
    with pytest.raises(RuntimeError, match="does not hold"):
        three(semaphore.release)
    assert (bool(first), bool(second)) == (False, True)
    two(semaphore.release)
    assert semaphore.contenders() == []


def test_the_threads_of_a_pool_release_for_each_other_through_the_lease(node, threads):
    one, two, three = threads
    lock = node.lock("a", ttl=600)
    for acquiring, releasing in ((two, one), (one, two)):
        lease = acquiring(lock.acquire)
        assert releasing(lambda: lock.acquire(blocking=False)) is None
        with pytest.raises(RuntimeError, match=r"lease\.release"):
            releasing(lock.release)
        assert lease
        releasing(lease.release)
        assert not lease
    with lock as lease:
        with pytest.raises(RuntimeError, match="does not hold"):
            two(lock.release)
        three(lock.release)
        taken = two(lock.acquire)
    assert taken
    taken.release()


@virtual
async def test_the_methods_can_be_stored_and_shared():
    async with one_node() as node, held_by_a_task(lock := node.lock("a")) as lease:
        acquire, release = lock.acquire, lock.release
        assert (release, release.__self__) == (lock.release, lock)

        async def compete():
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(acquire(), 1)
            with pytest.raises(RuntimeError, match="does not hold"):
                await release()

        await asyncio.create_task(compete())
        assert lease


@virtual
async def test_two_tasks_can_release_for_each_other_in_turn():
    async with one_node() as node:
        lock, barrier = node.lock("a"), asyncio.Barrier(2)

        async def play(*steps):
            for step in steps * 2:
                if step:
                    await getattr(lock, step)()
                await barrier.wait()

        await asyncio.gather(play("acquire", "", "", "release"), play("", "release", "acquire", ""))
        assert await lock.contenders() == []


@pytest.mark.parametrize("past", ["held", "probed", "timed out earlier"])
@virtual
async def test_a_task_that_has_used_the_lock_needs_the_lease_to_end_the_hold_of_another(past):
    async with one_node() as node:
        lock, handed = node.lock("a"), asyncio.Future()

        async def produce():
            handed.set_result(await lock.acquire())
            await handed.result().lost.wait()

        if past == "held":
            async with lock:
                pass
        elif past == "timed out earlier":
            async with held_by_a_task(lock):
                with pytest.raises(TimeoutError):
                    await lock.acquire(timeout=0.1)
        producer = asyncio.create_task(produce())
        await handed
        if past == "probed":
            assert await lock.acquire(blocking=False) is None
        with pytest.raises(RuntimeError, match=r"lease\.release"):
            await lock.release()
        assert handed.result()
        await handed.result().release()
        await producer


@virtual
async def test_a_second_release_does_not_end_the_block_of_another_task():
    async with one_node() as node:
        async with (lock := node.lock("a")):
            pass
        async with held_by_a_task(lock) as lease:
            with pytest.raises(RuntimeError, match="does not hold"):
                await lock.release()
            assert lease


@virtual
async def test_the_cleanup_after_a_timeout_on_a_full_semaphore_does_nothing():
    async with one_node() as node, held_by_a_task(semaphore := node.semaphore("a", 2)), held_by_a_task(semaphore):
        with pytest.raises(TimeoutError):
            await semaphore.acquire(timeout=0.1)
        await semaphore.release()
        assert len(await semaphore.lease_holders()) == 2


@pytest.mark.parametrize("wrapper", ["directly", "wait_for"])
@virtual
async def test_a_block_that_acquires_again_releases_that_hold_and_learns_of_its_loss(wrapper):
    async with one_node() as node:
        lock = node.lock("a", ttl=1)

        async def work(*, loses):
            async with lock:
                await lock.release()
                await WRAPPERS[wrapper](lock.acquire())
                if loses:
                    await node.stop()
                    await asyncio.sleep(2)
                    pytest.fail("the block was not cancelled")

        await work(loses=False)
        assert await lock.contenders() == []
        with pytest.raises(replog.LeaseLost):
            await work(loses=True)


def test_a_thread_that_acquires_again_in_its_block_learns_of_the_loss(node):
    def work():
        with (lock := node.lock("a", ttl=1)):
            lock.release()
            again = lock.acquire()
            node.stop()
            assert again.lost.wait(30)

    with pytest.raises(replog.LeaseLost):
        work()


@pytest.mark.parametrize("leaving", ["directly", "shield"])
@pytest.mark.parametrize("entering", ["directly", "wait_for"])
@virtual
async def test_a_block_ends_its_own_permit_through_any_wrapper(entering, leaving):
    async with one_node() as node:
        semaphore = node.semaphore("a", 3)

        async def work(seconds):
            lease = await WRAPPERS[entering](semaphore.__aenter__())
            await asyncio.sleep(seconds)
            assert lease
            await WRAPPERS[leaving](semaphore.__aexit__(None, None, None))
            assert not lease

        await asyncio.gather(*map(work, (3, 1, 2)))


@virtual
async def test_an_exit_does_not_choose_among_the_blocks_of_finished_tasks():
    async with one_node() as node:
        semaphore, stacks = node.semaphore("a", 2), [AsyncExitStack(), AsyncExitStack()]
        leases = [await asyncio.create_task(stack.enter_async_context(semaphore)) for stack in stacks]
        with pytest.raises(RuntimeError, match="several"):
            await stacks[1].aclose()
        assert all(leases)
        for lease in leases:
            await lease.release()
        assert await semaphore.contenders() == []


@pytest.mark.parametrize("past", ["held", "probed"])
@virtual
async def test_a_surplus_release_among_several_holders_raises(past):
    async with one_node() as node:
        semaphore = node.semaphore("a", 2)
        if past == "held":
            await semaphore.acquire()
            await semaphore.release()
        async with held_by_a_task(semaphore) as first, held_by_a_task(semaphore) as second:
            if past == "probed":
                assert await semaphore.acquire(blocking=False) is None
            with pytest.raises(RuntimeError, match=r"lease\.release"):
                await semaphore.release()
            assert all((first, second))
