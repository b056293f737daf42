"""Under the old rules, a slow command runs once: no check and no shadow copy repeats it."""

import random
import time

import pytest

import replog
from replog.objects.machine import ObjectMachine
from tests.support.object_states import shadowed
from tests.unit.objects.samples import apply, under_old_rules

RUNS = []
"""The duration of each run. Their sum is the machine's clock."""


class Ledger(replog.Replicated):
    def __init__(self) -> None:
        self.rows: list[int] = []

    @replog.command
    def close(self, seconds: float, fails: bool = False) -> None:
        RUNS.append(seconds)
        self.rows.append(len(self.rows))
        if fails:
            raise ValueError

    @replog.command
    def close_timed(self, seconds: float) -> None:
        RUNS.append(seconds + 0 * time.monotonic())
        self.rows.append(len(self.rows))

    @replog.command
    def close_sleeping(self, seconds: float) -> None:
        time.sleep(0)
        RUNS.append(seconds)
        self.rows.append(len(self.rows))

    @replog.command
    def close_randomly(self, seconds: float) -> None:
        RUNS.append(seconds)
        self.rows.append(random.getrandbits(60))


@pytest.fixture
def ledger():
    RUNS.clear()
    machine = under_old_rules(instance := Ledger())
    machine._step_clock = lambda: sum(RUNS)
    return instance, machine


@pytest.mark.parametrize(("name", "checks"), [("close", 0), ("close_sleeping", 0), ("close_timed", 1)])
def test_a_slow_command_runs_once_and_survives_a_later_rollback(ledger, name, checks):
    instance, machine = ledger
    for _ in range(120):
        apply(machine, getattr(instance, name), 3.0)
    assert apply(machine, instance.close, 3.0, True).kind == "ValueError"

    assert len(RUNS) == 121 + checks
    assert instance.rows == list(range(120))


@pytest.mark.parametrize("seconds", [0.001, 3.0])
def test_a_command_that_stores_random_values_is_refused_at_any_speed(ledger, seconds):
    instance, machine = ledger
    assert apply(machine, instance.close_randomly, seconds).kind == "TypeError"
    assert instance.rows == []


def test_a_quick_command_is_still_checked(ledger):
    instance, machine = ledger
    apply(machine, instance.close, 0.001)
    assert len(RUNS) == 3


@pytest.mark.parametrize(("version", "suspects"), [(13, {"close_sleeping"}), (14, set())])
def test_the_name_of_the_time_module_counts_as_a_clock_only_before_version_14(version, suspects):
    machine = ObjectMachine(Ledger())
    machine.set_cluster_version(version)
    found = {name.rpartition(".")[2] for name in shadowed(machine.hosted["Ledger"]).suspects}
    assert found == {"close_timed", "close_randomly"} | suspects
