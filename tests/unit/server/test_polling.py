"""A server stays awake between close calls, and only then."""

from __future__ import annotations

import asyncio

import pytest

from replog.errors import ConfigError
from replog.server.busy_poll import BusyPoller
from replog.server.config_file import ProcessConfig


@pytest.mark.parametrize(
    ("seconds", "calls_at", "polls"),
    [(0.5, [0.0], False), (0.5, [0.0, 0.6, 1.2], False), (0.0, [0.0, 0.0], False), (0.5, [0.0, 0.4, 0.8], True)],
    ids=["one call", "a slow caller", "turned off", "a quick caller"],
)
async def test_the_loop_stays_awake_only_behind_a_call_that_came_soon(
    seconds: float, calls_at: list[float], polls: bool
) -> None:
    now = 0.0
    polling = BusyPoller(seconds, lambda: now)
    seen = []

    for at in calls_at:
        now = at
        polling.on_call()
        await asyncio.sleep(0)
    for _ in range(2):
        await asyncio.sleep(0)
        seen.append(polling.is_polling)
        now += seconds

    assert seen == [polls, False]


@pytest.mark.parametrize("poll_us", [-1, 10_001])
def test_no_server_polls_for_longer_than_ten_milliseconds(poll_us: int) -> None:
    with pytest.raises(ConfigError, match=r"poll_us.* 0 to 10000"):
        ProcessConfig(poll_us=poll_us)


def test_a_server_polls_only_if_it_is_told_to():
    assert ProcessConfig().poll_us == 0
