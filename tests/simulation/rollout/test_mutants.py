"""Without each rule of a rollout, a scenario fails."""

from functools import partial

import pytest

from replog.testing.mutants.planting import Edit, edited
from tests.simulation.disks.support import run_with_seeds
from tests.simulation.rollout.shop import as_object, as_opaque
from tests.simulation.rollout.test_reads import direct_reads
from tests.simulation.rollout.test_remedies import (
    the_acknowledging_node_is_awaited,
    the_previous_code_on_one_node_unblocks,
)
from tests.simulation.rollout.test_rollouts import Plan, rolling, the_followers_stop_directly_after_a_command

_STANDING, _RULES = "replog.replica.audit.provisional", "replog.replica.rollout.rules"
LEADER_LAST = Plan(as_object, (1, 2, 0), pause=0.7)
MUTANTS = {
    "no code version is recorded": (
        partial(rolling, LEADER_LAST),
        Edit("replog.node.group", "Group.open", "application.code_version =", "_ ="),
    ),
    "any state matches a switch": (
        partial(rolling, LEADER_LAST._replace(kind=as_opaque)),
        Edit(_STANDING, "CodeStanding.match", "parts[name] == switch.parts[name]", "True"),
    ),
    "a snapshot forgets that it is provisional": (
        partial(rolling, LEADER_LAST._replace(kind=as_opaque)),
        Edit(
            "replog.replica.sessions.code",
            "CodeRecord.pack",
            "encode(self)",
            "encode(CodeRecord(version=self.version, since=self.since))",
        ),
    ),
    "a read needs no comparison": (
        direct_reads,
        Edit(_STANDING, "CodeStanding.compare", "own.parts.get(name, value) != value", "False"),
    ),
    "a follower stops before it has applied its log": (
        the_followers_stop_directly_after_a_command,
        Edit("replog.node.operations", "_settle", "replica.applied_index < core.last_index", "False"),
    ),
    "the acknowledging node is not awaited": (
        the_acknowledging_node_is_awaited,
        Edit(_RULES, "judge", "not witnesses and not is_complete", "False"),
    ),
    "a peer's record is ignored": (
        the_previous_code_on_one_node_unblocks,
        Edit(_RULES, "judge", "each.differs_at > own.right_upto", "False"),
    ),
}


@pytest.mark.long
@pytest.mark.parametrize("name", MUTANTS)
def test_the_scenario_finds_its_mutant(name):
    scenario, edit = MUTANTS[name]
    run_with_seeds(scenario)
    with edited(edit), pytest.raises(AssertionError):
        run_with_seeds(scenario)
