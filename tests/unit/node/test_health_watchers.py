"""Thousands who watch a node's health cost it no heartbeat."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping

from replog.node.handlers.health import HealthService
from replog.security.callers import TRUSTED, Principal


class Watcher:
    """A stream that counts what it is told."""

    peer = "watcher:1"
    caller: Principal = TRUSTED
    fields: Mapping[str, str] = {}

    def __init__(self) -> None:
        self.told = 0

    async def read(self) -> bytes | None:
        return b""

    def write_if_free(self, messages: object) -> bool:
        return False

    async def write(self, message: bytes) -> None:
        self.told += 1


async def test_a_change_is_told_to_a_few_at_a_time_and_to_all_in_the_end() -> None:
    health = HealthService()
    watchers = [Watcher() for _ in range(1_000)]
    tasks = [asyncio.create_task(health.watch(watcher)) for watcher in watchers]
    await asyncio.sleep(0)
    for task in tasks[:100]:
        task.cancel()
    await asyncio.sleep(0)

    health.set_serving(serving=True)
    most, before = 0, 1_000
    while (told := sum(watcher.told for watcher in watchers)) < 1_900:
        most, before = max(most, told - before), told
        await asyncio.sleep(0)

    assert most <= 64
    assert [watcher.told for watcher in watchers] == [1] * 100 + [2] * 900
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
