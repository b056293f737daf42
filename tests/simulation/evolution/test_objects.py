"""Generated classes, histories, code changes and deployments of replicated objects.

`deployment` states the property. To repeat one run, call `check_seed`.
"""

import pytest

from tests.machinery.mutants.planting import Edit, Mutant
from tests.simulation.evolution.classes import ObjectCase
from tests.simulation.evolution.deployment import MUTANTS, Ending, check, check_all, is_found

_DIGEST = "replog.objects.digest"
OBJECT_MUTANTS = tuple(
    Mutant(name=name, breaks=breaks, edits=(Edit(*edit),), kills=())
    for name, breaks, *edit in (
        (
            "early_floats",
            "A snapshot's ints become floats before the widening is announced.",
            *("replog.objects.snapshot", "prepare_restore", "always if versions.rules.keeps_ints else None", "None"),
        ),
        (
            "tuple_unordered",
            "A set in a tuple hides the order of a list beside it.",
            *(_DIGEST, "Layout.each_item", "if positions else", "if False else"),
        ),
        (
            "empty_skipped",
            "A plain dict inside a defaultdict ignores its empty values.",
            *(_DIGEST, "Layout.__init__", "self.skips_empty = False", "self.skips_empty = True"),
        ),
    )
)
MUTANT_SEEDS = {
    "no_replay_check": (22, 47, 43),
    "no_state_check": (39, 42, 63, 87, 90),
    "never_late": (18, 40),
    "early_floats": (107, 132, 198),
    "tuple_unordered": (63, 525, 1029),
    "empty_skipped": (42, 1245, 1434),
}


def check_seed(seed):
    with ObjectCase(seed).imported() as case:
        return check(case, seed)


@pytest.mark.long
def test_a_code_change_keeps_the_acknowledged_history_or_is_refused():
    assert check_seed(4) in Ending


@pytest.mark.long
def test_code_changes_reach_every_kind_of_ending():
    check_all(check_seed, (4, 7, 14, 17, 18, 19, 21, 22, 36))


@pytest.mark.long
@pytest.mark.exhaustive
def test_many_code_changes_keep_the_acknowledged_history_or_are_refused():
    check_all(check_seed, range(48))


@pytest.mark.long
@pytest.mark.parametrize("mutant", MUTANTS + OBJECT_MUTANTS, ids=lambda mutant: mutant.name)
def test_the_property_fails_without_a_check(mutant):
    assert is_found(mutant, check_seed, MUTANT_SEEDS[mutant.name])
