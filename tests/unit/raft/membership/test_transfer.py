"""Handing leadership over (thesis 3.10), wanted or because the disk stalls."""

from __future__ import annotations

import pytest

from replog.errors import Busy, MembershipRefused, NotLeader, Unavailable, UnknownNode
from replog.raft import AddLearner, RaftCore
from replog.raft.events import TransferEnded
from replog.raft.messages import (
    Heartbeat,
    TimeoutNow,
)
from replog.types import Role
from tests.machinery.cores.cluster import members
from tests.unit.raft.support import (
    TIMEOUT,
    accept,
    answer,
    cluster_of,
    drain,
    elected,
    heartbeat,
    leader,
    make,
    one,
    only,
    stabilize,
    tick,
    turn,
    vote_request,
)


def propose(core: RaftCore, count: int = 1, size: int = 10) -> None:
    core.propose(count=count, size_bytes=size, frames="x")


def test_leadership_is_transferred_to_a_follower_that_is_up_to_date() -> None:
    cluster = cluster_of("1", "2", "3")
    node = elected(cluster)

    node.core.transfer_leadership("3")
    events = [event for ready in [node.take_ready()] if ready is not None for event in ready.events]
    stabilize(cluster)

    assert cluster.nodes["3"].core.is_leader
    assert (node.core.role, node.core.term) == (Role.FOLLOWER, 2)
    assert only(TransferEnded, events) == []


def test_a_transfer_brings_the_target_up_to_date_first_and_takes_no_proposals_meanwhile() -> None:
    core = leader(make(), commit=True)
    propose(core)
    drain(core)

    core.transfer_leadership("2")

    assert only(TimeoutNow, drain(core)) == []
    with pytest.raises(NotLeader):
        propose(core)
    with pytest.raises(Busy, match="transfers"):
        core.change_membership([AddLearner(node="4")])
    core.receive(accept(core, "2", 2))
    assert one(TimeoutNow, drain(core)).target == "2"


@pytest.mark.parametrize("succeeds", [True, False])
def test_how_a_transfer_ended_is_reported_when_the_next_leader_is_known(succeeds: bool) -> None:
    core = leader(make(), commit=True)
    core.transfer_leadership("2")
    drain(core)
    core.receive(vote_request("2" if succeeds else "3", "1", 2, (1, 1), transfer=True))
    assert core.role is Role.FOLLOWER
    assert only(TransferEnded, turn(core).events) == []

    core.receive(heartbeat("2" if succeeds else "3", "1", 2))

    assert one(TransferEnded, core.ready().events).succeeded is succeeds


def test_a_transfer_without_success_is_given_up_after_an_election_timeout() -> None:
    core = leader(make(check_quorum=False), commit=True)
    core.transfer_leadership("2")
    drain(core)

    tick(core, TIMEOUT)

    assert not one(TransferEnded, core.ready().events).succeeded
    propose(core)


def test_a_lost_request_to_campaign_is_repeated() -> None:
    core = leader(make(), commit=True)
    core.transfer_leadership("2")
    drain(core)
    tick(core, 2)
    for beat in only(Heartbeat, drain(core)):
        core.receive(answer(beat))

    assert one(TimeoutNow, drain(core)).target == "2"


def test_the_best_follower_is_the_active_one_with_the_longest_log() -> None:
    core = leader(make(voters="1234", check_quorum=False), commit=True)
    propose(core)
    drain(core)
    core.receive(accept(core, "3", 2))
    core.transfer_leadership(None)
    assert core.status().transfer_target == "3"

    core = leader(make(check_quorum=False), commit=True)
    tick(core, TIMEOUT)
    with pytest.raises(Unavailable):
        core.transfer_leadership(None)


def test_transfers_to_others_than_voters_are_refused() -> None:
    core = leader(make(membership=members("123", "4")), commit=True)
    with pytest.raises(UnknownNode):
        core.transfer_leadership("9")
    with pytest.raises(MembershipRefused):
        core.transfer_leadership("4")
    core.transfer_leadership("1")
    assert core.status().transfer_target is None
    core.transfer_leadership("2")
    core.transfer_leadership("3")
    assert core.status().transfer_target == "3"
    with pytest.raises(NotLeader):
        make().transfer_leadership("2")


def test_a_leader_whose_disk_stalls_hands_over() -> None:
    core = leader(make(), commit=True)
    propose(core)
    core.ready()
    for _ in range(TIMEOUT):
        for node in "23":
            core.receive(accept(core, node, 2))
        tick(core)

    assert one(TimeoutNow, core.ready().messages_before_sync).target == "2"


def test_to_ask_again_for_the_same_target_gives_it_no_more_time() -> None:
    core = leader(make(check_quorum=False), commit=True)
    propose(core)
    core.transfer_leadership("3")
    tick(core, TIMEOUT - 1)

    core.transfer_leadership("3")
    tick(core)

    assert not one(TransferEnded, turn(core).events).succeeded
