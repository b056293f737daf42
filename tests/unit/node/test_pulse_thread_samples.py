"""The pulse thread tells one blocking handler from a crowd of quick tasks."""

import asyncio
import threading

import pytest

from replog.node.driver.pulse_thread import PulseThread


@pytest.mark.parametrize("moves_on", [False, True])
async def test_a_step_is_long_only_if_the_loop_stays_in_its_task(moves_on, monkeypatch):
    pulses = PulseThread(60, lambda: None, lambda _: None)
    pulses.stop()
    meet, found = threading.Barrier(2, timeout=10).wait, []
    monkeypatch.setattr(pulses._stopping, "wait", lambda _: (meet(), meet()))
    sampler = threading.Thread(target=lambda: found.append(pulses.is_in_long_step()))

    async def finish():
        meet()
        sampler.join()

    sampler.start()
    meet()
    await (asyncio.create_task(finish()) if moves_on else finish())

    assert found == [not moves_on]
