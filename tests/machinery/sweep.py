"""Seed sweeps: many seeds of many profiles, in several processes, with their total coverage.

Most seeds never reach a given bug, so read the totals: a sweep without elections, partitions or
torn writes says nothing about them.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Generator, Iterator
from concurrent.futures import Future, ProcessPoolExecutor
from contextlib import ExitStack, nullcontext
from dataclasses import dataclass, field
from itertools import count, islice
from math import inf
from multiprocessing import get_context
from multiprocessing.connection import Connection
from time import monotonic, process_time
from typing import Any

from replog.system import platform
from replog.testing.simulator.clock import SECOND
from replog.testing.simulator.coverage import Coverage
from replog.testing.simulator.profiles import ALL_PROFILES
from replog.testing.simulator.run import run
from replog.testing.simulator.simulator import Plan, Report
from replog.testing.workers import end_with
from tests.machinery.mutants import Mutant, planted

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
    mutant: Mutant | None = None
    """A mutant to inject first. The sweep then searches for seeds that detect it."""

    def plans(self) -> Iterator[Plan]:
        until = monotonic() + (inf if self.seconds_max is None else self.seconds_max)
        for seed in islice(count(self.first_seed), self.seeds_max):
            for profile in self.profiles:
                if monotonic() >= until:
                    return
                yield Plan(seed=seed, profile=profile, fault_seconds=self.fault_seconds)


@dataclass(slots=True, kw_only=True)
class SweepTotals:
    runs: int = 0
    events: int = 0
    virtual_us: int = 0
    operations: int = 0
    cpu_seconds: float = 0.0
    failures: list[tuple[Plan, str]] = field(default_factory=list)
    """Each with the name of the violated property."""
    coverage: Coverage = field(default_factory=Coverage)
    runs_by_profile: Counter[str] = field(default_factory=Counter)

    def add(self, report: Report, cpu_seconds: float) -> None:
        self.runs += 1
        self.events += report.events
        self.virtual_us += report.virtual_us
        self.operations += report.operations
        self.cpu_seconds += cpu_seconds
        self.coverage.merge(report.coverage)
        self.runs_by_profile[report.plan.profile] += 1
        if report.broken is not None:
            self.failures.append((report.plan, report.broken.name))

    @property
    def simulated_hours(self) -> float:
        return self.virtual_us / SECOND / 3600

    def lines(self) -> list[str]:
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
        return {
            "runs": self.runs,
            "simulated_hours": round(self.simulated_hours, 3),
            "events": self.events,
            "operations": self.operations,
            "cpu_seconds": round(self.cpu_seconds, 1),
            "runs_by_profile": dict(sorted(self.runs_by_profile.items())),
            "met": dict(sorted(self.coverage.counts.items())),
            "failures": [{"profile": one.profile, "seed": one.seed, "broken": name} for one, name in self.failures],
        }


def _timed_run(plan: Plan) -> tuple[Report, float]:
    began = process_time()
    return run(plan), process_time() - began


def sweep(plan: Sweep) -> Generator[tuple[Report, float], None, None]:
    """The report and CPU seconds of each run, in the order of the plans. Raises `CannotPlant`.

    The worker processes end when it is closed, and also if this process is killed.
    """
    if plan.processes == 1:
        with planted(plan.mutant) if plan.mutant is not None else nullcontext():
            yield from map(_timed_run, plan.plans())
        return
    context = get_context("spawn")
    alive, write_end = context.Pipe(duplex=False)
    pool = ProcessPoolExecutor(plan.processes, context, initializer=_begin_worker, initargs=(plan.mutant, alive))
    try:
        ahead: deque[Future[tuple[Report, float]]] = deque()
        for one in plan.plans():
            with platform.ignoring_interrupts():
                ahead.append(pool.submit(_timed_run, one))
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


def _begin_worker(mutant: Mutant | None, alive: Connection) -> None:
    end_with(alive.fileno())
    _WORKER.callback(alive.close)  # and so it stays open
    if mutant is not None:
        _WORKER.enter_context(planted(mutant))
