"""A shop with a rounding bug and its fix, as each kind of state machine, under traffic."""

from __future__ import annotations

import asyncio
import itertools
import json
import random
from collections import Counter
from contextlib import suppress

import replog
from replog import BytesSnapshot, StateMachine
from replog.sqlite import SQLiteStateMachine
from replog.storage.acceptance import AcceptanceFile
from replog.testing.shell import VirtualCluster
from replog.testing.shell.hosts import HOST
from tests.simulation.disks.support import FAST, until

PRICES = {"old": 179, "refactored": 179, "tidied": 179, "fixed": 180, "newest": 181}
"""What each code version charges."""


def as_object(price):
    class Shop(replog.Replicated):
        def __init__(self) -> None:
            self.orders: dict[int, int] = {}

        @replog.command
        def order(self, number: int) -> int:
            self.orders[number] = self.orders.get(number, 0) + price
            return self.orders[number]

        @replog.query
        def all(self) -> dict[int, int]:
            return self.orders

        @replog.query
        def has(self, number: int) -> bool:
            return number in self.orders

    return Shop()


def as_sqlite(price):
    class Shop(SQLiteStateMachine):
        schema = "CREATE TABLE orders (number INTEGER PRIMARY KEY, cents)"

        def execute(self, db, entry):
            db.execute("INSERT INTO orders VALUES (?, ?)", [int(entry.payload), price])
            return b"%d" % price

        def read(self, db, request):
            return json.dumps(db.execute("SELECT * FROM orders")).encode()

    return Shop()


def as_custom(price, *, returns_price=True):
    class Shop(StateMachine):
        def __init__(self):
            self.orders = []

        def apply(self, entry):
            self.orders.append([int(entry.payload), price])
            return b"%d" % (price if returns_price else 0)

        def query(self, request):
            return json.dumps(self.orders).encode()

        def snapshot(self):
            return BytesSnapshot(self.query(b""))

        def restore(self, source):
            self.orders = json.load(source)

    return Shop()


def as_opaque(price):
    """Neither a result nor a digest shows the price."""
    return as_custom(price, returns_price=False)


KINDS = (as_object, as_sqlite, as_custom, as_opaque)
SHOP = as_object(0)


class Shops(VirtualCluster):
    """`seen` has every price that a caller has got or read."""

    def __init__(self, kind, count=3, **node_options):
        super().__init__(self._machine, count=count, cluster_options=FAST, node_options=node_options)
        self.kind, self.versions = kind, dict.fromkeys(self.names, "old")
        self.seen, self.changed, self.transfers = {}, {}, Counter()
        self.longest_call = 0.0
        self._numbers, self._callers = itertools.count(1), []
        self._random = random.Random(self._loop.seed)

    def _machine(self):
        return self.kind(PRICES[self.versions[HOST.get().name]])

    def _make(self, name):
        self._node_options["code_version"] = self.versions[name]
        return super()._make(name)

    async def _start(self, name):
        await super()._start(name)
        self.nodes[name]._group.owner.watch_restores(lambda: self.transfers.update([name]))

    async def __aenter__(self):
        await self.start()
        await self.ready()
        await self.order(self.nodes["n1"])
        return self

    async def __aexit__(self, *_):
        await self.end_traffic()
        for name in list(self.nodes):
            self.kill(name)

    # -- the operator --

    async def by_role(self):
        """The names, the leader's first."""
        leader = await self.leader()
        return sorted(self.names, key=lambda name: name != leader)

    async def ready(self):
        await until(lambda: not any(node.not_ready_reason() for node in self.nodes.values()), "all are ready")

    async def down(self, name, how):
        await self.stop(name) if how == "stop" else self.kill(name, power=how == "power")

    async def deploy(self, version, *names):
        self.versions |= dict.fromkeys(names or self.names, version)
        await self.start(*names)

    async def roll(self, version, *names):
        for name in names:
            await self.stop(name)
            await asyncio.sleep(0.2)
            await self.deploy(version, name)
            await self.ready()

    def accept(self, name):
        AcceptanceFile(self.disks[name], "data").create()

    def blocked(self):
        return [text for node in self.nodes.values() if (text := node.status().rollout).startswith("blocked")]

    # -- the callers --

    def _note(self, orders):
        for number, price in orders.items():
            if self.seen.setdefault(number, price) != price:
                self.changed[number] = self.seen[number], price

    async def order(self, through):
        number = next(self._numbers)
        is_object = self.kind is as_object
        price = int(await (through.call(SHOP.order, number) if is_object else through.propose(b"%d" % number)))
        self._note({number: price} if price else {})
        return number

    async def orders(self, through, consistency="linearizable"):
        if self.kind is as_object:
            return await through.options(consistency=consistency).read(SHOP.all)
        return dict(json.loads(await through.query(b"", consistency)))

    def begin_traffic(self):
        self._callers = [asyncio.create_task(each()) for each in (self._call_remotely, self._call_embedded)]

    async def end_traffic(self):
        callers, self._callers = self._callers, []
        for task in callers:
            task.cancel()
        for task in callers:
            with suppress(asyncio.CancelledError):
                await task

    async def _order_and_read(self, through):
        number = await self.order(through)
        orders = await self.orders(through)
        assert number in orders
        self._note(orders)

    async def _call_remotely(self):
        async with self.client(timeout=5) as client:
            while True:
                began = self._loop.time()
                with suppress(replog.ReplogError):
                    await self._order_and_read(client)
                self.longest_call = max(self.longest_call, self._loop.time() - began)
                await asyncio.sleep(self._random.random() * 0.1)

    async def _call_embedded(self):
        while True:
            if self.nodes:
                name = self._random.choice(sorted(self.nodes))
                with suppress(replog.ReplogError, TimeoutError):
                    async with asyncio.timeout(3):
                        await self._on_machine(name, self._order_and_read(self.nodes[name]))
            await asyncio.sleep(self._random.random() * 0.1)

    # -- the properties --

    async def check(self, version, *, is_routine=True):
        """The cluster serves with `version`, and every node has every outcome that a caller saw."""
        await self.ready()
        await until(lambda: not any(node.status().rollout for node in self.nodes.values()), "the rollout ends")
        await self.end_traffic()
        last = await self.order(self.nodes[await self.leader()])
        await asyncio.sleep(0.5)
        for name, node in self.nodes.items():
            await node.read_barrier()
            orders, status = await self.orders(node, "stale"), node.status()
            self._note(orders)
            assert orders.keys() >= self.seen.keys(), name
            assert orders[last] == PRICES[version]
            assert (status.failure, status.disputed_since, status.diverged_since) == (None, None, None)
            assert not is_routine or not (status.divergences or status.repairs), status.repairs
        assert not self.changed
