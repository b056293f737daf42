"""`Timeout` behaves like `asyncio.timeout`, with one timer for all that have the same length."""

import asyncio

import pytest

from replog.service.deadlines import Timeout
from replog.testing import virtual_time


async def outcome(*, begins=0.0, seconds=10.0, needs=99.0, owner=None):
    clock = asyncio.get_running_loop().time
    await asyncio.sleep(begins)
    began = clock()
    try:
        with Timeout(seconds, owner or asyncio.get_running_loop()):
            await asyncio.sleep(needs)
    except TimeoutError:
        assert not asyncio.current_task().cancelling()
        return round(clock() - began, 3)
    return "done"


@virtual_time
async def test_each_timeout_ends_at_its_own_time():
    calls = [outcome(needs=2), outcome(begins=1), outcome(begins=3), outcome(begins=4, seconds=1), outcome(begins=20)]

    assert await asyncio.gather(*calls) == ["done", 10, 10, 1, 10]


@virtual_time
async def test_a_timeout_ends_although_the_node_with_an_equal_one_is_paused():
    loop = asyncio.get_running_loop()
    with loop.network.host("n1"):
        paused = asyncio.create_task(outcome(owner="n1"))
    await asyncio.sleep(1)
    loop.pause("n1")

    assert await outcome(owner="n2") == 10
    loop.resume("n1")
    await paused


async def test_concurrent_timeouts_share_one_timer_which_ends_with_the_last(monkeypatch):
    loop, timers = asyncio.get_running_loop(), []
    monkeypatch.setattr(loop, "call_at", lambda *a, new=loop.call_at, **k: timers.append(new(*a, **k)) or timers[-1])

    assert await asyncio.gather(*(outcome(needs=0) for _ in range(100))) == ["done"] * 100
    assert [each.cancelled() for each in timers] == [True]


@virtual_time
async def test_another_cancellation_is_not_taken_for_the_timeout():
    async def cancelled_twice():
        with Timeout(1, object()):
            try:
                await asyncio.sleep(9)
            finally:
                asyncio.current_task().cancel()

    with pytest.raises(asyncio.CancelledError):
        await asyncio.create_task(cancelled_twice())
