"""Clients of one event loop connect in turns."""

from __future__ import annotations

import asyncio
import gc
import weakref

import pytest

from replog.net import scheduling
from replog.net.scheduling import CONNECTING_MAX, ConnectPermit


def test_a_loop_that_is_over_is_not_kept_though_many_had_to_wait() -> None:
    loops: list[weakref.ref[asyncio.AbstractEventLoop]] = []

    async def connect() -> None:
        turn = ConnectPermit()
        await turn.wait()
        await asyncio.sleep(0)
        turn.end()

    async def crowd() -> None:
        loops.append(weakref.ref(asyncio.get_running_loop()))
        await asyncio.gather(*(connect() for _ in range(2 * CONNECTING_MAX)))

    asyncio.run(crowd())
    gc.collect()

    assert loops[0]() is None


def test_nodes_that_do_not_answer_hold_the_next_ones_up_for_a_moment_only(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scheduling, "PERMIT_SECONDS_MAX", 0.001)

    async def crowd() -> None:
        silent = [ConnectPermit() for _ in range(CONNECTING_MAX)]
        await asyncio.gather(*(each.wait() for each in silent))  # and they never end

        await asyncio.wait_for(ConnectPermit().wait(), 10)

    asyncio.run(crowd())
