"""A node whose event loop is blocked keeps its role for a while. Settings are the defaults."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from replog.net.frames import LENGTH
from replog.testing.shell import VirtualCluster
from tests.simulation.disks.support import Pairs, until, virtual, whole

pytestmark = pytest.mark.long


class Sleeper(Pairs):
    """The command `sleep=N` takes N seconds."""

    sleeps = 0

    def apply(self, entry):
        if entry.payload.startswith(b"sleep="):
            self.sleeps += 1
            asyncio.get_running_loop().block(int(entry.payload[6:]))
        return super().apply(entry)


@asynccontextmanager
async def running(**settings):
    async with VirtualCluster(Sleeper, node_options=settings) as cluster:
        await whole(cluster)
        await asyncio.sleep(1)
        yield cluster, await whole(cluster)


def block(cluster, name, seconds):
    """Block the loop as the node's own work does."""
    loop = asyncio.get_running_loop()
    with cluster.machine(name):
        loop.call_soon(loop.block, seconds)


def history(cluster):
    return [(node.term, node.is_leader, node._endpoints.transport.counters.connects) for node in cluster.nodes.values()]


@pytest.mark.parametrize("count", [1, 2])
@virtual
async def test_commands_of_ten_seconds_cost_neither_the_leader_nor_a_connection(count):
    async with running() as (cluster, (name, *_)):
        before, leader = history(cluster), cluster.nodes[name]
        assert await leader.propose_many([b"sleep=10"] * count, timeout=60) == [b"ok"] * count
        await asyncio.sleep(20 * count + 2)
        await leader.propose(b"key=value")
        assert history(cluster) == before


@pytest.mark.parametrize("busy", [[0], [1, 2], [0, 1, 2]], ids=["leader", "followers", "all"])
@pytest.mark.parametrize(("seconds", "times"), [(10, 3), (0.6, 50)])
@virtual
async def test_a_loop_that_is_blocked_again_and_again_causes_no_election(busy, seconds, times):
    async with running() as (cluster, names):
        before = history(cluster)
        for _ in range(times):
            for each in busy:
                block(cluster, names[each], seconds)
            await asyncio.sleep(seconds + 0.001)
        await asyncio.sleep(1)
        assert history(cluster) == before


@virtual
async def test_a_leader_in_an_endless_call_is_replaced_and_its_peers_know_why():
    async with running() as (cluster, (name, follower, _)):
        cluster.nodes[name]._group.owner.pulses._watchdog = SimpleNamespace(activity=lambda: "the report")
        block(cluster, name, 30)
        await until(lambda: {*cluster.leaders()} - {name}, "another node leads", seconds=23)
        pulses = cluster.nodes[follower]._group.owner.pulses
        assert pulses.busy_peers() == {name: "the report"}
        await asyncio.sleep(12)
        assert not pulses.busy_peers()


@virtual
async def test_a_leader_steps_down_if_its_followers_are_in_endless_calls():
    async with running() as (cluster, (_, *followers)):
        for name in followers:
            block(cluster, name, 30)
        await until(lambda: not cluster.leaders(), "the leader steps down", seconds=22)


@virtual
async def test_the_trial_of_a_migration_gets_a_minute():
    async with running() as (cluster, (name, *_)):
        cluster.nodes[name]._group.owner.replica.rollout.is_rehearsing = True
        block(cluster, name, 70)
        await asyncio.sleep(59)
        assert cluster.leaders() == [name]
        await until(lambda: {*cluster.leaders()} - {name}, "another node leads", seconds=5)


@virtual
async def test_busy_followers_do_not_extend_a_lease():
    async with running() as (cluster, (name, *followers)):
        leader = cluster.nodes[name]
        await leader.query(b"key", consistency="lease")
        assert leader._group.owner.replica.core.lease_is_valid()
        for each in followers:
            block(cluster, each, 5)
        await asyncio.sleep(1)
        assert leader.is_leader
        assert not leader._group.owner.replica.core.lease_is_valid()


@pytest.mark.parametrize(("power", "seconds"), [(False, 0.1), (True, 4.2)])
@virtual
async def test_a_leader_that_dies_while_it_is_busy_is_replaced(power, seconds):
    async with running() as (cluster, (name, *_)):
        block(cluster, name, 10)
        await asyncio.sleep(3)
        cluster.kill(name, power=power)
        await asyncio.sleep(seconds)
        assert cluster.leaders()


@virtual
async def test_a_busy_node_that_has_stepped_down_holds_off_no_election():
    async with running() as (cluster, (name, *_)):
        cluster.nodes[name]._group.owner.replica.core.step_down()
        await asyncio.sleep(0.05)
        block(cluster, name, 10)
        await until(cluster.leaders, "another node leads", seconds=3)


@pytest.mark.parametrize(("call_seconds", "patience"), [(0.06, 10), (0.5, 80)])
@virtual
async def test_the_pulses_of_a_loaded_leader_do_not_hide_stalled_connections(call_seconds, patience):
    async with running() as (cluster, (name, *followers)):
        for each in followers:  # the stream stops in the middle of a frame
            frames = cluster.nodes[each]._endpoints.transport.inbound._newest[name].frames
            frames.data_received(LENGTH.pack(5000) + b"x")
            frames.data_received = lambda _: None
        write = asyncio.create_task(cluster.nodes[name].propose(b"key=value", timeout=patience))
        while not write.done():
            block(cluster, name, call_seconds)
            await asyncio.sleep(call_seconds + 0.001)
        assert await write == b"ok"


