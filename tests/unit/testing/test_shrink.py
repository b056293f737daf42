"""A failure is made short: the same property is broken by a smaller run that always repeats."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import pytest

from replog.testing.simulator.profiles import FaultProfile
from replog.testing.simulator.run import run
from replog.testing.simulator.simulator import Plan, Report
from tests.machinery.mutants import ALL, Mutant, planted
from tests.machinery.shrink import shrink

pytestmark = [pytest.mark.long, pytest.mark.slow]

BY_NAME = {mutant.name: mutant for mutant in ALL}
MANY_FAULTS = FaultProfile(
    nodes=5,
    clients=6,
    operations_per_second=300.0,
    drop=0.05,
    duplicate=0.05,
    reorder=0.05,
    delay_us_max=20_000,
    partitions=0.7,
    crashes=3.0,
    transfers=0.7,
    restart_us_max=100_000,
)


def failing(mutant: Mutant, faults: FaultProfile = MANY_FAULTS, fault_seconds: float = 2.0) -> Report:
    """The first seed that breaks something. Call it with the mutant planted."""
    for seed in range(1, 40):
        report = run(Plan(seed=seed, faults=faults, fault_seconds=fault_seconds))
        if report.broken is not None:
            return report
    raise AssertionError(f"{mutant.name} is found by none of 40 seeds")


@pytest.mark.parametrize(
    "name",
    [
        "vote not kept",
        "match goes back",
        "old-term entry committed by counting",
    ],
)
def test_a_failure_is_shrunk_to_less_that_breaks_the_same_property(name: str) -> None:
    with planted(BY_NAME[name]):
        report = failing(BY_NAME[name])
        assert report.broken is not None

        shrunk = shrink(report, run)

        short = shrunk.report
        assert short.broken is not None
        assert short.broken.name == report.broken.name
        assert shrunk.steps, "not all kinds of fault are needed"
        assert len(short.faults.active()) < len(report.faults.active())
        assert short.faults.nodes <= report.faults.nodes

        again = run(short.plan)

    assert (again.digest, again.events, again.virtual_us, again.trace) == (
        short.digest,
        short.events,
        short.virtual_us,
        short.trace,
    )
    assert str(again.broken) == str(short.broken)
    assert run(short.plan).broken is None, "and it is the bug that breaks it"


def test_a_failure_that_does_not_need_all_of_the_fault_phase_gets_a_shorter_one() -> None:
    """Like a failure that shows only after healing. The time with faults can still get shorter."""
    mutant = BY_NAME["match goes back"]
    with planted(mutant):
        report = failing(mutant)

    def needs_a_quarter_of_a_second(plan: Plan) -> Report:
        until_us = plan.faults_until_us if plan.faults_until_us is not None else 2_000_000
        return replace(
            report,
            plan=plan,
            virtual_us=60_000_000,
            events=until_us // 1000,
            broken=report.broken if until_us >= 250_000 else None,
        )

    shrunk = shrink(report, needs_a_quarter_of_a_second, runs_max=60)

    assert shrunk.report.plan.faults_until_us is not None
    assert 250_000 <= shrunk.report.plan.faults_until_us < 500_000


def test_no_more_runs_are_made_than_are_allowed() -> None:
    mutant = BY_NAME["match goes back"]
    plans: list[Plan] = []
    with planted(mutant):
        report = failing(mutant)

        shrunk = shrink(report, noting(plans), runs_max=7)

    assert shrunk.runs == len(plans) == 7
    assert shrunk.report.broken is not None


def test_a_candidate_that_breaks_another_property_does_not_count() -> None:
    """If everything smaller breaks another property, nothing is taken away."""
    mutant = BY_NAME["match goes back"]
    with planted(mutant):
        report = failing(mutant)
    with planted(BY_NAME["vote reply before sync"]):
        shrunk = shrink(report, run, runs_max=30)

    assert shrunk.steps == ()
    assert shrunk.report.broken is report.broken


def noting(plans: list[Plan]) -> Callable[[Plan], Report]:
    def run_and_note(plan: Plan) -> Report:
        plans.append(plan)
        return run(plan)

    return run_and_note
