"""Whole clusters in virtual time: some seeds of every profile, and more in the long set.

``REPLOG_SIM_SEEDS`` is the least number of seeds a profile.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from itertools import cycle

import pytest

from replog.testing.simulator.coverage import Coverage
from replog.testing.simulator.profiles import ALL_PROFILES
from replog.testing.simulator.run import run
from replog.testing.simulator.simulator import Plan, Report
from tests import ROOT
from tests.support.sweeps import fresh_seeds

SEEDS = int(os.environ.get("REPLOG_SIM_SEEDS", "2"))
SEEDS_MAX = max(SEEDS, 30)
"""So many at most, until they have met what the profile is for."""
FAULT_SECONDS = float(os.environ.get("REPLOG_SIM_FAULT_SECONDS", os.environ.get("REPLOG_SIM_STORM_SECONDS", "4")))
FIRST_SEED = int(os.environ.get("REPLOG_SIM_FIRST_SEED", "2268"))
GATE_SEED = 118
"""With this seed, each profile that chooses its faults at random enables at least two."""
LATER = {"calm": 14, "crash": 16, "membership": 2, "snapshots": 4, "lost-tails": 49, "changing-members": 4}
"""So many seeds later, the first ones reach all that a profile is for. Without this it is the same
test, and takes longer.
"""
MET: dict[str, tuple[str, ...]] = {
    "swarm": ("elections", "crashes", "partitions", "messages dropped", "commands sent again"),
    "calm": ("elections", "entries committed", "sessions expired"),
    "network": (
        "elections",
        "partitions",
        "messages dropped",
        "messages reordered",
        "messages duplicated",
        "messages replayed",
    ),
    "crash": ("crashes", "blackouts", "pauses", "commands sent again"),
    "quick-restarts": ("crashes", "crashes inside a write", "torn or lost on power cut"),
    "crash-loop": ("crashes", "crashes inside a write", "torn or lost on power cut", "elections"),
    "disk": ("crashes", "slow disks", "storage failures"),
    "membership": ("membership changes", "transfers", "snapshots written"),
    "snapshots": ("snapshots written", "snapshots installed", "partitions"),
    "stale-messages": ("messages replayed", "messages reordered", "transfers", "elections"),
    "lost-tails": ("blackouts", "partitions", "conflicts truncated"),
    "failing-disks": ("syncs failed", "storage failures", "crashes inside a write"),
    "full-disks": ("disks filled", "full disks", "snapshots failed", "snapshots installed"),
    "slow-syncs": ("turns during a sync", "terms behind a sync", "crashes inside a write", "conflicts truncated"),
    "rotting-disks": ("rot", "logs split"),
    "corruption": ("files corrupted", "files corrupted during a repair", "logs split", "settled"),
    "fatal-corruption": ("files corrupted", "logs split"),
    "changing-members": (
        "membership changes",
        "membership changes asked",
        "nodes wiped and replaced",
        "snapshots installed",
    ),
    "everything": (
        "crashes",
        "partitions",
        "pauses",
        "messages replayed",
        "full disks",
        "syncs failed",
        "membership changes asked",
        "rot",
        "connection faults",
    ),
    "interrupted-installs": ("snapshots installed", "crashes inside a write"),
    "resets": ("resets", "leaders lost", "elections"),
    "slow-links": ("large commands", "entries committed"),
    "slow-calls": ("slow calls", "snapshots written"),
    "slow-and-failing": ("large commands", "slow calls", "leaders lost"),
    "retimings": ("changed timers", "elections"),
    "upgrades": ("upgrades", "rollbacks", "settled"),
}
"""What the seeds of a profile must have met. A run that met nothing proves nothing."""


@pytest.mark.long
@pytest.mark.parametrize("profile", ALL_PROFILES)
def test_one_seed_of(profile: str) -> None:
    """The merge gate runs this. The next test may need many seeds to meet a rare situation."""
    assert hold(profile, GATE_SEED).events > 100, "a run in which nothing happens is no evidence"


@pytest.mark.long
@pytest.mark.timeout(60 + 20 * SEEDS_MAX)
@pytest.mark.parametrize("profile", ALL_PROFILES)
def test_all_properties_hold_under_the_faults_of(profile: str) -> None:
    seeds = events = operations = 0
    first_seed = FIRST_SEED + LATER.get(profile, 0)
    coverage = Coverage()
    while seeds < SEEDS or (missing(coverage, profile) and seeds < SEEDS_MAX):
        report = hold(profile, first_seed + seeds)
        seeds += 1
        events += report.events
        operations += report.operations
        coverage.merge(report.coverage)

    assert events > 100 * seeds, "a run in which nothing happens is no evidence"
    assert operations > 0
    assert not missing(coverage, profile)


def hold(profile: str, seed: int) -> Report:
    """Run a seed; one in four with the core's own invariants, which take longer."""
    report = run(Plan(seed=seed, profile=profile, fault_seconds=FAULT_SECONDS, check_core=seed % 4 == 0))
    assert report.broken is None, report.describe()
    return report


def missing(coverage: Coverage, profile: str) -> list[str]:
    """What the profile is for and was not met yet."""
    return [name for name in MET[profile] if not coverage.counts[name]]


@pytest.mark.long
@pytest.mark.timeout(0)
def test_sweep_for_a_seed_that_breaks_a_property() -> None:
    for profile, seed in zip(cycle(ALL_PROFILES), fresh_seeds(), strict=False):
        hold(profile, seed)


@pytest.mark.slow
@pytest.mark.long
def test_a_seed_is_the_same_run_under_any_hash_seed() -> None:
    digests: set[str] = set()
    for hash_seed in ("1", "2"):
        command = [sys.executable, "-m", "tests.machinery", "run", "--seed", "11", "--fault-seconds", "3"]
        done = subprocess.run(
            command,
            cwd=ROOT,
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        digests.update(re.findall(r"digest ([0-9a-f]{8})", done.stdout))

    assert len(digests) == 1
