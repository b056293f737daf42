"""`changes(x)` reports the commands and the timers of other objects that have changed `x`."""

import asyncio
from contextlib import suppress

import pytest

import replog
from replog.errors import HistoryCompacted
from replog.testing.shell import VirtualCluster, run
from tests.machinery.mutants.planting import Edit, edited
from tests.simulation.audit.support import SHORT_LOG
from tests.simulation.disks.support import FAST, until, whole
from tests.support.object_states import overwrite

pytestmark = pytest.mark.slow


class Stock(replog.Replicated):
    def __init__(self) -> None:
        self.count: int = 0

    @replog.command
    def add(self, amount: int) -> None:
        self.count += amount

    @replog.query
    def get(self) -> int:
        return self.count


class Shop(replog.Replicated):
    def __init__(self, stock: Stock) -> None:
        self.stock = stock
        self.seen: int = 0

    @replog.command
    def sell(self, amount: int) -> None:
        self.stock.add(-amount)
        if amount == 13:
            raise ValueError("unlucky")

    @replog.command
    def try_to_sell(self, amount: int) -> None:
        with suppress(ValueError):
            self.sell(amount)

    @replog.command
    def look(self, padding: str = "") -> None:
        self.seen += self.stock.get()


class Supplier(replog.Replicated):
    def __init__(self, stock: Stock) -> None:
        self.stock = stock
        self.now: int = 0
        self.due: int | None = None
        self.wakes: bool = False

    @replog.command
    def order(self, delay_ms: int, wakes: bool) -> None:
        """Unless it `wakes` the leader, the delivery happens in the entry of the next command."""
        self.due, self.wakes = self.now + delay_ms, wakes

    def advance(self, time: int) -> None:
        self.now = time
        if self.due is not None and self.due <= time:
            self.due = None
            self.stock.add(100)

    def wakes_at(self) -> int | None:
        return self.due if self.wakes else None


class Farm(Supplier):
    pass


def objects():
    stock = Stock()
    return [stock, Shop(stock), Supplier(stock), Farm(stock)]


STOCK, SHOP, SUPPLIER, FARM = objects()
OF_STOCK = [
    "Stock.add(amount=5)",
    "Shop.sell(amount=2)",
    "Supplier.advance",
    "Farm.advance",
    "Supplier.advance",
    "Shop.sell(amount=3)",
    "Stock.add(amount=1)",
]


async def trade(client):
    """Make the changes `OF_STOCK`, among calls that leave the stock as it is."""
    await client.call(STOCK.add, 5)
    await client.call(SHOP.look)
    await client.call(SHOP.sell, 2)
    with pytest.raises(ValueError, match="unlucky"):
        await client.call(SHOP.sell, 13)
    await client.call(SHOP.try_to_sell, 13)
    await client.call(SUPPLIER.order, 100, True)
    await asyncio.sleep(1)
    await client.call(SUPPLIER.order, 200, False)
    await client.call(FARM.order, 200, False)
    await asyncio.sleep(0.3)
    await client.call(SHOP.sell, 3)
    await client.call(STOCK.add, 1)


def shops(**node_options):
    return VirtualCluster(objects, cluster_options=FAST, node_options=node_options)


def text_of(change):
    return change.name if change.name.endswith(".advance") else str(change)


async def drained(changes):
    """Return all changes that arrive without a pause."""
    found = []
    with suppress(TimeoutError):
        while True:
            found.append(await asyncio.wait_for(anext(changes), 0.5))
    return found


async def texts(changes):
    return [text_of(each) for each in await drained(changes)]


async def on_nodes_and_clients():
    async with shops() as cluster, cluster.client() as client:
        await whole(cluster)
        readers = [client, *cluster.nodes.values()]
        live = [each.changes(STOCK, since=0) for each in readers]
        first = [asyncio.ensure_future(anext(each)) for each in live]

        await trade(client)

        for reader, changes, change in zip(readers, live, first, strict=True):
            assert [text_of(await change), *await texts(changes)] == OF_STOCK
            assert await texts(reader.changes(STOCK, since=0)) == OF_STOCK


@pytest.mark.long
def test_each_change_arrives_once_and_in_order_without_the_class_that_made_it():
    run(on_nodes_and_clients(), seed=1)


async def a_waiting_reader():
    async with shops() as cluster, cluster.client() as client:
        await client.call(SUPPLIER.order, 1_000, True)
        before, index = await client.read_with_index(STOCK.get)

        async with asyncio.timeout(2):
            change = await anext(client.changes(STOCK, since=index))

        assert (before, change.name, change.arguments) == (0, "Supplier.advance", {"time": change.time})
        assert await client.read_with_index(STOCK.get) == (100, change.index)


@pytest.mark.long
def test_a_timer_wakes_a_waiting_client_and_has_the_index_of_the_state_that_it_made():
    run(a_waiting_reader(), seed=1)


