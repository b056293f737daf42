"""Generated classes, histories, code changes and deployments of replicated objects.

`deployment` states the property. To repeat one run, call `check_seed`.
"""

import pytest

from tests.simulation.evolution.classes import ObjectCase
from tests.simulation.evolution.deployment import MUTANTS, check, check_all, is_found

MUTANT_SEEDS = {"no_replay_check": (22, 47, 43), "no_state_check": (39, 42, 63, 87, 90), "never_late": (18, 11, 40)}


def check_seed(seed):
    with ObjectCase(seed).imported() as case:
        return check(case, seed)


@pytest.mark.slow
def test_a_code_change_keeps_the_acknowledged_history_or_is_refused():
    check_all(check_seed, (4, 7, 14, 17, 18, 19, 21, 22, 36))


@pytest.mark.long
def test_many_code_changes_keep_the_acknowledged_history_or_are_refused():
    check_all(check_seed, range(48))


@pytest.mark.long
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_the_property_fails_without_a_check(mutant):
    assert is_found(mutant, check_seed, MUTANT_SEEDS[mutant.name])
