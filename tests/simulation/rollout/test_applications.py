"""Rollouts of applications with timers, large databases, or snapshots that do not work."""

from __future__ import annotations

import asyncio
import itertools
import json

import pytest

from replog import BytesSnapshot
from replog.errors import MembershipRefused
from replog.raft.rules.membership import RemoveNode
from replog.sqlite import SQLiteStateMachine
from tests.integration.cluster_of_nodes import metric
from tests.simulation.disks.support import until, virtual
from tests.simulation.rollout.shop import Shops, as_custom, as_sqlite
from tests.support.sweeps import sweep


def with_timer(price):
    """An order holds its negated deadline until a timer sets its price."""

    class Shop(type(as_custom(0))):
        def apply(self, entry):
            self.orders.append([int(entry.payload), -(entry.time + 3000)])
            return b"0"

        def wakes_at(self):
            return min((-due for _, due in self.orders if due < 0), default=None)

        def advance(self, time):
            self.orders = [[number, price if 0 < -due <= time else due] for number, due in self.orders]

    return Shop()


@pytest.mark.parametrize("count", [1, 3])
@virtual
async def test_a_timer_keeps_its_outcome(count):
    async with Shops(with_timer, count) as cluster:
        leader, *followers = await cluster.by_role()
        await cluster.nodes[leader].take_snapshot()
        await cluster.roll("fixed", *followers[:1])
        await asyncio.sleep(4)
        assert await cluster.orders(cluster.nodes[leader]) == {1: 179}
        await cluster.roll("fixed", *followers[1:], leader)
        await asyncio.sleep(2)
        assert [node.state_machine.orders for node in cluster.nodes.values()] == [[[1, 179]]] * count


def failing_snapshot(price):
    machine = as_custom(price)
    machine.snapshot = lambda: 1 / 0
    return machine


def stub_snapshot(price):
    machine = as_custom(price)
    machine.snapshot, machine.restore = lambda: BytesSnapshot(b""), lambda _: None
    return machine


_PADDING = itertools.count()


def varying_snapshot(price):
    """Its bytes differ between processes, as those of a pickled set do."""
    machine, padding = as_custom(price), b" " * next(_PADDING)
    machine.snapshot = lambda: BytesSnapshot(machine.query(b"") + padding)
    return machine


@pytest.mark.parametrize("count", sweep([1, 3]))
@pytest.mark.parametrize("kind", [failing_snapshot, stub_snapshot, varying_snapshot])
@virtual
async def test_a_program_that_relies_on_its_log_can_be_edited(kind, count):
    async with Shops(kind, count, snapshot_entries=0, snapshot_bytes=0) as cluster:
        for name in cluster.names:
            await cluster.roll("refactored", name)
            await cluster.order(cluster.nodes[name])
        await cluster.stop()
        await cluster.start()
        await cluster.check("refactored", is_routine=False)


@virtual
async def test_a_stub_snapshot_is_never_installed(caplog):
    async with Shops(stub_snapshot) as cluster:
        await cluster.roll("fixed", *cluster.names)
        await asyncio.sleep(2)
        assert [node.status().snapshot_index for node in cluster.nodes.values()] == [0, 0, 0]
        assert "implement `snapshot`" in caplog.text


def large_database(price):
    class Shop(SQLiteStateMachine):
        schema = "CREATE TABLE orders (number INTEGER PRIMARY KEY, cents)"

        def execute(self, db, entry):
            if entry.payload == b"1":
                db.executemany("INSERT INTO orders VALUES (?, 0)", [[number] for number in range(25_000)])
            else:
                db.execute("UPDATE orders SET cents = ? WHERE number = 1", [price])
            return b"0"

        def read(self, db, request):
            return json.dumps(db.execute("SELECT * FROM orders WHERE number = 1")).encode()

    return Shop()


@pytest.mark.long
@virtual
async def test_a_sample_of_a_database_does_not_count_as_a_verification():
    async with Shops(large_database, 1) as cluster:
        await cluster.order(cluster.nodes["n1"])
        await asyncio.sleep(1)
        cluster.kill("n1")
        await cluster.deploy("refactored")
        await cluster.ready()
        assert "could not all be verified" in cluster.nodes["n1"].status().repairs[0].text


@virtual
async def test_the_last_node_with_the_outcomes_is_removed_only_after_the_change_of_code():
    async with Shops(as_custom, 2) as cluster:
        old, new = await cluster.by_role()
        await cluster.roll("fixed", new)
        await cluster.order(cluster.nodes[old])
        await asyncio.sleep(1)
        with pytest.raises(MembershipRefused, match="restart it with their code first"):
            await cluster.nodes[old].change_membership([RemoveNode(node=old)])
        await cluster.roll("fixed", old)
        await cluster.check("fixed")
        await cluster.nodes[await cluster.leader()].change_membership([RemoveNode(node=old)])
        await cluster.stop(old)
        await cluster.check("fixed")


@virtual
async def test_the_snapshot_that_a_rollout_fetches_counts_as_installed_and_not_as_a_repair():
    async with Shops(as_custom) as cluster:
        leader, first, second = await cluster.by_role()
        await cluster.roll("fixed", first)
        await cluster.order(cluster.nodes[leader])
        await cluster.roll("fixed", second)
        await until(lambda: cluster.transfers[first], "the snapshot is restored")
        assert metric(cluster.nodes[first], "replog_snapshots_installed_total") == cluster.transfers[first]
        assert metric(cluster.nodes[first], "replog_state_repairs_total") == 0


@virtual
async def test_commands_that_wait_for_a_switch_keep_their_order():
    async with Shops(as_custom) as cluster:
        leader, second, third = await cluster.by_role()
        await cluster.roll("refactored", second)
        tasks = [asyncio.create_task(cluster.roll("refactored", third))]
        for number in range(2, 300):
            tasks.append(asyncio.create_task(cluster.nodes[leader].propose(b"%d" % number)))
            await asyncio.sleep(0.003)
        await asyncio.gather(*tasks)
        assert await cluster.leader() != leader
        assert [*await cluster.orders(cluster.nodes[second])] == [*range(1, 300)]


@pytest.mark.long
@virtual
async def test_the_last_restart_of_a_database_needs_no_second_pause(caplog):
    caplog.set_level("INFO", "replog")
    async with Shops(as_sqlite) as cluster:
        cluster.begin_traffic()
        await cluster.roll("refactored", "n1", "n2")
        await asyncio.sleep(2)
        caplog.clear()
        await cluster.roll("refactored", "n3")
        await cluster.check("refactored")
        assert "puts code version" not in caplog.text
        assert not cluster.transfers


@pytest.mark.long
@pytest.mark.parametrize("reason", ["a read", "time"])
@virtual
async def test_an_old_database_node_that_is_not_restarted_resumes(reason):
    async with Shops(as_sqlite) as cluster:
        await cluster.roll("refactored", "n1", "n2")
        await cluster.order(leader := cluster.nodes[await cluster.leader()])
        await asyncio.sleep(1)
        assert cluster.nodes["n3"].status().applied_index < leader.applied_index
        await (cluster.nodes["n3"].read_barrier(timeout=2) if reason == "a read" else asyncio.sleep(61))
        assert cluster.nodes["n3"].status().applied_index == leader.applied_index
