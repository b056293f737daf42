"""The Raft paper's section 5.3, a test a sentence: how logs come to agree."""

from __future__ import annotations

import pytest

from replog.errors import MalformedMessage
from replog.raft.messages import AppendEntries, AppendEntriesReply, Heartbeat
from tests.unit.raft.support import (
    answer,
    append,
    drain,
    leader,
    log_terms,
    make,
    one,
    only,
    reject,
    tick,
    turn,
)


@pytest.mark.parametrize(
    ("log", "prev", "hint"),
    [
        ([], (1, 1), (0, 0)),
        ([1, 1], (3, 1), (2, 1)),
        ([1, 1, 2], (2, 2), (2, 1)),
        ([1, 2, 2, 2], (3, 3), (3, 2)),
        ([1, 4, 4, 4, 4], (4, 3), (1, 1)),
    ],
)
def test_a_follower_refuses_entries_whose_predecessor_it_does_not_have(
    log: list[int], prev: tuple[int, int], hint: tuple[int, int]
) -> None:
    """5.3: "If the follower does not find an entry in its log with the same index and term, then it
    refuses the new entries."
    """
    core = make(log=log, term=5)

    core.receive(append("2", "1", 5, prev, [5]))
    reply = one(AppendEntriesReply, drain(core))

    assert (reply.rejected_prev_index, reply.hint_index, reply.hint_term, reply.last_index) == (
        prev[0],
        *hint,
        len(log),
    )
    assert log_terms(core) == log


@pytest.mark.parametrize(
    ("prev", "terms", "expected"),
    [
        ((2, 2), [3], [1, 2, 3]),
        ((1, 1), [3, 4], [1, 3, 4]),
        ((0, 0), [3, 4], [3, 4]),
        ((1, 1), [2], [1, 2]),
        ((0, 0), [1], [1, 2]),
        ((0, 0), [1, 2, 2], [1, 2, 2]),
    ],
)
def test_conflicting_entries_are_overwritten_and_equal_ones_stay(
    prev: tuple[int, int], terms: list[int], expected: list[int]
) -> None:
    """5.3: "conflicting entries in follower logs will be overwritten with entries from the leader's
    log"; figure 2: "If an existing entry conflicts with a new one (same index but different terms),
    delete the existing entry and all that follow it. Append any new entries not already in the
    log."
    """
    core = make(log=[1, 2], term=2)

    core.receive(append("2", "1", 5, prev, terms))
    ready = turn(core)

    assert log_terms(core) == expected
    same = next(
        (i for i, (old, new) in enumerate(zip([1, 2], expected, strict=False)) if old != new), min(2, len(expected))
    )
    assert ready.discard_from == (same + 1 if same < 2 else None)
    assert [(write.first_index, write.last_index) for write in ready.entries] == (
        [(same + 1, len(expected))] if len(expected) > same else []
    )
    assert one(AppendEntriesReply, ready.messages_after_sync).match_index == prev[0] + len(terms)


def test_next_index_begins_just_after_the_leaders_last_entry() -> None:
    """5.3: "When a leader first comes to power, it initializes all nextIndex values to the index
    just after the last one in its log."
    """
    core = make(log=[1, 1, 2], term=2)
    core.campaign(force=True)
    drain(core)

    core = leader(core)

    assert {peer.next_index for peer in core.status().peers} == {4}
    assert {peer.match_index for peer in core.status().peers} == {0}


def test_after_a_rejection_the_leader_retries_where_the_logs_may_agree() -> None:
    """5.3: "After a rejection, the leader decrements nextIndex and retries the AppendEntries RPC.

    Eventually nextIndex will reach a point where the leader and follower logs match"; "a leader
    [can] decrement nextIndex to bypass all of the conflicting entries in that term; one
    AppendEntries RPC will be required for each term with conflicting entries".
    """
    core = leader(make(log=[1, 1, 4, 4, 5, 5, 6, 6, 6], term=7))

    core.receive(reject(core, "2", 9, hint=(9, 3), last=9))

    probe = one(AppendEntries, drain(core))
    assert (probe.prev_index, probe.prev_term) == (2, 1)


@pytest.mark.parametrize(
    "follower",
    [
        [1, 1, 1, 4, 4, 5, 5, 6, 6],
        [1, 1, 1, 4],
        [1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 6],
        [1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 7, 7],
        [1, 1, 1, 4, 4, 4, 4],
        [1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3],
    ],
    ids=list("abcdef"),
)
def test_followers_of_figure_7_come_to_the_leaders_log(follower: list[int]) -> None:
    """5.3, figure 7: "When the leader at the top comes to power, it is possible that any of
    scenarios (a-f) could occur in follower logs"; "the leader handles inconsistencies by forcing
    the followers' logs to duplicate its own".
    """
    one_log = [1, 1, 1, 4, 4, 5, 5, 6, 6, 6]
    first = leader(make(log=one_log, term=8))
    second = make("2", log=follower, term=7)
    trips = 0

    messages = [append("1", "2", 9, (10, 6), [9])]
    while messages:
        for message in messages:
            second.receive(message)
        trips += 1
        for reply in drain(second):
            first.receive(reply)
        messages = [message for message in only(AppendEntries, drain(first)) if message.target == "2"]

    assert log_terms(second) == [*one_log, 9]
    assert trips <= 5


def test_a_leader_never_overwrites_its_own_entries() -> None:
    """5.3, figure 3, Leader Append-Only: "A leader never overwrites or deletes entries in its own
    log"; a second leader of its term cannot be.
    """
    core = leader(make(log=[1, 1]))

    with pytest.raises(MalformedMessage, match="claims to lead term"):
        core.receive(append("2", "1", core.term, (0, 0), [2]))

    assert log_terms(core) == [1, 1, 2]


def test_a_repeated_append_changes_nothing() -> None:
    """5.5: "Raft RPCs are idempotent [...] if a follower receives an AppendEntries request that
    includes log entries already present in its log, it ignores those entries in the new request."
    """
    core = make()
    core.receive(append("2", "1", 1, (0, 0), [1, 1, 1]))
    turn(core)

    core.receive(append("2", "1", 1, (0, 0), [1]))
    core.receive(append("2", "1", 1, (0, 0), [1, 1, 1]))
    ready = turn(core)

    assert not ready.must_sync
    assert log_terms(core) == [1, 1, 1]


def test_heartbeat_answers_release_a_probe_that_was_lost() -> None:
    """5.3: retries are indefinite; in the probing state the heartbeat's answer paces them."""
    core = leader(make(log=[1, 1]))
    drain(core)
    tick(core, 2)
    beats = only(Heartbeat, drain(core))

    core.receive(answer(beats[0]))

    assert [message.target for message in only(AppendEntries, drain(core))] == ["2"]
