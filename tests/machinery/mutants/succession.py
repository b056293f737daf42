"""Bugs in the order of succession after a silent leader.

In the scripts, the turns come after 11, 13, 15 and 17 ticks, and every random timeout is 20.
"""

from __future__ import annotations

from replog.raft.rules import election, succession
from replog.types import NodeId, Role
from tests.machinery.cores.script import Script
from tests.machinery.mutants.core import play
from tests.machinery.mutants.kills import Scenario
from tests.machinery.mutants.planting import Mutant, edit


def _run(runner: Script, script: str) -> None:
    for command in script.split(";"):
        runner.run(command.strip())


def _silence_leader(nodes: str = "1 2 3", last_words: str = "status") -> Script:
    """Node 1 leads, runs the script `last_words`, and is then cut off."""
    runner = play(f"nodes {nodes} ordered_succession=true")
    for node in runner.cluster.nodes.values():
        node.draw_timeout = lambda: 20
        node.restart()
    _run(runner, f"campaign 1; stabilize; {last_words}; cut 1")
    return runner


def _check_elected(runner: Script, expected: NodeId, ticks: int) -> None:
    """The followers tick together, and `expected` must win term 2 after exactly `ticks`."""
    followers = [name for name, node in runner.cluster.nodes.items() if name != "1" and node.alive]
    for passed in range(1, ticks + 1):
        _run(runner, "".join(f"tick {name};" for name in followers) + "stabilize")
        leaders = {term: name for term, name in runner.cluster.leaders.items() if term > 1}
        assert passed == ticks or not leaders, f"L2: {leaders} was elected after only {passed} ticks"
    assert leaders == {2: expected}, f"L1: the leaders by term are {leaders} after {ticks} ticks"


def leader_falls_silent() -> None:
    _check_elected(_silence_leader(), "2", 11)


def first_successor_is_down() -> None:
    _check_elected(_silence_leader("1 2 3 4 5", "crash 2"), "3", 13)


def last_voter_has_a_priority() -> None:
    runner = _silence_leader()
    for node in runner.cluster.nodes.values():
        node.core.set_priorities({"3": 1})
    _check_elected(runner, "3", 11)


def voter_heard_the_leader_later() -> None:
    """Node 3 is still sticky at the turn of node 2, and has no turn of its own."""
    runner = _silence_leader(last_words="tick 2 3")
    runner.node("3").core.bar_from_leading("a test", is_barred=True)
    _check_elected(runner, "2", 10)


def first_successor_is_behind() -> None:
    _check_elected(_silence_leader(last_words="cut 1->2; propose 1 a; stabilize"), "3", 12)


def turns_overlap_on_a_slow_link() -> None:
    """Both followers have started their pre-votes before either request arrives."""
    runner = _silence_leader()
    _run(runner, "tick 2 11; tick 3 13; ready 2 3; deliver 2->3; deliver 3->2")
    _check_elected(runner, "2", 1)


def reply_is_slow() -> None:
    runner = _silence_leader()
    _run(runner, "tick 2 11; tick 3 11; ready 2; deliver 2->3; tick 3 4")
    assert runner.node("3").core.role is Role.FOLLOWER, "L2: node 3 competes with the pre-vote that it has granted"


def first_successor_reaches_no_majority() -> None:
    """Node 2 reaches only node 3, which needs its vote at the end of its own random timeout."""
    runner = _silence_leader("1 2 3 4 5", "crash 5; cut 2->4 4->2")
    runner.node("4").core.bar_from_leading("a test", is_barred=True)
    _run(runner, "tick 3 3; tick 4 3")
    _run(runner, "tick 2 11; tick 3 8; tick 4 8; stabilize; tick 3 8")
    _check_elected(runner, "3", 1)


def leader_falls_silent_twice() -> None:
    runner = _silence_leader(last_words="tick 2 8; tick 1 2; stabilize")
    _run(runner, "tick 2 19")
    assert runner.node("2").core.leader == "1", "L2: node 2 gives up early on a leader behind a lossy link"


SUCCESSION: tuple[Mutant, ...] = (
    Mutant(
        name="silent leader left to the random timers",
        breaks="no follower takes its turn",
        edits=(edit(election.tick, "succession.tick(state)", "pass"),),
        kills=(Scenario(leader_falls_silent, ("L1",)),),
    ),
    Mutant(
        name="silent leader keeps its turn",
        breaks="the followers wait for the turn of the leader that they replace",
        edits=(edit(succession.rank, " - {leader}", ""),),
        kills=(Scenario(leader_falls_silent, ("L1",)),),
    ),
    Mutant(
        name="all turns at once",
        breaks="every follower campaigns at the minimum election timeout",
        edits=(edit(succession.tick, " * _turn_ticks(state)", " * 0"),),
        kills=(Scenario(first_successor_is_down, ("L2",)),),
    ),
    Mutant(
        name="succession by name alone",
        breaks="a voter with a lower priority campaigns first",
        edits=(edit(succession.rank, "-state.priorities.get(node, 0)", "0"),),
        kills=(Scenario(last_voter_has_a_priority, ("L1",)),),
    ),
    Mutant(
        name="sticky voter asked once",
        breaks="the first successor does not repeat a request that came a tick too early",
        edits=(edit(election.tick, "succession.repeats_request(state)", "False"),),
        kills=(Scenario(voter_heard_the_leader_later, ("L1",)),),
    ),
    Mutant(
        name="turn of a shorter log waited out",
        breaks="a voter waits for a candidate that it has refused",
        edits=(edit(election.on_pre_vote_request, "succession.move_up(state)", "pass"),),
        kills=(Scenario(first_successor_is_behind, ("L1",)),),
    ),
    Mutant(
        name="overlapping turns both yield",
        breaks="two successors grant each other's request, so neither wins",
        edits=(edit(succession.outranks, "return state.succession_turn is not None", "return False"),),
        kills=(Scenario(turns_overlap_on_a_slow_link, ("L1",)),),
    ),
    Mutant(
        name="turn taken after a grant",
        breaks="a voter disturbs the election that it supports",
        edits=(edit(election.on_pre_vote_request, "succession.give_up_turn(state)", "pass"),),
        kills=(Scenario(reply_is_slow, ("L2",)),),
    ),
    Mutant(
        name="turn taken on a lossy link",
        breaks="a follower campaigns at the minimum timeout, although its leader is often that late",
        edits=(edit(succession.tick, "_watch_link(state)", "pass"),),
        kills=(Scenario(leader_falls_silent_twice, ("L2",)),),
    ),
    Mutant(
        name="first successor never yields",
        breaks="a successor that cannot win withholds its vote from one that could",
        edits=(edit(succession.outranks, " and request.source not in state.votes", ""),),
        kills=(Scenario(first_successor_reaches_no_majority, ("L1",)),),
    ),
)
