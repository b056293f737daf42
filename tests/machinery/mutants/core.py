"""Bugs in the consensus core and the replica, one rule each.

Those that the simulator rarely or never reaches have a script for `tests.machinery.cores.script`,
which checks the invariants after every command.
"""

from __future__ import annotations

from replog.raft import quorum
from replog.raft.core import RaftCore
from replog.raft.log import RaftLog
from replog.raft.progress import Progress
from replog.raft.rules import election, follower, read_index, reconfiguration, replication
from replog.raft.rules.leader import become_leader
from replog.raft.state import State
from replog.replica.snapshots.writers import SnapshotWriters
from replog.storage import hard_state
from tests.machinery.cores.script import Script
from tests.machinery.mutants.kills import Scenario, Seed
from tests.machinery.mutants.planting import Mutant, edit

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


def replaced_leader_serves_a_read() -> None:
    """Node 1 was cut off, and does not know that node 2 leads and has committed something."""
    runner = play(
        """
        nodes 1 2 3 pre_vote=false check_quorum=false;
        campaign 1; stabilize; cut 1; campaign 2; stabilize 2 3; propose 2 x; stabilize 2 3;
        read 1 5; ready 1
        """
    )
    assert runner.node("1").core.is_leader
    _check_reads(runner, "1", "2")


def new_leader_serves_a_read_before_it_commits() -> None:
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


def _check_reads(runner: Script, reader: str, newest: str) -> None:
    committed = runner.node(newest).core.committed_index
    for _, index in runner.node(reader).reads:
        assert index is None or index >= committed, f"S12: a read at {index}, but {committed} was acknowledged before"


def replaced_leader_answers_one_of_five_voters() -> None:
    """Nodes 1 and 2 do not know that the other three have a leader."""
    runner = play(
        """
        nodes 1 2 3 4 5 pre_vote=false check_quorum=false;
        campaign 1; stabilize; campaign 3; stabilize 3 4 5; propose 3 x; stabilize 3 4 5;
        read 2 5; stabilize 1 2
        """
    )
    _check_reads(runner, "2", "3")


def replaced_leader_answers_a_learner() -> None:
    """Node 1 and the learner do not know that node 2 leads."""
    runner = play(
        """
        nodes 1 2 3 learners=4 pre_vote=false check_quorum=false auto_promote=false;
        campaign 1; stabilize; campaign 2; stabilize 2 3; propose 2 x; stabilize 2 3;
        read 4 5; stabilize 1 4
        """
    )
    _check_reads(runner, "4", "2")


def replaced_leader_answers_a_voter_of_the_new_half() -> None:
    """Nodes 1 and 4 are a majority of the new voters. The former ones have elected node 2."""
    runner = play(
        """
        nodes 1 2 3 learners=4 pre_vote=false check_quorum=false auto_promote=false;
        campaign 1; stabilize; change 1 v4 r3 joint force; stabilize 1 4; drop 1->2; drop 1->3;
        campaign 2; stabilize 2 3; propose 2 x; stabilize 2 3;
        read 4 5; stabilize 1 4
        """
    )
    _check_reads(runner, "4", "2")


def new_leader_answers_a_follower_before_it_commits() -> None:
    """Node 1 commits an entry and is cut off. Node 3 asks node 2 before acknowledging it."""
    runner = play(
        """
        nodes 1 2 3 pre_vote=false check_quorum=false;
        campaign 1; stabilize; propose 1 x; ready 1; drop 1->3; deliver 1->2; ready 2; deliver 2->1; ready 1; cut 1;
        campaign 2; ready 2; deliver 2->3; ready 3; deliver 3->2; ready 2; deliver 2->3; read 3 5; stabilize 2 3
        """
    )
    assert runner.node("3").reads
    _check_reads(runner, "3", "1")


def follower_gets_a_read_index_before_its_entries() -> None:
    """Node 3 still has its own entry 2 when it learns that the leader has committed another."""
    play(
        _OLD_ENTRIES
        + """
        heal; message Heartbeat 1->3 term=2 committed_index=0; deliver 1->3; read 3 5; ready 3;
        deliver 3->1; ready 1; deliver 1->3 1; ready 3
        """
    )


