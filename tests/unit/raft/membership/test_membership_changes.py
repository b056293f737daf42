"""Which membership changes a leader refuses, and what it records of the members."""

from __future__ import annotations

import pytest

from replog.errors import MembershipRefused, NotLeader, UnknownNode
from replog.raft import AddLearner, AddVoter, MembershipChange, RaftCore, RemoveNode, UpdateMember
from replog.raft.events import (
    Event,
    MembershipCommitted,
    TransferEnded,
)
from replog.types import Member, Role
from tests.machinery.cores.cluster import members
from tests.unit.raft.support import (
    TIMEOUT,
    accept,
    cluster_of,
    drain,
    elected,
    heartbeat,
    leader,
    make,
    only,
    stabilize,
    tick,
)


def committed(core: RaftCore, changes: list[MembershipChange], **options: bool) -> None:
    core.change_membership(changes, **options)
    drain(core)
    while core.committed_index < core.last_index:
        for node in core.membership.nodes:
            if node != core.status().node:
                core.receive(accept(core, node, core.last_index))
        drain(core)


@pytest.mark.parametrize(
    ("changes", "options", "reason"),
    [
        ([RemoveNode(node=name) for name in "123"], {}, "no voters"),
        ([AddVoter(node=str(name)) for name in range(4, 9)], {"force": True}, "at most 7"),
        ([AddVoter(node="4"), AddVoter(node="5")], {"joint": False}, "more than one"),
        ([AddVoter(node="4"), AddVoter(node="5"), AddVoter(node="6")], {}, "reachable"),
        ([], {}, "joint"),
    ],
)
def test_changes_that_cannot_be_are_refused(
    changes: list[MembershipChange], options: dict[str, bool], reason: str
) -> None:
    core = leader(make(), commit=True)

    with pytest.raises(MembershipRefused, match=reason):
        core.change_membership(changes, **options)

    assert core.membership == members(["1", "2", "3"])
    assert core.last_index == 1


def test_a_change_that_would_lose_the_quorum_of_healthy_nodes_is_refused_unless_forced() -> None:
    core = leader(make(check_quorum=False), commit=True)
    tick(core, TIMEOUT)
    core.receive(accept(core, "2", 1))

    with pytest.raises(MembershipRefused, match="3 are unreachable"):
        core.change_membership([RemoveNode(node="2")])
    core.change_membership([RemoveNode(node="2")], force=True)

    assert core.membership.voters == ("1", "3")


def test_seven_voters_are_the_most() -> None:
    core = leader(make(voters="123456"), commit=True)

    core.change_membership([AddVoter(node="7")])

    assert len(core.membership.voters) == 7


def test_one_voter_may_become_two() -> None:
    core = leader(make(voters=["1"]), commit=True)

    core.change_membership([AddVoter(node="2")])

    assert core.membership.voters == ("1", "2")


def test_a_follower_refuses_changes() -> None:
    core = make()
    core.receive(heartbeat("2", "1", 1))

    with pytest.raises(NotLeader):
        core.change_membership([AddLearner(node="4")])


def test_an_incarnation_is_recorded_once_and_a_voter_with_another_one_must_come_back_as_a_learner() -> None:
    core = leader(make(), commit=True)
    with pytest.raises(UnknownNode):
        core.change_membership([UpdateMember(node="9", incarnation=7)])
    committed(core, [UpdateMember(node="2", incarnation=7)])
    assert core.membership.members["2"] == Member(address="2", incarnation=7)
    assert {peer.node: peer.match_index for peer in core.status().peers}["2"] == 2

    with pytest.raises(MembershipRefused, match="rejoin as a learner"):
        core.change_membership([UpdateMember(node="2", incarnation=8)])
    with pytest.raises(MembershipRefused, match="rejoin as a learner"):
        core.change_membership([AddVoter(node="2", incarnation=8)])
    core.change_membership([AddLearner(node="2", incarnation=8)], force=True)

    assert core.membership.learners == ("2",)
    assert core.membership.members["2"] == Member(address="2", incarnation=8)
    assert {peer.node: (peer.state, peer.match_index) for peer in core.status().peers}["2"] == ("probe", 0)


def test_membership_commits_are_reported() -> None:
    core = leader(make(), commit=True)
    core.change_membership([AddLearner(node="4")])
    drain(core)

    core.receive(accept(core, "2", 2))

    assert [event.index for event in only(MembershipCommitted, core.ready().events)] == [2]


def test_a_demoted_leader_hands_over_and_becomes_a_learner() -> None:
    cluster = cluster_of("1", "2", "3")
    node = elected(cluster)
    node.core.change_membership([AddLearner(node="1")])

    events: list[Event] = []
    for _ in range(20):
        ready = node.take_ready()
        events.extend(ready.events if ready is not None else ())
        stabilize(cluster, "2", "3")
        for other in "23":
            while cluster.links.get(("1", other)):
                cluster.deliver("1", other)
            while cluster.links.get((other, "1")):
                cluster.deliver(other, "1")
    stabilize(cluster)

    assert node.core.role is Role.LEARNER
    assert node.core.leader in ("2", "3")
    assert [event.succeeded for event in only(TransferEnded, events)] == [True]
