"""Scenarios for bugs of the core that the simulator meets too rarely, or cannot show.

They are scripts for `replog.testing.cores.script`. The invariants of `replog.testing.cores.cluster`
are checked after every command.
"""

from __future__ import annotations

from replog.testing.cores.script import Script

_OLD_ENTRIES = """
    nodes 1 2 3 pre_vote=false check_quorum=false;
    campaign 3; stabilize; cut 3; propose 3 x y; ready 3;
    campaign 1; stabilize 1 2;
"""
"""Node 3 led term 1 and was cut off with its own entries 2 and 3.

Node 1 leads term 2 now, and has committed another entry 2.
"""


def play(script: str) -> Script:
    """Run the commands between the semicolons. Raises AssertionError if an invariant breaks."""
    runner = Script()
    for command in script.split(";"):
        runner.run(command.strip())
    return runner


def leader_that_was_replaced_is_asked_for_a_read() -> None:
    """Node 1 was cut off, and does not know that node 2 leads and has committed something."""
    runner = play(
        """
        nodes 1 2 3 pre_vote=false check_quorum=false;
        campaign 1; stabilize; cut 1; campaign 2; stabilize 2 3; propose 2 x; stabilize 2 3;
        read 1 5; ready 1
        """
    )
    committed = runner.node("2").core.committed_index
    assert runner.node("1").core.is_leader
    for _, index in runner.node("1").reads:
        assert index is None or index >= committed, f"S12: a read at {index}, but {committed} was acknowledged before"


def new_leader_is_asked_for_a_read_before_it_commits() -> None:
    """Node 1 commits an entry and is cut off. Node 2 has the entry, but not the commit index."""
    runner = play(
        """
        nodes 1 2 3 pre_vote=false check_quorum=false;
        campaign 1; stabilize; propose 1 x; ready 1; drop 1->3; deliver 1->2; ready 2; deliver 2->1; ready 1; cut 1;
        campaign 2; ready 2; deliver 2->3; ready 3; deliver 3->2; read 2 5; stabilize 2 3
        """
    )
    committed = runner.node("1").core.committed_index
    ((_, index),) = runner.node("2").reads
    assert index is None or index >= committed, f"S12: a read at {index}, but {committed} was acknowledged before"


def one_acknowledgement_comes_before_the_leaders_own_sync() -> None:
    """The leader's disk is still writing entry 2 when the first follower acknowledges it.

    So it is durable on one disk of three. The simulator never shows this to the core, because a
    replica takes no message while it writes. Another owner of the core may.
    """
    play(
        """
        nodes 1 2 3;
        campaign 1; stabilize; hold-disk 1; propose 1 a; ready 1; deliver 1->2; ready 2;
        deliver 2->1
        """
    )


def vote_arrives_in_the_candidates_next_term() -> None:
    """Node 2's vote for term 1 reaches node 1 when that is already a candidate of term 2.

    In term 2, node 2 then votes for node 3. The profile "stale-messages" produces this in one run
    of twenty.
    """
    play(
        """
        nodes 1 2 3 pre_vote=false check_quorum=false;
        campaign 1; ready 1; deliver 1->2; ready 2;
        campaign 1; ready 1; drop 1->2; deliver 2->1; drop 1->3;
        campaign 3; ready 3; drop 3->2;
        campaign 3; ready 3; deliver 3->2; ready 2; deliver 2->3
        """
    )


def two_candidates_ask_one_voter() -> None:
    """Nodes 1 and 3 campaign in the same term, and only node 2 hears both."""
    play(
        """
        nodes 1 2 3 pre_vote=false check_quorum=false;
        campaign 1; ready 1; campaign 3; ready 3; drop 1->3; drop 3->1;
        deliver 1->2; ready 2; deliver 3->2; ready 2; deliver 2->1; deliver 2->3
        """
    )


def old_leader_with_the_longest_log_campaigns() -> None:
    """The old leader has the longest log, but the others have committed an entry of a newer term.

    Their shorter log must win. In a random run, the old leader nearly always receives a message
    from the new one before it campaigns.
    """
    play(
        """
        nodes 1 2 3 pre_vote=false check_quorum=false;
        campaign 1; stabilize; cut 1; propose 1 x y z; ready 1;
        campaign 2; stabilize 2 3;
        heal;
        crash 1; restart 1;
        campaign 1; ready 1;
        campaign 1; ready 1; deliver 1->3; ready 3; deliver 3->1
        """
    )


def probe_lands_in_old_entries() -> None:
    """Node 2 leads term 3 and probes node 3 at index 3, which node 3 has from another leader."""
    play(
        _OLD_ENTRIES
        + """
        propose 1 a; stabilize 1 2;
        heal;
        campaign 2; ready 2; deliver 2->1; ready 1; deliver 1->2; ready 2; deliver 2->3; ready 3
        """
    )


def commit_is_announced_behind_what_matched() -> None:
    """Node 3 receives commit index 4 with an append that matches only up to index 1.

    Its entries 2 and 3 are those of the old leader. Random runs rarely produce this, because a
    leader's probes jump to where the logs diverge.
    """
    play(
        _OLD_ENTRIES
        + """
        propose 1 a b; stabilize 1 2;
        heal;
        message AppendEntries 1->3 term=2 prev_index=1 prev_term=1 committed_index=4; deliver 1->3;
        ready 3
        """
    )


def append_matches_before_old_entries() -> None:
    """An append matches at 1.

    Node 3 has another entry 3 than the leader, and must not acknowledge it.
    """
    play(
        _OLD_ENTRIES
        + """
        propose 1 a; ready 1; drop 1->2;
        heal;
        message AppendEntries 1->3 term=2 prev_index=1 prev_term=1 committed_index=2; deliver 1->3;
        ready 3; deliver 3->1 last
        """
    )


def append_with_an_older_commit_index_arrives_late() -> None:
    """The network delivers an append after a later one, which had a higher commit index."""
    runner = play("nodes 1 2 3; campaign 1; stabilize; propose 1 a; stabilize; propose 1 b; stabilize")
    core = runner.node("2").core
    before = core.committed_index
    assert before > 1
    runner.run("message AppendEntries 1->2 term=1 prev_index=1 prev_term=1 committed_index=1")
    runner.cluster.deliver("1", "2")
    assert core.committed_index >= before, f"S6: the commit index goes back from {before} to {core.committed_index}"
