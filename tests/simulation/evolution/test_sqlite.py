"""Generated schemas, histories, migrations, code changes and deployments of SQLite databases.

`deployment` states the property. To repeat one run, call `check_seed`.
"""

import pytest

from tests.simulation.evolution.databases import SQLiteCase
from tests.simulation.evolution.deployment import MUTANTS, Ending, check, check_all, is_found

MUTANT_SEEDS = {"no_replay_check": (14, 24, 25), "no_state_check": (14, 62, 72), "never_late": (28, 11, 38)}


def check_seed(seed):
    return check(SQLiteCase(seed), seed)


@pytest.mark.long
def test_a_code_change_keeps_the_acknowledged_history_or_is_refused():
    assert check_seed(1) in Ending


@pytest.mark.long
def test_code_changes_reach_every_kind_of_ending():
    check_all(check_seed, (1, 2, 3, 14, 22, 26, 28, 49, 116))


@pytest.mark.long
@pytest.mark.exhaustive
def test_many_code_changes_keep_the_acknowledged_history_or_are_refused():
    check_all(check_seed, (*range(51), 116))


@pytest.mark.long
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_the_property_fails_without_a_check(mutant):
    assert is_found(mutant, check_seed, MUTANT_SEEDS[mutant.name])
