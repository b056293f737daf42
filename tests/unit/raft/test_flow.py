"""How freely a leader sends to each follower, and when it is busy."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from replog.config import ClusterConfig, NodeConfig
from replog.errors import Busy
from replog.raft import RaftCore
from replog.raft.config import CoreConfig
from replog.raft.events import MessageIgnored, ProgressChanged
from replog.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    CoreMessage,
    EntryRange,
    Heartbeat,
)
from tests.unit.raft.support import (
    accept,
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


def propose(core: RaftCore, count: int = 1, size: int = 10) -> None:
    core.propose(count=count, size_bytes=size, frames="x")


def to(target: str, messages: list[CoreMessage]) -> list[tuple[int, int]]:
    """(first, last) of each append with entries to `target`."""
    return [
        (message.entries.first_index, message.entries.last_index)
        for message in only(AppendEntries, messages)
        if message.target == target and message.entries is not None
    ]


def progress(core: RaftCore, node: str) -> tuple[str, int, int]:
    return next((peer.state, peer.match_index, peer.next_index) for peer in core.status().peers if peer.node == node)


def test_a_probe_is_one_message_until_it_is_answered() -> None:
    core = leader(make(log=[1, 1]))
    for _ in range(3):
        propose(core)
        assert to("2", drain(core)) == []

    core.receive(accept(core, "2", 3))

    assert to("2", drain(core)) == [(4, 6)]
    assert progress(core, "2") == ("replicate", 3, 7)


def test_in_the_pipeline_every_proposal_leaves_at_once() -> None:
    core = leader(make(), commit=True)

    sent = []
    for _ in range(3):
        propose(core)
        sent += to("2", drain(core))

    assert sent == [(2, 2), (3, 3), (4, 4)]


def test_all_proposals_of_a_turn_leave_in_one_message() -> None:
    core = leader(make(), commit=True)
    for _ in range(5):
        propose(core, count=3)

    ready = turn(core)

    assert to("2", list(ready.messages_before_sync)) == [(2, 16)]
    assert [(write.first_index, write.last_index) for write in ready.entries] == [
        (2, 4),
        (5, 7),
        (8, 10),
        (11, 13),
        (14, 16),
    ]
    assert ready.messages_after_sync == ()


@pytest.mark.parametrize("limit", ["messages", "bytes"])
def test_the_window_closes_at_its_limit_and_opens_with_answers(limit: str) -> None:
    core = leader(make(in_flight_messages_max=3) if limit == "messages" else make(in_flight_bytes_max=21), commit=True)
    sent = []
    for _ in range(6):
        propose(core)
        sent += to("2", drain(core))
    assert sent == [(2, 2), (3, 3), (4, 4)]

    core.receive(accept(core, "2", 3))

    assert to("2", drain(core)) == [(5, 7)]


def test_a_range_is_cut_by_bytes_and_by_entries() -> None:
    core = leader(make(append_bytes_max=25, append_entries_max=100), commit=True)
    propose(core, count=5, size=50)
    assert to("2", drain(core)) == [(2, 3), (4, 5), (6, 6)]

    core = leader(make(append_entries_max=2), commit=True)
    propose(core, count=5, size=50)
    assert to("2", drain(core)) == [(2, 3), (4, 5), (6, 6)]

    core = leader(make(append_bytes_max=5), commit=True)
    propose(core, count=2, size=50)
    assert to("2", drain(core)) == [(2, 2), (3, 3)]


def test_a_range_may_span_terms() -> None:
    core = leader(make(log=[1, 1, 2], term=2))
    core.receive(reject(core, "2", 3, hint=(0, 0), last=0))

    entries = only(AppendEntries, drain(core))[0].entries

    assert entries == EntryRange(first_index=1, last_index=4, terms=((1, 1), (3, 2), (4, 3)), size_bytes=94)


def test_a_rejection_in_the_pipeline_leads_back_to_probing() -> None:
    core = leader(make(), commit=True)
    propose(core, 5)
    drain(core)

    core.receive(reject(core, "2", 6, hint=(1, 1), last=1))
    ready = turn(core)

    assert progress(core, "2") == ("probe", 1, 2)
    assert to("2", list(ready.messages_before_sync)) == [(2, 6)]
    assert one(ProgressChanged, ready.events).reason == "rejected 6"


@pytest.mark.parametrize("prev", [0, 1])
def test_stale_rejections_change_nothing(prev: int) -> None:
    core = leader(make(), commit=True)
    before = progress(core, "2")

    core.receive(reject(core, "2", prev, hint=(0, 0), last=0))

    assert progress(core, "2") == before
    assert one(MessageIgnored, core.ready().events).rule == "stale rejection"


def test_match_never_goes_back() -> None:
    core = leader(make(log=[1, 1, 1]))
    core.receive(accept(core, "2", 4))
    core.receive(accept(core, "2", 2))

    assert progress(core, "2") == ("replicate", 4, 5)


def test_a_lost_connection_is_probed_at_once() -> None:
    core = leader(make(), commit=True)
    propose(core, 3)
    drain(core)

    core.peer_lost("2")

    assert to("2", drain(core)) == [(2, 4)]
    assert progress(core, "2") == ("probe", 1, 2)


def test_a_lost_last_append_is_found_out_by_a_heartbeat() -> None:
    core = leader(make(), commit=True)
    propose(core)
    drain(core)
    tick(core, 2)
    (beat, _) = only(Heartbeat, drain(core))

    core.receive(answer(beat))
    probe = one(AppendEntries, drain(core))
    assert (probe.prev_index, probe.entries) == (2, None)
    core.receive(reject(core, "2", 2, hint=(1, 1), last=1))

    assert to("2", drain(core)) == [(2, 2)]


def test_a_full_window_whose_answers_were_lost_is_found_out_by_a_heartbeat() -> None:
    core = leader(make(in_flight_messages_max=1), commit=True)
    for _ in range(3):
        propose(core)
        drain(core)
    assert progress(core, "2") == ("replicate", 1, 3)
    tick(core, 2)
    (beat, _) = only(Heartbeat, drain(core))

    core.receive(answer(beat))
    assert one(AppendEntries, drain(core)).prev_index == 2
    core.receive(accept(core, "2", 2))

    assert to("2", drain(core)) == [(3, 4)]


def test_a_commit_is_announced_once_when_nothing_else_is_to_be_sent() -> None:
    core = leader(make(), commit=True)
    propose(core)
    drain(core)
    core.receive(accept(core, "2", 2))

    announced = only(AppendEntries, drain(core))
    assert [(message.target, message.committed_index, message.entries) for message in announced] == [
        ("2", 2, None),
        ("3", 2, None),
    ]
    core.receive(accept(core, "3", 2))
    assert drain(core) == []


def test_a_commit_travels_with_entries_where_there_are_some() -> None:
    core = leader(make(), commit=True)
    propose(core)
    drain(core)
    core.receive(accept(core, "2", 2))
    propose(core)

    messages = only(AppendEntries, drain(core))

    assert [(message.target, message.committed_index, message.entries is not None) for message in messages] == [
        ("2", 2, True),
        ("3", 2, True),
    ]


def test_commits_may_be_announced_with_the_tick_instead() -> None:
    core = leader(make(announce_commit_immediately=False), commit=True)
    propose(core)
    drain(core)
    core.receive(accept(core, "2", 2))
    assert drain(core) == []

    tick(core)

    assert {message.committed_index for message in only(AppendEntries, drain(core))} == {2}


def test_acknowledgements_of_a_batch_are_one_message() -> None:
    core = make()
    for index in range(5):
        core.receive(append("2", "1", 1, (index, 1 if index else 0), [1]))

    assert one(AppendEntriesReply, drain(core)).match_index == 5


def test_too_much_uncommitted_is_busy_but_an_empty_tail_takes_anything() -> None:
    core = leader(make(uncommitted_bytes_max=100), commit=True)
    propose(core, size=1000)

    with pytest.raises(Busy, match="uncommitted bytes is 1000"):
        propose(core, size=1)
    assert core.last_index == 2

    drain(core)
    core.receive(accept(core, "2", 2))
    propose(core, size=60)
    propose(core, size=40)
    with pytest.raises(Busy):
        propose(core, size=1)


def test_too_much_unapplied_is_busy() -> None:
    core = leader(make(unapplied_entries_max=3), commit=True)
    for _ in range(2):
        propose(core, count=2)
        core.ready()
        core.persisted(core.last_index)
        core.receive(accept(core, "2", core.last_index))
    core.ready()

    with pytest.raises(Busy, match="not applied is 4"):
        propose(core)

    core.applied(5)
    propose(core)


def test_proposals_cut_off_before_they_were_taken_are_not_written() -> None:
    core = leader(make(log=[1]), commit=True)
    propose(core, 2)
    propose(core, 2)

    core.receive(append("2", "1", 3, (3, 2), [3]))
    ready = turn(core)

    assert ready.discard_from is None
    assert [(write.first_index, write.last_index, write.terms[0][1]) for write in ready.entries] == [
        (3, 3, 2),
        (4, 4, 3),
    ]
    assert log_terms(core) == [1, 2, 2, 3]


def test_what_was_cut_off_while_it_was_written_does_not_count_as_persisted() -> None:
    core = leader(make(log=[1]), commit=True)
    propose(core, 3)
    core.ready()
    core.receive(append("2", "1", 3, (3, 2), [3]))

    core.persisted(5)

    assert core.persisted_index == 3
    ready = turn(core)
    assert ready.discard_from == 4
    assert core.persisted_index == 4


def test_the_core_config_comes_from_the_two_configs() -> None:
    config = CoreConfig.from_configs(
        ClusterConfig(heartbeat_ticks=3), NodeConfig(node_id="n", data_dir="x", promote_lag_entries=7)
    )

    assert (config.node_id, config.heartbeat_ticks, config.promote_lag_entries, config.quiet_after_start) == (
        "n",
        3,
        7,
        True,
    )


def test_what_an_earlier_ready_still_writes_is_not_handed_out_to_be_applied() -> None:
    """Heartbeats may be taken while a write is in progress; entries of that write that others have
    committed wait for it.
    """
    core = leader(make(), commit=True)
    propose(core, 2)
    core.ready()
    for node in "23":
        core.receive(accept(core, node, 3))
    assert core.committed_index == 3

    ready = core.ready()
    assert ready.committed is None
    assert not core.has_ready()

    core.persisted(3)
    assert core.ready().committed == (2, 3)


def test_an_acknowledgement_does_not_leave_for_entries_that_the_same_batch_drops() -> None:
    """S8: when it would leave, the disk has another leader's entries there. (Found by a seeded
    schedule.)
    """
    core = make(log=[1])
    core.receive(append("2", "1", 2, (1, 1), [2, 2]))
    core.receive(append("3", "1", 3, (1, 1), [3]))

    replies = only(AppendEntriesReply, drain(core))

    assert [(reply.target, reply.term, reply.match_index) for reply in replies] == [("3", 3, 2)]


def test_an_answer_that_commits_nothing_opens_the_window_too() -> None:
    core = leader(make(voters="12345", in_flight_messages_max=1), commit=True)
    for _ in range(2):
        propose(core)
        drain(core)

    core.receive(accept(core, "2", 2))

    assert core.committed_index == 1
    assert to("2", drain(core)) == [(3, 3)]


def test_an_answer_from_before_the_connection_broke_is_not_sent_for_again() -> None:
    core = leader(make(append_entries_max=1, in_flight_messages_max=1), commit=True)
    propose(core, 3)
    drain(core)
    core.peer_lost("2")
    core.receive(accept(core, "2", 2))
    assert to("2", drain(core)) == [(3, 3)]

    core.receive(accept(core, "2", 4))

    assert to("2", drain(core)) == []
    assert progress(core, "2") == ("replicate", 4, 5)


def test_a_commit_is_announced_at_once_only_where_somebody_waits_for_it() -> None:
    core = leader(make(announce_commit_immediately=False), commit=True)
    tick(core)  # both know the first commit
    drain(core)
    propose(core)
    drain(core)

    core.receive(replace(accept(core, "3", 2), wants_commit=True))

    assert [(message.target, message.committed_index) for message in only(AppendEntries, drain(core))] == [("3", 2)]
    core.receive(replace(accept(core, "3", 2), wants_commit=True))
    assert drain(core) == [], "once is enough"


def test_an_answer_that_comes_after_the_commit_wakes_the_leader_only_if_somebody_waits() -> None:
    core = leader(make(announce_commit_immediately=False), commit=True)
    tick(core)
    drain(core)
    core.receive(accept(core, "3", 1))
    propose(core)
    drain(core)
    core.receive(accept(core, "2", 2))
    drain(core)
    late = accept(core, "3", 2)

    assert core.can_wait(late)
    assert not core.can_wait(replace(late, wants_commit=True))


def test_who_begins_to_wait_at_a_follower_asks_for_the_commit_of_what_is_there_already() -> None:
    core = make()
    core.receive(append("2", "1", 1, (0, 0), [1]))
    assert not one(AppendEntriesReply, drain(core)).wants_commit

    core.want_commits(wanted=True)

    assert one(AppendEntriesReply, drain(core)).wants_commit
    core.receive(append("2", "1", 1, (1, 1), [1], commit=2))
    assert one(AppendEntriesReply, drain(core)).wants_commit
    core.want_commits(wanted=False)
    core.want_commits(wanted=True)
    assert one(AppendEntriesReply, drain(core)).wants_commit, "the leader may have more, and spare this node"
