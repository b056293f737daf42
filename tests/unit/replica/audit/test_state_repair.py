"""A node whose state differs from the majority's takes theirs."""

from __future__ import annotations

import zlib
from typing import BinaryIO

import pytest

from replog.errors import NotLeader, Unavailable
from replog.replica.effects import Observe, StateDiverged
from replog.replica.messages import AuditReport, Message, SnapshotChunk, SnapshotRequest
from replog.types import Entry
from tests.unit.replica.harness import LocalCluster, LocalNode, Register


class Forgetful(Register):
    """Loses every command that it is told to lose: a state machine with bad memory."""

    loses: frozenset[bytes] = frozenset()

    def apply(self, entry: Entry) -> bytes:
        if entry.payload in self.loses:
            return b"%d:" % entry.index + entry.payload
        return super().apply(entry)

    def state_digest(self) -> bytes:
        return zlib.crc32(b"\n".join(self.commands)).to_bytes(4, "little")


def forgetful_cluster(loser: str, size: int = 3, **settings: int) -> LocalCluster:
    cluster = LocalCluster(size, digest_entries=8, snapshot_entries=1000, machine=Forgetful, **settings)
    machine = cluster[loser].machine
    assert isinstance(machine, Forgetful)
    machine.loses = frozenset({b"c5"})
    return cluster


def serves(node: LocalNode) -> bool:
    return node.replica.state.repair.wrong_since is None


def states(cluster: LocalCluster) -> list[list[bytes]]:
    return [node.machine.commands for node in cluster.nodes.values()]


def test_a_follower_that_forgot_a_command_stops_serving_and_takes_a_right_state() -> None:
    cluster = forgetful_cluster("n3")
    cluster.elect()
    commands = [b"c%d" % number for number in range(8)]
    cluster.passes = lambda message: not isinstance(message, SnapshotRequest)
    for command in commands:
        cluster.propose("n1", command)
    cluster.tick(2)
    loser = cluster["n3"]
    assert not serves(loser)
    assert isinstance(loser.replica.refusal(), Unavailable)
    loser.inputs.reads.append("read")
    cluster.stabilize()
    assert isinstance(loser.failures["read"], Unavailable)
    cluster.passes = lambda _: True
    cluster.tick(60)

    assert serves(loser)
    assert states(cluster) == [commands] * 3
    cluster.propose("n1", *[b"d%d" % number for number in range(20)])
    cluster.tick(2)
    assert states(cluster)[0] == states(cluster)[2]
    assert serves(loser)
    assert loser.replica.state.repair.repaired == 1
    loser.start()
    cluster.tick(5)
    assert states(cluster)[0] == states(cluster)[2]


@pytest.mark.long
@pytest.mark.parametrize("first_donor_bytes", [1_000_000, 20_000, 0])
def test_a_long_transfer_under_load_repairs_the_state(first_donor_bytes: int) -> None:
    """It takes ten seconds. Each donor's snapshot has another index, so a switch starts over."""
    cluster = forgetful_cluster("n3", snapshot_chunk_bytes=10_000, snapshot_bytes_per_second=10_000)
    cluster.passes = lambda message: (
        not (isinstance(message, SnapshotChunk) and message.source == "n1" and message.offset >= first_donor_bytes)
    )
    cluster.elect()
    cluster.propose("n1", bytes(50_000), *[b"c%d" % number for number in range(8)])

    for _ in range(20):
        cluster.tick(50)
        cluster.propose("n1", b"load")
    cluster.tick(2)

    assert cluster["n3"].replica.state.repair.repaired == 1
    assert states(cluster)[0] == states(cluster)[2]


@pytest.mark.long
def test_a_transfer_with_seconds_between_chunks_repairs_the_state() -> None:
    cluster = forgetful_cluster("n3", snapshot_chunk_bytes=12_000, snapshot_bytes_per_second=2_000)
    cluster.elect()
    cluster.propose("n1", bytes(25_000), *[b"c%d" % number for number in range(8)])

    for _ in range(40):
        cluster.tick(50)
        cluster.propose("n1", b"load")

    assert cluster["n3"].replica.state.repair.repaired == 1


