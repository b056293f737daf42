"""Bugs in what a node serves after a restart, and in how the clock treats an outage."""

from __future__ import annotations

from typing import Final

from replog.testing.mutants.cluster_scenarios import all_crash_before_the_next_mark, leader_is_frozen
from replog.testing.mutants.kills import Scenario, Seed
from replog.testing.mutants.planting import Edit, Mutant

_FLOOR: Final = "replog.replica.guards.read_floor"

READS: tuple[Mutant, ...] = (
    Mutant(
        name="snapshot served at the start",
        breaks="a restarted node serves its state before it has replayed the log",
        edits=(Edit(_FLOOR, "ReadFloor.confirm", "if leads or (", "if True or ("),),
        kills=(Seed(profile="crash-loop", seed=3, breaks=("S18",)),),
    ),
    Mutant(
        name="outdated mark trusted",
        breaks="after a crash, a node trusts its last mark to cover everything that it has served",
        edits=(Edit(_FLOOR, "ReadFloor.__init__", "if mark.is_final or ", "if True or "),),
        kills=(Scenario(all_crash_before_the_next_mark, ("S18",)),),
    ),
    Mutant(
        name="clock of a frozen leader runs",
        breaks="the clock counts time in which no lease could be renewed",
        edits=(Edit("replog.replica.clock", "Clock.observe_time", "min(elapsed, self._grace_ms)", "elapsed"),),
        kills=(Scenario(leader_is_frozen, ("S17",)),),
    ),
)
