"""What a rolling change of code costs: the longest write pause, and the snapshots transferred."""

from __future__ import annotations

import asyncio
import math
import tempfile
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import closing
from typing import Final

from prometheus_client.parser import text_string_to_metric_families
from tenacity import AsyncRetrying, retry_if_exception_type, stop_after_delay, wait_fixed

from cluster.bench.rollout_apps import Book, CustomBook, SqlBook
from cluster.bench.tables import Lines, header, row
from replog.client.client import ReplogClient
from replog.errors import OperatorError
from replog.net.dial import ConnectFailed, PageReader
from replog.server.local import LocalCluster

STATE_BYTES: Final = 100_000_000
_APPS: Final[dict[str, type]] = {"object": Book, "SQLite": SqlBook, "`StateMachine`": CustomBook}
_DEPLOYMENTS: Final = (("v1", 1), ("v2", 1), ("v3", 1_000_000))
"""The code version and its fee: a plain restart, the same outcomes, and other outcomes."""
_FILL_ROWS: Final = 1000
_SECONDS_MAX: Final = 120.0
_CHUNK_BYTES: Final = 512 * 1024


async def rollout(where: str, *, state_bytes: int = STATE_BYTES, widths: Sequence[int] = (1000, 100)) -> Lines:
    pauses = ("Same code", "Same outcomes", "Other outcomes")
    yield header("State", "Rows", *(column for each in pauses for column in (f"{each}: pause, s", "Snapshots")))
    for name, app in _APPS.items():
        for width in widths:
            with tempfile.TemporaryDirectory(dir=where) as directory:
                cells = await measure(directory, app, state_bytes // width, width)
            yield row(name, f"{state_bytes // width:,}", *cells)


async def measure(directory: str, app: type, rows: int, width: int) -> list[str]:
    """For each deployment, the longest pause and the most snapshots that a node has received."""
    settings, cells = {"app": f"{app.__module__}:{app.__name__}"}, []
    node = {"code_version": "v1", "snapshot_chunk_bytes": _CHUNK_BYTES}
    chunks_per_state = math.ceil(rows * width / _CHUNK_BYTES)  # so abandoned transfers count too
    with LocalCluster.create(directory, process=settings, node=node) as cluster:
        cluster.start_all()
        await cluster.wait_serving()
        try:
            async with ReplogClient(cluster.addresses, tls="", timeout=_SECONDS_MAX) as client:
                writer = _Writer(client, app)
                for first in range(0, rows, _FILL_ROWS):
                    await writer.fill(first, min(_FILL_ROWS, rows - first), width)
                await settled(cluster)
                for version, fee in _DEPLOYMENTS:
                    async with asyncio.TaskGroup() as tasks:
                        deploying = tasks.create_task(deploy(cluster, version, fee))
                        pause = await writer.longest_pause(deploying, fee)
                    cells += [f"{pause:.2f}", f"{deploying.result() / chunks_per_state:.1f}"]
        finally:
            await cluster.disconnect()
    return cells


class _Writer:
    """Sends one command at a time, and checks each result against the one before."""

    def __init__(self, client: ReplogClient, app: type) -> None:
        self._client = client
        self._book = Book() if app is Book else None
        self._total, self._fee = 0, 1

    async def fill(self, first: int, count: int, width: int) -> None:
        if self._book is not None:
            await self._client.call(self._book.fill, first, count, width)
        else:
            await self._client.propose(b"%d %d %d" % (first, count, width))

    async def longest_pause(self, deploying: asyncio.Task[int], new_fee: int) -> float:
        longest = 0.0
        while not deploying.done():
            began = time.monotonic()
            total = await self._client.call(self._book.charge) if self._book else int(await self._client.propose(b""))
            longest = max(longest, time.monotonic() - began)
            if total - self._total not in (self._fee, new_fee):
                raise OperatorError(f"an acknowledged result has changed: the total {total} follows {self._total}")
            self._total, self._fee = total, total - self._total
            await asyncio.sleep(0.01)
        if self._fee != new_fee:
            raise OperatorError("the new code has not taken effect")
        return longest


async def deploy(cluster: LocalCluster, version: str, fee: int) -> int:
    """Restart the nodes as the guide says, the leader last. Returns the most chunks one got."""
    leader = await cluster.wait_leader()
    received = Counter({node: -await _chunks_received(cluster, node) for node in cluster.nodes})
    for node in sorted(cluster.nodes, key=lambda each: each == leader):
        received[node] += await _chunks_received(cluster, node)  # the restart resets its counters
        cluster.process(node).terminate()  # `cluster.stop` would kill it during a long handover
        if code := await asyncio.to_thread(cluster.process(node).wait, _SECONDS_MAX):
            raise OperatorError(f"{node} exited with code {code}: {cluster.last_log_line(node)}")
        cluster.command_prefixes[node] = ("env", f"REPLOG_CODE_VERSION={version}", f"BENCH_FEE={fee}")
        cluster.start(node)
        await cluster.wait_serving(node)
        await _ready(cluster, node)
    await settled(cluster)
    return max([received[node] + await _chunks_received(cluster, node) for node in cluster.nodes])


async def _ready(cluster: LocalCluster, node: str) -> None:
    with closing(PageReader(cluster.node(node).address, None)) as pages:
        async for attempt in AsyncRetrying(
            retry=retry_if_exception_type(ConnectFailed), wait=wait_fixed(0.1), stop=stop_after_delay(_SECONDS_MAX)
        ):
            with attempt:
                await pages.get("/readyz")


async def settled(cluster: LocalCluster) -> None:
    """Wait until no rollout remains, and all nodes have applied what was committed 0.5 s before."""
    committed = None
    async with asyncio.timeout(_SECONDS_MAX):
        while True:
            statuses = [each for each in (await cluster.statuses()).values() if each and each["leader"]]
            if len(statuses) == len(cluster.nodes) and not any(each["rollout"] for each in statuses):
                if committed is not None and all(each["applied_index"] >= committed for each in statuses):
                    return
                committed = max(each["committed_index"] for each in statuses)
            await asyncio.sleep(0.5)


async def _chunks_received(cluster: LocalCluster, node: str) -> int:
    with closing(PageReader(cluster.node(node).address, None)) as pages:
        text = (await asyncio.wait_for(pages.get("/metrics"), _SECONDS_MAX)).decode()
    samples = (each for family in text_string_to_metric_families(text) for each in family.samples)
    return int(sum(each.value for each in samples if each.name == "replog_snapshot_chunks_received_total"))