@virtual
async def test_a_garbage_collection_during_a_call_keeps_its_description():
    async with running() as (cluster, (name, follower, _)):
        pulses = cluster.nodes[name]._group.owner.pulses
        pulses._watchdog = SimpleNamespace(activity=lambda: "the report")
        block(cluster, name, 2)
        await asyncio.sleep(1)
        pulses._announce_pause(2)
        await asyncio.sleep(0.001)
        assert cluster.nodes[follower]._group.owner.pulses.busy_peers() == {name: "the report"}


@pytest.mark.parametrize("busy", [[0], [1], [1, 2]], ids=["leader", "reader", "followers"])
@virtual
async def test_reads_at_a_follower_wait_for_a_busy_node(busy):
    async with running() as (cluster, names):
        reads = []
        for step in range(300):
            with cluster.machine(names[1]):
                reads.append(asyncio.create_task(cluster.nodes[names[1]].read_barrier(timeout=30)))
            for each in busy if step == 1 else ():
                block(cluster, names[each], 10)
            await asyncio.sleep(0.01)
        assert all(await asyncio.gather(*reads))


@pytest.mark.parametrize("sync_mode", ["inline", "thread"])
@virtual
async def test_all_nodes_run_a_slow_command_at_the_same_time(sync_mode):
    async with running(sync_mode=sync_mode) as (cluster, (name, *_)):
        with cluster.machine(name):
            slow = asyncio.ensure_future(cluster.nodes[name].propose(b"sleep=8"))
        await asyncio.sleep(0.5)
        assert [node.state_machine.sleeps for node in cluster.nodes.values()] == [1, 1, 1]
        assert await slow == b"ok"


def block_in_handler(cluster, name, seconds):
    loop = asyncio.get_running_loop()
    with cluster.machine(name):
        loop.call_soon(lambda: loop.block(seconds))


@pytest.mark.parametrize("calls", [1, 50])
@virtual
async def test_a_leader_that_its_host_program_blocks_is_replaced_soon(calls):
    async with running() as (cluster, (name, follower, _)), cluster.client() as client:
        await client.propose(b"key=value")
        for _ in range(calls):
            block_in_handler(cluster, name, 15 / calls)
        await asyncio.sleep(0.01)
        with cluster.machine(follower):
            forwarded = asyncio.ensure_future(cluster.nodes[follower].propose(b"key=value", timeout=2.8))
        await asyncio.gather(forwarded, client.propose(b"key=value", timeout=2.8))
        assert "event loop in block_in_handler" in cluster.nodes[follower].status().busy_peers[name]

        [successor] = {*cluster.leaders()} - {name}
        await asyncio.sleep(15)
        assert cluster.leaders() == [successor]


@pytest.mark.parametrize(
    ("busy", "seconds", "gap"),
    [
        ([0], 1.3, 1.4),
        ([0], 0.05, 0.001),
        ([1, 2], 10, 0.1),
        ([0, 1, 2], 10, 0.5),
        ([0, 1, 2], 0.3, 0.001),
        ([0, 1, 2], 1.2, 0.001),
        ([0, 1], 0.6, 0.001),
    ],
)
@virtual
async def test_pauses_of_the_program_that_are_minor_or_also_hit_the_followers_cause_no_election(busy, seconds, gap):
    async with running() as (cluster, names):
        before = history(cluster)
        for _ in range(int(30 / seconds)):
            for each in busy:
                block_in_handler(cluster, names[each], seconds)
            await asyncio.sleep(seconds + gap)
        assert history(cluster) == before


@virtual
async def test_a_slow_command_right_after_a_pause_of_the_program_causes_no_election():
    async with running() as (cluster, (name, *_)):
        before = history(cluster)
        with cluster.machine(name):
            slow = asyncio.ensure_future(cluster.nodes[name].propose(b"sleep=8"))
        await asyncio.sleep(0.0001)
        block_in_handler(cluster, name, 1)
        await slow
        await asyncio.sleep(2)
        assert history(cluster) == before


async def keep_blocking(cluster, choose, *, each, seconds):
    for _ in range(int(seconds / each)):
        for name in choose():
            block_in_handler(cluster, name, each)
        await asyncio.sleep(each + 0.001)


@pytest.mark.parametrize("each", [0.3, 0.6, 1.2])
@virtual
async def test_a_leader_whose_program_keeps_most_of_its_loop_hands_over(each):
    async with running() as (cluster, (name, follower, _)):
        term = cluster.nodes[name].term
        for seconds in (6, 20):
            await keep_blocking(cluster, lambda: [name], each=each, seconds=seconds)
            assert {*cluster.leaders()} - {name}
            assert cluster.nodes[follower].term == term + 1


@virtual
async def test_load_that_follows_the_leader_moves_it_once_per_node():
    async with running() as (cluster, (name, *_)):
        term = cluster.nodes[name].term
        await keep_blocking(cluster, cluster.leaders, each=0.6, seconds=90)
        assert cluster.nodes[name].term - term in (2, 3)


@virtual
async def test_a_starved_leader_stays_if_the_quorum_needs_it():
    async with running() as (cluster, (name, follower, _)):
        cluster.kill(follower, power=True)
        await asyncio.sleep(3)
        await keep_blocking(cluster, lambda: [name], each=0.6, seconds=15)
        assert cluster.leaders() == [name]
