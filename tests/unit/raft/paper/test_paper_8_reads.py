"""The Raft paper's section 8, a test a sentence: linearizable reads."""

from __future__ import annotations

from random import Random

import pytest

from replog.errors import Busy
from replog.raft.messages import (
    Heartbeat,
    ReadIndexReply,
    ReadIndexRequest,
)
from replog.raft.ready import ReadReady
from tests.machinery.cores.cluster import members
from tests.unit.raft.support import (
    TIMEOUT,
    accept,
    answer,
    drain,
    heartbeat,
    leader,
    make,
    one,
    only,
    tick,
    turn,
)


def read_of(core: object, reads: tuple[ReadReady, ...]) -> list[tuple[int, int | None]]:
    return [(read.context, read.index) for read in reads]


def test_a_read_waits_for_a_heartbeat_round_with_a_majority() -> None:
    """8: "a leader must check whether it has been deposed before processing a read-only request
    [...] by having the leader exchange heartbeat messages with a majority of the cluster before
    responding to read-only requests".
    """
    core = leader(make(voters="12345"), commit=True)
    core.read_index(7)
    ready = turn(core)
    beats = only(Heartbeat, ready.messages_before_sync)
    assert len(beats) == 4
    assert ready.reads == ()

    core.receive(answer(beats[0]))
    assert not core.has_ready()
    core.receive(answer(beats[1]))

    assert core.ready().reads == (ReadReady(context=7, index=1),)


def test_a_read_waits_for_a_commit_in_the_leaders_term() -> None:
    """8: "a leader must have the latest information on which entries are committed [...] at the
    start of its term, it may not know which those are. To find out, it needs to commit an entry
    from its term."
    """
    core = leader(make(log=[1, 1]))
    core.read_index(7)
    assert only(Heartbeat, drain(core)) == []
    core.receive(accept(core, "2", 3))

    beats = only(Heartbeat, drain(core))
    core.receive(answer(beats[1]))

    assert core.ready().reads == (ReadReady(context=7, index=3),)


def test_one_round_confirms_all_reads_that_wait_and_the_next_begins_at_once() -> None:
    """Thesis 6.4: one round of heartbeats for any number of reads."""
    core = leader(make(), commit=True)
    for context in range(5):
        core.read_index(context)
    first = only(Heartbeat, drain(core))
    for context in range(5, 9):
        core.read_index(context)
    assert len(first) == 2
    assert drain(core) == []

    core.receive(answer(first[0]))
    ready = turn(core)

    assert [read.context for read in ready.reads] == [0, 1, 2, 3, 4]
    second = only(Heartbeat, ready.messages_before_sync)
    assert {beat.round for beat in second} == {first[0].round + 1}
    core.receive(answer(first[1]))
    assert not core.has_ready(), "an answer to the former round confirms nothing new"
    core.receive(answer(second[1]))
    assert [read.context for read in core.ready().reads] == [5, 6, 7, 8]


def test_a_lost_round_is_made_good_by_the_next_heartbeat() -> None:
    core = leader(make(), commit=True)
    core.read_index(1)
    drain(core)

    tick(core, 2)
    core.receive(answer(only(Heartbeat, drain(core))[0]))

    assert core.ready().reads == (ReadReady(context=1, index=1),)


def test_a_follower_asks_the_leader_for_all_its_reads_at_once() -> None:
    """Thesis 6.4: "the follower [...] could issue a request to the leader that just asked for a
    current readIndex".
    """
    core = make("2")
    core.receive(heartbeat("1", "2", 1))
    drain(core)
    core.read_index(7)
    core.read_index(8)

    request = one(ReadIndexRequest, drain(core))
    core.receive(ReadIndexReply(source="1", target="2", term=1, context=request.context, read_index=5))

    assert read_of(core, core.ready().reads) == [(7, 5), (8, 5)]


