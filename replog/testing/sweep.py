"""Seed sweeps: many seeds of many profiles, in several processes, with their total coverage.

Most seeds never reach a given bug, so read the totals: a sweep without elections, partitions or
torn writes says nothing about them.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ProcessPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field
from itertools import count
from multiprocessing import get_context
from multiprocessing.connection import Connection
from time import monotonic, process_time
from typing import Any

from replog.system import platform
from replog.testing.mutants import ALL, planted
from replog.testing.simulator.clock import SECOND
from replog.testing.simulator.coverage import Coverage
from replog.testing.simulator.profiles import ALL_PROFILES
from replog.testing.simulator.run import run
from replog.testing.simulator.simulator import Plan
from replog.testing.workers import end_with

_AHEAD = 4
"""Runs handed out ahead for each process, so that none has to wait for its next one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Sweep:
    """What to run: each seed from `first_seed` on, with all `profiles`, up to a limit."""

    profiles: tuple[str, ...] = ALL_PROFILES
    first_seed: int = 1
    fault_seconds: float = 6.0
    seeds_max: int | None = None
    """Seeds of each profile. None: no limit."""
    seconds_max: float | None = None
    """The wall-clock time after which no run starts; None for no limit."""
    processes: int = 1
    mutant: str | None = None
    """A mutant to inject first. The sweep then searches for seeds that detect it."""

    def plans(self) -> Iterator[Plan]:
        seeds = (
            count(self.first_seed)
            if self.seeds_max is None
            else range(self.first_seed, self.first_seed + self.seeds_max)
        )
        for seed in seeds:
            for profile in self.profiles:
                yield Plan(seed=seed, profile=profile, fault_seconds=self.fault_seconds)


@dataclass(frozen=True, slots=True, kw_only=True)
class SeedResult:
    """The result of one run, small enough to be sent between processes."""

    profile: str
    seed: int
    broken: str
    """The name of the violated property; empty if all held."""
    text: str
    """The report of the run, if a property was violated."""
    events: int
    virtual_us: int
    operations: int
    cpu_seconds: float
    counts: dict[str, int]


@dataclass(slots=True, kw_only=True)
class SweepTotals:
    """The sum over many runs."""

    runs: int = 0
    events: int = 0
    virtual_us: int = 0
    operations: int = 0
    cpu_seconds: float = 0.0
    failures: list[SeedResult] = field(default_factory=list)
    coverage: Coverage = field(default_factory=Coverage)
    runs_by_profile: dict[str, int] = field(default_factory=dict)

    def add(self, outcome: SeedResult) -> None:
        self.runs += 1
        self.events += outcome.events
        self.virtual_us += outcome.virtual_us
        self.operations += outcome.operations
        self.cpu_seconds += outcome.cpu_seconds
        self.coverage.counts.update(outcome.counts)
        self.runs_by_profile[outcome.profile] = self.runs_by_profile.get(outcome.profile, 0) + 1
        if outcome.broken:
            self.failures.append(outcome)

    @property
    def simulated_hours(self) -> float:
        return self.virtual_us / SECOND / 3600

    def lines(self) -> list[str]:
        """The totals as text."""
        rate = self.events / self.cpu_seconds if self.cpu_seconds else 0.0
        lines = [
            (
                f"{self.runs} runs, {self.simulated_hours:.2f} simulated hours, {self.operations} operations answered,"
                f" {len(self.failures)} failed"
            ),
            f"{self.events} events, {rate:,.0f} per CPU-second",
            "by profile: " + ", ".join(f"{profile} {runs}" for profile, runs in sorted(self.runs_by_profile.items())),
            *self.coverage.lines(),
        ]
        missing = self.coverage.missing()
        if missing:
            lines.append(f"never met: {', '.join(missing)}")
        return lines

    def as_json(self) -> dict[str, Any]:
        """The totals as JSON."""
        return {
            "runs": self.runs,
            "simulated_hours": round(self.simulated_hours, 3),
            "events": self.events,
            "operations": self.operations,
            "cpu_seconds": round(self.cpu_seconds, 1),
            "runs_by_profile": dict(sorted(self.runs_by_profile.items())),
            "met": dict(sorted(self.coverage.counts.items())),
            "failures": [{"profile": one.profile, "seed": one.seed, "broken": one.broken} for one in self.failures],
        }


def run_one(plan: Plan) -> SeedResult:
    """Run one seed."""
    began = process_time()
    report = run(plan)
    return SeedResult(
        profile=plan.profile,
        seed=plan.seed,
        broken=report.broken.name if report.broken is not None else "",
        text=report.describe() if report.broken is not None else "",
        events=report.events,
        virtual_us=report.virtual_us,
        operations=report.operations,
        cpu_seconds=process_time() - began,
        counts=dict(report.coverage.counts),
    )


def sweep(plan: Sweep, *, on_outcome: Callable[[SeedResult, SweepTotals], None] | None = None) -> SweepTotals:
    """Run the sweep to its end.

    `on_outcome` is called after each run. Raises KeyError for an unknown mutant, and `CannotPlant`.
    The worker processes end with the sweep, also if it is interrupted or killed.
    """
    totals = SweepTotals()
    for outcome in _outcomes(plan):
        totals.add(outcome)
        if on_outcome is not None:
            on_outcome(outcome, totals)
    return totals


def _outcomes(plan: Sweep) -> Iterator[SeedResult]:
    """The outcome of every run, in the order of the plans."""
    until = monotonic() + plan.seconds_max if plan.seconds_max is not None else float("inf")
    plans = plan.plans()
    if plan.processes == 1:
        with ExitStack() as stack:
            _plant(plan.mutant, stack)
            for one in plans:
                if monotonic() >= until:
                    return
                yield run_one(one)
        return
    context = get_context("spawn")
    alive, write_end = context.Pipe(duplex=False)
    pool = ProcessPoolExecutor(plan.processes, context, initializer=_begin_worker, initargs=(plan.mutant, alive))
    try:
        ahead: deque[Future[SeedResult]] = deque()
        for one in plans:
            if monotonic() >= until:
                break
            with platform.ignoring_interrupts():
                ahead.append(pool.submit(run_one, one))
            if len(ahead) >= _AHEAD * plan.processes:
                yield ahead.popleft().result()
        while ahead:
            yield ahead.popleft().result()
    finally:
        # After a normal end no run is left. Otherwise abandon those in flight.
        write_end.close()
        pool.shutdown(cancel_futures=True)
        alive.close()


_WORKER = ExitStack()
"""What a worker process keeps open until it ends."""


def _plant(mutant: str | None, stack: ExitStack) -> None:
    if mutant is not None:
        stack.enter_context(planted({one.name: one for one in ALL}[mutant]))


def _begin_worker(mutant: str | None, alive: Connection) -> None:
    end_with(alive.fileno())
    _WORKER.callback(alive.close)  # and so it stays open
    _plant(mutant, _WORKER)
