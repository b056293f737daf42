"""A removed node gets to know of its removal, and may come back."""

from __future__ import annotations

from replog.raft import AddLearner, RaftCore, RemoveNode
from replog.raft.events import (
    Event,
    MembershipCommitted,
    RemovedFromMembership,
)
from replog.raft.messages import AppendEntries, EntryRange
from replog.types import Membership, Role
from tests.machinery.cores.cluster import members
from tests.unit.raft.support import (
    TIMEOUT,
    accept,
    append,
    cluster_of,
    elected,
    leader,
    make,
    only,
    stabilize,
    tick,
    tick_all,
    turn,
)


def test_a_removed_node_gets_its_removal_and_is_then_forgotten() -> None:
    """The leader replicates to a removed node up to its removal, and until it knows that this is
    committed.
    """
    cluster = cluster_of("1", "2", "3")
    node = elected(cluster)
    node.core.change_membership([RemoveNode(node="3")])
    assert set(node.core.peers) == {"2", "3"}
    stabilize(cluster)
    assert cluster.nodes["3"].core.committed_index == 2

    tick_all(cluster, 2)

    assert set(node.core.peers) == {"2"}
    node.propose(["not for 3"])
    tick_all(cluster, 4)
    assert cluster.nodes["3"].core.last_index == 2
    tick_all(cluster, 40)
    assert node.core.is_leader
    assert node.core.term == 1


def test_a_removed_node_that_was_away_gets_its_removal_when_it_asks_for_votes() -> None:
    """The same, when the leader that removed it is not there any more, and its successor has given
    up on the node.
    """
    cluster = cluster_of("1", "2", "3")
    node = elected(cluster)
    cluster.nodes["3"].crash()
    node.core.change_membership([RemoveNode(node="3")])
    stabilize(cluster)
    node.core.transfer_leadership("2")
    stabilize(cluster)
    assert set(cluster.nodes["2"].core.peers) == {"1", "3"}
    tick_all(cluster, 10 * 2 * TIMEOUT)
    assert set(cluster.nodes["2"].core.peers) == {"1"}
    cluster.links.clear()

    cluster.nodes["3"].restart()
    tick_all(cluster, 30)

    assert not cluster.nodes["3"].core.membership.is_voter("3")
    assert cluster.nodes["3"].core.role is Role.FOLLOWER
    assert cluster.nodes["2"].core.is_leader
    assert set(cluster.nodes["2"].core.peers) == {"1"}


def test_a_node_that_is_removed_and_added_again_starts_over() -> None:
    """4.1 of the thesis keeps no trace of a removed server; here its directory may have been wiped
    meanwhile, so its old acknowledgements do not count.
    """
    core = leader(make(auto_promote=True), commit=True)
    core.change_membership([RemoveNode(node="3")])
    turn(core)
    core.receive(accept(core, "2", 2))
    core.receive(accept(core, "3", 2))
    turn(core)

    core.change_membership([AddLearner(node="3", address="3")])
    turn(core)

    peer = next(peer for peer in core.status().peers if peer.node == "3")
    assert (peer.match_index, peer.state) == (0, "probe")
    core.receive(accept(core, "2", 3))
    tick(core, 3)
    assert core.membership.learners == ("3",), "not promoted for what it held before its removal"


def catch_up(core: RaftCore, memberships: dict[int, Membership], last: int, *, commit: int) -> list[Event]:
    """Append entries of term 2 behind 1, with `memberships` among them; returns the events."""
    entries = EntryRange(
        first_index=2,
        last_index=last,
        terms=((2, 2),),
        memberships=tuple((at, one) for at, one in memberships.items() if at <= last),
    )
    core.receive(
        AppendEntries(
            source="2",
            target="1",
            term=2,
            prev_index=1,
            prev_term=1,
            committed_index=commit,
            entries=entries,
            frames="frames",
        )
    )
    return list(turn(core).events)


def test_a_node_that_was_added_again_does_not_report_its_old_removal() -> None:
    without, again = members("23"), members("23", "1")

    events = catch_up(make(log=[1]), {3: without, 6: again}, 8, commit=8)

    assert [event.index for event in only(MembershipCommitted, events)] == [3, 6]
    assert only(RemovedFromMembership, events) == []


def test_nor_does_it_if_its_return_comes_with_a_later_append() -> None:
    core = make(log=[1])
    first = catch_up(core, {3: members("23")}, 4, commit=8)
    assert (core.committed_index, only(RemovedFromMembership, first)) == (4, [])
    rest = EntryRange(first_index=5, last_index=8, terms=((5, 2),), memberships=((6, members("23", "1")),))
    core.receive(
        AppendEntries(
            source="2", target="1", term=2, prev_index=4, prev_term=2, committed_index=8, entries=rest, frames="frames"
        )
    )

    assert only(RemovedFromMembership, turn(core).events) == []
    assert core.role is Role.LEARNER


def test_a_removed_node_gets_no_commit_index_behind_its_removal() -> None:
    cluster = cluster_of("1", "2", "3")
    node = elected(cluster)
    for other in "12":
        cluster.cut |= {("3", other), (other, "3")}
    node.core.change_membership([RemoveNode(node="3")])
    stabilize(cluster)
    node.propose(["later"])
    stabilize(cluster)
    cluster.cut.clear()
    node.core.peer_lost("3")
    events: list[Event] = []
    for _ in range(4):
        node.core.tick()
        for _ in range(4):
            for one_node in cluster.nodes.values():
                ready = one_node.take_ready()
                if one_node.node_id == "3" and ready is not None:
                    events += ready.events
            for link in sorted(cluster.links):
                while cluster.links[link]:
                    cluster.deliver(*link)

    assert [event.index for event in only(RemovedFromMembership, events)] == [2]
    assert cluster.nodes["3"].core.committed_index == 2


def test_a_removal_is_reported_when_the_entry_that_added_the_node_again_is_lost() -> None:
    core = make(log=[1])
    assert only(RemovedFromMembership, catch_up(core, {3: members("23"), 6: members("23", "1")}, 8, commit=4)) == []

    core.receive(append("3", "1", 3, (4, 2), [3]))

    assert [event.index for event in only(RemovedFromMembership, turn(core).events)] == [3]
