"""Nodes, connections and clients as they ship, under seeded faults."""

from __future__ import annotations

import asyncio
import math
from collections import Counter

import pytest

from replog.client.call import Call
from replog.client.sessions import NumberedBatch
from replog.client.silence import SilenceTimer
from replog.node.driver.read_batches import EmbeddedQueries
from replog.replica.sessions.ranges import Ranges
from tests.simulation.end_to_end.commands import run_commands
from tests.simulation.end_to_end.ledger import Broken
from tests.support.sweeps import fresh_seeds, sweep

pytestmark = pytest.mark.long

SEEDS = range(6)


@pytest.mark.slow
def test_what_callers_were_told_holds_under_faults() -> None:
    met: Counter[str] = Counter()
    for seed in SEEDS:
        met += run_commands(seed)

    assert met["answered"] > 50 * len(SEEDS), "a run in which nobody gets an answer is no evidence"
    assert met["callers cancelled"]
    assert met["crashes"]


@pytest.mark.timeout(0)
def test_sweep_for_a_run_that_breaks_a_promise() -> None:
    for seed in fresh_seeds():
        run_commands(seed)


@pytest.mark.slow
def test_a_seed_is_the_same_run_each_time() -> None:
    assert run_commands(3, seconds=2.0) == run_commands(3, seconds=2.0)


def run_seeds(first_seed: int, count: int) -> None:
    for seed in range(first_seed, first_seed + count):
        run_commands(seed)


def respond_immediately(self: EmbeddedQueries, _timeout: float, request: bytes) -> asyncio.Future[bytes]:
    future = asyncio.get_running_loop().create_future()
    self.answer([request], [future], math.inf)
    return future


PLANTED: dict[str, tuple[object, str, object, str, int]] = {
    "a command is sent again without its number": (
        NumberedBatch,
        "fill",
        lambda *_: None,
        "and again at",
        6,
    ),
    "reads are answered without asking the others": (
        EmbeddedQueries,
        "ask_within",
        respond_immediately,
        "no order explains",
        1,
    ),
    "a call's deadline is forgotten": (Call, "time_is_up", lambda _: None, "had not ended after", 0),
    "nobody notes which commands had no effect": (Ranges, "add", lambda *_: None, "too much|diverged", 1),
    "nobody looks for silence": (SilenceTimer, "_check", lambda _: None, "after the faults", 5),
}
"""Where a fault is planted, what the verdict says then, and a seed that finds it.

If the code has moved that seed, some more are tried.
"""


@pytest.mark.slow
@pytest.mark.parametrize("fault", sweep(PLANTED, always=["reads are answered without asking the others"]))
def test_runs_find_a_fault_that_is_planted(fault: str, monkeypatch: pytest.MonkeyPatch) -> None:
    place, name, wrong, verdict, first_seed = PLANTED[fault]
    monkeypatch.setattr(place, name, wrong)

    with pytest.raises(Broken, match=verdict):
        run_seeds(first_seed, 30)
