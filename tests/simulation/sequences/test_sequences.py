"""A bounded part of the enumeration, and sequences that once broke the cluster."""

from __future__ import annotations

import subprocess
import sys
from functools import partial
from pathlib import Path
from unittest.mock import patch

import pytest

from replog.node.joining.service import JoinService
from replog.replica.admission import table
from replog.replica.admission.judge import ClaimJudge
from replog.replica.admission.routes import Routes
from replog.replica.admission.status import AdmissionStatus
from replog.replica.peers.replacement import Replacement
from tests.machinery.mutants.planting import Edit, edit, edited
from tests.simulation.sequences.search import replay
from tests.simulation.sequences.steps import Sequence, subsets
from tests.simulation.sequences.world import World
from tests.support.sweeps import sweep

pytestmark = pytest.mark.slow

# A single step of the family `disks` needs no entry.
REGRESSIONS = {
    "a wiped node carries the fence of a recovered copy": "3: crash n1 n2, wipe n1, recover-copy n2",
    "a follower that is cut off follows a clone": "3: partition n2, clone n1",
    "the same, with a file-level copy": "3: crash n2, partition n3, copy n1",
    "a moved member is taken for its clone": "2: clone n2, move n2",
    "an empty node trusts a recovered copy": "3/172: replace-id n1, replace-id n1, recover-copy n2, replace-both n1 n2",
    "a wiped founder splits the cluster that grew from it": "1: grow n2, wipe n1",
    "a rolled-back founder continues alone": "1: grow n2, crash n1, rollback n1",
    "refused nodes found a second cluster": "3: shrink n2 n3, wipe n2 n3",
    "two rolled-back followers outvote their leader": "3: crash n2 n3, rollback n2 n3",
    "a corrupt survivor is overwritten": "2: corrupt n1 n2, wipe n1",
    "a restored node overwrites a corrupt one": "2: restore n1, corrupt n2",
    "one truncated log loses writes": "3: crash n3, crash n1 n2, truncate n2, start n3",
    "a repaired segment is truncated again": "2: truncate n1, truncate n1 n2",
    "a wiped node votes over an early connection": "3: crash n3, wipe n2, corrupt n1",
    "a sole node ignores a known loss": "1: shorten n1",
    "a recovered segment is truncated again": "1/5011: shorten n1, recover n1, snapshot n1, truncate n1",
    "a disk from before its own recovery keeps serving": "1: recover n1, grow n2, rewind n1",
    "a repeated restore diverges": "3: restore n1 n3, crash n3, restore n1 n2",
    "only one wiped node of four rejoins": "3: grow n4, wipe n1 n4",
    "a removed node blocks a resumption": "3: shrink n1, rollback n1 n3",
    "a removed node blocks a repair": "3: shrink n1, truncate n1 n2",
    "a wiped node of a restored pair never rejoins": "2: restore n1 n2, wipe n2",
    "a wiped majority founds a cluster while the survivor is down": "3: crash n3, wipe n1 n2",
    "the same, while it is cut off": "3: partition n3, wipe n1 n2",
    "one recovered node follows another": "2: recover n1 n2",
    "the same, if neither has kept a write": "2: corrupt n1 n2, recover n1 n2",
    "a recovered node follows a removed one": "2/49: shrink n1, shorten n1, recover n1 n2",
    "only a node that it does not list can prove a rollback": "2/10248: grow n3, crash n2, truncate n1, rewind n1",
    "the same, after a second rollback": "2/11267: grow n3, flip n3, rollback n1 n3, rollback n1 n2",
    "a node that is rolled back to when it was alone never rejoins": (
        "1/1014: grow n2, rollback n1, wipe n2, rollback n1 n2, rollback n1"
    ),
    "a wiped node refuses a rolled-back leader forever": "3/5035: wipe n2 n3, truncate n1, rewind n1 n2",
    "an image of a truncated disk passes for intact": "2: crash n2, truncate n1, restore n1, rollback n1, recover n1",
    "a member that was recovered twice is not recognised": (
        "3: wipe n1, partition n1, rollback n1, recover n1, recover n1, heal"
    ),
    "a member at a new address stays out": "3: readdress n2",
    "a cluster at new addresses elects no leader": "3: readdress n1 n2 n3",
    "a moved directory is never readmitted": "3: move n2",
    "a directory that is moved while there is no leader stays out": "3: crash n1, move n2",
    "the same, during a partition": "3: partition n2, move n1",
    "a moved member dials only its leader's former address": "3: partition n2, move n1, clone n3",
    "one of two voters is moved, so nobody can readmit it": "2: move n2",
    "a copy hides its original from one half of the voters": "4: crash n1 n2, copy n2, start n2",
    "a member and its clone have both moved, and either may stay": "2: crash n1, clone n2, readdress n2",
    "a copy stands in for either side of an even partition": "2: partition n2, drill n1, partition n2",
    "a staging copy takes the seat of a member that is down": "3: crash n2, drill n1 n2 n3",
    "clones stop their originals": "3: clone n1 n2",
    "a recovered copy fences its original": "3: recover-copy n2",
    "the second replacement loses the quorum": "3: replace n1 n2",
    "a replacement cannot reuse an id": "3: replace-id n2",
    "a replacement cannot reuse an address": "3: replace-address n2",
}
NEEDING_EXCEPTIONS = {
    "founded in isolation": "1: grow n2 n3, partition n1, wipe n1",
    "rolled back in isolation": "3: crash n1 n2 n3, rollback n2 n3",
    "every copy destroyed": "2: rollback n1 n2",
    "last copy cut off": "2/5127: rollback n2, restore n1, truncate n2, rewind n1",
    "discarded by the operator": "1: restore n1",
    "restored beside a quorum": "3: restore n1, recover n1",
    "recovery not met": "3: partition n3, recover n3",
    "disk of a former cluster": "3: wipe n1 n2 n3, rollback n1",
}
NEEDING_AN_OPERATOR = {
    "3: partition n2, rollback n2, readdress n2": "member update: an outdated directory at a new address",
    "2: partition n2, rollback n2, readdress n2": "recover: an outdated directory at a new address",
    "2: blue-green n1, move n2": "recover: half of the voters await a gone learner",
    "2: blue-green n1, truncate n2": "recover: half of the voters await a gone learner",
}
BESIDE_AN_IDLE_COPY = "3: new-cluster n1, crash n1 n2 n3, rollback n2 n3"
RIVAL_RECOVERIES = {
    "of equal epochs": "3: crash n2, recover n1, grow n2 n4, partition n2, rollback n2, recover n2, heal",
    "the later has the higher epoch": "3: recover n1, grow n2 n3, rollback n2, recover n2",
    "the later has the lower epoch": (
        "3: crash n2, recover n1, recover n1, grow n2 n4, partition n2, rollback n2, recover n2, heal"
    ),
    # These two end with the same evidence, and the operator wants the opposite outcomes.
    "a former cluster's disk is recovered": "3: wipe n1 n2 n3, rollback n1, recover n1",
    "a former cluster's recovered disk returns": "3: recover n1, wipe n1 n2 n3, rollback n1",
}
NEEDING_RULES = {
    "usurper": "1: grow n2 n3, crash n2 n3, wipe n1",
    "superseded": "3: recover n3",
    "fork empty_fork": "3: crash n1 n2 n3, rollback n2 n3",
}
_BELIEVE_CALLERS = partial(
    edited,
    edit(ClaimJudge._meet, "processes.has_answered(peer)", "True"),
    edit(ClaimJudge._compare, "table.OF_COPY", "()"),
    edit(ClaimJudge.decide, "if contact.is_dialled:", "if True:"),
)
STOPPING_MUTANTS = {
    "no new address is tried": (
        partial(edited, edit(Routes.offer, "self.is_duplicate", "True")),
        "3: readdress n2",
        "unavailable",
    ),
    "a recovered copy is trusted": (_BELIEVE_CALLERS, "3: recover-copy n2", "fenced by a copy"),
    "a clone is trusted": (_BELIEVE_CALLERS, "3: drill n2", "disturbed by a copy"),
    "a joiner is promoted beside a dead voter": (
        partial(patch.object, Replacement, "is_enabled", new=False),
        "3: replace n1, crash n2",
        "unavailable",
    ),
    "a voter stops without a handover": (
        partial(patch.object, Replacement, "awaits_handover", new=lambda _self: False),
        "3: blue-green n1 n2 n3",
        "dead voter",
    ),
    "a standby is promoted": (
        partial(edited, edit(Replacement._asks_for_seat, "return not size or count < size", "return True")),
        "3: blue-green n2",
        "surplus voter",
    ),
    "no id is reused": (
        partial(edited, edit(JoinService._replaceable, "config.auto_replace", "False")),
        "3: replace-id n2",
        "cannot add a node",
    ),
}
"""Each has a sequence, and the violation that it must cause."""


