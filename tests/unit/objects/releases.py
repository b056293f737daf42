"""Successive releases of one application, and a cluster in which each node runs one of them."""

from dataclasses import dataclass

import replog
from replog.objects import Queue
from replog.testing.shell import VirtualCluster
from replog.testing.shell.hosts import HOST


@dataclass
class Sale:
    item: str
    colour: str = ""


class Store(replog.Replicated):
    """Release 1."""

    def __init__(self) -> None:
        self.prices: dict[str, float] = {}
        self.sales: list[Sale] = []
        self.visits = 0

    @replog.command
    def put(self, name: str, price: float) -> None:
        self.prices[name] = price

    @replog.command
    def sell(self, sale: Sale) -> int:
        self.sales.append(sale)
        return len(self.sales)

    @replog.query
    def price(self, name: str) -> float:
        return self.prices[name]


@replog.renamed_from(color="colour")
@dataclass
class NewSale:
    item: str
    color: str = ""
    number: int = 0


@replog.removed("visits")
@replog.renamed_from("Store", catalog="prices")
class Shop(replog.Replicated):
    """Release 2: renames of every kind, a removal, additions, and a migration in place."""

    def __init__(self) -> None:
        self.catalog: dict[str, float] = {}
        self.sales: list[NewSale] = []
        self.changes = 0

    @replog.renamed_from("put", product="name")
    @replog.command
    def offer(self, product: str, note: str = "", price: float = 0.0) -> None:
        self.catalog[product] = price
        self.changes += 1

    @replog.command
    def sell(self, sale: NewSale) -> int:
        self.sales.append(NewSale(sale.item, sale.color, len(self.sales) + 1))
        return len(self.sales)

    @replog.command(since=2)
    def withdraw(self, product: str) -> None:
        del self.catalog[product]

    @replog.renamed_from("price", product="name")
    @replog.query
    def price_of(self, currency: str = "EUR", product: str = "") -> float:
        return self.catalog[product]

    @replog.migration(2)
    def double_prices(self) -> None:
        """It does not commute with `offer`, so it must run at the same index everywhere."""
        self.catalog = {product: 2 * price for product, price in self.catalog.items()}


class CentShop(replog.Replicated):
    """Release 3: an attribute changes its type, and a command its effect."""

    def __init__(self) -> None:
        self.catalog: dict[str, list[int]] = {}
        self.sales: list[NewSale] = []

    @replog.command
    def offer(self, product: str, note: str = "", price: float = 0.0) -> None:
        self.catalog.setdefault(product, []).append(round(100 * price))

    @replog.command
    def sell(self, sale: NewSale) -> int:
        self.sales.append(sale)
        return len(self.sales)

    @replog.query
    def history(self, product: str) -> list[int]:
        return self.catalog[product]

    @replog.query
    def everything(self) -> tuple[dict[str, list[int]], list[NewSale]]:
        return self.catalog, self.sales

    @replog.migration(3, previous=Shop)
    def to_cents(self, old: Shop) -> None:
        self.catalog = {product: [round(100 * price)] for product, price in old.catalog.items()}


def release_1():
    return [Store(), replog.named("post", Queue[str]())]


def release_2():
    return [Shop(), replog.named("mails", Queue[str](), renamed_from="post")]


def release_3():
    return [replog.named("Shop", CentShop(), renamed_from="Store"), replog.removed("post", "mails")]


class Fleet(VirtualCluster):
    """`releases` has each node's factory of objects."""

    def __init__(self, release, count=3, **node_options):
        self.releases = {}
        super().__init__(
            lambda: self.releases.get(HOST.get().name, release)(),
            count=count,
            cluster_options={"state_digest_entries": 4},
            node_options={"snapshot_replay_seconds": 0, **node_options},  # so that a restart replays
        )

    async def deploy(self, release, *names):
        for name in names or self.names:
            self.releases[name] = release
            if name in self.nodes:
                await self.stop(name)
            await self.start(name)
            await self.advance(1)

    async def states(self):
        """The attributes of each node's objects, once it is up to date."""
        await self.advance(1)
        return [
            {each.name: vars(each.instance) for each in node.state_machine.own_hosted} for node in self.nodes.values()
        ]

    async def state(self):
        first, *others = await self.states()
        assert all(each == first for each in others), [first, *others]
        assert not [node.failure for node in self.nodes.values() if node.failure]
        return first
