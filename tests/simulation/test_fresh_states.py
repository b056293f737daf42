"""A state is never older than its `fresh_tick` says, whatever clocks, disks and networks do."""

from __future__ import annotations

from bisect import bisect_right

import pytest

from replog.replica.replica import Replica
from replog.testing.properties.ledger import NodeRecord
from replog.testing.properties.safety import Monitor
from replog.testing.simulator.clock import MILLISECOND, SECOND
from replog.testing.simulator.faults import SimulatorFaults
from replog.testing.simulator.simulator import Plan, Simulator
from replog.types import Index, NodeId
from tests.support.sweeps import sweep

FAULT_SECONDS = 4


class Started(Simulator):
    """Knows when each node has started last."""

    def __init__(self, plan: Plan) -> None:
        super().__init__(plan)
        self.started_us: dict[NodeId, int] = {}

    def start_node(self, name: NodeId) -> bool:
        if not self.nodes[name].up:
            self.started_us[name] = self.clock.now_us
        return super().start_node(name)


class Ages(Monitor):
    """Looks at each node after each of its steps."""

    def __init__(self, simulator: Started) -> None:
        super().__init__(simulator.ledger)
        self.simulator = simulator
        self.commits: list[tuple[float, Index]] = [(-1.0, 0)]
        """When an index was first known to be committed, microseconds."""
        self.looks = self.known = 0

    def watch(self, record: NodeRecord, replica: Replica) -> None:
        super().watch(record, replica)
        simulator = self.simulator
        committed_index = simulator.ledger.committed_index
        if committed_index > self.commits[-1][1]:
            self.commits.append((simulator.clock.now_us, committed_index))
        self.looks += 1
        if replica.state.fresh_tick is not None:
            self.known += 1
            tick_us = replica.config.cluster.tick_ms * MILLISECOND
            clock_rate = simulator.nodes[record.node].clock_rate
            then_us = simulator.started_us[record.node] + replica.state.fresh_tick * tick_us / clock_rate
            wanted = self.commits[bisect_right(self.commits, (then_us, 2**63)) - 1][1]
            assert replica.applied_index >= wanted, (
                f"{record.node} has {replica.applied_index}; {wanted} was committed at its tick {replica.state.fresh_tick}"
            )


@pytest.mark.long
@pytest.mark.parametrize(
    "profile", sweep(["network", "membership", "snapshots", "crash", "stale-messages"], always=["crash"])
)
@pytest.mark.parametrize("seed", sweep([1, 2]))
def test_no_state_is_older_than_its_node_says(profile: str, seed: int) -> None:
    with Started(Plan(seed=seed, profile=profile)) as simulator:
        simulator.properties = ages = Ages(simulator)
        simulator.start_cluster()
        simulator.clients.begin()
        faults = SimulatorFaults(simulator, FAULT_SECONDS * SECOND)
        faults.begin()

        simulator.seconds(FAULT_SECONDS)
        faults.heal()
        simulator.seconds(1)

        assert ages.known > ages.looks / 2, "most of the time something is known"
