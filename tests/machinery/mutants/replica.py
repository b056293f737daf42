"""Bugs around the core, and directed runs for those that random faults expose too rarely."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps

from replog.client.sessions import ClientSession
from replog.node.driver.owner import Owner
from replog.replica.application.saver import _Writer
from replog.replica.clock import Clock
from replog.replica.proposals import Proposals
from replog.replica.read_floor import ReadFloor
from replog.replica.served_version import ServedVersion
from replog.replica.sessions.format import SessionChange, SessionOperation
from replog.replica.sessions.table import CLIENT_SESSION_MIN, Sessions
from replog.replica.snapshots.writers import SnapshotWriters
from replog.storage.data_directory import DiskStorage
from replog.testing.simulator.clock import SECOND
from replog.testing.simulator.liveness import require_stable_leader
from replog.testing.simulator.node import SimulatedNode
from replog.testing.simulator.profiles import FaultProfile
from replog.testing.simulator.simulator import Plan, Simulator
from replog.types import Origin
from tests.machinery.mutants.kills import Scenario, Seed
from tests.machinery.mutants.planting import Mutant, edit

_Steps = Callable[[Simulator, SimulatedNode], None]


def idle_cluster(*, without: tuple[str, ...] = ()) -> Callable[[_Steps], Callable[[], None]]:
    """Give a scenario three nodes that sync in a thread and have no clients, and their leader."""

    def play(steps: _Steps) -> None:
        with Simulator(Plan(seed=1, faults=FaultProfile(nodes=3, clients=1), without=without)) as simulator:
            simulator.start_cluster(sync_mode="thread")
            simulator.seconds(2)
            steps(simulator, simulator.require_leader())

    return lambda steps: wraps(steps)(lambda: play(steps))


def _replace_leader(simulator: Simulator, old: SimulatedNode) -> SimulatedNode:
    """Partition the leader with uncommitted entries, and return its successor."""
    simulator.isolate(old)
    old.propose_group([b"1 put k a", b"2 put k b"])
    simulator.seconds(1)
    new = simulator.require_leader()
    assert new is not old
    return new


@idle_cluster()
def all_crash_before_the_next_mark(simulator: Simulator, leader: SimulatedNode) -> None:
    """A node applies a command after its mark, crashes, and comes back without a quorum."""
    leader.propose_group([b"1 put k v"])
    simulator.seconds(0.02)
    for node in simulator.nodes.values():
        node.stop(power=False)
    record = f"{leader.config.node.directory}/outcomes"
    if leader.disk.exists(record):  # it is not synced, and would prove the commit too
        leader.disk.remove(record)
    simulator.start_node(leader.node)
    simulator.seconds(2)


@idle_cluster()
def leader_is_frozen(simulator: Simulator, leader: SimulatedNode) -> None:
    """The leader's process is paused, and no other node can take over."""
    simulator.others(leader)[0].stop(power=False)
    before = leader.cluster_time
    simulator.clock.pause(leader.node, 5 * SECOND)
    simulator.seconds(5.05)
    assert simulator.leader is leader
    passed = leader.cluster_time - before
    assert passed < 1_000, f"S17: {passed} ms have passed on the cluster's clock while its leader was frozen"


@idle_cluster()
def replaced_leader_leads_again(simulator: Simulator, old: SimulatedNode) -> None:
    """The old leader's entries, which were ahead in time, are replaced before it leads again."""
    new = _replace_leader(simulator, old)
    simulator.reconnect()
    simulator.seconds(0.2)
    new.transfer_leadership(old.node)
    simulator.seconds(0.2)
    assert simulator.leader is old


@idle_cluster()
def lock_expires_in_an_idle_cluster(simulator: Simulator, leader: SimulatedNode) -> None:
    """No command follows the one that takes a lock for 100 ms."""
    leader.propose_group([b"1 hold k 100"])
    require_stable_leader(simulator)


