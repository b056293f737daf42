"""Ticks come in time and cost nothing between them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from replog.node.driver.ticker import Ticker


class _Loop(asyncio.SelectorEventLoop):
    """Keeps what it is asked to call later, and for when."""

    def __init__(self) -> None:
        super().__init__()
        self.timers: list[tuple[float, Callable[..., object]]] = []

    def call_later(
        self, delay: float, callback: Callable[..., object], *_: object, **__: object
    ) -> asyncio.TimerHandle:
        self.timers.append((delay, callback))
        return super().call_later(3600, lambda: None)


def test_a_timer_that_fires_just_before_the_tick_does_not_keep_the_loop_busy() -> None:
    now, ticks = 0.0, list[int]()

    async def run(loop: _Loop) -> None:
        nonlocal now
        ticker = Ticker(20, clock=lambda: now)
        ticker.start(ticks.append)
        for later in (0.0196, 0.0206):
            now = later
            delay, fire = loop.timers.pop()
            assert delay >= 0.001
            fire()
        ticker.stop()

    with asyncio.Runner(loop_factory=_Loop) as runner:
        loop = runner.get_loop()
        assert isinstance(loop, _Loop)
        runner.run(run(loop))
    assert ticks == [1]
