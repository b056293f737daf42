"""Seeds and parameters of the long tests (`-m long`)."""

from __future__ import annotations

import os
import time
from collections.abc import Iterable, Iterator
from typing import Final

import pytest

SECONDS: Final = float(os.environ.get("REPLOG_SWEEP_SECONDS", "60"))
"""The time budget of each seed sweep."""
FIRST_SEED: Final = os.environ.get("REPLOG_SWEEP_SEED")
"""Where each sweep begins. CI sets it, so that its result does not depend on luck."""


def fresh_seeds() -> Iterator[int]:
    """At least one. A failure has to name its seed, as the next run may have others."""
    deadline = time.monotonic() + SECONDS
    seed = int(FIRST_SEED) if FIRST_SEED else time.time_ns() // 1000
    yield seed
    while time.monotonic() < deadline:
        seed += 1
        yield seed


def exhaustive(*values: object) -> object:
    """Parameters of a case that repeats another at greater cost, which CI runs only nightly."""
    return pytest.param(*values, marks=[pytest.mark.long, pytest.mark.exhaustive])


def sweep(
    values: Iterable[object], *, always: Iterable[object] | None = None, in_ci: int | None = None
) -> list[object]:
    """Parameters of an expensive test. `always` (default: the first) is in the default set of
    tests, and the rest is in the long one. Those after the first `in_ci` are exhaustive too.
    """
    values = list(values)
    always = values[:1] if always is None else list(always)
    assert all(value in values for value in always)
    long, nightly = [pytest.mark.long], [pytest.mark.long, pytest.mark.exhaustive]
    return [
        value
        if value in always
        else pytest.param(
            *(value if type(value) is tuple else [value]), marks=long if value in values[:in_ci] else nightly
        )
        for value in values
    ]
