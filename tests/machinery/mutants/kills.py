"""What finds a mutant: a seed of the simulator, or a scenario.

A seed gives the same run only with the same code. If an election takes one message more, all that
follows is different. So if a seed does not find its mutant any more, the next ones are tried, and
the one that does is named.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import Final

from replog.testing.properties.ledger import PropertyBroken
from replog.testing.simulator.clock import SECOND
from replog.testing.simulator.run import run
from replog.testing.simulator.simulator import Plan
from tests.machinery.disks.enumerator import CrashFault

FAULT_SECONDS: Final = 3.0
_CONTROL_MARGIN_SECONDS: Final = 0.25
CRASHES: Final = "crashes"
"""The name for what the crash enumerator finds."""
_NAMED: Final = re.compile(r"([SL]\d+): (.*)", re.DOTALL)


@dataclass(frozen=True, slots=True)
class Violation:
    """A broken property: its name, and what was wrong."""

    name: str
    text: str
    seconds: float = 0.0
    """The virtual time at which a simulated run failed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Seed:
    """A run of the simulator."""

    profile: str
    seed: int
    breaks: tuple[str, ...]
    """The mutant must violate one of these properties first. Others do not count."""
    fault_seconds: float = FAULT_SECONDS
    more: int = 40
    """How many further seeds to try if this one no longer detects the mutant."""

    def play(self) -> Violation | None:
        return _outcome(self.plan())

    def control(self, found: Violation) -> Violation | None:
        """Run it again, at least up to the time of `found`."""
        seconds = found.seconds + _CONTROL_MARGIN_SECONDS
        if seconds >= self.fault_seconds:
            return self.play()
        return _outcome(replace(self.plan(), fault_seconds=seconds, heals=False))

    def plan(self) -> Plan:
        return Plan(seed=self.seed, profile=self.profile, fault_seconds=self.fault_seconds)

    def spares(self) -> Iterator[Seed]:
        for step in range(1, self.more + 1):
            yield replace(self, seed=self.seed + step, more=0)

    def describe(self) -> str:
        return f"--profile {self.profile} --seed {self.seed} --fault-seconds {self.fault_seconds:g}"


@dataclass(frozen=True, slots=True)
class Scenario:
    """A script of steps. It raises AssertionError if something is broken."""

    steps: Callable[[], None]
    breaks: tuple[str, ...]

    def play(self) -> Violation | None:
        try:
            self.steps()
        except AssertionError as error:
            return _violation_of(error)
        return None

    def control(self, found: Violation) -> Violation | None:
        return self.play()

    def spares(self) -> Iterator[Scenario]:
        yield from ()

    def describe(self) -> str:
        return f"scenario {self.steps.__name__}"


Kill = Seed | Scenario
"""A reproducible run. Its `play` returns None if no property is violated."""


def _outcome(plan: Plan) -> Violation | None:
    report = run(plan)
    broken = report.broken
    return Violation(broken.name, broken.text, report.virtual_us / SECOND) if broken is not None else None


def _violation_of(error: AssertionError) -> Violation:
    """The property that the error names, or "assertion" if it names none."""
    if isinstance(error, PropertyBroken):
        return Violation(error.name, error.text)
    if isinstance(error, CrashFault):
        return Violation(CRASHES, str(error))
    named = _NAMED.fullmatch(str(error))
    return Violation(named[1], named[2]) if named is not None else Violation("assertion", str(error))