async def both_objects():
    async with shops() as cluster, cluster.client() as client:
        await trade(client)

        found = await texts(client.changes(STOCK, SHOP, since=0))
        assert [each for each in found if not each.startswith(("Shop.look", "Shop.try"))] == OF_STOCK
        assert len(found) == len(OF_STOCK) + 2
        found = await texts(cluster.nodes["n1"].changes(since=0))
        assert [each for each in found if each in OF_STOCK] == OF_STOCK
        assert await texts(client.changes(FARM, since=0)) == ["Farm.order(delay_ms=200, wakes=False)"]


def test_a_reader_of_both_objects_gets_a_command_once():
    run(both_objects(), seed=1)


async def resuming():
    async with shops() as cluster, cluster.client() as client:
        await trade(client)
        changes, found = client.changes(STOCK, since=0), []

        for count in range(1, len(OF_STOCK) + 1):
            found.append(change := await anext(changes))
            for since in (change.position, change.index, changes.index, changes.index.position):
                assert await texts(client.changes(STOCK, since=since)) == OF_STOCK[count:], since

        assert len({each.index for each in found[3:6]}) == 1, "two timers and a command share no entry"


@pytest.mark.long
def test_a_reader_resumes_after_any_change_and_neither_skips_nor_repeats_one():
    run(resuming(), seed=1)


async def a_restart_from_snapshots():
    async with shops() as cluster, cluster.client() as client:
        await trade(client)
        await whole(cluster)
        for node in cluster.nodes.values():
            await node.take_snapshot()
        await cluster.stop(*cluster.names)
        await cluster.start()
        await whole(cluster)

        await trade(client)

        for reader in (client, *cluster.nodes.values()):
            assert await texts(reader.changes(STOCK, since=0)) == 2 * OF_STOCK


@pytest.mark.long
def test_the_changes_survive_a_restart_from_a_snapshot():
    run(a_restart_from_snapshots(), seed=1)


async def a_catch_up_by_snapshot():
    async with shops(**SHORT_LOG) as cluster, cluster.client() as client:
        leader, keeper, behind = await whole(cluster)
        await cluster.stop(behind)
        await trade(client)
        for _ in range(10):
            await client.call(SHOP.look, "x" * 4_000)
        await cluster.nodes[leader].take_snapshot()
        await asyncio.sleep(2)
        await cluster.start(behind)
        await whole(cluster)
        assert cluster.nodes[behind].status().first_index > 20 > cluster.nodes[keeper].status().first_index

        await trade(client)

        async with cluster.client([cluster.addresses[behind]]) as its_client:
            for reader in (its_client, cluster.nodes[behind], cluster.nodes[leader]):
                assert await texts(reader.changes(STOCK, since=0)) == 2 * OF_STOCK


@pytest.mark.long
def test_a_node_that_has_caught_up_by_a_snapshot_reports_the_changes_before_and_after_it():
    run(a_catch_up_by_snapshot(), seed=1)


async def a_repair():
    async with shops(**SHORT_LOG) as cluster, cluster.client() as client:
        *others, wrong = await whole(cluster)
        await trade(client)
        for _ in range(10):
            await client.call(SHOP.look, "x" * 4_000)
        for name in others:
            await cluster.nodes[name].take_snapshot()
        await asyncio.sleep(1)

        overwrite(cluster.nodes[wrong].state_machine.hosted["Shop"], seen=-1)
        await until(lambda: cluster.nodes[wrong].state_machine.own_objects[1].seen > 0, "a repair", seconds=10)
        await whole(cluster)

        for node in cluster.nodes.values():
            with suppress(HistoryCompacted):
                assert await texts(node.changes(STOCK, since=0)) == OF_STOCK


@pytest.mark.long
def test_a_node_that_has_the_entries_but_not_their_effects_reports_no_stream_with_gaps():
    run(a_repair(), seed=1)


_EFFECTS = "replog.objects.execution.effects"


@pytest.mark.long
@pytest.mark.parametrize(
    ("scenario", "edit"),
    [
        (on_nodes_and_clients, Edit(_EFFECTS, "Effects.note", "each is not hosted and", "False and")),
        (
            on_nodes_and_clients,
            Edit("replog.objects.transactions.workspace", "Workspace.prepare", "commit.checksum != before", "True"),
        ),
        (a_restart_from_snapshots, Edit(_EFFECTS, "Effects.restore", "in records", "in ()")),
        (a_repair, Edit("replog.replica.applied_commands", "AppliedCommands.forget_compacted", "last[0]", "0")),
        (resuming, Edit("replog.objects.changes", "_start_of", " - bool(timer)", "")),
        (resuming, Edit("replog.objects.changes", "_items_of", "(index, name) > delivered", "True")),
    ],
    ids=[
        "nothing is noted",
        "a read is noted",
        "a snapshot forgets",
        "a gap is silent",
        "a position skips",
        "a position repeats",
    ],
)
def test_the_scenario_finds_its_mutant(scenario, edit):
    with edited(edit), pytest.raises(AssertionError):
        run(scenario(), seed=1)
