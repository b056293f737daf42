"""The latency that TLS adds to a single command.

The difference is smaller than the noise over time and between identical clusters. Requests
therefore alternate rapidly between a TLS and a plaintext cluster, over several such pairs.
"""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from statistics import median
from typing import Final

from cluster.bench.load import closed_loop
from cluster.bench.processes import Stolen
from cluster.bench.run import VIAS, BenchOptions, bench_cluster, embedded, load_of
from cluster.bench.tables import Lines, header, row, with_interval
from replog.server.process import quieten_garbage_collection

_PAIRS: Final = 6
_RUN: Final = BenchOptions(in_flight=1, seconds=0.02, app="counter")

_Measure = Callable[[str], Awaitable[float]]
"""Sends commands in one of the `VIAS`, and returns their median latency in us."""


async def certificates(where: str, *, seconds: float) -> Lines:
    """A table. Each cluster is measured for about `seconds`."""
    found: dict[str, list[tuple[float, float]]] = {via: [] for via in VIAS}
    stolen = Stolen()
    for _ in range(_PAIRS):
        async with AsyncExitStack() as running:
            plain, secure = [await _start(running, where, tls=tls) for tls in (False, True)]
            quieten_garbage_collection()
            for via in VIAS:
                for _ in range(max(1, round(seconds / _RUN.seconds / 4))):
                    first, second, third, fourth = [await measure(via) for measure in (plain, secure, secure, plain)]
                    found[via] += [(first, second), (fourth, third)]
    yield header("Load", "Plaintext, median µs", "With TLS", "Added (95% interval)", "Steal time")
    for via, pairs in found.items():
        without, with_tls = map(median, zip(*pairs, strict=True))
        added = with_interval((second - first for first, second in pairs), ".0f")
        yield row(via, f"{without:.0f}", f"{with_tls:.0f}", added, f"{stolen.share():.0%}")


async def _start(running: AsyncExitStack, where: str, *, tls: bool) -> _Measure:
    """A cluster and its client, closed by `running`."""
    directory = running.enter_context(tempfile.TemporaryDirectory(dir=where))
    local = running.enter_context(bench_cluster(directory, _RUN.app, tls=tls))
    running.push_async_callback(local.disconnect)
    local.start_all()
    await local.wait_serving()
    leader = await local.wait_leader()
    client = await running.enter_async_context(local.client())
    await asyncio.gather(*(client.propose(b"warm") for _ in range(100)))

    async def measure(via: str) -> float:
        if via == "embedded":
            return float((await embedded(local, leader, _RUN))["p50_ms"]) * 1000
        return (await closed_loop(*load_of(_RUN, client), in_flight=1, seconds=_RUN.seconds)).p50_ms * 1000

    return measure