@idle_cluster()
def leaders_change_while_a_lock_is_held(simulator: Simulator, leader: SimulatedNode) -> None:
    """No command follows the one that takes a lock for a minute. Terms are short and long."""
    leader.propose_group([b"1 hold k 60000"])
    simulator.seconds(0.1)
    for seconds in (0.3, 0.3, 0.8, 3):
        before = leader.cluster_time
        leader.transfer_leadership(None)
        simulator.seconds(seconds)
        assert simulator.leader is not leader
        leader = simulator.require_leader()
        lost = before + 1000 * seconds - leader.cluster_time
        assert lost < 250, f"L3: a leader change has delayed an expiry by {lost} ms"


# --- Exactly-once application, and the cluster's clock


def one_batch_has_a_command_twice() -> None:
    """A client has sent its command 1 again, and a node finds both in one piece of its log."""
    sessions = Sessions()
    sessions.change([SessionChange(SessionOperation.OPEN, CLIENT_SESSION_MIN)])
    both = (Origin(1, 0, CLIENT_SESSION_MIN, 0), Origin(2, 0, CLIENT_SESSION_MIN, 1))
    new_upto = sessions.new_upto(both, 1, 2)
    assert new_upto == 1, f"S13: the entries 1 to {new_upto} count as new, and both are command 1"


SESSIONS: tuple[Mutant, ...] = (
    Mutant(
        name="sessions left out of the snapshot",
        breaks="a node that starts from a snapshot has lost the session table",
        edits=(edit(_Writer.write, "self._sessions.write(sink)", "self._sessions._replace(sessions={}).write(sink)"),),
        kills=(Seed(profile="snapshots", seed=5, breaks=("S13", "S15")),),
    ),
    Mutant(
        name="a gap taken as applied",
        breaks="a command that was overtaken by a later one of its session is never applied",
        edits=(edit(Sessions.first_result, "if gap >= 0 and number <= held.missing[gap][1]:", "if False:"),),
        kills=(Seed(profile="network", seed=10, breaks=("S13",)),),
    ),
    Mutant(
        name="a duplicate in one batch applied twice",
        breaks="a batch is deduplicated against earlier commands, but not within itself",
        edits=(edit(Sessions.new_upto, "highest.get(session, held.highest)", "held.highest"),),
        kills=(Scenario(one_batch_has_a_command_twice, ("S13",)),),
    ),
    Mutant(
        name="a batch accepted without its predecessor",
        breaks="a leader logs a pipelined command although the one before it is missing",
        edits=(edit(Proposals._append_numbered, "numbers.is_ordered and self", "False and self"),),
        kills=(Seed(profile="network", seed=1, breaks=("S20",)),),
    ),
    Mutant(
        name="an abandoned command applied late",
        breaks="a command that its caller has given up takes effect after a later one",
        edits=(edit(Proposals._append_numbered, "if has_gap:", "if False:"),),
        kills=(Seed(profile="network", seed=1, breaks=("S20",)),),
    ),
    Mutant(
        name="an expired session opened anew",
        breaks="a late request reopens its expired session",
        edits=(
            edit(Sessions._open, " or drawn < self._drawn_min", ""),
            edit(Sessions.refusal, "drawn < self._drawn_min", "False"),
        ),
        kills=(Seed(profile="calm", seed=1, breaks=("S13",)),),
    ),
    Mutant(
        name="results forgotten before they are settled",
        breaks="a client acknowledges results that it is still waiting for",
        edits=(edit(ClientSession.take, "self._unsettled[first] = None", "pass"),),
        kills=(Seed(profile="crash-loop", seed=31, breaks=("S13",)),),
    ),
    Mutant(
        name="clock taken from the wall",
        breaks="each leader writes its own clock into the entries",
        edits=(edit(Clock.now, "self._began + max(0, self._now_ms - self._began_ms)", "self._now_ms"),),
        kills=(Seed(profile="crash-loop", seed=5, breaks=("S17",)),),
    ),
    Mutant(
        name="time of a new leader goes back",
        breaks="a new leader resumes the clock from its applied state instead of its last entry",
        edits=(edit(Clock.ends_with, "max(time, self._restored)", "self._restored"),),
        kills=(Seed(profile="crash-loop", seed=5, breaks=("S17",)),),
    ),
    Mutant(
        name="clock continues from replaced entries",
        breaks="a leader that was partitioned keeps its own time, so the cluster's clock jumps",
        edits=(edit(Clock.ends_with, "max(time, self._restored)", "max(time, self._newest)"),),
        kills=(Scenario(replaced_leader_leads_again, ("S17",)),),
    ),
    Mutant(
        name="idle clock stands still",
        breaks="expiry waits for the next command",
        edits=(edit(Proposals._wake, "wakes_at is None", "True"),),
        kills=(Scenario(lock_expires_in_an_idle_cluster, ("L3",)),),
    ),
    Mutant(
        name="short terms record no time",
        breaks="nothing expires on an idle cluster whose leader changes every second",
        edits=(edit(Clock.is_record_due, "> min(", "> max("),),
        kills=(Scenario(leaders_change_while_a_lock_is_held, ("L3",)),),
    ),
)


