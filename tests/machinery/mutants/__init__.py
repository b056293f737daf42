"""Mutants: bugs that are planted to test the properties. Each breaks one rule, and must be found.

`core`, `failover`, `succession`, `replica`, `appends`, `pulses`, `log` and `repair` list them.
`planting` injects one, `kills` defines the runs that detect it, and `detection` checks that they
still do.
"""

from __future__ import annotations

from tests.machinery.mutants.appends import APPENDS
from tests.machinery.mutants.core import CORE
from tests.machinery.mutants.detection import detect
from tests.machinery.mutants.failover import FAILOVER, SETTINGS
from tests.machinery.mutants.log import LOG
from tests.machinery.mutants.planting import CannotPlant, Edit, Mutant, edited, planted
from tests.machinery.mutants.pulses import PULSES
from tests.machinery.mutants.repair import REPAIR
from tests.machinery.mutants.replica import OWNER, READS, SESSIONS, VERSIONS
from tests.machinery.mutants.succession import SUCCESSION

ALL: tuple[Mutant, ...] = (
    *CORE,
    *FAILOVER,
    *SESSIONS,
    *READS,
    *VERSIONS,
    *SETTINGS,
    *OWNER,
    *APPENDS,
    *PULSES,
    *LOG,
    *REPAIR,
    *SUCCESSION,
)

__all__ = ["ALL", "CannotPlant", "Edit", "Mutant", "detect", "edited", "planted"]
