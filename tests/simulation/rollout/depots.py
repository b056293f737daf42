"""Generates the releases of a shop whose stock moves to a new object, and runs them."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

from replog.errors import IncompatibleSchema
from tests.simulation.disks.support import FAST, until
from tests.simulation.rollout.service import Service

WAYS = ("alone", "one by one", "together", "a member is down", "without code versions")
_BODIES = {"double": "self.till *= 2", "tip": "self.till += 1000"}


@dataclass(frozen=True)
class Depot:
    has_stock: bool = True
    has_inventory: bool = False
    has_counter: bool = True
    removed: tuple[str, ...] = ()
    migrations: tuple[str, ...] = ()
    """The names of the shop's migrations, from version 2 on."""

    @property
    def source(self):
        migrations = "".join(
            f"    @replog.migration({version})\n    def {name}(self):\n        {_BODIES[name]}\n"
            for version, name in enumerate(self.migrations, 2)
        )
        return f"""
import replog

@replog.removed(*{self.removed})
class Shop(replog.Replicated):
    def __init__(self) -> None:
        self.till = 0
        {"self.stock: list[int] = []" * self.has_stock}
        {"self.counter = 0" * self.has_counter}
        self.inventory = None

    @replog.command
    def order(self, number: int) -> bool:
        self.till += 1
        {"self.counter += 1" * self.has_counter}
        ({"self.inventory.items" if self.has_inventory else "self.stock"}).append(number)
        return {self.has_counter}

    @replog.query
    def view(self) -> tuple[int, list[int], int]:
        items = {"self.inventory.items" if self.has_inventory else "self.stock"}
        return self.till, items, getattr(self, "counter", 0)
{migrations}

class Inventory(replog.Replicated):
    def __init__(self, shop) -> None:
        self.shop = shop
        self.items: list[int] = []

    @replog.migration(2)
    def take_over(self):
        self.items = list(self.shop.stock)

    @replog.command
    def clear(self) -> None:
        self.items.clear()

def objects():
    shop = Shop()
    del shop.inventory
    if not {self.has_inventory}:
        return [shop]
    shop.inventory = Inventory(shop)
    return [shop, shop.inventory]
"""


class Depots(Service):
    """Has the plain model of the shop: its till, its items and its counter."""

    def __init__(self, way, release=None, **options):
        release = release or Depot()
        settings = {**FAST, "state_digest_entries": 0} if way == "without code versions" else FAST
        super().__init__(release, 1 if way == "alone" else 3, cluster_options=settings, **options)
        self.shop, self.way = self._load("", release.source)[0], way
        self.till, self.items, self.counter = 0, [], 0

    async def order(self):
        has_counter = await self.caller.call(self.shop.order, len(self.items))
        self.till, self.counter = self.till + 1, (self.counter + 1) * has_counter
        self.items.append(len(self.items))

    async def release(self, release):
        if self.way == "a member is down" and "n3" in self.nodes:
            await self.stop("n3")
        if self.way == "without code versions":  # nothing would correct a replay by the new code
            await asyncio.sleep(1)
            for node in self.nodes.values():
                await node.take_snapshot()
        is_rolling = self.way in ("one by one", "a member is down")
        for names in [[name] for name in self.names] if is_rolling else [self.names]:
            await self.deploy(release, *names)
            await until(lambda names=names: not any(self.nodes[name].not_ready_reason() for name in names))
        await asyncio.sleep(1)

    async def refusal_of(self, release):
        """Return why a node does not start with `release`, and start it with its former code."""
        former = self.sources["n1"]
        try:
            await self.deploy(release, "n1")
        except IncompatibleSchema as error:
            await self.deploy(former, "n1")
            await self.ready()
            return str(error)
        raise AssertionError("the release has started")

    async def compare(self):
        await self.order()
        await self._until_empty(lambda node: node.status().rollout, "the rollout ends")
        for name, node in self.nodes.items():
            await node.read_barrier()
            view = await node.options(consistency="stale").read(self.shop.view)
            assert view == (self.till, self.items, self.counter), name
            assert (node.failure, node.status().divergences) == (None, 0)
