"""Nodes that must not elect one another: a wiped majority beside a survivor, and old members beside
the cluster that was recovered without them.
"""

from __future__ import annotations

import asyncio

import pytest

from replog.errors import NodeStopped
from replog.raft.rules.membership import AddLearner
from replog.storage.changes import LogWrite
from replog.storage.codec import encode_membership
from replog.storage.entry_frames import EntryFrameCodec
from replog.testing.disks.memory_storage import MemoryStorage
from replog.types import EntryKind, HardState, Member, Membership
from tests.integration.cluster_of_nodes import NodeCluster, nodes, until
from tests.integration.nodes.test_membership import machine, new_disk

EPOCH = 1


def election_seconds(cluster: NodeCluster, timeouts: int) -> float:
    """In this time a node's election timeout passes so many times."""
    return timeouts * cluster.cluster.election_timeout_ticks_max * cluster.cluster.tick_ms / 1000


async def stop_all(cluster: NodeCluster) -> None:
    for name in list(cluster.nodes):
        await cluster.nodes.pop(name).stop()


def recover(cluster: NodeCluster, name: str) -> None:
    """What `replog recover` does to a directory, done to a memory disk."""
    storage = MemoryStorage.open(cluster.disks[name], cluster.cluster, cluster.config(name))
    found = storage.recovered
    member = Member(address=cluster.cluster.initial_members[name], incarnation=found.incarnation)
    membership = Membership(voters=(name,), members={name: member}, epoch=EPOCH)
    term = found.hard_state.term + 1
    frames = EntryFrameCodec.of(cluster.cluster).encode(
        storage.last_index + 1, term, EntryKind.MEMBERSHIP, [encode_membership(membership)]
    )
    storage.persist(LogWrite(hard_state=HardState(term=term, vote=name), frames=(frames,)))
    storage.close()


# -- bootstrap -----------------------------------------------------------------------------------


@pytest.mark.long
async def test_a_wiped_majority_does_not_begin_anew_while_the_survivor_is_there() -> None:
    async with nodes() as cluster:
        leader = await cluster.leader()
        await leader.propose(b"kept")
        await until(lambda: all(b"kept" in machine(node).commands for node in cluster.nodes.values()))
        for name in ("n1", "n2"):
            await cluster.nodes.pop(name).stop()
        for name in ("n1", "n2"):
            cluster.disks[name] = new_disk()
            await cluster.start(name)

        await asyncio.sleep(election_seconds(cluster, 6))

        assert not any(node.is_leader for node in cluster.nodes.values())
        for name in ("n1", "n2"):
            assert cluster.nodes[name].status().last_index == 0
            assert "n3 of the same cluster has a log" in cluster.nodes[name].status().bootstrap_pending
            assert "n3 of the same cluster has a log" in cluster.nodes[name].not_ready_reason()
        assert b"kept" in machine(cluster.nodes["n3"]).commands


@pytest.mark.long
async def test_a_majority_names_the_missing_member_and_founds_the_cluster_once_it_has_come() -> None:
    cluster = NodeCluster(3)
    for number, name in enumerate(cluster.names):
        cluster.disks[name].incarnation = number + 1
    try:
        for name in ("n1", "n2"):
            await cluster.start(name)
        await until(lambda: "not connected: n3; start every member" in cluster.nodes["n1"].not_ready_reason())
        assert not any(node.is_leader for node in cluster.nodes.values())

        late = await cluster.start("n3")

        await (await cluster.leader()).propose(b"x")
        await until(lambda: machine(late).commands == [b"x"] and not late.not_ready_reason())
    finally:
        await cluster.stop()


async def test_all_initial_members_together_begin_without_waiting() -> None:
    cluster = NodeCluster(3)
    try:
        for name in cluster.names:
            await cluster.start(name)

        leader = await cluster.leader()

        assert leader.status().term < 5
        assert not any(node.status().bootstrap_pending for node in cluster.nodes.values() if node.status().last_index)
    finally:
        await cluster.stop()


# -- fenced by a newer epoch ---------------------------------------------------------------------


@pytest.mark.long
async def test_old_members_that_meet_the_recovered_cluster_are_no_quorum_any_more() -> None:
    async with nodes() as cluster:
        leader = await cluster.leader()
        await leader.propose(b"before")
        await until(lambda: all(b"before" in machine(node).commands for node in cluster.nodes.values()))
        await stop_all(cluster)
        recover(cluster, "n3")
        for name in ("n1", "n2"):
            await cluster.start(name)
        old = await cluster.leader()  # they have not met it yet: they are the old cluster
        await old.propose(b"of the old epoch", timeout=5)

        survivor = await cluster.start("n3")
        await until(lambda: all(cluster.nodes[name].status().fenced_by_epoch == EPOCH for name in ("n1", "n2")))

        assert not old.is_leader
        assert "recovered as epoch 1" in old.not_ready_reason()
        with pytest.raises(NodeStopped, match="run `replog reset`, start this node without initial_members"):
            await old.propose(b"too late", timeout=5)
        await until(lambda: survivor.is_leader)
        await survivor.propose(b"after", timeout=5)

        # In every later run too, and without the recovered cluster in sight.
        await stop_all(cluster)
        for name in ("n1", "n2"):
            await cluster.start(name)
        await asyncio.sleep(election_seconds(cluster, 4))
        for name in ("n1", "n2"):
            status = cluster.nodes[name].status()
            assert (status.leader, status.fenced_by_epoch, status.role) == (None, EPOCH, "follower")
        assert {name: cluster.disks[name].epoch for name in ("n1", "n2")} == {"n1": EPOCH, "n2": EPOCH}


@pytest.mark.long
async def test_old_members_are_fenced_by_a_survivor_that_has_forgotten_them(monkeypatch) -> None:
    monkeypatch.setattr("replog.raft.rules.reconfiguration.REMOVED_TIMEOUTS", 1)
    async with nodes() as cluster:
        await stop_all(cluster)
        recover(cluster, "n3")
        survivor = await cluster.start("n3")
        await survivor.propose(b"after")
        await until(lambda: not survivor.status().peers)

        old = [await cluster.start(name) for name in ("n1", "n2")]

        await until(lambda: all(node.status().fenced_by_epoch == EPOCH for node in old), 10)


@pytest.mark.long
async def test_a_directory_that_was_shut_out_comes_back_wiped_as_a_learner() -> None:
    async with nodes() as cluster:
        await stop_all(cluster)
        recover(cluster, "n3")
        survivor = await cluster.start("n3")
        old = await cluster.start("n1")
        await until(lambda: old.status().fenced_by_epoch == EPOCH)
        await cluster.nodes.pop("n1").stop()

        cluster.disks["n1"] = new_disk()
        again = await cluster.start("n1")
        await until(lambda: survivor.is_leader)
        await survivor.change_membership([AddLearner(node="n1", address=again.bound_address)], timeout=10)

        await until(lambda: survivor.status().membership.voters == ("n1", "n3"))
        assert again.status().fenced_by_epoch == 0
        assert (await again.propose(b"back", timeout=5)).endswith(b"back")
