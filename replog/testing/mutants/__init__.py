"""Mutants: bugs that are planted to test the properties. Each breaks one rule, and must be found.

`core`, `failover`, `replica`, `log` and `repair` list them. `planting` injects one, `kills` defines
the runs that detect it, and `judging` checks that they still do.
"""

from __future__ import annotations

from replog.testing.mutants.core import CORE
from replog.testing.mutants.failover import FAILOVER, SETTINGS
from replog.testing.mutants.judging import judge
from replog.testing.mutants.log import LOG
from replog.testing.mutants.planting import CannotPlant, Edit, Mutant, planted
from replog.testing.mutants.repair import REPAIR
from replog.testing.mutants.replica import OWNER, READS, SESSIONS, VERSIONS

ALL: tuple[Mutant, ...] = (*CORE, *FAILOVER, *SESSIONS, *READS, *VERSIONS, *SETTINGS, *OWNER, *LOG, *REPAIR)

__all__ = ["ALL", "CannotPlant", "Edit", "Mutant", "judge", "planted"]
