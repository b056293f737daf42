"""Scenarios for fast failover and leases on demand, as scripts for `replog.testing.cores.script`.

The election timeout is 10 ticks, and the heartbeat interval 2. No lease has expired in any of them,
as the leader's clock stands still.
"""

from __future__ import annotations

from replog.testing.cores.script import Script
from replog.testing.mutants.core_scenarios import play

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
    answer = "message AppendEntriesReply 2->1 term=1 match_index=1 last_index=1; deliver 2->1;"
    return f"tick 1 2; ready 1; drop 1->2; drop 1->3; {answer}" * count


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
