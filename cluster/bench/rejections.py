"""The CPU time of a call that validates and raises, beside one that succeeds, by kind of value.

`python -m cluster.bench.rejections` measures an order service on three nodes instead: its rate with
and without rejections, and the elections that they cause.
"""

from __future__ import annotations

import argparse
import asyncio
import socket
import tempfile
import time
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal
from itertools import count
from typing import Any, Final, NamedTuple, TypedDict
from uuid import UUID

import attrs
import msgspec
import pydantic

import replog
from cluster.bench.tables import Lines, header, row
from replog.server.local import LocalCluster

_CALLS: Final = 100
_ROUNDS: Final = 3
_FILL_ORDERS: Final = 500
_CALLERS: Final = 32


@dataclass
class _Dataclass:
    limit: int


class _Struct(msgspec.Struct):
    limit: int


@attrs.define
class _Attrs:
    limit: int


class _Model(pydantic.BaseModel):
    limit: int


class _Tuple(NamedTuple):
    limit: int


class _Typed(TypedDict):
    limit: int


class _Kind(NamedTuple):
    name: str
    hint: Any
    make: Callable[[range], Any]
    read: Callable[[Any, int], Any] = lambda values, key: values[key]


def _records(name: str, cls: Any) -> _Kind:
    def make(keys: range) -> dict[int, Any]:
        return {key: cls(limit=1) for key in keys}

    return _Kind(f"`dict` of {name}", dict[int, cls], make, lambda values, key: values[key].limit)


_KINDS: Final = (
    _Kind("`dict` of `int`", dict[int, int], lambda keys: dict.fromkeys(keys, 1)),
    _Kind("`dict` of `Decimal`", dict[int, Decimal], lambda keys: dict.fromkeys(keys, Decimal(1))),
    _Kind("`defaultdict`", defaultdict[int, int], lambda keys: defaultdict(int, dict.fromkeys(keys, 1))),
    _Kind("`OrderedDict`", OrderedDict[int, int], lambda keys: OrderedDict.fromkeys(keys, 1)),
    _Kind("`Counter`", Counter[int], Counter),
    _Kind("`list`", list[int], list),
    _Kind("`deque`", deque[int], deque),
    _Kind(
        "`set`",
        set[int],
        set,
        lambda values, key: key in values,
    ),
    _records("dataclasses", _Dataclass),
    _records("msgspec structs", _Struct),
    _records("attrs classes", _Attrs),
    _records("pydantic models", _Model),
    _records("`NamedTuple`s", _Tuple),
    _Kind(
        "`dict` of `TypedDict`s",
        dict[int, _Typed],
        lambda keys: {key: {"limit": 1} for key in keys},
        lambda values, key: values[key]["limit"],
    ),
)


def _account(kind: _Kind) -> Any:
    class Account(replog.Replicated):
        def __init__(self) -> None:
            self.values, self.spent = kind.make(range(0)), 0

        @replog.command
        def fill(self, items: int) -> None:
            self.values = kind.make(range(items))

        @replog.command
        def spend(self, key: int, amount: int) -> None:
            self._check(key, amount)
            self.spent += amount

        def _check(self, key: int, amount: int) -> None:
            if kind.read(self.values, key) < amount:
                raise ValueError("over the limit")

    Account.__annotations__ = {"values": kind.hint, "spent": int}
    return Account()


async def rejections(items: int) -> Lines:
    yield header(
        f"{items:,} items in a", "Succeeds, µs", "Validates and raises, µs", "Missing key, µs", "Highest ratio"
    )
    for kind in _KINDS:
        with socket.create_server(("127.0.0.1", 0)) as probe:
            address = f"127.0.0.1:{probe.getsockname()[1]}"
        cluster = replog.ClusterConfig(initial_members={"n1": address}, state_digest_entries=0)
        with tempfile.TemporaryDirectory() as directory:
            config = replog.NodeConfig(
                node_id="n1", data_dir=directory, bind_address=address, snapshot_replay_seconds=0
            )
            async with replog.Node(cluster, config, account := _account(kind)) as node:
                await node.options(timeout=60).call(account.fill, items)
                costs = [await _microseconds(node, account, *each) for each in ((1, 1), (1, 2), (items, 1))]
        ratio = max(costs[1:]) / costs[0]
        yield f"| {kind.name} | {' | '.join(f'{each:.0f}' for each in costs)} | {ratio:.1f} |"


