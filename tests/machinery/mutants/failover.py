"""Bugs in fast failover and in leader leases.

In the scripts, the election timeout is 10 ticks and the heartbeat interval 2. No lease expires in
them, because the leader's clock stands still.
"""

from __future__ import annotations

from typing import Final

from replog.raft.rules import election, failover, reconfiguration
from replog.raft.rules.lease import on_heartbeat, waive_unless_used
from replog.replica.peers.settings import PeerSettings
from replog.testing.simulator.node import SimulatedNode
from replog.testing.simulator.simulator import Simulator
from tests.machinery.cores.script import Script
from tests.machinery.mutants.core import play
from tests.machinery.mutants.kills import Scenario, Seed
from tests.machinery.mutants.planting import Mutant, edit
from tests.machinery.mutants.replica import idle_cluster

ROUND = "tick 1 2; stabilize;"
START = f"""
    nodes 1 2 3 quiet_after_start=true; time 1 1; time 2 1; time 3 1;
    campaign 1; stabilize; leases-on-demand 1; {ROUND} {ROUND}
"""
"""Node 1 leads without a lease."""
_LEASE = "lease-read 1 1; stabilize;"
_RESET = "cut 1; down 2->1; down 3->1; tick 2 2; stabilize 2 3; tick 3 4; stabilize 2 3"
"""Both followers take the live leader for dead, and get their turns."""


def _check_lease(runner: Script) -> None:
    old = runner.node("1").core
    successors = [name for name, node in runner.cluster.nodes.items() if name != "1" and node.core.is_leader]
    assert not (old.lease_is_valid() and successors), f"S12: node 1 serves lease reads, but {successors} was elected"


def _check_no_election(runner: Script) -> None:
    terms = [node.core.term for node in runner.cluster.nodes.values()]
    assert set(terms) == {1}, f"L2: an election although the leader was alive, terms {terms}"


def _check_elected(runner: Script, term: int) -> None:
    terms = [node.core.term for name, node in runner.cluster.nodes.items() if name != "1" and node.core.is_leader]
    assert terms == [term], f"L1: no early election in one round, the leaders have terms {terms}"


def connections_are_reset_during_a_lease() -> None:
    _check_lease(play(START + _LEASE + _RESET))


def connections_are_reset_after_a_lease() -> None:
    """The leader has had no lease read for an election timeout, and waives its lease."""
    runner = play(START + _LEASE + ROUND * 11 + _RESET)
    _check_lease(runner)
    _check_elected(runner, 2)


def last_lease_round_is_lost() -> None:
    """The replies to the next round, which waives the lease, acknowledge it all the same."""
    _check_lease(play(START + "lease-read 1 1; ready 1; drop 1->2; drop 1->3;" + _lose_rounds(9) + ROUND + _RESET))


def _lose_rounds(count: int) -> str:
    """Only acknowledgements of appends keep the leader in office."""
    response = "message AppendEntriesReply 2->1 term=1 match_index=1 last_index=1; deliver 2->1;"
    return f"tick 1 2; ready 1; drop 1->2; drop 1->3; {response}" * count


_OVERTAKEN = """
    tick 1 2; ready 1; lease-read 1 1; ready 1;
    deliver 1->2 last; deliver 1->3 last; ready 2 3; deliver 2->1; deliver 3->1;
"""
"""A round that takes a lease has overtaken one that waives it, which is still in flight."""


def waiver_arrives_after_a_later_promise() -> None:
    _check_lease(play(START + _OVERTAKEN + "deliver 1->2; deliver 1->3;" + _RESET))


def waiver_arrives_after_a_restart() -> None:
    """The followers have forgotten which round they promised."""
    restart = "restart 2; restart 3; time 2 0; time 3 0; deliver 1->2; deliver 1->3;"
    _check_lease(play(START + "time 2 5; time 3 5;" + ROUND + _OVERTAKEN + restart + _RESET))


