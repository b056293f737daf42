"""`replog.now`, `random` and `uuid4` give the same values on every node and in every replay."""

import asyncio
import time
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from uuid import UUID

import pytest

import replog
from replog.cluster_version import VERSION_9
from replog.system.wall_clock import clocks
from replog.testing import cluster, virtual_time
from replog.testing.shell.loop import VirtualLoop
from replog.testing.simulator.clock import VirtualClock

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("old_versions")]


@dataclass
class Order:
    item: str
    id: UUID = field(default_factory=replog.uuid4)
    at: datetime = field(default_factory=replog.now)


class Shop(replog.Replicated):
    def __init__(self) -> None:
        self.orders: list[Order] = []
        self.draws: list[float] = []
        self.due: int | None = None

    @replog.command
    def place(self, item: str) -> Order:
        order = Order(item)
        if item == "invalid":
            raise ValueError(order.id)
        self.orders.append(order)
        self.draws += [replog.random().gauss(0, 1), replog.random().randrange(10**30) % 97]
        if item == "late":
            raise ValueError(order.id)
        return order

    @replog.command
    def reorder_at(self, time: int) -> None:
        self.due = time

    def advance(self, time: int) -> None:
        if self.due is not None and self.due <= time:
            self.due = None
            self.orders.append(Order("timer"))

    def wakes_at(self) -> int | None:
        return self.due

    @replog.query
    def all(self) -> list[Order]:
        return self.orders


SHOP = Shop()


def is_recent(moment):
    return abs(replog.now() - moment) < timedelta(seconds=0.2)


def test_the_simulator_does_not_keep_the_clock():
    clock = VirtualClock(VirtualLoop(1))
    clock.run_until(1)
    clock.close()

    assert not clocks.virtual


def test_without_a_cluster_they_are_the_local_clock_and_randomness():
    shop = Shop()

    first, second = shop.place("a"), shop.place("b")

    assert first.id != second.id
    assert first.id.version == 4
    assert abs(first.at - datetime.fromtimestamp(time.time(), UTC)) < timedelta(minutes=1)


@pytest.mark.long
@pytest.mark.parametrize("has_snapshot", [False, True])
def test_acknowledged_values_survive_rollbacks_and_restarts(has_snapshot):
    with cluster(Shop) as nodes:
        placed = []
        for number in range(12):
            placed.append(nodes.call(SHOP.place, str(number)))
            assert is_recent(placed[-1].at)
            with pytest.raises(ValueError, match="-4"):
                nodes.call(SHOP.place, ["invalid", "late"][number % 2])
            if has_snapshot and number == 5:
                nodes.run(nodes.nodes["n2"].take_snapshot())
        for name in ("n1", "n2", "n3"):
            nodes.restart(name)
            nodes.advance(3)

        assert [nodes.run(each.read(SHOP.all)) for each in nodes.nodes.values()] == [placed] * 3
        assert len({each.id for each in placed}) == 12


@virtual_time
async def test_the_commands_of_one_batch_get_different_ids():
    async with cluster(Shop) as nodes:
        leader = nodes.nodes[await nodes.leader()]
        placed = await asyncio.gather(*(leader.call(SHOP.place, "a") for _ in range(150)))
        with pytest.raises(ValueError, match="-4"):
            await leader.call(SHOP.place, "late")

        assert len({each.id for each in placed}) == 150
        assert await leader.read(SHOP.all) == placed


@pytest.mark.long
def test_the_time_is_right_after_an_outage_of_the_whole_cluster():
    with cluster(Shop) as nodes:
        first = nodes.call(SHOP.place, "a")
        for name in ("n1", "n2", "n3"):
            nodes.kill(name)
        nodes.advance(86_400)
        for name in ("n1", "n2", "n3"):
            nodes.restart(name)

        second = nodes.call(SHOP.place, "b")

        assert is_recent(second.at)
        assert second.at - first.at > timedelta(days=1)


@pytest.mark.parametrize(("step_seconds", "is_followed"), [(-2, False), (-3600, True), (3600, True)])
def test_time_follows_the_leaders_clock_except_for_a_small_step_back(step_seconds, is_followed):
    with cluster(Shop) as nodes:
        first, read = nodes.call(SHOP.place, "a"), clocks.virtual[-1]
        clocks.virtual.append(lambda: read() + step_seconds)
        try:
            second = nodes.call(SHOP.place, "b")
            assert is_recent(second.at) == is_followed
            assert is_followed or second.at >= first.at
        finally:
            clocks.virtual.pop()


@pytest.mark.long
def test_a_timer_gets_them_too():
    with cluster(Shop) as nodes:
        began = nodes.call(SHOP.place, "a").at
        nodes.call(SHOP.reorder_at, 10_000)
        nodes.advance(15)
        before = nodes.read(SHOP.all)
        with pytest.raises(ValueError, match="-4"):
            nodes.call(SHOP.place, "late")

        assert nodes.read(SHOP.all) == before
        assert timedelta(seconds=9) < before[1].at - began < timedelta(seconds=11)


def test_an_older_cluster_version_refuses_the_command():
    with cluster(Shop, node_options={"cluster_version_max": VERSION_9}) as nodes:
        with pytest.raises(replog.UpgradePending, match="cluster version 10"):
            nodes.call(SHOP.place, "a")
        assert nodes.read(SHOP.all) == []


@dataclass
class BareOrder:
    item: str


def release(order_type, *, migrates=False):
    class Book(replog.Replicated):
        orders: list[order_type]

        def __init__(self) -> None:
            self.orders = []

        @replog.command
        def add(self, order: order_type) -> None:
            self.orders.append(order)
            if order.item == "late":
                raise ValueError("late")

        @replog.query
        def all(self) -> list[order_type]:
            return self.orders

        if migrates:

            @replog.migration(2)
            def add_gift(self) -> None:
                self.orders.append(Order("gift"))

    return Book


@pytest.mark.long
@pytest.mark.parametrize("migrates", [False, True])
def test_new_fields_and_migrations_get_the_same_values_everywhere(migrates):
    old, new = release(BareOrder), release(Order, migrates=migrates)
    deployed = [old]
    with cluster(lambda: deployed[-1]()) as nodes:
        for item in "ab":
            nodes.call(old().add, BareOrder(item))
        deployed.append(new)
        for name in ("n1", "n2", "n3"):
            nodes.run(nodes.virtual.stop(name))
            nodes.restart(name)
            nodes.advance(5)
        nodes.call(old().add, BareOrder("from an old client"))
        orders = nodes.read(new().all)
        with pytest.raises(ValueError, match="late"):
            nodes.call(new().add, Order("late"))
        nodes.restart("n1")
        nodes.advance(5)

        assert [nodes.run(each.read(new().all)) for each in nodes.nodes.values()] == [orders] * 3
        assert len({each.id for each in orders}) == 3 + migrates
        assert all(replog.now() - each.at < timedelta(minutes=1) for each in orders)
