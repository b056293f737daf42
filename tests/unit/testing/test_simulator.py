"""The simulator: equal plans give equal runs, what a run met is counted, and a sweep sums it up."""

from __future__ import annotations

import asyncio
import io
import json
from dataclasses import replace
from pathlib import Path

import pytest

from replog.testing.histories.history import Operation
from replog.testing.properties.ledger import PropertyBroken
from replog.testing.simulator.corruption import Corruption
from replog.testing.simulator.coverage import EXPECTED, INJECTED, Coverage
from replog.testing.simulator.profiles import ALL_PROFILES, DIRECTED, PROFILES, FaultProfile, generate_faults
from replog.testing.simulator.run import run
from replog.testing.simulator.simulator import Plan, Report, Simulator
from replog.transport.handshake import ReplicaHandshake
from tests.machinery.command import main
from tests.machinery.mutants import Edit, edited
from tests.machinery.mutants.planting import edit
from tests.machinery.sweep import Sweep, SweepTotals, sweep
from tests.support.sweeps import exhaustive

pytestmark = pytest.mark.long

# --- Replay


def everything_of(plan: Plan) -> tuple[object, ...]:
    """All that a run shows: its trace, its history and its counters."""
    lines: list[str] = []
    history: list[Operation] = []
    report = run(plan, on_trace=lines.append, history=history)
    return (
        lines,
        history,
        report.digest,
        report.events,
        report.virtual_us,
        report.coverage.counts,
        report.trace,
        str(report.broken),
    )


_REPLAYED = {"everything"}
"""Between them they have every kind of fault. The others are replayed in a sweep."""


@pytest.mark.slow
@pytest.mark.parametrize("profile", [name if name in _REPLAYED else exhaustive(name) for name in ALL_PROFILES])
def test_a_plan_is_the_same_run_every_time(profile: str) -> None:
    plan = Plan(seed=5, profile=profile, fault_seconds=1.5)

    first, again = everything_of(plan), everything_of(plan)

    assert first == again
    assert first[0], "something happened"


@pytest.mark.slow
def test_another_seed_is_another_run() -> None:
    digests = {run(Plan(seed=seed, profile="crash-loop", fault_seconds=1.0)).digest for seed in range(1, 6)}

    assert len(digests) == 5


def test_turning_one_fault_off_leaves_the_streams_of_the_others() -> None:
    faults = FaultProfile(crashes=1.0, partitions=1.0, drop=0.1)
    with_it, without = (
        Simulator(Plan(seed=3, faults=faults)),
        Simulator(Plan(seed=3, faults=faults.without("crashes"))),
    )

    for name in ("network", "workload", "drift", "node n1", "disk n1"):
        assert with_it.stream(name).random() == without.stream(name).random()


def test_faults_are_generated_from_their_profile_alone() -> None:
    for profile in PROFILES:
        assert (
            generate_faults(Simulator(Plan(seed=9, profile=profile)).stream("weather"), profile)
            == Simulator(Plan(seed=9, profile=profile)).faults
        )
    for profile, fixed in DIRECTED.items():
        assert Simulator(Plan(seed=1, profile=profile)).faults.active() == fixed.active()
    with pytest.raises(KeyError):
        Simulator(Plan(seed=1, profile="fair"))


@pytest.mark.slow
def test_the_cores_own_invariants_are_checked_on_demand() -> None:
    forgets_its_vote = Edit(
        "replog.raft.rules.leader", "become_leader", "next_index = ", "state.vote = None; next_index = "
    )
    plan = Plan(seed=1, profile="calm", fault_seconds=1.0)
    with edited(forgets_its_vote):
        unseen, seen = run(plan), run(replace(plan, check_core=True))

    assert "raft/invariants.py" not in str(unseen.broken)
    assert seen.broken is not None
    assert seen.broken.name == "assertion"
    assert "raft/invariants.py" in str(seen.broken)
    assert run(replace(plan, check_core=True)).broken is None


@pytest.mark.parametrize(
    ("bug", "broken"),
    [
        (edit(ReplicaHandshake.hello, "address=self.address", "address='no port'"), "gateway"),
        (edit(ReplicaHandshake.validate_hello, "source, peer.version_max)", "source, 2**8)"), "S19"),
    ],
)
def test_bugs_in_the_handshake_are_found(bug: Edit, broken: str) -> None:
    with edited(bug):
        reports = (run(Plan(seed=seed, profile="upgrades", fault_seconds=2, heals=False)) for seed in range(1, 20))
        assert next(each.broken.name for each in reports if each.broken) == broken


# --- What a run met


@pytest.mark.slow
def test_a_calm_run_meets_an_election_and_no_fault() -> None:
    counts = run(Plan(seed=2, profile="calm", fault_seconds=2.0)).coverage.counts

    assert counts["elections"] == 1
    assert counts["entries committed"] > 20
    assert counts["settled"] == 2, "before and after the ten writes and reads of L1"
    for name in (*INJECTED, "leaders lost", "messages dropped", "messages replayed", "syncs failed", "sectors lost"):
        assert not counts[name], name


@pytest.mark.slow
def test_every_fault_that_is_on_is_counted() -> None:
    faults = FaultProfile(
        nodes=3,
        operations_per_second=500.0,
        drop=0.05,
        duplicate=0.05,
        reorder=0.05,
        replay=0.05,
        partitions=1.0,
        crashes=1.0,
        blackouts=0.3,
        pauses=1.0,
        slow_disks=1.0,
        sync_failures=1.0,
        full_disks=1.0,
        transfers=1.0,
        changes=1.0,
        snapshots=1.0,
        slow_applies=1.0,
        restart_us_max=100_000,
    )
    met = Coverage()
    for seed in range(1, 6):
        report = run(Plan(seed=seed, faults=faults, fault_seconds=4.0))
        assert report.broken is None, report.describe()
        met.merge(report.coverage)

    never = [name for name in INJECTED if not met.counts[name]]
    assert never == ["rot", "nodes wiped and replaced"], "which were off"
    assert met.injected == sum(met.counts[name] for name in INJECTED)
    for name in ("dropped", "duplicated", "reordered", "replayed"):
        assert met.counts[f"messages {name}"], name


