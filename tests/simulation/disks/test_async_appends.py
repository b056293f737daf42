"""A node works on while it syncs entries, and a fault in that time loses nothing."""

import asyncio
from functools import partial

import pytest

from replog.testing.simulator.profiles import FaultProfile
from replog.testing.simulator.simulator import Plan, Simulator
from tests.machinery.mutants.appends import replace_unsynced_entries
from tests.machinery.mutants.replica import idle_cluster
from tests.simulation.disks.support import virtual, whole
from tests.simulation.disks.test_slow_syncs import running

SYNC_SECONDS = 0.2


@virtual
async def test_reads_on_every_node_finish_during_the_sync_of_a_write():
    async with running() as (cluster, syncs):
        leader, *_ = await whole(cluster)
        syncs.set(SYNC_SECONDS)
        write = cluster.nodes[leader].submit(b"key=value")
        await asyncio.sleep(0.01)

        async with asyncio.timeout(SYNC_SECONDS / 4):
            for node in cluster.nodes.values():
                await node.read_barrier()

        assert not write.done()
        await write


@pytest.mark.parametrize("pause_seconds", [0, 3], ids=["between appends", "alone"])
@virtual
async def test_reads_continue_while_the_hard_state_records_the_end_of_the_log(pause_seconds):
    async def write(node):
        while True:
            await node.propose(b"key=value")
            await asyncio.sleep(pause_seconds)

    async with running(1) as (cluster, syncs):
        node = cluster.nodes["n1"]
        await asyncio.sleep(1)
        file = node._group.owner.replica.storage._kept
        before = file.state
        syncs.set(SYNC_SECONDS)
        writer = asyncio.create_task(write(node))

        for _ in range(110):
            await asyncio.sleep(0.1)
            async with asyncio.timeout(SYNC_SECONDS / 4):
                await node.read_barrier()

        writer.cancel()
        assert file.state.durable_index > before.durable_index
        assert file.state.history.committed > before.history.committed
        assert file.state.led_term == node.term


@virtual
async def test_a_write_waits_only_for_the_running_sync_and_its_own():
    async def write(node, after):
        await asyncio.sleep(after)
        await node.propose(b"key=value", timeout=2.2 * SYNC_SECONDS)

    async with running() as (cluster, syncs):
        leader, *_ = await whole(cluster)
        syncs.set(SYNC_SECONDS)
        await asyncio.gather(*(write(cluster.nodes[leader], 0.03 * number) for number in range(30)))


@virtual
async def test_a_stop_during_a_sync_still_returns_the_result():
    async with running(1) as (cluster, syncs):
        syncs.set(SYNC_SECONDS)
        write = cluster.nodes["n1"].submit(b"key=value")
        await asyncio.sleep(0.01)

        await cluster.nodes["n1"]._group.end()

        assert await write == b"ok"


@virtual
async def test_a_leader_commits_what_it_is_syncing_before_it_hands_over():
    async with running() as (cluster, syncs):
        leader, successor, _ = await whole(cluster)
        syncs.set(SYNC_SECONDS, leader)
        write = cluster.nodes[leader]._group.writes.propose_local([b"key=value"])
        await asyncio.sleep(0.01)

        await cluster.nodes[leader].transfer_leadership(successor)

        assert await write == [b"ok"]


@virtual
async def test_the_handover_of_a_stopping_leader_does_not_overtake_queued_writes():
    async with running() as (cluster, syncs):
        leader = cluster.nodes[await cluster.leader()]
        syncs.set(0.05)
        syncing = leader.submit(b"key=first")
        await asyncio.sleep(0.01)
        queued = leader.submit(b"key=second")

        await cluster.stop(leader.config.node_id)

        assert await asyncio.gather(syncing, queued) == [b"ok", b"ok"]


@virtual
async def test_a_transfer_outlasts_a_sync_that_is_longer_than_the_election_timeout():
    async with running() as (cluster, syncs):
        leader, successor, _ = await whole(cluster)
        syncs.set(1.2)
        write = cluster.nodes[leader].submit(b"key=value")
        await asyncio.sleep(0.01)
        syncs.set(0)

        await cluster.nodes[leader].transfer_leadership(successor)

        assert await write == b"ok"


@pytest.mark.parametrize("method", ["persist", "read_frames"])
@virtual
async def test_no_turn_runs_during_the_write_of_a_disk_storage_that_the_application_has_changed(method):
    async with running(1) as (cluster, syncs):
        node = cluster.nodes["n1"]
        owner = node._group.owner
        setattr(owner.replica.storage, method, partial(getattr(owner.replica.storage, method)))
        syncs.set(SYNC_SECONDS)
        write = node.submit(b"key=value")
        await asyncio.sleep(0.01)
        turns = owner.turns

        await asyncio.sleep(SYNC_SECONDS / 2)

        assert owner.turns == turns
        await write


@virtual
async def test_the_cluster_time_stops_while_no_renewal_could_be_committed():
    async with running() as (cluster, syncs):
        leader = cluster.nodes[await cluster.leader()]
        syncs.set(3)
        before = leader._group.cluster_time()

        await leader.propose(b"key=value")

        assert leader._group.cluster_time() - before < 400


def test_read_rounds_during_a_sync_do_not_each_cause_a_probe():
    @idle_cluster()
    def scenario(simulator, leader):
        for node in simulator.nodes.values():
            node.sync_seconds = lambda: 0.1
        leader.propose_group([b"1 put k v"])
        simulator.seconds(0.001)
        kinds = []
        simulator.sent = lambda message: kinds.append(type(message).__name__)
        for _ in range(20):
            leader.read(asyncio.Future.result)
            simulator.seconds(0.001)

        assert kinds.count("HeartbeatReply") >= 20
        assert kinds.count("AppendEntries") <= 6

    scenario()


@pytest.mark.long
@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.parametrize("seconds", [0, 0.7, 1.3], ids=["in the old sync", "in the truncation", "after it"])
def test_the_power_fails_while_unsynced_entries_are_replaced(seconds, seed):
    with Simulator(Plan(seed=seed, faults=FaultProfile(nodes=5, clients=1))) as simulator:
        slow = replace_unsynced_entries(simulator)
        assert simulator.coverage.counts["truncations behind a sync"]
        simulator.seconds(seconds)

        slow.stop(power=True)
        del slow.sync_seconds
        simulator.start_node(slow.node)
        simulator.seconds(1)

        assert slow.replica.applied_index == simulator.ledger.committed_index


def test_a_hint_may_be_stored_in_the_turn_that_receives_committed_entries():
    with Simulator(Plan(seed=1, faults=FaultProfile(nodes=3, clients=0))) as simulator:
        simulator.start_cluster()
        simulator.seconds(1)
        leader = simulator.require_leader()
        late = simulator.others(leader)[0]
        leader.propose_group([b"9 put k v"])
        simulator.seconds(0.1)
        simulator.clock.pause(late.node, 100_000)
        for number in range(3):  # each append carries the commit of the previous one
            leader.propose_group([b"%d put k v" % number])
            simulator.seconds(0.03)
        drain = late._owner.inbox.drain

        def drain_with_a_due_hint():
            if (inputs := drain()).messages:
                inputs.ticks, late.replica.admission.identity._note_tick = 1, 0
            return inputs

        late._owner.inbox.drain = drain_with_a_due_hint
        simulator.seconds(1)

        assert late.replica.applied_index == leader.replica.applied_index
