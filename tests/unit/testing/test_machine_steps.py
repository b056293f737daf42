"""The checker holds `command_steps` to its two rules."""

from contextlib import nullcontext

import pytest

from replog import AppliesInSteps, BytesSnapshot, StateMachine
from replog.testing import StateMachineFault, check_state_machine


class Sum(StateMachine, AppliesInSteps):
    total = 0

    def apply(self, entry):
        self.total += len(entry.payload)
        return b"%d" % self.total

    def command_steps(self, entry):
        yield
        return self.apply(entry)

    def snapshot(self):
        return BytesSnapshot(b"%d" % self.total)

    def restore(self, source):
        self.total = int(source.read())


class ChangesEarly(Sum):
    def command_steps(self, entry):
        result = self.apply(entry)
        yield
        return result


class ForgetsItsResult(Sum):
    def command_steps(self, entry):
        yield
        self.apply(entry)


@pytest.mark.parametrize(("machine", "fault"), [(Sum, ""), (ChangesEarly, "paused"), (ForgetsItsResult, "in steps")])
def test_only_a_correct_machine_passes(machine, fault):
    with pytest.raises(StateMachineFault, match=fault) if fault else nullcontext():
        assert check_state_machine(machine, [b"a", b"bc"], seeds=1, processes=False)