@pytest.mark.slow
def test_a_run_counts_what_it_traces() -> None:
    lines: list[str] = []
    report = run(Plan(seed=6, profile="crash-loop", fault_seconds=2.0), on_trace=lines.append)
    counts = report.coverage.counts

    assert counts["crashes"] == sum(" loses power" in line or " is killed" in line for line in lines) > 0
    assert counts["elections"] == sum(" is leader in term" in line for line in lines) > 0
    assert counts["events"] == report.events
    assert counts["operations answered"] == report.operations > 0


def test_what_was_never_met_is_named() -> None:
    met = Coverage()
    for name in EXPECTED[1:]:
        met.add(name)
    met.add("crashes", 3)

    assert met.missing() == [EXPECTED[0]]
    assert f"{4:>10}  crashes" in met.lines()


# --- Sweeps


@pytest.mark.slow
def test_a_sweep_in_two_processes_finds_what_one_process_finds() -> None:
    plan = Sweep(profiles=("crash-loop", "calm"), seeds_max=2, first_seed=7, fault_seconds=1.0)

    alone, together = (
        [(report.plan.seed, report.plan.profile, report.digest, report.coverage.counts) for report, _ in sweep(each)]
        for each in (plan, replace(plan, processes=2))
    )

    assert [each[:2] for each in alone] == [(seed, profile) for seed in (7, 8) for profile in plan.profiles]
    assert alone == together


def test_a_sweep_without_time_runs_nothing() -> None:
    assert not list(sweep(Sweep(seconds_max=0.0)))


@pytest.mark.slow
def test_the_command_prints_totals_and_writes_them(tmp_path: Path) -> None:
    out, path = io.StringIO(), tmp_path / "totals.json"

    code = main(["sweep", "--seeds", "2", "--profile", "crash-loop", "--fault-seconds", "1", "--json", str(path)], out)

    written = json.loads(path.read_text())
    assert code == 0
    assert written["runs"] == 2
    assert written["failures"] == []
    assert written["met"]["crashes"] > 0
    assert f"{written['met']['crashes']:>10}  crashes" in out.getvalue()
    assert "2 runs, 0.00 simulated hours" in out.getvalue()
    assert "never met: " in out.getvalue()


@pytest.mark.slow
@pytest.mark.parametrize("processes", ["1", "2"])
def test_a_sweep_that_finds_something_fails_and_says_how_to_see_it_again(processes: str) -> None:
    out = io.StringIO()

    code = main(
        [
            "sweep",
            "--seeds",
            "1",
            "--profile",
            "crash-loop",
            "--fault-seconds",
            "1",
            "--processes",
            processes,
            "--mutant",
            "vote reply before sync",
        ],
        out,
    )

    assert code == 1
    assert "BROKEN S8" in out.getvalue()
    assert "reproduce: python -m tests.machinery run --profile crash-loop --seed 1 --fault-seconds 1" in out.getvalue()
    assert "--fault-seconds 1 --mutant 'vote reply before sync'" in out.getvalue()
    assert "FAILED crash-loop 1 1 S8" in out.getvalue()


def test_a_sweep_needs_an_end(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["sweep"]) == 2
    assert "--seeds or --minutes" in capsys.readouterr().err


def test_outcomes_add_up() -> None:
    totals = SweepTotals()
    for seed, events, broken in ((1, 10, None), (2, 5, PropertyBroken("S1", "x"))):
        report = Report(plan=Plan(seed=seed, profile="calm"), faults=FaultProfile(), broken=broken, events=events)
        report.virtual_us = 1800 * 10**6
        report.coverage.add("crashes", seed)
        totals.add(report, 0.5)

    assert (totals.runs_by_profile, totals.simulated_hours) == ({"calm": 2}, 1)
    assert totals.as_json()["failures"] == [{"profile": "calm", "seed": 2, "broken": "S1"}]
    assert "15 events, 15 per CPU-second" in totals.lines()
    assert totals.coverage.counts["crashes"] == 3


@pytest.mark.slow
def test_a_report_of_a_clean_run_is_short() -> None:
    report: Report = run(Plan(seed=3, profile="crash-loop", fault_seconds=1.0))

    assert report.describe().startswith("seed 3, profile crash-loop: all properties hold\n  faults: ")
    assert "reproduce:" not in report.describe(), "nothing is to be looked at"


def test_a_replaced_state_needs_no_repair() -> None:
    """It is kept for the operator, and no node reads it."""
    with Simulator(Plan(seed=1, profile="calm")) as simulator:
        simulator.start_cluster()
        simulator.seconds(2)
        node = simulator.require_leader()
        node.disk.make_dirs(kept := f"{node.config.node.directory}/replaced")
        node.disk.create(f"{kept}/behind.snap").close()

        Corruption(simulator).require_repair()

        assert node.disk.exists(f"{kept}/behind.snap")


def test_a_run_can_end_while_a_task_has_cleanup_that_waits() -> None:
    cleaned = []

    async def call() -> None:
        try:
            await asyncio.sleep(100)
        finally:
            try:
                await asyncio.sleep(0)
            finally:
                cleaned.append(True)

    async def caller() -> None:
        await call()

    with Simulator(Plan(seed=1, faults=FaultProfile(nodes=1))) as simulator:
        simulator.clock.spawn(caller())
        simulator.seconds(0.1)

    assert cleaned == [True]