def test_a_followers_request_is_repeated_and_then_refused() -> None:
    core = make("2", membership=members(["1", "3"], ["2"]))
    core.receive(heartbeat("1", "2", 1))
    core.read_index(7)
    drain(core)

    tick(core, 2)
    assert len(only(ReadIndexRequest, drain(core))) == 1
    tick(core, 2 * TIMEOUT)

    assert core.ready().reads == (ReadReady(context=7, index=None),)


def test_a_request_from_one_of_three_voters_needs_no_round() -> None:
    core = leader(make(), commit=True)

    core.receive(ReadIndexRequest(source="2", target="1", term=1, context=3))

    assert drain(core) == [ReadIndexReply(source="1", target="2", term=1, context=3, read_index=1)]


def test_a_follower_commits_up_to_a_read_index_whose_entry_it_has() -> None:
    core = make("2", log=[1, 1], term=1)
    core.receive(heartbeat("1", "2", 1))
    core.read_index(7)
    request = one(ReadIndexRequest, drain(core))

    core.receive(ReadIndexReply(source="1", target="2", term=1, context=request.context, read_index=2))

    assert (core.committed_index, drain(core)) == (2, [])


def test_the_leader_answers_a_followers_request_after_a_round() -> None:
    core = leader(make(voters="12345"), commit=True)
    core.receive(ReadIndexRequest(source="2", target="1", term=1, context=3))
    beats = only(Heartbeat, drain(core))

    core.receive(answer(beats[0]))
    core.receive(answer(beats[1]))

    assert one(ReadIndexReply, drain(core)) == ReadIndexReply(source="1", target="2", term=1, context=3, read_index=1)


@pytest.mark.parametrize("who", ["leader", "follower", "nobody known"])
def test_reads_of_a_lost_leadership_are_refused(who: str) -> None:
    core = make() if who != "leader" else leader(make(), commit=True)
    if who == "follower":
        core.receive(heartbeat("2", "1", 1))
    core.read_index(7)
    if who != "nobody known":
        drain(core)
        core.receive(heartbeat("3", "1", core.term + 1))

    assert core.ready().reads == (ReadReady(context=7, index=None),)


@pytest.mark.parametrize("who", ["leader", "follower"])
def test_too_many_reads_are_busy(who: str) -> None:
    core = make(reads_waiting_max=2)
    if who == "leader":
        leader(core, commit=True)
    else:
        core.receive(heartbeat("2", "1", 1))
    core.read_index(1)
    core.read_index(2)

    with pytest.raises(Busy):
        core.read_index(3)


def test_a_single_node_reads_at_once() -> None:
    core = leader(make(voters=["1"]), commit=True)

    core.read_index(7)

    assert core.ready().reads == (ReadReady(context=7, index=1),)


def test_a_heartbeat_round_before_the_commit_in_the_term_confirms_no_read() -> None:
    """8: leadership alone is not enough, the commit index may be old."""
    core = leader(make(log=[1, 1]))
    core.read_index(7)
    tick(core, 2)
    for beat in only(Heartbeat, drain(core)):
        core.receive(answer(beat))

    assert turn(core).reads == ()


def test_an_answer_to_an_earlier_process_run_answers_no_read_of_this_one() -> None:
    """It has an index from before the restart, and the read began after it. (Found by a seeded
    schedule.)
    """
    timeouts = Random(1)
    requests = []
    for _ in range(2):
        core = make("2", term=1, timeout=lambda: timeouts.randint(10, 20))
        core.receive(heartbeat("1", "2", 1))
        core.read_index(7)
        requests.append(one(ReadIndexRequest, drain(core)))
    assert requests[0].context != requests[1].context

    core.receive(ReadIndexReply(source="1", target="2", term=1, context=requests[0].context, read_index=5))
    assert core.ready().reads == ()

    core.receive(ReadIndexReply(source="1", target="2", term=1, context=requests[1].context, read_index=9))
    assert core.ready().reads == (ReadReady(context=7, index=9),)