async def _microseconds(node: replog.Node, account: Any, key: int, amount: int) -> float:
    rounds = []
    for _ in range(_ROUNDS):
        started = time.process_time()
        for _ in range(_CALLS):
            with suppress(ValueError, LookupError):
                await node.options(timeout=60).call(account.spend, key, amount)
        rounds.append(1e6 * (time.process_time() - started) / _CALLS)
    return min(rounds)


class OutOfStock(Exception):
    """The order is rejected."""


@dataclass
class Order:
    sku: str
    quantity: int
    total: Decimal
    id: UUID = field(default_factory=replog.uuid4)
    placed: datetime = field(default_factory=replog.now)


class Orders(replog.Replicated):
    def __init__(self) -> None:
        self.orders: dict[UUID, Order] = {}
        self.stock: dict[str, int] = {"plenty": 10**12, "sold out": 0}

    @replog.command
    def place(self, sku: str, quantity: int) -> Order:
        if self.stock[sku] < quantity:
            raise OutOfStock(f"only {self.stock[sku]} of {sku}")
        order = Order(sku, quantity, Decimal("1.50") * quantity)
        self.stock[sku] -= quantity
        self.orders[order.id] = order
        return order

    @replog.command
    def fill(self, orders: int) -> None:
        for _ in range(orders):
            self.place("plenty", 1)


async def order_service(orders: int, seconds: float, rounds: int = _ROUNDS) -> Lines:
    """Runs with and without rejections alternate, because the state grows."""
    yield header(f"From {orders:,} orders on", "Calls/s", "Rejected", "Longest call, s", "Elections")
    settings = {"app": "cluster.bench.rejections:Orders"}
    with tempfile.TemporaryDirectory() as directory, LocalCluster.create(directory, process=settings) as cluster:
        cluster.start_all()
        await cluster.wait_serving()
        try:
            async with replog.ReplogClient(cluster.addresses, tls="", timeout=120) as client:
                for first in range(0, orders, _FILL_ORDERS):
                    await client.call(Orders().fill, min(_FILL_ORDERS, orders - first))
                for rejects in (False, True) * rounds:
                    term = await _term(cluster)
                    cells = await _place_orders(client, seconds, rejects=rejects)
                    name = "One call in ten is rejected" if rejects else "No rejections"
                    yield row(name, *cells, str(await _term(cluster) - term))
        finally:
            await cluster.disconnect()


async def _term(cluster: LocalCluster) -> int:
    return int(max(each["term"] for each in (await cluster.statuses()).values() if each))


async def _place_orders(client: replog.ReplogClient, seconds: float, *, rejects: bool) -> list[str]:
    """The rate of all calls, the number of rejected ones, and the longest latency."""
    stub, numbers, began = Orders(), count(1), time.monotonic()
    latencies: list[float] = []
    rejected = 0

    async def call_repeatedly() -> None:
        nonlocal rejected
        while (sent := time.monotonic()) < began + seconds:
            try:
                await client.call(stub.place, "sold out" if rejects and next(numbers) % 10 == 0 else "plenty", 1)
            except OutOfStock:
                rejected += 1
            latencies.append(time.monotonic() - sent)

    await asyncio.gather(*(call_repeatedly() for _ in range(_CALLERS)))
    return [f"{len(latencies) / (time.monotonic() - began):,.0f}", f"{rejected:,}", f"{max(latencies):.2f}"]


async def _main() -> None:
    parser = argparse.ArgumentParser(description="Measure an order service with and without rejections.")
    parser.add_argument("--orders", type=int, default=200_000, help="the orders at the start")
    parser.add_argument("--seconds", type=float, default=10.0, help="the length of each run")
    parser.add_argument("--rounds", type=int, default=_ROUNDS, help="the pairs of runs")
    given = parser.parse_args()
    async for line in order_service(given.orders, given.seconds, given.rounds):
        print(line, flush=True)


if __name__ == "__main__":
    asyncio.run(_main())