def term_arrives_before_the_vote_request() -> None:
    """Node 2 grants a pre-vote, promises a lease, and then learns the new term from a rejection."""
    pre_votes = "down 2->1; down 3->1; tick 3 4; ready 3; deliver 3->2; ready 2; tick 2 4; ready 2;"
    lease = "lease-read 1 1; stabilize 1 2; cut 1;"
    _check_lease(play(START + pre_votes + lease + "deliver 2->3; ready 3; deliver 3->2 last; stabilize 2 3"))


def voters_change_during_a_lease() -> None:
    """The new voters have missed the round that took the lease, and are a quorum by themselves."""
    start = START.replace("nodes 1 2 3", "nodes 1 2 3 learners=4,5").replace("time 1 1", "time 1 1; time 4 1; time 5 1")
    lease = "lease-read 1 1; ready 1; drop 1->4; drop 1->5; stabilize;"
    reset = "cut 1; down 4->1; down 5->1; tick 4 2; stabilize 4 5"
    _check_lease(play(start + lease + "change 1 v4 v5 r2 r3; stabilize;" + reset))


def one_link_breaks() -> None:
    _check_no_election(play(START + "cut 1->2 2->1; down 2->1;" + f"tick 2 2; tick 3 2; {ROUND}" * 8 + "status"))


def all_links_break_and_the_followers_reconnect_first() -> None:
    _check_no_election(play(START + "lost 2->3; lost 3->2;" + _RESET))


def pre_votes_cross() -> None:
    """Both followers start their pre-votes before either request arrives."""
    runner = play(
        START + "cut 1; down 2->1; down 3->1; tick 2 2; tick 3 4; ready 2 3; deliver 2->3; deliver 3->2; stabilize 2 3"
    )
    _check_elected(runner, 2)


FAILOVER: tuple[Mutant, ...] = (
    Mutant(
        name="early vote during a lease",
        breaks="a follower that takes its leader for dead ignores the lease that it has promised",
        edits=(
            edit(
                failover.on_peer_down,
                "min(state.quiet_ticks_left, state.lease_ticks_left)",
                "state.lease_ticks_left = 0",
            ),
        ),
        kills=(
            Seed(profile="resets", seed=0, breaks=("S12",)),
            Scenario(connections_are_reset_during_a_lease, ("S12",)),
        ),
    ),
    Mutant(
        name="waived lease used",
        breaks="a leader keeps the lease that it has waived",
        edits=(edit(waive_unless_used, "reads.lease_start = None", "pass"),),
        kills=(Scenario(connections_are_reset_after_a_lease, ("S12",)),),
    ),
    Mutant(
        name="lease from a lost round",
        breaks="a reply to a waiver confirms an earlier round that asked for a lease",
        edits=(edit(waive_unless_used, "reads.round_times.clear()", "del reads.round_times[-1]"),),
        kills=(Scenario(last_lease_round_is_lost, ("S12",)),),
    ),
    Mutant(
        name="outdated waiver accepted",
        breaks="a delayed waiver cancels a later promise",
        edits=(edit(on_heartbeat, "is_of_this_run and position > state.lease_round", "is_of_this_run"),),
        kills=(Scenario(waiver_arrives_after_a_later_promise, ("S12",)),),
    ),
    Mutant(
        name="waiver from before a restart accepted",
        breaks="a delayed waiver cancels a promise that the previous process made",
        edits=(edit(on_heartbeat, "if is_of_this_run and ", "if "),),
        kills=(Scenario(waiver_arrives_after_a_restart, ("S12",)),),
    ),
    Mutant(
        name="lease forgotten with the term",
        breaks="a follower that has learned of a higher term votes during the lease that it has promised",
        edits=(edit(election.on_vote_request, "owes_lease(state)", "False"),),
        kills=(Scenario(term_arrives_before_the_vote_request, ("S12",)),),
    ),
    Mutant(
        name="lease of the old voters used",
        breaks="a leader keeps its lease when the voters change",
        edits=(edit(reconfiguration.index_voters, "state.reads.lease_start = None", "pass"),),
        kills=(Scenario(voters_change_during_a_lease, ("S12",)),),
    ),
    Mutant(
        name="sticky only during a lease",
        breaks="a follower that still hears its leader joins an early election",
        edits=(edit(election.refuses_by_stickiness, "state.quiet_ticks_left > 0", "state.lease_ticks_left > 0"),),
        kills=(Scenario(one_link_breaks, ("L2",)),),
    ),
    Mutant(
        name="outage taken for a dead leader",
        breaks="followers that lost all their connections depose the leader when the network returns",
        edits=(edit(failover.shares_outage, "lost_at is None", "True"),),
        kills=(Scenario(all_links_break_and_the_followers_reconnect_first, ("L2",)),),
    ),
    Mutant(
        name="crossing pre-votes granted",
        breaks="two early pre-candidates grant each other's request, so neither wins",
        edits=(edit(failover.outranks, "return failover is not None and ", "return False and "),),
        kills=(Scenario(pre_votes_cross, ("L1",)),),
    ),
)


