"""Checks that a mutant is detected: a run violates its property with it, and none without."""

from __future__ import annotations

from dataclasses import dataclass

from tests.machinery.mutants.kills import Kill, Violation
from tests.machinery.mutants.planting import Mutant, planted


@dataclass(frozen=True, slots=True, kw_only=True)
class MutantResult:
    """Whether a mutant was detected, and by which run."""

    mutant: Mutant
    kill: Kill | None = None
    """The run that found it. None: no run did."""
    found: Violation | None = None
    clean: Violation | None = None
    """What that run breaks without the mutant. Then it proves nothing."""
    tried: tuple[str, ...] = ()
    """Runs that did not find it, or broke another property than they should."""

    @property
    def is_killed(self) -> bool:
        return self.kill is not None and self.clean is None

    def describe(self) -> str:
        if self.kill is None or self.found is None:
            return (
                f"{self.mutant.name} SURVIVES: {self.mutant.breaks}; tried"
                f" {'; '.join(self.tried) or 'nothing, no run is known'}"
            )
        if self.clean is not None:
            return (
                f"{self.mutant.name} SURVIVES: {self.kill.describe()} also violates {self.clean.name} without it:"
                f" {self.clean.text}"
            )
        return f"{self.mutant.name}: {self.found.name} by {self.kill.describe()}"


def detect(mutant: Mutant) -> MutantResult:
    """Play the mutant's runs until one finds it. Then play that one without it."""
    tried: list[str] = []
    for known in mutant.kills:
        for kill in (known, *known.spares()):
            with planted(mutant):
                found = kill.play()
            if found is not None and found.name in kill.breaks:
                return MutantResult(
                    mutant=mutant, kill=kill, found=found, clean=kill.control(found), tried=tuple(tried)
                )
            tried.append(f"{kill.describe()} ({'nothing' if found is None else found.name})")
    return MutantResult(mutant=mutant, tried=tuple(tried))