# --- Reads after a restart, and the clock during an outage


READS: tuple[Mutant, ...] = (
    Mutant(
        name="snapshot served at the start",
        breaks="a restarted node serves its state before it has replayed the log",
        edits=(edit(ReadFloor.confirm, "if leads or (", "if True or ("),),
        kills=(Seed(profile="crash-loop", seed=3, breaks=("S18",)),),
    ),
    Mutant(
        name="outdated mark trusted",
        breaks="after a crash, a node trusts its last mark to cover everything that it has served",
        edits=(edit(ReadFloor.__init__, "if mark.is_final or ", "if True or "),),
        kills=(Scenario(all_crash_before_the_next_mark, ("S18",)),),
    ),
    Mutant(
        name="clock of a frozen leader runs",
        breaks="the clock counts time in which no lease could be renewed",
        edits=(edit(Clock.observe_time, "min(elapsed, self._grace_ms)", "elapsed"),),
        kills=(Scenario(leader_is_frozen, ("S17",)),),
    ),
)


# --- Raising and recording the cluster version


VERSIONS: tuple[Mutant, ...] = (
    Mutant(
        name="version raised without a silent member",
        breaks="the leader raises the cluster version although it has not heard from every member",
        edits=(edit(ServedVersion.attainable, "node in core.membership.members or ", ""),),
        kills=(Seed(profile="upgrades", seed=1, breaks=("S19",)),),
    ),
    Mutant(
        name="version left out of the snapshot",
        breaks="a node that starts from a snapshot applies the old rules again",
        edits=(edit(SnapshotWriters.describe, "cluster_version=version", "cluster_version=2"),),
        kills=(Seed(profile="snapshots", seed=5, breaks=("S19",)),),
    ),
    Mutant(
        name="version left out of the hard state",
        breaks="an older release would open a directory that it cannot replay",
        edits=(edit(DiskStorage._append, "_SYSTEM in frames.kinds", "False"),),
        kills=(Seed(profile="calm", seed=1, breaks=("S19",)),),
    ),
)


# --- The owner task, and slow disks


OWNER: tuple[Mutant, ...] = (
    Mutant(
        name="owner does not wait for the sync",
        breaks="the owner continues a turn, and acknowledges, while its write is still in the persist thread",
        edits=(
            edit(
                Owner._carry_out_slowly, "await self.disk.run(effect)", "asyncio.ensure_future(self.disk.run(effect))"
            ),
        ),
        kills=(Seed(profile="calm", seed=1, breaks=("S8",)),),
    ),
    Mutant(
        name="owner ignores a failed write",
        breaks="an error of the persist thread does not stop the node",
        edits=(
            edit(
                Owner._carry_out_slowly,
                "await self.disk.run(effect)",
                "await asyncio.gather(self.disk.run(effect), return_exceptions=True)",
            ),
        ),
        kills=(Seed(profile="failing-disks", seed=1, breaks=("S7", "S8")),),
    ),
)
