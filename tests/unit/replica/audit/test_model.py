"""No bounded history overwrites the last correct state, or keeps a healthy node from serving."""

import pytest

from tests.machinery.mutants.planting import Edit, Mutant, planted
from tests.unit.replica.audit.model import explore

_TRUST, _COMPARISON = "replog.replica.audit.verification", "replog.replica.audit.comparison"


@pytest.mark.long
def test_every_history_with_one_command():
    assert explore(commands=1, faults=0) > 50


@pytest.mark.long
@pytest.mark.parametrize(("commands", "faults", "depth"), [(1, 1, None), (2, 0, 4)])
def test_every_history_with_a_fault_or_a_second_command(commands, faults, depth):
    assert explore(commands=commands, faults=faults, depth=depth) > 500


@pytest.mark.long
@pytest.mark.parametrize(
    ("commands", "faults", "edit"),
    [
        (2, 0, Edit(_COMPARISON, "Comparison.majority", "may_replace(each.late_from, upto)", "True")),
        (1, 0, Edit(_TRUST, "PeerVerification._choose_donors", "self.refuted_index", "0")),
        (1, 1, Edit(_TRUST, "PeerVerification.restored", "self._snapshot_late_from <= index", "False")),
        (1, 1, Edit(_TRUST, "PeerVerification.before_copy", "late_from, True", "late_from, False")),
    ],
    ids=["a late majority repairs", "a late donor", "a copy is not late", "a copy votes"],
)
def test_the_model_finds_its_mutant(commands, faults, edit):
    mutant = Mutant(name=edit.module, breaks="", edits=(edit,), kills=())
    with planted(mutant), pytest.raises(AssertionError, match="was overwritten"):
        explore(commands=commands, faults=faults)
