"""Mutants: bugs that are planted to test the properties. Each breaks one rule, and must be found.

The modules `*_mutants` list them, `planting` puts one into the shipped
code, `kills` are the runs that find it, and `judging` checks that they still do.
"""

from __future__ import annotations

from replog.testing.mutants.core_mutants import CORE
from replog.testing.mutants.failover_mutants import FAILOVER
from replog.testing.mutants.judging import Verdict, judge
from replog.testing.mutants.log_mutants import LOG
from replog.testing.mutants.owner_mutants import OWNER
from replog.testing.mutants.planting import CannotPlant, Edit, Mutant, planted
from replog.testing.mutants.read_mutants import READS
from replog.testing.mutants.repair_mutants import REPAIR
from replog.testing.mutants.session_mutants import SESSIONS
from replog.testing.mutants.settings_mutants import SETTINGS
from replog.testing.mutants.version_mutants import VERSIONS

ALL: tuple[Mutant, ...] = (*CORE, *FAILOVER, *SESSIONS, *READS, *VERSIONS, *SETTINGS, *OWNER, *LOG, *REPAIR)

__all__ = [
    "ALL",
    "CORE",
    "FAILOVER",
    "LOG",
    "OWNER",
    "READS",
    "REPAIR",
    "SESSIONS",
    "VERSIONS",
    "CannotPlant",
    "Edit",
    "Mutant",
    "Verdict",
    "judge",
    "planted",
]
