"""The latency that TLS adds to a single command.

The difference is smaller than the noise over time and between identical clusters. Requests
therefore alternate rapidly between a TLS and a plaintext cluster, over several such pairs.
"""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack
from math import isqrt
from statistics import median
from typing import Final

from cluster.bench.load import closed_loop
from cluster.bench.processes import Stolen
from cluster.bench.run import VIAS, BenchOptions, bench_cluster, embedded, load_of
from replog.server.process import quieten_garbage_collection

LATER_US_MAX: Final = 60
_PAIRS: Final = 6
_TURN: Final = BenchOptions(in_flight=1, seconds=0.02, app="counter")

_Turn = Callable[[str], Awaitable[float]]
"""Sends commands in one of the `VIAS`, and returns their median latency in us."""


async def certificates(where: str, *, seconds: float) -> AsyncIterator[str]:
    """A table. Each cluster is measured for about `seconds`."""
    found: dict[str, list[tuple[float, float]]] = {via: [] for via in VIAS}
    stolen = Stolen()
    for _ in range(_PAIRS):
        async with AsyncExitStack() as running:
            plain, secure = [await _start(running, where, tls=tls) for tls in (False, True)]
            quieten_garbage_collection()
            for via in VIAS:
                for _ in range(max(1, round(seconds / _TURN.seconds / 4))):
                    first, second, third, fourth = [await turn(via) for turn in (plain, secure, secure, plain)]
                    found[via] += [(first, second), (fourth, third)]
    yield "| load | plaintext, median us | with TLS | added, median of the rounds | 95 % interval | stolen | target |"
    yield "|---|---:|---:|---:|---:|---:|---|"
    for via, turns in found.items():
        without, with_tls = map(median, zip(*turns, strict=True))
        later = sorted(second - first for first, second in turns)
        doubt = max(0, len(later) // 2 - isqrt(len(later)))  # the ranks around a median (sign test)
        yield (
            f"| {via} | {without:.0f} | {with_tls:.0f} | {median(later):.0f} "
            f"| {later[doubt]:.0f} to {later[-1 - doubt]:.0f} | {stolen.share():.0%} "
            f"| at most {LATER_US_MAX}: {'yes' if median(later) <= LATER_US_MAX else 'NO'} |"
        )


async def _start(running: AsyncExitStack, where: str, *, tls: bool) -> _Turn:
    """A cluster and its client, closed by `running`."""
    directory = running.enter_context(tempfile.TemporaryDirectory(dir=where))
    local = running.enter_context(bench_cluster(directory, _TURN.app, tls=tls))
    running.push_async_callback(local.disconnect)
    local.start_all()
    await local.wait_serving()
    leader = await local.wait_leader()
    client = await running.enter_async_context(local.client())
    await asyncio.gather(*(client.propose(b"warm") for _ in range(100)))

    async def turn(via: str) -> float:
        if via == "embedded":
            return float((await embedded(local, leader, _TURN))["p50_ms"]) * 1000
        return (await closed_loop(*load_of(_TURN, client), in_flight=1, seconds=_TURN.seconds)).p50_ms * 1000

    return turn
