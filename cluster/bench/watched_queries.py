"""What watched queries cost a write, and how soon they see one, on three nodes."""

from __future__ import annotations

import asyncio
import tempfile
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from statistics import median
from typing import Final

from cluster.bench.tables import Lines, header, row
from replog.client.client import ReplogClient
from replog.objects import Counter, Dict
from replog.server.local import LocalCluster

_CALLERS: Final = 64
_SETTLE_SECONDS: Final = 0.5


def objects() -> tuple[Dict[int, int], Counter]:
    return Dict[int, int](), Counter()


_PRICES, _ORDERS = objects()


async def watched_queries(where: str | None, *, watches: int, seconds: float, rounds: int) -> Lines:
    with (
        tempfile.TemporaryDirectory(dir=where) as directory,
        LocalCluster.create(directory, process={"app": f"{__name__}:objects"}) as cluster,
    ):
        cluster.start_all()
        await cluster.wait_serving()
        try:
            async with ReplogClient(cluster.addresses, tls="") as writer:
                async for line in _measure(cluster.addresses, writer, watches, seconds, rounds):
                    yield line
        finally:
            await cluster.disconnect()


async def _measure(addresses: Sequence[str], writer: ReplogClient, watches: int, seconds: float, rounds: int) -> Lines:
    await writer.call(_ORDERS.inc)  # the first call waits for the start of the cluster
    yield header("Writes to another object", "Without watches, per second", f"With {watches:,} watches, as a ratio")
    for callers in (1, _CALLERS):
        pairs = []
        for _ in range(rounds):
            alone = await _write_rate(writer, callers, seconds)
            async with _watching(addresses, range(watches)):
                pairs.append((alone, await _write_rate(writer, callers, seconds) / alone))
        rates, ratios = zip(*pairs, strict=True)
        yield row(f"{callers} in flight", f"{median(rates):,.0f}", f"{median(ratios):.2f}")
    yield ""
    yield header("Watches of the changed object", "The write returns, ms", "The last watch has its result, ms")
    cases = {
        "1": [0],
        f"{watches:,}, of one query": [0] * watches,
        f"{watches:,}, of which one changes": range(watches),
    }
    for name, keys in cases.items():
        async with _watching(addresses, keys) as results:
            samples = [await _write_and_wait(writer, results, keys.count(0)) for _ in range(3 * rounds)]
        yield row(name, *(f"{1000 * median(each):.1f}" for each in zip(*samples, strict=True)))


@asynccontextmanager
async def _watching(addresses: Sequence[str], keys: Sequence[int]) -> AsyncIterator[asyncio.Queue[object]]:
    """Yield a queue of the results that follow the first ones."""
    results = asyncio.Queue[object]()
    async with ReplogClient(addresses, tls="") as client:
        for key in keys:
            client.watch(results.put_nowait, _PRICES.get, key)
        for _ in keys:
            await results.get()
        await asyncio.sleep(_SETTLE_SECONDS)
        yield results
    await asyncio.sleep(_SETTLE_SECONDS)


async def _write_rate(writer: ReplogClient, callers: int, seconds: float) -> float:
    async def write() -> int:
        count = 0
        while time.monotonic() < began + seconds:
            await writer.call(_ORDERS.inc)
            count += 1
        return count

    began = time.monotonic()
    return sum(await asyncio.gather(*(write() for _ in range(callers)))) / (time.monotonic() - began)


async def _write_and_wait(writer: ReplogClient, results: asyncio.Queue[object], count: int) -> tuple[float, float]:
    await asyncio.sleep(_SETTLE_SECONDS)
    began = time.monotonic()
    await writer.call(_PRICES.set, 0, time.monotonic_ns())
    written = time.monotonic()
    for _ in range(count):
        await results.get()
    return written - began, time.monotonic() - began
