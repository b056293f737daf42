"""A `DiskStateMachine` without a digest is compared by its snapshot before anything is sent."""

import asyncio
import json
import logging
from pathlib import Path

import pytest

from replog import BytesSnapshot, DiskStateMachine, LocalFailure
from replog.replica.audit.mixed.provisional import ProvisionalState
from replog.replica.audit.mixed.whole_digest import WholeDigest
from replog.testing.shell import run
from tests.machinery.mutants.planting import edit, edited
from tests.simulation.disks.support import until, virtual
from tests.simulation.rollout.shop import Shops

pytestmark = pytest.mark.usefixtures("old_versions")


class Shop(DiskStateMachine):
    """Its results do not show the price, and its snapshot has only what was flushed."""

    failure = None

    def __init__(self, price):
        self.price, self.orders = price, []

    def open(self, directory):
        self.path = Path(directory, "orders")
        if not self.path.exists():
            return None
        self.orders, record = json.loads(self.path.read_text())
        return bytes.fromhex(record)

    def apply(self, entry):
        self.orders.append([int(entry.payload), self.price])
        return b"0"

    def query(self, request):
        return json.dumps(self.orders).encode()

    def checkpoint(self, checkpoint):
        orders = self.orders[:]

        def flush():
            if self.failure:
                raise self.failure
            self.path.write_text(json.dumps([orders, checkpoint.encode().hex()]))

        return flush

    def snapshot(self):
        return self

    def write(self, sink):
        stored = json.loads(self.path.read_text())[0] if self.path.exists() else []
        BytesSnapshot(json.dumps(stored).encode()).write(sink)

    def restore(self, source):
        self.path.unlink(missing_ok=True)
        self.orders = json.load(source)


async def deployment(version, order, **options):
    """Return the number of transfers."""
    async with Shops(Shop, **options) as cluster:
        names = await cluster.by_role()
        cluster.begin_traffic()
        await cluster.roll(version, *(names[each] for each in order))
        await cluster.check(version)
        return cluster.transfers.total()


@pytest.mark.long
@pytest.mark.parametrize("seed", [1, 2, 3])
@pytest.mark.parametrize("order", [(1, 2, 0), (0, 1, 2)])
def test_an_equal_state_is_not_copied(order, seed):
    assert run(deployment("refactored", order), seed=seed) == 0


def test_an_older_cluster_version_logs_no_such_digest():
    assert run(deployment("refactored", (1, 2, 0), cluster_version_max=15), seed=1) > 0


async def a_changed_price_is_deployed():
    async with Shops(Shop) as cluster:
        leader, *followers = await cluster.by_role()
        for name in cluster.names:  # the files are equal until the next flush
            await cluster.nodes[name].read_barrier()
            await cluster.nodes[name].take_snapshot()
        await cluster.roll("fixed", followers[0])
        cluster.seen[await cluster.order(cluster.nodes[leader])] = 179
        await cluster.roll("fixed", followers[1], leader)
        await cluster.check("fixed")


def test_a_state_that_differs_is_copied_and_both_nodes_log_that(caplog):
    caplog.set_level(logging.INFO, "replog")

    run(a_changed_price_is_deployed(), seed=1)

    assert "sends its snapshot at index" in caplog.text
    assert "has sent its snapshot at index" in caplog.text
    assert "because other code has built this node's state" in caplog.text


async def the_exact_node_is_lost_at_the_switch():
    """A provisional state stays off the disk, so that the previous code can still rebuild it."""
    async with Shops(Shop) as cluster:
        leader, first, second = await cluster.by_role()
        await cluster.roll("fixed", first)
        await cluster.order(cluster.nodes[leader])
        replica, machine = cluster.nodes[first]._group.owner.replica, cluster.nodes[first].state_machine
        await until(lambda: replica.state.trust.provisional.is_provisional, "it applies the order")
        cluster.kill(leader)
        cluster.kill(second)
        await asyncio.sleep(5)

        for _ in range(5):
            replica.state.trust.provisional.digest_for_switch()
            await asyncio.sleep(0.1)

        assert [price for _, price in machine.orders] == [179, 180]
        assert [price for _, price in json.loads(machine.path.read_text())[0]] == [179]


def test_a_provisional_state_is_not_flushed_without_an_exact_peer():
    run(the_exact_node_is_lost_at_the_switch(), seed=1)


@virtual
async def test_a_failed_flush_stops_its_node():
    async with Shops(Shop) as cluster:
        leader, *followers = await cluster.by_role()
        await cluster.roll("refactored", followers[0])
        await cluster.order(cluster.nodes[leader])
        failing = cluster.nodes[followers[0]]
        failing.state_machine.failure = LocalFailure("the disk has failed")
        await cluster.stop(followers[1])
        await cluster.deploy("refactored", followers[1])

        await until(lambda: failing.failure is not None, "the node stops")
        assert "the disk has failed" in str(failing.failure)


@pytest.mark.long
@pytest.mark.parametrize(
    ("scenario", "mutant"),
    [
        (a_changed_price_is_deployed, edit(WholeDigest._digest_snapshot, "if flush is not None:", "if False:")),
        (the_exact_node_is_lost_at_the_switch, edit(ProvisionalState.digest_for_switch, "bool(may_flush)", "True")),
    ],
)
def test_the_scenario_finds_its_mutant(scenario, mutant):
    with edited(mutant), pytest.raises(AssertionError):
        run(scenario(), seed=1)


@virtual
async def test_a_voter_that_sends_no_report_does_not_block_the_change_of_code():
    async with Shops(Shop) as cluster:
        leader, follower, silent = await cluster.by_role()
        await cluster.order(cluster.nodes[leader])
        await asyncio.sleep(3)
        for name in cluster.names:
            cluster.kill(name)
        await cluster.deploy("refactored", leader, follower)
        await cluster.leader()
        await cluster.deploy("refactored", silent)
        cluster.nodes[silent]._group.owner.replica.state.auditor.reporter.send = lambda *_, **__: ()

        assert await asyncio.wait_for(cluster.order(cluster.nodes[leader]), 20) == 3
