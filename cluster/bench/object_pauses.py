"""The slowest write to a large replicated object on three nodes, in each phase of its operation.

`python -m cluster.bench.object_pauses` takes other sizes.
"""

from __future__ import annotations

import argparse
import asyncio
import tempfile
import time
from collections.abc import Coroutine, Iterable
from itertools import product
from typing import Any, Final

from cluster.bench.object_pauses_apps import DataclassShop, PydanticShop, Shop
from cluster.bench.rollout import deploy, settled
from cluster.bench.tables import Lines, header, row
from replog.client.admin import AdminClient
from replog.client.client import ReplogClient
from replog.errors import OperatorError
from replog.server.local import LocalCluster
from replog.system.memory import resident_bytes

_ORDERS: Final = 100_000
CASES: Final = ((_ORDERS, "dataclass"), (_ORDERS, "pydantic"), (10 * _ORDERS, "dataclass"))
_STEADY_SECONDS: Final = 40.0
_KINDS: Final[dict[str, type[Shop]]] = {"dataclass": DataclassShop, "pydantic": PydanticShop}
_FILL_ORDERS: Final = 500
_REFUSALS: Final = 3
_WRITE_INTERVAL_SECONDS: Final = 0.01
_SECONDS_MAX: Final = 300.0


async def object_pauses(
    where: str | None, cases: Iterable[tuple[int, str]], *, steady_seconds: float = _STEADY_SECONDS
) -> Lines:
    """Each of the `cases` is a number of orders and a kind of record."""
    phases = (f"{each}, s" for each in ("Steady", "Refusal", "Snapshot", "Deployment"))
    yield header("Records", "Orders", *phases, "Memory, MiB")
    for orders, kind in cases:
        with tempfile.TemporaryDirectory(dir=where) as directory:
            pauses, memory_bytes = await _measure(directory, _KINDS[kind](), orders, steady_seconds)
        cells = (f"{each:.2f}" for each in pauses)
        yield row(kind, f"{orders:,}", *cells, f"{memory_bytes >> 20:,}")


async def _measure(directory: str, shop: Shop, orders: int, steady_seconds: float) -> tuple[list[float], int]:
    """Return the slowest write of each phase, and the most memory of a node after the snapshots."""
    settings = {"app": f"{type(shop).__module__}:{type(shop).__name__}"}
    with LocalCluster.create(directory, process=settings, node={"code_version": "v1"}) as cluster:
        cluster.start_all()
        await cluster.wait_serving()
        try:
            async with ReplogClient(cluster.addresses, tls="", timeout=_SECONDS_MAX) as client:
                for first in range(0, orders, _FILL_ORDERS):
                    await client.call(shop.fill, first, min(first + _FILL_ORDERS, orders))
                await settled(cluster)
                pauses = [
                    await _slowest_write(client, shop, asyncio.sleep(steady_seconds)),
                    await _slowest_write(client, shop, _refuse(client, shop)),
                    await _slowest_write(client, shop, _take_snapshots(cluster)),
                ]
                memory_bytes = max(resident_bytes(cluster.process(node).pid) for node in cluster.nodes)
                pauses.append(await _slowest_write(client, shop, deploy(cluster, "v2", 1)))
        finally:
            await cluster.disconnect()
    return pauses, memory_bytes


async def _slowest_write(client: ReplogClient, shop: Shop, phase: Coroutine[Any, Any, object]) -> float:
    slowest = 0.0
    async with asyncio.TaskGroup() as tasks:
        running = tasks.create_task(phase)
        while not running.done():
            began = time.monotonic()
            await client.call(shop.visit)
            slowest = max(slowest, time.monotonic() - began)
            await asyncio.sleep(_WRITE_INTERVAL_SECONDS)
    return slowest


async def _refuse(client: ReplogClient, shop: Shop) -> None:
    for number in range(_REFUSALS):
        try:
            await client.call(shop.cancel, number)
        except ValueError:
            await asyncio.sleep(1)  # the followers roll it back after the leader
        else:
            raise OperatorError("a command that must fail has succeeded")


async def _take_snapshots(cluster: LocalCluster) -> None:
    for address in cluster.addresses:
        async with AdminClient(address, tls="", timeout=_SECONDS_MAX) as admin:
            await admin.take_snapshot()


async def _main() -> None:
    parser = argparse.ArgumentParser(description="Measure the slowest write to a large replicated object.")
    parser.add_argument("--orders", type=int, nargs="+", default=[_ORDERS], help="the sizes of the state")
    parser.add_argument("--records", choices=_KINDS, nargs="+", default=list(_KINDS), help="the kinds of record")
    parser.add_argument("--seconds", type=float, default=_STEADY_SECONDS, help="the steady phase's length")
    parser.add_argument("--dir", help="the directory for the nodes' data")
    given = parser.parse_args()
    async for line in object_pauses(given.dir, product(given.orders, given.records), steady_seconds=given.seconds):
        print(line, flush=True)


if __name__ == "__main__":
    asyncio.run(_main())
