"""Seeded schedules over whole clusters of cores.

At every step S1, S3 to S9, S11 and S12 of docs/internals/verification.md must hold, and L1 once
the faults end.
"""

from __future__ import annotations

from collections import Counter
from itertools import cycle
from typing import Any

import pytest

from tests.property.schedule import Schedule
from tests.support.sweeps import fresh_seeds, sweep

KINDS: dict[str, dict[str, Any]] = {
    "three nodes": {"nodes": 3},
    "five nodes": {"nodes": 5},
    "without pre-vote": {"nodes": 3, "pre_vote": False},
    "without check-quorum": {"nodes": 3, "check_quorum": False},
    "neither": {"nodes": 3, "pre_vote": False, "check_quorum": False},
    "membership changes": {"nodes": 3, "changes": True},
    "changes and promotion": {"nodes": 3, "changes": True, "auto_promote": True},
    "one node": {"nodes": 1},
    "a minority loses tails": {"nodes": 3, "losses": True},
    "two of five lose tails": {"nodes": 5, "losses": True},
    "losses without pre-vote": {"nodes": 3, "losses": True, "pre_vote": False},
    "commits announced with ticks": {"nodes": 3, "announce_commit_immediately": False},
}


@pytest.mark.parametrize("seed", sweep(range(4)))
@pytest.mark.parametrize("kind", KINDS)
def test_no_schedule_breaks_a_rule_and_every_one_ends_in_progress(kind: str, seed: int) -> None:
    schedule = Schedule(seed, **KINDS[kind])

    schedule.run(400)
    schedule.settle()


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.long
def test_the_schedules_of_a_kind_meet_what_they_are_for(kind: str) -> None:
    wanted = {"RoleChanged", "restart", "compaction", "read"}
    if KINDS[kind]["nodes"] > 1:
        wanted |= {"ConflictTruncated", "ProgressChanged", "NotLeader", "SnapshotInstalled"}
        wanted |= {"refused by a leader that hands over"}
    if KINDS[kind].get("losses"):
        wanted |= {"tail lost", "torn"}
    if KINDS[kind].get("changes"):
        wanted |= {"change", "MembershipCommitted", "RemovedFromMembership"}

    # A run that met nothing is no evidence, so there are more until they have met it all.
    counts: Counter[str] = Counter()
    for seed in range(100, 160):
        counts += run_schedule(kind, seed)
        if seed >= 105 and wanted <= set(counts):
            return
    raise AssertionError(f"never met: {wanted - set(counts)}")


def run_schedule(kind: str, seed: int) -> Counter[str]:
    """What a long schedule met. Its seed and step are named when it fails."""
    schedule = Schedule(seed, **KINDS[kind])
    try:
        schedule.run(1200)
        schedule.settle()
    except AssertionError as error:
        raise AssertionError(f"{kind}, seed {seed}, step {schedule.step}: {error}") from error
    return Counter(schedule.counts)


@pytest.mark.long
@pytest.mark.timeout(0)
def test_sweep_for_a_schedule_that_breaks_a_rule() -> None:
    for kind, seed in zip(cycle(KINDS), fresh_seeds(), strict=False):
        run_schedule(kind, seed)


def test_a_seed_gives_the_same_run_again() -> None:
    def trace() -> list[str]:
        schedule = Schedule(7, nodes=3, changes=True)
        schedule.run(300)
        return [str(node.core.status()) for node in schedule.cluster.nodes.values()]

    assert trace() == trace()
