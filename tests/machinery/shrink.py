"""Shrink a failing run: violate the same property with fewer faults, operations and nodes.

Each candidate plan runs from the start, and is kept only if it violates the same property. If
the violation came before healing, the candidates end there too.

The steps, in order: no faults after the violation; each kind of fault off; fewer nodes and clients;
fewer operations; a shorter fault phase. They repeat until none helps or the budget of runs is
exhausted.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace

from replog.testing.simulator.clock import SECOND
from replog.testing.simulator.simulator import Plan, Report

RUNS_MAX = 200


@dataclass(frozen=True, slots=True, kw_only=True)
class Shrunk:
    """The shortest failing run that was found."""

    report: Report
    runs: int
    steps: tuple[str, ...]
    """What was removed, in order."""


def shrink(report: Report, run: Callable[[Plan], Report], *, runs_max: int = RUNS_MAX) -> Shrunk:
    """Shrink a failed run.

    `run` must run a plan as the failed one was run: with the same workload, and the same mutant.
    """
    assert report.broken is not None
    name = report.broken.name
    heals = report.plan.heals and report.virtual_us >= report.plan.fault_seconds * SECOND
    best = replace(report, plan=replace(report.plan, faults=report.faults, heals=heals))
    runs, steps = 0, list[str]()
    candidates = _smaller(best)
    while runs < runs_max and (candidate := next(candidates, None)):
        step, plan = candidate
        runs += 1
        found = run(plan)
        if found.broken is not None and found.broken.name == name and _size(found) < _size(best):
            best, candidates = found, _smaller(found)
            steps.append(step)
    return Shrunk(report=best, runs=runs, steps=tuple(steps))


def _size(report: Report) -> tuple[int, int, int, int, int]:
    """The size of a failure, for lexicographic comparison."""
    faults = report.faults
    return (len(faults.active()), faults.nodes, report.coverage.injected, report.operations, report.events)


def _smaller(report: Report) -> Iterator[tuple[str, Plan]]:
    """Smaller plans, the largest reductions first."""
    plan, faults = report.plan, report.faults
    faults_us = min(report.virtual_us, int(plan.fault_seconds * SECOND))
    if plan.faults_until_us is not None:
        faults_us = min(faults_us, plan.faults_until_us)
    if plan.faults_until_us is None or plan.faults_until_us > faults_us:
        yield "no faults after the violation", replace(plan, faults_until_us=faults_us)
    for fault in faults.active():
        yield f"without {fault}", replace(plan, faults=faults.without(fault))
    for nodes in (1, 2, 3):
        if nodes < faults.nodes:
            yield f"{nodes} nodes", replace(plan, faults=replace(faults, nodes=nodes))
    if faults.clients > 1:
        yield "one client", replace(plan, faults=replace(faults, clients=1))
    for quarters in (1, 2, 3):
        if (operations := report.operations * quarters // 4) >= 1:
            yield f"{operations} operations", replace(plan, operations_max=operations)
    for quarters in (1, 2, 3):
        shorter_us = faults_us * quarters // 4
        yield f"faults for {shorter_us / SECOND:.3f} s", replace(plan, faults_until_us=shorter_us)
