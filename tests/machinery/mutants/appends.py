"""Bugs in asynchronous appends: each takes an entry for durable while its sync is still running."""

from __future__ import annotations

from replog.node.driver.log_writer import LogWriter
from replog.raft.core import RaftCore
from replog.raft.rules import replication
from replog.raft.state import State
from replog.replica.log.unsynced import UnsyncedAppends
from replog.replica.replica import Replica
from replog.testing.simulator.node import SimulatedNode
from replog.testing.simulator.profiles import FaultProfile
from replog.testing.simulator.simulator import Plan, Simulator
from tests.machinery.mutants.kills import Scenario, Seed
from tests.machinery.mutants.planting import Mutant, edit


def replace_unsynced_entries(simulator: Simulator) -> SimulatedNode:
    """Have a new leader replace entries that a follower is still syncing. Returns that follower.

    Random runs rarely get there, since a vote request usually makes the follower wait for its disk
    first. This one ignores the request, because its election timeout is much longer. The cluster
    must have five nodes. The follower's syncs take a second each.
    """
    simulator.start_cluster(sync_mode="thread")
    simulator.seconds(1)
    old = simulator.require_leader()
    slow, *others = simulator.others(old)
    slow.stop(power=False)
    slow.configure_timers(500)
    simulator.start_node(slow.node)
    simulator.seconds(0.5)
    vars(slow)["sync_seconds"] = lambda: 1.0
    simulator.cluster.network.part([old.node], [each.node for each in others])
    old.propose_group([b"%d put k v" % number for number in range(1, 9)])
    simulator.seconds(0.8)
    assert simulator.leader in others
    return slow


def entries_are_replaced_during_their_sync() -> None:
    with Simulator(Plan(seed=1, faults=FaultProfile(nodes=5, clients=1))) as simulator:
        replace_unsynced_entries(simulator)
        simulator.seconds(2)
        assert simulator.coverage.counts["truncations behind a sync"]


def _slow_syncs(*breaks: str) -> tuple[Seed]:
    return (Seed(profile="slow-syncs", seed=1, breaks=breaks),)


APPENDS: tuple[Mutant, ...] = (
    Mutant(
        name="acknowledgement at the handoff",
        breaks="a follower acknowledges entries as soon as the writer has them",
        edits=(edit(UnsyncedAppends.hold, "needed < self.first_index", "True"),),
        kills=_slow_syncs("S8"),
    ),
    Mutant(
        name="one sync releases all acknowledgements",
        breaks="the end of a sync also releases the acknowledgements of entries that came after its start",
        edits=(edit(UnsyncedAppends.release, " if needed <= durable_index", ""),),
        kills=_slow_syncs("S8"),
    ),
    Mutant(
        name="queued appends reported as durable",
        breaks="the writer reports appends that were queued during a sync together with that sync",
        edits=(edit(LogWriter.synced, "in self._writing:", "in self._writing + self._queued:"),),
        kills=_slow_syncs("S7", "S8"),
    ),
    Mutant(
        name="failed append reported as durable",
        breaks="the writer ignores the error of a write or a sync",
        edits=(
            edit(LogWriter._on_job_done, "if self.error is None:", "if True:"),
            edit(LogWriter._on_job_done, "job.result()", "0.0"),
        ),
        kills=(Seed(profile="failing-disks", seed=1, breaks=("S7", "S8")),),
    ),
    Mutant(
        name="leader counts entries at the handoff",
        breaks="the leader counts itself in the quorum as soon as the writer has its entries",
        edits=(edit(replication.maybe_commit, "persisted = log.persisted_index", "persisted = log.handed_index"),),
        kills=_slow_syncs("S7"),
    ),
    Mutant(
        name="followers commit without the leader",
        breaks="the leader commits entries that its own disk lacks, which a later repair would not expect",
        edits=(edit(replication.maybe_commit, "index = persisted", "pass"),),
        kills=_slow_syncs("S7"),
    ),
    Mutant(
        name="unsynced entries applied",
        breaks="a follower applies committed entries that a power failure could take from its log",
        edits=(edit(State.applicable_index, "if log.persisted_index", "if log.last_index"),),
        kills=_slow_syncs("S8"),
    ),
    Mutant(
        name="stale completion accepted",
        breaks="the end of a sync is processed after a truncation has replaced its entries",
        edits=(
            edit(Replica._carry_out, "core.needs_barrier or ", ""),
            edit(RaftCore.ready, "assert discard_from is None", "assert True"),
        ),
        kills=(Scenario(entries_are_replaced_during_their_sync, ("S8",)),),
    ),
)