@pytest.mark.long
@pytest.mark.parametrize(
    "name", sweep(REGRESSIONS, always=[name for name in REGRESSIONS if REGRESSIONS[name][0] == "1"])
)
def test_a_former_defect_is_gone(name):
    outcome = replay(Sequence.parse(REGRESSIONS[name]))
    assert (outcome.violation, outcome.has_effect) == ("", True)


@pytest.mark.long
@pytest.mark.parametrize("exception", sweep(NEEDING_EXCEPTIONS))
def test_an_undetectable_case_is_counted_and_caught_at_the_first_contact(exception):
    outcome = replay(Sequence.parse(NEEDING_EXCEPTIONS[exception]))
    assert outcome.violation == ""
    assert exception in outcome.exceptions


@pytest.mark.long
@pytest.mark.parametrize("sequence", NEEDING_AN_OPERATOR)
def test_a_cluster_that_needs_an_operator_heals_after_the_documented_step(sequence):
    outcome = replay(Sequence.parse(sequence))
    assert (outcome.violation, outcome.had_to_heal, {*outcome.exceptions}) == ("", True, set())
    assert outcome.operator_steps == {NEEDING_AN_OPERATOR[sequence]}


@pytest.mark.long
def test_half_of_the_voters_need_no_operator_if_no_learner_is_gone():
    outcome = replay(Sequence.parse("2: move n2"))
    assert (outcome.violation, outcome.had_to_heal, {*outcome.operator_steps}) == ("", True, set())


