"""The pause between two attempts to reach a node."""

from __future__ import annotations

from tenacity import RetryCallState, wait_exponential

from replog.system import random


def jittered_backoff(seconds_min: float, seconds_max: float, retry_state: RetryCallState) -> float:
    """A random pause, whose upper bound doubles with each attempt until it is `seconds_max`.

    Tenacity's own strategies with jitter would draw from the application's random generator.
    """
    longest = wait_exponential(multiplier=seconds_min, min=seconds_min, max=seconds_max)(retry_state)
    return random.uniform(seconds_min, longest)
