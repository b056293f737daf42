"""An application is upgraded node by node in a storm. States never differ, and each command counts
once.
"""

from __future__ import annotations

from collections import Counter

import pytest

from replog.objects.evolution.versions import Versions
from tests.simulation.shell_storm.ledger import Broken
from tests.simulation.shell_storm.upgrade_storm import upgrade_storm
from tests.sweeps import fresh_seeds

pytestmark = pytest.mark.long

SEEDS = range(6)


def hold(seed: int) -> Counter[str]:
    try:
        return upgrade_storm(seed)
    except Exception as error:
        error.add_note(f"again: upgrade_storm({seed})")
        raise


def storms(count: int) -> None:
    for seed in range(count):
        upgrade_storm(seed)


@pytest.mark.slow
def test_what_callers_of_both_versions_were_told_holds_after_a_storm() -> None:
    met: Counter[str] = Counter()
    for seed in SEEDS:
        met += hold(seed)

    for outcome in ("sell ok", "sell pending", "give_back ok"):
        assert met[outcome] > len(SEEDS), f"storms with next to no {outcome!r} are no evidence"


@pytest.mark.timeout(0)
def test_sweep_for_a_storm_in_which_an_upgrade_breaks_a_promise() -> None:
    for seed in fresh_seeds():
        hold(seed)


@pytest.mark.slow
def test_such_storms_find_a_command_that_is_admitted_too_early(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Versions, "admits", lambda *_: True)

    with pytest.raises(Broken, match=r"differ|does not know"):
        storms(10)
