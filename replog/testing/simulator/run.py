"""One simulated run: faults, healing, the liveness checks and the linearizability check."""

from __future__ import annotations

from collections.abc import Callable
from traceback import extract_tb

from replog.testing.disks.virtual import open_virtual_storage
from replog.testing.histories.history import Operation
from replog.testing.properties.ledger import PropertyBroken
from replog.testing.simulator.clock import SECOND
from replog.testing.simulator.corruption import Corruption
from replog.testing.simulator.faults import SimulatorFaults
from replog.testing.simulator.liveness import has_quorum, require_operations, require_stable_leader, settle
from replog.testing.simulator.node import OpenStorage
from replog.testing.simulator.simulator import Plan, Report, Simulator
from replog.testing.simulator.workload import Workload

_NO_QUORUM = "ended without a quorum of sound disks"
_LAST_RESORT_SECONDS = 4.0
"""Long enough for the nodes that lack entries to campaign, which they must not win."""


def run(
    plan: Plan,
    *,
    workload: Workload | None = None,
    open_storage: OpenStorage = open_virtual_storage,
    on_trace: Callable[[str], None] | None = None,
    history: list[Operation] | None = None,
) -> Report:
    """Run `plan`. The same plan always gives the same run.

    A violated property is returned in `Report.broken`, not raised. `workload` replaces the built-in
    state machine, `on_trace` receives each trace line, and the clients' operations are appended to
    `history`.
    """
    simulator = Simulator(plan, workload=workload, open_storage=open_storage)
    simulator.on_trace = on_trace
    report = Report(plan=plan, faults=simulator.faults, coverage=simulator.coverage)
    try:
        with simulator:
            _play(simulator)
    except PropertyBroken as broken:
        report.broken = broken
    except AssertionError as error:
        report.broken = PropertyBroken("assertion", _where(error))
        report.broken.__cause__ = error
    if history is not None:
        history += simulator.clients.history.values()
    _count(simulator)
    report.events, report.virtual_us = simulator.clock.events, simulator.clock.now_us
    report.digest, report.trace = simulator.digest, list(simulator.traced)
    report.operations = simulator.coverage.counts.setdefault("operations answered", 0)
    return report


def _play(simulator: Simulator) -> None:
    plan = simulator.plan
    simulator.start_cluster()
    if simulator.faults.is_only_slow:
        settle(simulator)
        simulator.keeps_leader = "L4" not in plan.without
    simulator.clients.begin(plan.operations_max)
    faults = SimulatorFaults(simulator, simulator.clock.now_us + int(plan.fault_seconds * SECOND))
    faults.begin()
    simulator.seconds(plan.fault_seconds)
    if not plan.heals:
        return
    simulator.clients.running = False
    faults.heal()
    if simulator.faults.corruption:
        _require_recovery(simulator, faults.corruption)
    elif has_quorum(simulator):
        settle(simulator)
        require_operations(simulator)
        settle(simulator)
        require_stable_leader(simulator)
    else:
        simulator.coverage.add(_NO_QUORUM)
    simulator.properties.on_end(list(simulator.clients.history.values()), simulator.workload.model)


def _require_recovery(simulator: Simulator, corruption: Corruption) -> None:
    """With repair, corrupt disks alone do not excuse a missing quorum."""
    simulator.seconds(0.2)
    if corruption.excuses_an_outage():
        simulator.coverage.add(_NO_QUORUM)
        simulator.seconds(_LAST_RESORT_SECONDS if simulator.leader is None else 0)
        return
    settle(simulator)
    corruption.require_repair()
    require_operations(simulator)


def _where(error: AssertionError) -> str:
    """File, line and text of an assertion that failed in the code under test."""
    frame = extract_tb(error.__traceback__)[-1]
    where = f"{frame.filename.rpartition('replog/')[2]}:{frame.lineno} in {frame.name}"
    return f"{where}: {error}" if str(error) else where


def _count(simulator: Simulator) -> None:
    coverage = simulator.coverage
    coverage.add("events", simulator.clock.events)
    coverage.add("virtual seconds", simulator.clock.now_us // SECOND)
    coverage.add("entries committed", simulator.ledger.committed_index)
    for node in simulator.nodes.values():
        coverage.add("syncs", node.disk.syncs)
        coverage.add("syncs failed", node.disk.sync_errors)
        coverage.add("sectors lost", node.disk.sectors_lost)
        coverage.add("names lost", node.disk.names_lost)
