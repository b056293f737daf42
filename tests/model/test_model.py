"""The rules of founding, admission and repair keep a cluster to one history, and each is needed."""

import shutil

import pytest

from tests.model.spin import RULES, search
from tests.support.sweeps import sweep

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(not (shutil.which("spin") and shutil.which("gcc")), reason="needs spin and gcc"),
    pytest.mark.xdist_group("model"),  # one search at a time, since each may take 2 GB
]

TWO_NODES = "NODES=2 ENTRIES=3 FAULTS=3"
ONE_FAULT = "NODES=3 FOUNDED ENTRIES=3 FAULTS=1 IDLE_TERMS"
ONE_FAULT_LONGER = "NODES=3 FOUNDED ENTRIES=4 FAULTS=1"
TWO_FAULTS = "NODES=3 FOUNDED ENTRIES=3 FAULTS=2"
THREE_FAULTS = "NODES=3 FOUNDED ENTRIES=2 FAULTS=3"
GROWN = "NODES=3 FOUNDED GROWN ENTRIES=4 FAULTS=1"
FOUNDING = "NODES=3 ENTRIES=3 FAULTS=1"
FOUNDING_TWO_FAULTS = "NODES=3 ENTRIES=2 FAULTS=2"
COPY = "NODES=3 FOUNDED COPY ENTRIES=3 FAULTS=1"
LARGEST = [ONE_FAULT_LONGER, TWO_FAULTS, THREE_FAULTS, FOUNDING_TWO_FAULTS]
BOUNDS = [TWO_NODES, ONE_FAULT, GROWN, FOUNDING, COPY, *LARGEST]

REMOVALS = {
    # Founding
    "evidence": ("no_silent_loss", TWO_FAULTS),
    "corrupt_evidence": ("no_silent_loss", THREE_FAULTS),
    # The table
    "copy": ("no_needless_fence", COPY),
    "history_id": ("no_needless_fence", GROWN),
    "nonce": ("never_mix", ONE_FAULT),
    "superseded": ("one_side_serves", ONE_FAULT),
    "parent": ("one_side_serves", TWO_FAULTS),
    "usurper": ("one_side_serves", GROWN),
    "unbound_usurper": ("no_silent_loss", FOUNDING),
    "foreign": ("no_needless_fence", GROWN),
    "outdates": ("never_mix", FOUNDING_TWO_FAULTS),
    "fork": ("no_silent_loss", ONE_FAULT),
    "incarnation": ("no_silent_loss", ONE_FAULT),
    "rollback_proof": ("no_silent_loss", ONE_FAULT),
    # When claims are compared, and what a node takes from them
    "leader_claim": ("never_mix", ONE_FAULT),
    "claim_on_binding": ("never_mix", FOUNDING),
    "commit_floor": ("no_silent_loss", ONE_FAULT),
    "floor_term": ("no_silent_loss", ONE_FAULT),
    "own_floor": ("no_silent_loss", ONE_FAULT_LONGER),
    "verify_again": ("no_silent_loss", ONE_FAULT),
    # Resuming and repair
    "intact_quorum": ("no_silent_loss", TWO_FAULTS),
    "witnesses_agree": ("no_needless_fence", FOUNDING_TWO_FAULTS),
    "conditional_vote": ("no_silent_loss", ONE_FAULT),
    "limited_vote": ("no_silent_loss", ONE_FAULT),
    "salvage_kept": ("last_copy_kept", TWO_FAULTS),
}
"""By rule: the property that fails without it, within bounds in which it holds with the rule."""

GOALS = {
    "wiped_node_rejoins": TWO_NODES,
    "rolled_back_pair_heals": TWO_FAULTS,
    "corrupt_log_is_repaired": ONE_FAULT,
    "recovered_node_serves": ONE_FAULT,
    "second_cluster_is_fenced": GROWN,
    "fork_is_fenced": ONE_FAULT,
    "original_serves_beside_copy": COPY,
}


@pytest.mark.parametrize(
    "bounds", [pytest.param(each, marks=[pytest.mark.exhaustive] * (each in LARGEST)) for each in BOUNDS]
)
def test_every_property_holds_in_every_state(tmp_path, bounds):
    result = search(tmp_path, bounds)

    assert result.is_complete, f"{result.steps}\n{result.report}"


@pytest.mark.parametrize("rule", sweep(sorted(RULES), in_ci=3))
def test_a_property_fails_without_the_rule(tmp_path, rule):
    expected, bounds = REMOVALS[rule]
    assert bounds in BOUNDS

    result = search(tmp_path, bounds, without=rule, only=expected)

    print(result.steps)
    assert result.found == expected, result.report
    assert not result.is_complete


@pytest.mark.parametrize("goal", GOALS)
def test_the_goal_is_reachable(tmp_path, goal):
    result = search(tmp_path, GOALS[goal], only=goal)

    print(result.steps)
    assert result.found == goal, result.report
