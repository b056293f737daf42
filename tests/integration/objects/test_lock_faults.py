"""Every kind of lock under cancellation, partitions and stalls."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from replog import LeaseLost
from replog.kv import KeyValueClient, KeyValueLock, KeyValueStore
from replog.service.leases.keeper import LeaseKeeper
from replog.testing.shell import VirtualCluster
from tests.simulation.disks.support import virtual
from tests.unit.objects.samples import Flags

pytestmark = pytest.mark.long

every_kind = pytest.mark.parametrize("kind", ["lock", "semaphore", "reader", "store"])


@asynccontextmanager
async def rivals(kind, ttl):
    """A cluster, and two functions that make conflicting locks on the hosts c1 and c2."""
    async with VirtualCluster(KeyValueStore if kind == "store" else Flags, count=1) as cluster:
        first, second = cluster.client(), cluster.client()
        make = {
            "lock": lambda client: client.lock("a", ttl=ttl),
            "semaphore": lambda client: client.semaphore("a", 2, ttl=ttl),
            "reader": lambda client: getattr(
                client.read_write_lock("a", ttl=ttl), "read" if client is first else "write"
            ),
            "store": lambda client: KeyValueLock(KeyValueClient(client), b"a", ttl=ttl),
        }[kind]
        await cluster.leader()
        await asyncio.sleep(0.5)
        other_permit = await cluster.nodes["n1"].semaphore("a", 2).acquire() if kind == "semaphore" else None
        async with first, second:
            yield cluster, lambda: make(first), lambda: make(second)
        if other_permit is not None:
            await other_permit.release()


def hold(cluster, host, lock, seconds=0):
    async def work():
        async with lock as held:
            await asyncio.sleep(seconds)
            return held

    with cluster.machine(host):
        return asyncio.create_task(work())


@every_kind
@virtual
async def test_a_cancellation_at_any_point_strands_no_waiter(kind):
    async with rivals(kind, 600) as (cluster, first, second):
        for step in range(1000):
            before, victim = hold(cluster, "c2", second()), hold(cluster, "c1", first())
            await asyncio.sleep(step * 0.0002)
            if not victim.cancel():
                break
            await asyncio.sleep(0)
            victim.cancel()
            await asyncio.wait_for(asyncio.gather(before, hold(cluster, "c2", second())), 1)
        await before
        assert 2 < step < 999


@every_kind
@pytest.mark.parametrize("stage", ["holding", "waiting", "entering"])
@virtual
async def test_a_contender_that_leaves_during_a_short_outage_does_not_block_others_for_its_ttl(kind, stage):
    async with rivals(kind, 600) as (cluster, first, second):
        before = hold(cluster, "c2", second(), int(stage == "waiting"))
        await asyncio.sleep(0.1)
        leaving = hold(cluster, "c1", first(), 100)
        if stage != "entering":
            await asyncio.sleep(0.1)
        cluster.kill("n1")
        await asyncio.sleep(0.7)
        leaving.cancel()
        await asyncio.sleep(2.5)
        assert leaving.done()
        await cluster.start()
        await before
        await asyncio.sleep(4)
        await asyncio.wait_for(hold(cluster, "c2", second()), 1)


@every_kind
@virtual
async def test_a_partitioned_holder_learns_of_its_loss_before_its_successor_begins(kind):
    async with rivals(kind, 2) as (cluster, first, second):
        held = asyncio.Future()

        async def work():
            async with first() as lease:
                held.set_result(lease)
                await asyncio.sleep(3)

        with cluster.machine("c1"):
            holder = asyncio.create_task(work())
        lease = await held
        cluster.cut("c1")
        successor = await hold(cluster, "c2", second())
        assert lease.is_lost if kind == "store" else lease.lost.is_set()
        assert successor.token > lease.token
        cluster.heal()
        (outcome,) = await asyncio.gather(holder, return_exceptions=True)
        assert isinstance(outcome, LeaseLost)


@every_kind
@virtual
async def test_a_waiter_that_has_expired_does_not_hold_beside_a_later_one(kind):
    async with rivals(kind, 1) as (cluster, first, second):
        before = hold(cluster, "c2", second(), 1)
        await asyncio.sleep(0.1)
        expired = hold(cluster, "c1", first())
        await asyncio.sleep(0.1)
        cluster.cut("c1")
        later = hold(cluster, "c2", second(), 3)
        await asyncio.sleep(2)
        cluster.heal()
        if kind == "store":
            with pytest.raises(LeaseLost):
                await expired
        else:
            assert (await expired).token > (await asyncio.wait_for(later, 0.1)).token
        await asyncio.gather(before, later)


@virtual
async def test_a_lease_that_was_false_is_not_revived_by_a_late_renewal():
    """Otherwise a thread's `while lease:` ends, and `lead` takes its function to have finished."""
    loop = asyncio.get_running_loop()

    class Stalling(LeaseKeeper):
        async def _renew_once(self, timeout):
            if not seen:
                loop._now += timeout + 0.1
                seen.append(bool(lease))
            return True

        async def _leave(self, timeout):
            return True

    seen, lease = [], Stalling("a", 3, "a")._hold(1, loop.time())
    await asyncio.sleep(5)
    assert (seen, bool(lease), lease.lost.is_set()) == ([False], False, True)


@virtual
async def test_a_block_that_ends_before_it_hears_of_a_revocation_raises():
    class Delayed(KeyValueClient):
        async def watch(self, *args, **kwargs):
            async for change in super().watch(*args, **kwargs):
                await asyncio.sleep(1)
                yield change

    async with VirtualCluster(KeyValueStore, count=1) as cluster, Delayed(cluster.client()) as store:
        with pytest.raises(LeaseLost):
            async with KeyValueLock(store, b"a") as lock:
                await store.revoke((await store.get(lock.key)).lease)
        assert lock.is_lost

        async with lock:  # as etcd's clients unlock
            await store.delete(lock.key)


@virtual
async def test_a_block_that_ends_before_the_renewal_of_a_dropped_hold_raises():
    """A restore drops the holds that its backup does not have."""
    async with VirtualCluster(Flags, count=1) as cluster, cluster.client() as client:
        lock = client.lock("a")
        with pytest.raises(LeaseLost):
            async with lock:
                await client.call(lock._locks.leave, "a", lock._holds.own(asyncio.current_task())._owner)


@virtual
async def test_a_lease_that_expires_during_its_release_was_not_lost():
    class Slow(LeaseKeeper):
        async def _renew_once(self, timeout):
            return True

        async def _leave(self, timeout):
            await asyncio.sleep(0.95)
            return False

    keeper = Slow("a", 1, "a")
    keeper._hold(1, asyncio.get_running_loop().time())
    keeper.enter_block()
    await keeper.leave_block(None)


@virtual
async def test_the_tasks_of_a_lost_hold_never_see_the_next_holders_token():
    async with VirtualCluster(KeyValueStore, count=1) as cluster, KeyValueClient(cluster.client()) as store:
        lock, writes = KeyValueLock(store, b"a"), []

        async def write():
            await asyncio.sleep(1)
            return lock.token, lock.is_lost

        async def work():
            async with lock:
                writes.append(asyncio.create_task(write()))
                await asyncio.shield(writes[-1])

        workers = asyncio.gather(work(), work(), return_exceptions=True)
        while not writes:
            await asyncio.sleep(0.1)
        token = lock.token
        await store.delete(lock.key)
        await workers
        assert [each.result() for each in writes] == [(token, True), (lock.token, False)]