@pytest.mark.long
@pytest.mark.parametrize(
    ("method", "old", "new", "size", "violation"),
    [
        (World._update_addresses, "for name in names:", "for name in ():", 3, "not healed"),
        (World._recover_newest_log, "survivor = max(", "survivor = min(", 2, "lost write"),
        (Routes.problem, "replog member update", "replog status", 3, "no remedy named"),
    ],
    ids=["no update", "the oldest log is recovered", "wrong advice"],
)
def test_the_oracle_notices_a_remedy_that_fails(method, old, new, size, violation):
    with edited(edit(method, old, new)):
        outcome = replay(Sequence.parse(f"{size}: partition n2, rollback n2, readdress n2"))
    assert outcome.violation.startswith(violation)


@pytest.mark.long
def test_a_copy_that_takes_no_part_excuses_no_missing_write():
    outcome = replay(Sequence.parse(BESIDE_AN_IDLE_COPY))
    assert outcome.violation == ""
    assert "rolled back in isolation" in outcome.exceptions
    assert "a copy stood in" not in outcome.exceptions


@pytest.mark.long
def test_that_holds_only_because_the_oracle_asks_whether_the_copy_took_part():
    with edited(edit(World._request, "self._has_copy_taken_part and ", "")):
        assert "a copy stood in" in replay(Sequence.parse(BESIDE_AN_IDLE_COPY)).exceptions


@pytest.mark.long
@pytest.mark.parametrize("name", sweep(RIVAL_RECOVERIES, always=["a former cluster's disk is recovered"]))
def test_a_recovery_from_another_history_is_reported_by_both_sides(name):
    outcome = replay(Sequence.parse(RIVAL_RECOVERIES[name]))
    assert outcome.violation == ""
    assert "recovered from another history" in outcome.exceptions


@pytest.mark.parametrize("name", sweep(RIVAL_RECOVERIES, always=(), in_ci=1))
def test_the_oracle_notices_a_conflict_that_is_not_reported(name, monkeypatch):
    monkeypatch.setattr(AdmissionStatus, "conflicts", lambda _self: {})
    assert replay(Sequence.parse(RIVAL_RECOVERIES[name])).violation.startswith("conflict not reported")


@pytest.mark.long
def test_the_oracle_notices_if_a_forgotten_member_passes_for_a_removed_one():
    edit = Edit("replog.replica.admission.identity", "Identity._was_removed", " and not is_ahead", "")
    with edited(edit):
        assert replay(Sequence.parse(REGRESSIONS["only a node that it does not list can prove a rollback"])).violation


@pytest.mark.long
@pytest.mark.parametrize("rules", sweep(NEEDING_RULES))
def test_the_oracle_notices_a_missing_rule(rules, monkeypatch):
    monkeypatch.setattr(table, "OF_HISTORY", [rule for rule in table.OF_HISTORY if rule.name not in rules.split()])
    assert replay(Sequence.parse(NEEDING_RULES[rules])).violation


@pytest.mark.long
@pytest.mark.parametrize("name", STOPPING_MUTANTS)
def test_the_oracle_notices_a_healthy_cluster_that_stops(name):
    planted, sequence, violation = STOPPING_MUTANTS[name]
    assert replay(Sequence.parse(sequence)).violation == ""
    with planted():
        assert replay(Sequence.parse(sequence)).violation.startswith(violation)


@pytest.mark.long
@pytest.mark.parametrize(
    "options",
    sweep(
        [
            "--sizes 1 --depth 1 --sample 0",
            "--sizes 2,3 --depth 1 --sample 0",
            "--sizes 3,5 --depth 0 --sample 10 --length 5",
            "--family machines --depth 1 --sample 0",
            "--family machines --sizes 3 --depth 0 --sample 10 --length 4",
            "--sizes 1 --depth 2 --sample 20",
            "--sizes 2 --depth 2 --sample 0 --merge",
            "--family machines --sizes 1,2 --depth 2 --nodes-max 1 --sample 0",
        ],
        in_ci=5,
    ),
)
def test_no_sequence_violates_a_rule(options):
    """In a process of its own, because it forks."""
    command = [sys.executable, "-m", __package__, *options.split()]
    done = subprocess.run(command, cwd=Path(__file__).parents[3], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "total: 0 " not in done.stdout


@pytest.mark.long
def test_a_sequence_repeats_exactly():
    sequence = Sequence.parse("2/5: restore n1 n2, wipe n1")
    first, second = [], []
    replay(sequence, first.append)
    replay(Sequence.parse(str(sequence)), second.append)
    assert first == second


def test_nodes_of_one_class_are_interchangeable():
    found = [" ".join(nodes) for nodes in subsets({"n1": "leader", "n2": "follower", "n3": "follower"})]
    assert found == ["n1", "n2", "n1 n2", "n2 n3", "n1 n2 n3"]
