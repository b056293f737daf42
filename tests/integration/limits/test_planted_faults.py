"""Faults that once stopped a healthy cluster, planted again. The simulated cluster shows each."""

from __future__ import annotations

from itertools import count

import pytest

from replog.errors import OutcomeUnknown
from replog.net.frames import FramedConnection
from replog.raft.state import State
from replog.transport.peer import Peer
from tests.integration.limits import test_odd_peers as stories


@pytest.mark.long
def test_it_is_found_that_nothing_limits_the_time_of_unanswered_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(FramedConnection, "_schedule_check", lambda _: None)

    with pytest.raises(AssertionError, match="the follower stays behind"):
        stories.test_a_link_that_swallows_bytes_is_noticed_within_an_election_timeout_and_replaced()


@pytest.mark.long
def test_it_is_found_that_a_follower_that_is_down_is_probed_without_a_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    flush = Peer.flush
    reports = count(1)

    def flush_and_report(peer: Peer) -> None:
        flush(peer)
        # Each report causes the next one. Some are left out, so that virtual time goes on.
        if peer._lost_unconnected and next(reports) % 20:
            peer._report_lost()

    def probe_again(state: State, target: str) -> None:
        if target in state.peers:
            state.peers[target].become_probe()
            state.sends_wanted = True

    monkeypatch.setattr("replog.raft.rules.leader.on_connection_lost", probe_again)
    monkeypatch.setattr(Peer, "flush", flush_and_report)

    with pytest.raises(AssertionError, match="the leader works in vain"):
        stories.test_a_follower_that_is_down_costs_less_than_one_that_runs_and_is_taken_back(5, monkeypatch)


@pytest.mark.long
def test_it_is_found_that_a_large_batch_leaves_as_one_append(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("replog.replica.log.entries.split", lambda frames, _: [frames])

    with pytest.raises(OutcomeUnknown):
        stories.test_a_batch_that_is_larger_than_any_append_reaches_the_followers_in_parts()
