"""Mutants: bugs that are planted to test the properties. Each breaks one rule, and must be found.

`core`, `failover`, `succession`, `replica`, `appends`, `pulses`, `log` and `repair` list them.
`planting` injects one, `kills` defines the runs that detect it, and `detection` checks that they
still do.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from replog.deprecated.imports import old_names
from replog.testing.mutants.appends import APPENDS
from replog.testing.mutants.core import CORE
from replog.testing.mutants.detection import detect
from replog.testing.mutants.failover import FAILOVER, SETTINGS
from replog.testing.mutants.log import LOG
from replog.testing.mutants.planting import CannotPlant, Edit, Mutant, edited, planted
from replog.testing.mutants.pulses import PULSES
from replog.testing.mutants.repair import REPAIR
from replog.testing.mutants.replica import OWNER, READS, SESSIONS, VERSIONS
from replog.testing.mutants.succession import SUCCESSION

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

if not TYPE_CHECKING:
    __getattr__ = old_names(__name__)
