"""A planned stop gives each of the node's own writes its result, or refuses it unapplied."""

import asyncio
from contextlib import suppress

import pytest

from replog.errors import NodeStopped, OutcomeUnknown
from replog.testing.shell import VirtualCluster, run
from tests.machinery.mutants.planting import Edit, edited
from tests.simulation.disks.support import virtual
from tests.simulation.test_shell_faults import Log


async def stop_under_traffic(count, is_leader):
    async with VirtualCluster(Log, count=count) as cluster:
        leader = await cluster.leader()
        name = next(each for each in cluster.names if (each == leader) == is_leader)
        node, acknowledged = cluster.nodes[name], []
        await cluster.advance(1)

        async def write(number, propose):
            with suppress(NodeStopped):
                while True:
                    await propose(command := b"%d %d" % (number, len(acknowledged)))
                    acknowledged.append(command)
                    await asyncio.sleep(number / 5000)

        with cluster.machine(name):
            ways = [node.propose, node.submit, lambda command: node.propose_many([command])] * 3
            writers = asyncio.gather(*(write(*each) for each in enumerate(ways, 1)), return_exceptions=True)
        await cluster.advance(0.1)
        await cluster.stop(name)
        assert [each for each in await writers if each] == []

        await cluster.start(name)
        await cluster.advance(2)
        assert sorted(cluster.nodes[name].state_machine.commands) == sorted(acknowledged) != []


@pytest.mark.long
@pytest.mark.parametrize(("count", "is_leader"), [(3, False), (3, True), (1, True)])
@pytest.mark.parametrize("seed", range(3))
def test_no_outcome_is_left_unknown(count, is_leader, seed):
    run(stop_under_traffic(count, is_leader), seed=seed)


@virtual
async def test_a_write_that_cannot_finish_delays_the_stop_only_briefly():
    async with VirtualCluster(Log) as cluster:
        name = min({*cluster.names} - {await cluster.leader()})
        with cluster.machine(name):
            await cluster.nodes[name].propose(b"first")
            cluster.cut(name)
            write = cluster.nodes[name].submit(b"second")
        await cluster.advance(0.01)

        await asyncio.wait_for(cluster.stop(name), 3)

        with pytest.raises(OutcomeUnknown):
            await write


async def unapplied_after_a_leaders_stop():
    """Count the entries that are left for the next start, which may have other code."""
    async with VirtualCluster(Log) as cluster:
        leader = await cluster.leader()
        replica = cluster.nodes[leader]._group.owner.replica
        await cluster.advance(1)

        async def write(node):
            with suppress(NodeStopped):
                while True:
                    await node.propose(b"command")

        writers = []
        for name in [*cluster.names] * 3:
            with cluster.machine(name):
                writers.append(asyncio.create_task(write(cluster.nodes[name])))
            await cluster.advance(0.0037)
        await cluster.stop(leader)
        for writer in writers:
            writer.cancel()
        return replica.core.last_index - replica.applied_index


@pytest.mark.long
def test_a_former_leader_applies_what_it_has_stored_during_the_wait():
    def unapplied():
        return sum(run(unapplied_after_a_leaders_stop(), seed=seed) for seed in range(3))

    assert unapplied() == 0
    with edited(Edit("replog.node.operations", "let_writes_finish", "await _apply_rest(group)", "pass")):
        assert unapplied() > 0
