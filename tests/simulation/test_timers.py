"""Leader changes and restarts delay a timer by the time without a leader, plus a bound."""

import asyncio
from contextlib import suppress

import pytest

from replog import ReplogError
from replog.kv import KeyValueClient, KeyValueStore
from replog.objects import Queue
from replog.testing.shell import VirtualCluster, run
from tests.simulation.disks.support import Pairs, cluster_of, until, virtual, whole

SECONDS = 4


class Alarm(Pairs):
    def apply(self, entry):
        self.pairs["due"] = entry.time + int(entry.payload)
        return b""

    def advance(self, time):
        self.pairs = {key: due for key, due in self.pairs.items() if due > time}

    def wakes_at(self):
        return self.pairs.get("due")


async def set_alarm(_cluster, node):
    await node.propose(b"%d" % (1000 * SECONDS))


async def delay_job(_cluster, node):
    await node.call(Queue[str]().put_later, "mail", 1000 * SECONDS)


async def grant_lease(cluster, _node):
    async with KeyValueClient(cluster.client()) as store:
        await store.grant(SECONDS)


async def transfer(cluster, leader):
    await cluster.nodes[leader].transfer_leadership()


async def kill_leader(cluster, leader):
    await cluster.restart(leader)


async def stop_all(cluster, _leader):
    await cluster.stop()
    await cluster.start()


async def cut_power(cluster, _leader):
    for name in cluster.names:
        cluster.kill(name, power=True)
    await asyncio.sleep(60)
    await cluster.start()


@pytest.mark.long
@pytest.mark.parametrize(("change", "tenure"), [(transfer, 0.3), (kill_leader, 0.9), (stop_all, 1.5), (cut_power, 1.9)])
@pytest.mark.parametrize(
    ("machine", "set_timer", "grace"),
    [(Alarm, set_alarm, 0), (Queue[str], delay_job, 0), (KeyValueStore, grant_lease, 5)],
)
@virtual
async def test_a_timer_fires_on_an_idle_cluster_whose_leaders_keep_changing(machine, set_timer, grace, change, tenure):
    clock = asyncio.get_running_loop().time
    async with cluster_of(machine) as cluster:
        leader, *_ = await whole(cluster)
        began, counted = clock(), 0.0
        await set_timer(cluster, cluster.nodes[leader])
        while True:
            await asyncio.sleep(tenure)
            if cluster.nodes[leader].state_machine.wakes_at() is None:
                break
            counted += 0.9 * tenure - 0.02
            assert counted < SECONDS + grace
            await change(cluster, leader)
            began += 60 * (change is cut_power)
            leader = await cluster.leader()
        assert clock() - began >= SECONDS


@pytest.mark.long
@virtual
async def test_an_idle_leader_writes_once_a_second_while_a_timer_is_pending_and_otherwise_nothing():
    async with cluster_of(Alarm) as cluster:
        node = cluster.nodes[(await whole(cluster))[0]]

        async def entries_in(seconds):
            before = node.status().last_index
            await asyncio.sleep(seconds)
            return node.status().last_index - before

        await asyncio.sleep(1)
        assert await entries_in(10) == 0
        await set_alarm(cluster, node)
        assert await entries_in(3.5) == 3
        await until(lambda: not node.state_machine.pairs, "the alarm rings")
        assert await entries_in(5) == 0


SLOW = {"tick_ms": 100, "heartbeat_ticks": 15, "election_timeout_ticks_min": 45, "election_timeout_ticks_max": 60}


class ProbedAlarm(Alarm):
    def apply(self, entry):
        return b"" if entry.payload == b"probe" else super().apply(entry)


async def commit_a_write(node):
    while True:
        with suppress(ReplogError):
            return await node.propose(b"probe")
        await asyncio.sleep(0.02)


@pytest.mark.long
@pytest.mark.parametrize(("partition_seconds", "seed"), [(1.9, 3), (4.1, 18), (6.9, 29)])
def test_a_partition_delays_a_timer_by_the_time_in_which_no_write_commits(partition_seconds, seed):
    async def scenario():
        loop = asyncio.get_running_loop()
        async with VirtualCluster(ProbedAlarm, cluster_options=SLOW) as cluster:
            leader, nodes = await cluster.leader(), cluster.nodes.values()
            await cluster.nodes[leader].propose(b"10000")
            due = loop.time() + 10
            await asyncio.sleep(9.9)
            for name in cluster.names:  # the followers too, or they would elect a leader meanwhile
                cluster.cut(name)
            began = loop.time()
            loop.call_later(partition_seconds, cluster.heal)
            writes = [asyncio.create_task(commit_a_write(node)) for node in nodes]
            await asyncio.wait(writes, return_when=asyncio.FIRST_COMPLETED)
            outage_seconds = loop.time() - began
            for write in writes:
                write.cancel()
            async with asyncio.timeout(60):
                while all(node.state_machine.pairs for node in nodes):
                    # A reconnection can hold up commits once more, until the next heartbeat.
                    newest = max((node.status() for node in nodes if node.is_leader), key=lambda each: each.term)
                    outage_seconds += 0.05 * (newest.committed_index < newest.last_index)
                    await asyncio.sleep(0.05)
            cluster.heal()
            return loop.time() - due, outage_seconds

    late_seconds, outage_seconds = run(scenario(), seed=seed)

    assert 0 <= late_seconds <= outage_seconds + 1 + SLOW["tick_ms"] / 1000
    assert outage_seconds > partition_seconds


async def lose_quorum(cluster, leader):
    followers = [name for name in cluster.names if name != leader]
    for name in followers:
        cluster.kill(name)
    await asyncio.sleep(5)
    await cluster.start(*followers)


@pytest.mark.long
@pytest.mark.parametrize("change", [transfer, kill_leader, stop_all, cut_power, lose_quorum])
@virtual
async def test_a_lease_that_its_holder_keeps_renewing_survives(change):
    async with cluster_of(KeyValueStore) as cluster, KeyValueClient(cluster.client()) as store:
        await whole(cluster)
        lease = await store.grant(2)

        async def disturb():
            for tenure in (0.6, 0.1, 0.4, 0.9):
                await asyncio.sleep(tenure)
                await change(cluster, await cluster.leader())

        disturbing = asyncio.create_task(disturb())
        while not disturbing.done():
            await asyncio.sleep(2 / 3)
            assert await store.renew(lease, timeout=600)
        await disturbing
        assert await store.renew(lease)
