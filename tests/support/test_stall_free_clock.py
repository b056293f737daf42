"""The clock of async tests leaves out stalls, and nothing else."""

import asyncio
import threading
import time

import pytest


def stall(seconds):
    threading.Event().wait(seconds)


def compute(seconds):
    ends = time.thread_time() + seconds
    while time.thread_time() < ends:
        pass


async def test_a_stall_does_not_use_up_a_timeout():
    async with asyncio.timeout(0.2):
        stall(0.3)
        await asyncio.sleep(0.001)


async def test_nor_do_many_short_stalls():
    async with asyncio.timeout(0.2):
        for _ in range(20):
            stall(0.015)
            await asyncio.sleep(0)


@pytest.mark.parametrize("block", [compute, lambda seconds: time.sleep(seconds)], ids=["compute", "sleep"])
async def test_code_that_blocks_the_loop_does(block):
    loop = asyncio.get_running_loop()
    began = loop.time()

    block(0.1)

    assert loop.time() - began > 0.09


async def test_a_wait_lasts_at_least_as_long_as_was_asked():
    began = time.monotonic()

    await asyncio.sleep(0.1)

    assert time.monotonic() - began > 0.09
