"""Reads by lease (thesis 6.4.1): when it holds, and what ends it."""

from __future__ import annotations

from replog.raft.messages import (
    Heartbeat,
    PreVoteRequest,
)
from replog.raft.ready import ReadReady
from tests.unit.raft.support import (
    TIMEOUT,
    answer,
    drain,
    leader,
    make,
    only,
    tick,
    turn,
    vote_request,
)


def lease_round(core: object, now: int) -> None:
    from replog.raft import RaftCore

    assert isinstance(core, RaftCore)
    core.observe_time(now)
    tick(core, 2)
    for beat in only(Heartbeat, drain(core)):
        core.receive(answer(beat))


def test_a_lease_holds_for_the_least_election_timeout_less_the_drift_from_when_its_round_was_sent() -> None:
    """Thesis 6.4.1: "the leader [...] would extend its lease to start + election timeout / clock
    drift bound".

    A voter's first tick may come right after the heartbeat, so of its 10 ticks 9 are sure, less 20
    % are 7.2. At 106 there may have passed 7.
    """
    core = leader(make(lease_drift_percent=20), commit=True)
    assert not core.lease_is_valid()
    lease_round(core, 100)

    core.observe_time(106)
    core.lease_read(1)
    assert core.ready().reads == (ReadReady(context=1, index=1),)

    core.observe_time(107)
    assert not core.lease_is_valid()
    core.lease_read(2)
    ready = turn(core)
    assert ready.reads == ()
    assert len(only(Heartbeat, ready.messages_before_sync)) == 2


def test_a_lease_counts_from_the_sending_not_from_the_answer() -> None:
    core = leader(make(lease_drift_percent=0), commit=True)
    core.observe_time(100)
    tick(core, 2)
    beats = only(Heartbeat, drain(core))
    core.observe_time(108)
    core.receive(answer(beats[0]))
    assert core.lease_is_valid()

    core.observe_time(109)

    assert not core.lease_is_valid()


def test_a_transfer_ends_leases_for_the_rest_of_the_term() -> None:
    """Thesis 6.4.1: leases assume that nobody campaigns within the timeout; a transfer makes
    somebody do so, even when the leader has given up on it.
    """
    core = leader(make(), commit=True)
    lease_round(core, 100)
    assert core.lease_is_valid()

    core.transfer_leadership("2")
    assert not core.lease_is_valid()
    for _ in range(2 * TIMEOUT):
        lease_round(core, 100)

    assert core.status().transfer_target is None
    assert core.is_leader
    assert not core.lease_is_valid()


def test_a_leader_whose_disk_stalls_has_no_lease_once_it_has_asked_for_an_election() -> None:
    core = leader(make(), commit=True)
    lease_round(core, 100)
    assert core.lease_is_valid()

    assert core.abdicate() is not None

    assert not core.lease_is_valid()


def test_a_restarted_voter_is_quiet_for_the_least_election_timeout_where_leases_are_used() -> None:
    """Thesis 6.4.1: it may have confirmed a lease before the crash, which it cannot remember."""
    core = make(term=3, quiet_after_start=True)
    core.receive(vote_request("2", "1", 4, (9, 9)))
    assert core.term == 3

    core.receive(vote_request("2", "1", 4, (9, 9), transfer=True))
    assert core.term == 4
    core = make(term=3, quiet_after_start=True, timeout=2 * TIMEOUT)
    tick(core, TIMEOUT)
    core.receive(vote_request("2", "1", 4, (9, 9)))
    assert core.vote == "2"


def test_the_duration_of_the_start_counts_towards_the_quiet_period_and_the_election_timeout() -> None:
    core = make(term=3, quiet_after_start=True, timeout=TIMEOUT + 2)
    core.start_took(TIMEOUT - 1)
    core.receive(vote_request("2", "1", 4, (9, 9)))
    assert core.term == 3

    tick(core, 2)
    assert not drain(core)
    tick(core)
    assert len(only(PreVoteRequest, drain(core))) == 2
