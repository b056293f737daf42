"""A change that a failed `undo=False` command has kept survives the rollback of another command."""

from io import BytesIO

import pytest

import replog
from replog.cluster_version import VERSION_14, VERSION_15
from tests.unit.objects.samples import apply, hosting, snapshot


class Journal(replog.Replicated):
    def __init__(self) -> None:
        self.lines: list[str] = []

    @replog.command(undo=False)
    def keep(self) -> None:
        self.lines.append("kept")
        raise ValueError

    @replog.command(undo=False)
    def keep_with_bad_result(self) -> object:
        self.lines.append("kept")
        return object()

    @replog.command(undo=False)
    def add_attribute(self) -> None:
        self.extra = 1

    @replog.command
    def write(self, fails: bool) -> None:
        self.lines.append("written")
        if fails:
            raise ValueError


def after_restart_of_one(command, *, fails, version=VERSION_15):
    """Return the states of two nodes, of which the second has restarted between two commands."""
    journals = Journal(), Journal()
    machines = [hosting([each], version) for each in journals]
    apply(machines[0], getattr(journals[0], command))
    machines[1].restore(BytesIO(snapshot(machines[0])))
    for machine, journal in zip(machines, journals, strict=True):
        apply(machine, journal.write, fails)
    return [vars(each) for each in journals]


@pytest.mark.parametrize("command", ["keep", "keep_with_bad_result"])
def test_a_later_rollback_leaves_the_kept_change(command):
    assert after_restart_of_one(command, fails=True) == [{"lines": ["kept"]}] * 2


def test_the_next_command_is_not_refused_as_nondeterministic():
    assert after_restart_of_one("keep", fails=False) == [{"lines": ["kept", "written"]}] * 2


def test_an_undeclared_attribute_is_not_kept():
    machine = hosting([journal := Journal()])
    apply(machine, journal.add_attribute)
    apply(machine, journal.write, True)
    assert vars(journal) == {"lines": []}


def test_a_log_of_version_14_keeps_its_outcome():
    assert after_restart_of_one("keep", fails=True, version=VERSION_14)[0] == {"lines": []}