# --- Leases while the nodes' timers differ

_LONG_TICKS: Final = 200
_SHORT_TICKS: Final = 15
_STEP_SECONDS: Final = 0.02


def _restart(simulator: Simulator, nodes: list[SimulatedNode], timeout_ticks: int) -> None:
    for node in nodes:
        node.stop(power=True)
        node.configure_timers(timeout_ticks)
        simulator.start_node(node.node)


def _slow_down(simulator: Simulator) -> tuple[SimulatedNode, list[SimulatedNode]]:
    """Give all nodes a long election timeout. Returns the new leader and its followers."""
    _restart(simulator, [*simulator.nodes.values()], _LONG_TICKS)
    while simulator.leader is None:
        simulator.seconds(0.5)
    return simulator.leader, simulator.others(simulator.leader)


def _partition_during_a_lease(simulator: Simulator, leader: SimulatedNode) -> None:
    leader.core.is_newest(0, 0)  # counts as a lease read, so the leader takes a lease
    simulator.seconds(0.1)
    assert leader.core.lease_is_valid()
    simulator.cluster.cut(leader.node)  # a handshake would tell it the new timers


def _check_succession(simulator: Simulator, old: SimulatedNode) -> None:
    for _ in range(500):
        simulator.seconds(_STEP_SECONDS)
        if (new := simulator.leader) not in (old, None):
            assert not old.core.lease_is_valid(), f"S12: {old.node} has a lease, but {new.node} was elected"
            return
    raise AssertionError("L1: no leader after the partition")


@idle_cluster()
def followers_have_shorter_timeouts(simulator: Simulator, leader: SimulatedNode) -> None:
    leader, followers = _slow_down(simulator)
    _restart(simulator, followers, _SHORT_TICKS)
    simulator.seconds(3)
    _partition_during_a_lease(simulator, leader)
    _check_succession(simulator, leader)


@idle_cluster()
def timeouts_shrink_during_a_lease(simulator: Simulator, leader: SimulatedNode) -> None:
    """The partitioned leader never learns of it. The followers restart twice."""
    leader, followers = _slow_down(simulator)
    _partition_during_a_lease(simulator, leader)
    for _ in range(2):
        _restart(simulator, followers, _SHORT_TICKS)
        simulator.seconds(0.1)
    _check_succession(simulator, leader)


_SHRINKING: Final = (Scenario(timeouts_shrink_during_a_lease, ("S12",)),)

SETTINGS: tuple[Mutant, ...] = (
    Mutant(
        name="lease by the leader's own timeout",
        breaks="a leader's lease outlasts the shorter election timeout of its followers",
        edits=(edit(PeerSettings.seen, "self._limit_lease(theirs)", "pass"),),
        kills=(Scenario(followers_have_shorter_timeouts, ("S12",)),),
    ),
    Mutant(
        name="earlier lease promise forgotten",
        breaks="a node that restarts with a shorter election timeout votes during a lease",
        edits=(edit(election.abstains, "state.ticks < state.abstains_until", "False"),),
        kills=_SHRINKING,
    ),
    Mutant(
        name="shorter lease promise recorded early",
        breaks="a second restart ends the longer promise of the run before",
        edits=(edit(PeerSettings.__init__, "_record_promise, promise_ends", "_record_promise"),),
        kills=_SHRINKING,
    ),
)