@pytest.mark.long
def test_a_requested_transfer_gives_way_to_that_of_the_leader() -> None:
    """The node is diverged and lags. Each transfer would make the other start over."""
    cluster = forgetful_cluster("n3", snapshot_chunk_bytes=1_000, snapshot_bytes_per_second=10_000, trailing_entries=0)
    cluster.passes = lambda message: not isinstance(message, SnapshotRequest)
    cluster.elect()
    cluster.propose("n1", bytes(25_000), *[b"c%d" % number for number in range(8)])
    cluster.tick(200)  # until it turns to n2
    cluster.passes = lambda message: "n3" not in (message.source, message.target)
    cluster.propose("n1", *[b"x"] * 1000)
    cluster.tick(5)
    cluster.propose("n1", b"x")
    cluster["n1"].inputs.snapshot_requests.append(object())
    cluster.tick(5)
    cluster.passes = lambda _: True

    cluster.tick(480)

    assert cluster["n3"].replica.state.repair.repaired == 1


@pytest.mark.long
def test_a_requested_transfer_gives_way_to_a_leader_that_is_not_a_donor() -> None:
    """The other three followers outvote the node before the leader's report arrives."""
    cluster = forgetful_cluster(
        "n3", 5, snapshot_chunk_bytes=1_000, snapshot_bytes_per_second=10_000, trailing_entries=0
    )
    repair = cluster["n3"].replica.state.repair
    cluster.passes = lambda message: (
        not (isinstance(message, SnapshotRequest) or (isinstance(message, AuditReport) and message.source == "n1"))
    )
    cluster.elect()
    cluster.propose("n1", bytes(5_000), *[b"c%d" % number for number in range(8)])
    cluster.tick(5)
    assert repair.donors == ("n2", "n4", "n5")
    cluster.passes = lambda message: "n3" not in (message.source, message.target)
    cluster.propose("n1", *[b"x"] * 1000)
    cluster.tick(5)
    cluster.propose("n1", b"x")
    cluster["n1"].inputs.snapshot_requests.append(object())
    cluster.tick(5)
    cluster.passes = lambda message: "n4" not in (message.source, message.target)

    cluster.tick(400)

    assert repair.repaired == 1
    assert states(cluster)[0] == states(cluster)[2]


@pytest.mark.long
def test_a_donor_whose_snapshots_cannot_be_restored_is_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    """The state grows, so each transfer gets further than the one before."""
    cluster = forgetful_cluster("n3")
    state, senders = cluster["n3"].replica.state, []

    def record_sender(message: Message) -> bool:
        if isinstance(message, SnapshotChunk):
            senders.append(message.source)
        return True

    def restore(machine: Register, source: BinaryIO) -> None:
        Register.restore(machine, source)
        if senders[-1] == "n1":
            state.restoring.become_failed(ValueError("unknown format"))  # as the shell reports it

    cluster.passes = record_sender
    monkeypatch.setattr(Forgetful, "restore", restore)
    cluster.elect()
    cluster.propose("n1", *[b"c%d" % number for number in range(8)])

    for _ in range(10):
        cluster.propose("n1", b"load")
        cluster.tick(50)

    assert (senders[0], senders[-1]) == ("n1", "n2")
    assert state.repair.repaired == 1
    assert states(cluster)[0] == states(cluster)[2]


def test_a_leader_that_forgot_a_command_leads_no_more() -> None:
    cluster = forgetful_cluster("n1")
    cluster.elect()
    commands = [b"c%d" % number for number in range(8)]
    for command in commands:
        cluster.propose("n1", command)
    cluster.tick(2)

    (waiter,) = cluster.propose("n1", b"too late")
    cluster.tick(100)

    assert isinstance(cluster["n1"].failures[waiter], Unavailable | NotLeader)
    assert not cluster["n1"].replica.core.is_leader
    assert states(cluster) == [commands] * 3


def test_two_nodes_that_differ_cannot_tell_who_is_right_and_both_go_on() -> None:
    cluster = LocalCluster(2, digest_entries=8, machine=Forgetful)
    machine = cluster["n2"].machine
    assert isinstance(machine, Forgetful)
    machine.loses = frozenset({b"c5"})
    cluster.elect()

    for number in range(8):
        cluster.propose("n1", b"c%d" % number)
    cluster.tick(2)

    assert [node.replica.state.repair.wrong_since for node in cluster.nodes.values()] == [None, None]
    told = [
        event
        for node in cluster.nodes.values()
        for effect in node.effects
        if isinstance(effect, Observe)
        for event in effect.events
        if isinstance(event, StateDiverged)
    ]
    assert {(event.index, event.right, event.wrong) for event in told} == {(8, (), ("n1", "n2"))}
