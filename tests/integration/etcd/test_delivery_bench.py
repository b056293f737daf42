"""The measure of how soon watches are told: what it counts is all that was written."""

from __future__ import annotations

import asyncio

from cluster.bench.watches import deliver
from tests.integration.etcd.etcd_caller import etcd_nodes


async def test_every_put_is_told_once_to_the_watchers_of_its_key() -> None:
    async with etcd_nodes() as (cluster, _):
        address = f"127.0.0.1:{cluster.ports[0]}"
        found = await asyncio.to_thread(
            deliver, address, address, seconds=0.1, streams=3, watches=20, rate=1_000, warm_up_seconds=0.0
        )

    assert found.events == 100
    assert 0 < found.p50_ms <= found.p99_ms <= found.max_ms
