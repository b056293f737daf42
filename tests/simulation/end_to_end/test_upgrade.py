"""An application is upgraded node by node under faults. States never differ, and each command
counts once.
"""

from __future__ import annotations

from collections import Counter

import pytest

from replog.objects.evolution.versions import Versions
from tests.simulation.end_to_end.ledger import Broken
from tests.simulation.end_to_end.upgrade import run_upgrade
from tests.support.sweeps import fresh_seeds

pytestmark = pytest.mark.long

SEEDS = range(6)


def run_seeds(count: int) -> None:
    for seed in range(count):
        run_upgrade(seed)


@pytest.mark.slow
def test_what_callers_of_both_versions_were_told_holds_under_faults() -> None:
    met: Counter[str] = Counter()
    for seed in SEEDS:
        met += run_upgrade(seed)

    for outcome in ("sell ok", "sell pending", "give_back ok"):
        assert met[outcome] > len(SEEDS), f"runs with next to no {outcome!r} are no evidence"


@pytest.mark.timeout(0)
def test_sweep_for_a_run_in_which_an_upgrade_breaks_a_promise() -> None:
    for seed in fresh_seeds():
        run_upgrade(seed)


@pytest.mark.slow
def test_such_runs_find_a_command_that_is_admitted_too_early(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Versions, "admits", lambda *_: True)

    with pytest.raises(Broken, match=r"differ|does not know"):
        run_seeds(10)
