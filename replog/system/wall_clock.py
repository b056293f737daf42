"""The wall clock that applications see, which a simulation replaces for its own thread."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Final


class _Clocks(threading.local):
    def __init__(self) -> None:
        self.virtual: list[Callable[[], float]] = []
        """The last one is in effect."""
        self.seed = 0
        """What a simulated node uses in place of random bits."""


clocks: Final = _Clocks()


def simulated_bits() -> int:
    return clocks.seed


def unix_ms() -> int:
    virtual = clocks.virtual
    return round(1000 * (virtual[-1]() if virtual else time.time()))