def one_acknowledgement_comes_before_the_leaders_own_sync() -> None:
    """The leader's disk is still writing entry 2 when the first follower acknowledges it.

    So it is durable on one disk of three.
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


_READY_BEFORE = "messages_before_sync=tuple(before),"


def _leaving_early(kind: str) -> str:
    """Messages of one kind leave before the disk is written, and once more after it."""
    return f"messages_before_sync=(*before, *(m for m in after if type(m).__name__ == '{kind}')),"


CORE: tuple[Mutant, ...] = (
    Mutant(
        name="no stale-term check",
        breaks="messages of an older term are treated as current",
        edits=(edit(RaftCore.receive, "message.term != s.term and not", "message.term > s.term and not"),),
        kills=(Scenario(vote_arrives_in_the_candidates_next_term, ("S1",)),),
    ),
    Mutant(
        name="second vote in a term",
        breaks="a node votes for every candidate of a term",
        edits=(edit(election.on_vote_request, "(state.vote is None and state.leader is None)", "True"),),
        kills=(Scenario(two_candidates_ask_one_voter, ("S8",)),),
    ),
    Mutant(
        name="vote not kept",
        breaks="the term is made durable, the vote is not",
        edits=(
            edit(
                hard_state.changed, "hard_state=write.hard_state)", "hard_state=replace(write.hard_state, vote=None))"
            ),
        ),
        kills=(Seed(profile="crash-loop", seed=1, breaks=("S6",)),),
    ),
    Mutant(
        name="vote reply before sync",
        breaks="a vote is sent before the term and vote are durable",
        edits=(edit(RaftCore.ready, _READY_BEFORE, _leaving_early("VoteReply")),),
        kills=(Seed(profile="crash-loop", seed=1, breaks=("S8",)),),
    ),
    Mutant(
        name="acknowledgement before sync",
        breaks="an append is acknowledged before its entries are durable",
        edits=(edit(RaftCore.ready, _READY_BEFORE, _leaving_early("AppendEntriesReply")),),
        kills=(Seed(profile="crash-loop", seed=1, breaks=("S8",)),),
    ),
    Mutant(
        name="leader counts its own unsynced entry",
        breaks="the leader counts itself in the quorum before its write is durable",
        edits=(edit(replication.maybe_commit, "persisted = log.persisted_index", "persisted = log.last_index"),),
        kills=(Scenario(one_acknowledgement_comes_before_the_leaders_own_sync, ("S7",)),),
    ),
    Mutant(
        name="no up-to-date check",
        breaks="a vote is granted regardless of the candidate's log",
        edits=(edit(RaftLog.is_up_to_date, "return ", "return True or "),),
        kills=(Seed(profile="crash-loop", seed=52, breaks=("S4",)),),
    ),
    Mutant(
        name="longer log wins",
        breaks="logs are compared by length and not by their last term",
        edits=(edit(RaftLog.is_up_to_date, "last_term > self.last_term or (last_term == self.last_term and ", "("),),
        kills=(Scenario(old_leader_with_the_longest_log_campaigns, ("S4",)),),
    ),
    Mutant(
        name="vote quorum off by one",
        breaks="half of the votes are enough",
        edits=(edit(quorum.majority_result, "len(voters) // 2 + 1", "max(1, len(voters) // 2)"),),
        kills=(Seed(profile="crash-loop", seed=3, breaks=("S1", "S4")),),
    ),
    Mutant(
        name="prev term ignored",
        breaks="an append is accepted whenever the log is long enough",
        edits=(
            edit(
                follower.on_append_entries,
                "log.term_at(prev_index) != message.prev_term",
                "prev_index > log.last_index",
            ),
        ),
        kills=(Scenario(probe_lands_in_old_entries, ("S3", "S5")),),
    ),
    Mutant(
        name="entries cut on every append",
        breaks="an append that repeats entries truncates those after them",
        edits=(
            edit(
                follower.on_append_entries,
                "conflict = log.first_conflict(entries.first_index, last, entries.terms)",
                "conflict = max(entries.first_index, log.committed_index + 1)",
            ),
        ),
        kills=(Seed(profile="network", seed=3, breaks=("S9", "S7")),),
    ),
    Mutant(
        name="follower commits beyond what matched",
        breaks="a follower commits min(leader's commit, its own last index)",
        edits=(edit(follower.on_append_entries, "committed_index, last)", "committed_index, log.last_index)"),),
        kills=(Scenario(commit_is_announced_behind_what_matched, ("S5",)),),
    ),
    Mutant(
        name="old-term entry committed by counting",
        breaks="the leader commits entries of older terms by counting replicas (figure 8)",
        edits=(edit(replication.maybe_commit, " or log.term_at(index) != state.term", ""),),
        kills=(Seed(profile="crash-loop", seed=7, breaks=("S10",)),),
    ),
    Mutant(
        name="commit goes back",
        breaks="the commit index is copied from any message, and may decrease",
        edits=(edit(State.commit_to, "if index <= before:", "if index == before:"),),
        kills=(Scenario(append_with_an_older_commit_index_arrives_late, ("S6",)),),
    ),
    Mutant(
        name="acknowledges last instead of matched",
        breaks="a follower acknowledges its whole log, including entries that the append did not verify",
        edits=(edit(follower.on_append_entries, "max(last, log.committed_index)", "log.last_index"),),
        kills=(Scenario(append_matches_before_old_entries, ("S7",)),),
    ),
    Mutant(
        name="match goes back",
        breaks="a stale acknowledgement decreases the match index",
        edits=(edit(Progress.accepted, "<= self.match_index:", "== self.match_index:"),),
        kills=(Seed(profile="membership", seed=1, breaks=("S9",)),),
    ),
    Mutant(
        name="read index before a commit in the term",
        breaks="a new leader serves reads at a commit index that may be stale",
        edits=(
            edit(read_index.wants_round, " and state.committed_in_term", ""),
            edit(read_index.begin_round, " and state.committed_in_term", ""),
        ),
        kills=(Scenario(new_leader_serves_a_read_before_it_commits, ("S12",)),),
    ),
    Mutant(
        name="read index without a round",
        breaks="a leader serves reads without confirming its leadership with a quorum",
        edits=(
            edit(
                read_index.ask,
                "reads.waiting.append((None, context))",
                "reads.count -= 1; state.reads_ready.append(ReadReady(context=context,"
                " index=state.log.committed_index))",
            ),
        ),
        kills=(Scenario(replaced_leader_serves_a_read, ("S12",)),),
    ),
    Mutant(
        name="short read among five voters",
        breaks="a leader takes itself and any one voter for a quorum",
        edits=(edit(read_index.on_request, "_is_quorum_with(", "(lambda _, it: state.membership.is_voter(it))("),),
        kills=(Scenario(replaced_leader_answers_one_of_five_voters, ("S12",)),),
    ),
    Mutant(
        name="short read for a learner",
        breaks="a learner's request confirms the leader of three voters",
        edits=(edit(read_index.on_request, "_is_quorum_with(", "(lambda *_: len(state.membership.voters) == 3)("),),
        kills=(Scenario(replaced_leader_answers_a_learner, ("S12",)),),
    ),
    Mutant(
        name="short read with half a joint quorum",
        breaks="a follower's request confirms the leader without the outgoing voters",
        edits=(edit(read_index._is_quorum_with, ", membership.voters_outgoing", ""),),
        kills=(Scenario(replaced_leader_answers_a_voter_of_the_new_half, ("S12",)),),
    ),
    Mutant(
        name="short read before a commit in the term",
        breaks="a new leader gives a follower a commit index that may be stale",
        edits=(edit(read_index.on_request, "state.committed_in_term and ", ""),),
        kills=(Scenario(new_leader_answers_a_follower_before_it_commits, ("S12",)),),
    ),
    Mutant(
        name="commit up to any read index",
        breaks="a follower commits its own entry at a read index, although the leader has another",
        edits=(edit(follower.on_read_index, "== state.term:", "is not None:"),),
        kills=(Scenario(follower_gets_a_read_index_before_its_entries, ("S5",)),),
    ),
    Mutant(
        name="no no-op on election",
        breaks="a new leader appends no entry, so older entries stay uncommitted until the next write",
        edits=(edit(become_leader, "append_own_entry(state, EntryKind.NO_OP, None)", "pass"),),
        kills=(Seed(profile="crash-loop", seed=1, breaks=("L1", "S13")),),
    ),
    Mutant(
        name="membership change before a commit in the term",
        breaks="a new leader changes the membership before it has committed an entry of its term",
        edits=(edit(reconfiguration.change, "if not state.committed_in_term:", "if False:"),),
        kills=(Seed(profile="membership", seed=2, breaks=("S11",)),),
    ),
    Mutant(
        name="two membership changes at a time",
        breaks="a membership change starts while another is uncommitted",
        edits=(edit(reconfiguration.change, "state.history.index > state.log.committed_index", "False"),),
        kills=(Seed(profile="membership", seed=22, breaks=("S11",)),),
    ),
    Mutant(
        name="snapshot carries an uncommitted membership",
        breaks="a snapshot records the membership in force, committed or not",
        edits=(edit(SnapshotWriters.describe, "= self._applier.membership", "= self._core.membership"),),
        kills=(Seed(profile="membership", seed=41, breaks=("S15",)),),
    ),
)
