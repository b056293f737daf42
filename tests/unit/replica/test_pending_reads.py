"""Calls that wait for something: they succeed only if it came about, and none waits for what cannot
come.
"""

from __future__ import annotations

from typing import Any

from replog.errors import OutcomeUnknown, Unavailable
from replog.raft import AddLearner, AppendEntries
from replog.replica.effects import TakeSnapshot
from replog.replica.inputs import Inputs
from replog.replica.messages import Message
from replog.types import EntryId
from tests.unit.replica.harness import LocalCluster, LocalNode


def ask_for_change(node: LocalNode) -> None:
    node.inputs.changes.append(
        (lambda: node.replica.core.change_membership([AddLearner(node="n4", address="n4:1")]), "change")
    )


def settled() -> tuple[LocalCluster, LocalNode]:
    """n1 leads, and has nothing under way."""
    cluster = LocalCluster(trailing_entries=0)
    leader = cluster.elect("n1")
    cluster.tick(3)
    return cluster, leader


def test_a_change_that_was_lost_is_not_done_when_a_snapshot_stands_at_its_index() -> None:
    cluster, leader = settled()
    cluster.passes = lambda message: "n1" not in (message.source, message.target)
    ask_for_change(leader)
    cluster.turn("n1")
    cluster.tick(40, only=("n2", "n3"))
    successor = next(cluster[name] for name in ("n2", "n3") if cluster[name].replica.core.is_leader)
    cluster.propose(successor.name, b"a", b"b", b"c")
    successor.inputs.snapshot_requests.append("snapshot")
    cluster.stabilize()
    assert successor.replica.core.first_index > leader.replica.core.last_index

    cluster.passes = lambda _: True
    cluster.tick(40)

    assert leader.replica.applied_index >= successor.replica.core.first_index - 1
    assert "n4" not in leader.replica.core.membership.nodes
    assert isinstance(leader.failures["change"], OutcomeUnknown)
    assert "change" not in leader.answers


def test_a_leader_that_is_cut_off_does_not_keep_the_caller_of_a_change_waiting() -> None:
    cluster, leader = settled()
    cluster.passes = lambda message: "n1" not in (message.source, message.target)
    ask_for_change(leader)

    cluster.tick(20, only=("n1",))

    assert not leader.replica.core.is_leader
    assert isinstance(leader.failures["change"], OutcomeUnknown)


def test_a_change_that_is_committed_is_done() -> None:
    cluster, leader = settled()
    ask_for_change(leader)

    cluster.stabilize()

    status = leader.replica.core.status()
    assert leader.answers["change"] == EntryId(status.term, status.membership_index)
    assert "n4" in status.membership.nodes


def test_a_read_whose_entry_never_comes_is_refused_when_no_leader_is_heard() -> None:
    cluster, _ = settled()
    follower = cluster["n3"]

    def no_appends_for_n3(message: Message) -> bool:
        return message.target != "n3" or not isinstance(message, AppendEntries)

    cluster.passes = no_appends_for_n3
    cluster.propose("n1", b"a")
    follower.inputs.reads.append("read")
    cluster.stabilize()
    assert not follower.answers
    assert not follower.failures

    cluster.passes = lambda message: "n3" not in (message.source, message.target)
    cluster.tick(25, only=("n3",))

    assert isinstance(follower.failures["read"], Unavailable)


def test_a_snapshot_that_is_asked_for_while_one_is_written_has_what_was_applied_since() -> None:
    cluster, leader = settled()
    cluster.propose("n1", b"a")
    (first,) = [
        one for one in leader.replica.turn(Inputs(snapshot_requests=["first"])) if isinstance(one, TakeSnapshot)
    ]
    cluster.propose("n1", b"b")

    leader.inputs.snapshot_requests.append("second")
    leader.turn()
    assert "second" not in leader.answers
    leader.inputs.snapshots_done.append((leader.storage.write_snapshot(first.meta, first.writer), None))
    leader.turn()

    taken: dict[Any, Any] = leader.answers
    assert taken["first"].index == first.meta.index
    assert taken["second"].index == leader.replica.applied_index > first.meta.index
