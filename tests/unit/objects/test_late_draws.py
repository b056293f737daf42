"""The old rules log an attribute that differs between nodes, also if that begins late."""

from __future__ import annotations

import random
from itertools import count

import pytest

import replog
from replog.objects.machine import ObjectMachine
from replog.statemachine import CommandError
from tests.unit.objects.samples import Accounts, Payment, alone, encoded

CLOCK, RANDOM = count(), random.Random(1)
CALLS = 10_000


class Watchdog(replog.Replicated):
    """Its first hundred calls are checked, and are right."""

    def __init__(self) -> None:
        self.calls: int = 0
        self.alarms: list[float] = []

    @replog.command
    def beat(self) -> None:
        self.calls += 1
        if self.calls % 1_000 == 0:
            self.alarms.append(float(next(CLOCK)))

    @replog.command
    def pick(self, names: list[str]) -> None:
        self.calls += 1
        if self.calls > 1_000:
            self.alarms = [RANDOM.random()]


def run(machine: ObjectMachine, *calls: bytes) -> list[bytes | CommandError]:
    """Each of them `CALLS` times, in turns."""
    return machine.apply_batch(1, 1, 0, calls * CALLS)


@pytest.mark.parametrize("how", ["clock", "random"])
def test_a_command_that_later_draws_a_number_or_asks_a_clock_is_logged(
    how: str, caplog: pytest.LogCaptureFixture
) -> None:
    watchdog = Watchdog()
    call = encoded(watchdog.beat) if how == "clock" else encoded(watchdog.pick, ["ann"])

    machine = alone(watchdog)
    for _ in range(3):
        run(machine, call)

    (record,) = caplog.records
    assert "Watchdog.alarms differs when" in record.getMessage()
    assert watchdog.calls == 3 * CALLS, "nobody is stopped by it"


@pytest.mark.long
def test_commands_that_do_the_same_each_time_are_not_blamed(caplog: pytest.LogCaptureFixture) -> None:
    accounts = Accounts()
    machine = alone(accounts)

    for number in range(100):
        run_once = (
            encoded(accounts.pay, f"name {number}", Payment(1_000, tags={f"tag {number}", "food", "fun"})),
            encoded(accounts.move, f"name {number}", "bob", amount=2_000),
        )
        results = machine.apply_batch(1, 1, 0, run_once)
        assert isinstance(results[1], CommandError)
    for number in range(3):
        run(machine, encoded(accounts.move, f"name {number}", "bob", amount=0))

    assert not caplog.records
