"""A node whose disk stands still or fails: nobody waits for it, who asks is sent elsewhere."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Any

import pytest

from replog.client import ReplogClient
from replog.errors import NodeStopped, NotLeader, OutcomeUnknown, StorageFailed, Unavailable
from replog.storage.changes import Change
from replog.storage.interface import Storage
from tests.integration.cluster_of_nodes import NodeCluster, metric, running, until
from tests.integration.nodes.test_node import machine


class StallingStorage:
    """Passes everything on, but a `persist` waits while `gate` is closed."""

    _replog_is_concurrent = True

    def __init__(self, storage: Storage) -> None:
        self.inner = storage
        self.gate = threading.Event()
        self.gate.set()
        self.fails = False

    def persist(self, write: Change) -> None:
        self.gate.wait(20)
        if self.fails:
            raise StorageFailed("fdatasync: told to fail")
        self.inner.persist(write)

    def __getattr__(self, name: str) -> object:
        return getattr(self.inner, name)


@asynccontextmanager
async def stalling_nodes(
    size: int = 3, *, election_ticks: int = 25, **settings: Any
) -> AsyncIterator[tuple[NodeCluster, dict[str, StallingStorage]]]:
    """A running cluster that has committed a command, and the storage of each node."""
    cluster = NodeCluster(size, sync_mode="thread", **settings)
    cluster.cluster = replace(
        cluster.cluster, election_timeout_ticks_min=election_ticks, election_timeout_ticks_max=2 * election_ticks
    )
    storages: dict[str, StallingStorage] = {}

    def wrap(name: str, storage: Storage) -> Storage:
        storages[name] = StallingStorage(storage)
        return storages[name]  # type: ignore[return-value]  # the rest is passed on by __getattr__

    cluster.wrap = wrap
    async with running(cluster):
        await (await cluster.leader()).propose(b"before", timeout=5)
        try:
            yield cluster, storages
        finally:
            for each in storages.values():
                each.gate.set()


@pytest.mark.long
async def test_a_short_stall_of_the_leaders_disk_causes_no_election() -> None:
    async with stalling_nodes(election_ticks=100) as (cluster, stalling):
        leader = await cluster.leader()
        term = leader.status().term
        elections = sum(node._group.observations.elections_started for node in cluster.nodes.values())
        gate = stalling[leader.config.node_id].gate

        gate.clear()
        pending = asyncio.ensure_future(leader.propose(b"during", timeout=10))
        began = metric(leader, "replog_turns_total")
        await asyncio.sleep(0.6)  # the rest of the election timeout is for the disk thread to be scheduled
        gate.set()

        assert (await pending).endswith(b":during")
        assert metric(leader, "replog_turns_total") > began
        assert leader.status().term == term
        assert sum(node._group.observations.elections_started for node in cluster.nodes.values()) == elections


async def test_a_leader_whose_disk_stalls_hands_over_and_what_it_had_is_told_to_be_unknown() -> None:
    async with stalling_nodes() as (cluster, stalling):
        leader = await cluster.leader()
        stalling[leader.config.node_id].gate.clear()
        pending = asyncio.ensure_future(leader.propose(b"during", timeout=20))

        successor = await cluster.leader(other_than=leader.config.node_id)
        assert (await successor.propose(b"after", timeout=10)).endswith(b":after")
        stalling[leader.config.node_id].gate.set()

        outcome = (await asyncio.gather(pending, return_exceptions=True))[0]
        assert isinstance(outcome, OutcomeUnknown | bytes), "never a definite refusal: the followers have it"
        await until(lambda: not leader.is_leader)
        await until(lambda: machine(leader).commands == machine(successor).commands)


async def test_a_failed_sync_is_final_for_the_node_and_every_waiter_hears_of_it() -> None:
    async with stalling_nodes() as (cluster, stalling):
        leader = await cluster.leader()

        stalling[leader.config.node_id].fails = True
        outcomes = await asyncio.gather(
            *(leader.propose(b"%d" % number, timeout=10) for number in range(5)), return_exceptions=True
        )

        assert all(isinstance(outcome, OutcomeUnknown | NodeStopped) for outcome in outcomes)
        await asyncio.wait_for(leader.wait_stopped(), 5)
        assert isinstance(leader.failure, StorageFailed)
        assert "told to fail" in leader.not_ready_reason()
        with pytest.raises(NodeStopped):
            await leader.propose(b"later")
        successor = await cluster.leader(other_than=leader.config.node_id)
        assert (await successor.propose(b"after", timeout=10)).endswith(b":after")


async def test_who_waits_for_a_stalled_disk_is_told_and_who_asks_is_sent_to_the_new_leader() -> None:
    async with stalling_nodes() as (cluster, stalling):
        leader = await cluster.leader()
        gate = stalling[leader.config.node_id].gate
        async with ReplogClient([leader.bound_address], timeout=10) as client:
            await client.propose(b"connected")
            gate.clear()
            waiting = [asyncio.ensure_future(leader.propose(b"%d" % number)) for number in range(3)]
            read = asyncio.ensure_future(leader.read_barrier())

            outcomes = await asyncio.wait_for(asyncio.gather(*waiting, read, return_exceptions=True), 5)

            assert [str(outcome)[-2:] for outcome in outcomes[:3]] == ["0'", "1'", "2'"], outcomes
            assert isinstance(outcomes[3], Unavailable | int), outcomes
            successor = await cluster.leader(other_than=leader.config.node_id)
            assert leader.not_ready_reason().startswith("disk stalled")
            assert leader.leader_hint() == (successor.config.node_id, successor.bound_address)
            with pytest.raises(NotLeader):
                await leader._group.writes.propose_local([b"x"])
            with pytest.raises(Unavailable, match="stalled; nothing was done, use another node"):
                await leader.read_barrier(timeout=5)
            # Through the stalled node itself, and through a client that was connected to it: both
            # find the new leader.
            assert (await leader.propose(b"forwarded", timeout=5)).endswith(b":forwarded")
            assert (await client.propose(b"redirected", timeout=5)).endswith(b":redirected")

        gate.set()
        await until(lambda: not leader.is_leader and not leader.not_ready_reason())
        assert (await leader.propose(b"well again", timeout=5)).endswith(b":well again")


async def test_a_lone_node_whose_disk_stalls_refuses_new_commands_by_name() -> None:
    async with stalling_nodes(1) as (cluster, stalling):
        node = cluster.nodes["n1"]
        stalling["n1"].gate.clear()
        with pytest.raises(OutcomeUnknown, match="may yet be committed"):
            await asyncio.wait_for(node.propose(b"waits"), 5)

        for call in (node.propose(b"x"), node.propose_many([b"x"])):
            with pytest.raises(Unavailable, match="stalled; nothing was done"):
                await asyncio.wait_for(call, 5)


async def test_who_waits_for_room_when_the_disk_stalls_is_told_too() -> None:
    async with stalling_nodes(1, inbox_proposals_max=1) as (cluster, stalling):
        stalling["n1"].gate.clear()
        calls = [cluster.nodes["n1"].propose(b"x") for _ in range(5)]

        outcomes = await asyncio.wait_for(asyncio.gather(*calls, return_exceptions=True), 10)

        assert all(isinstance(outcome, Unavailable) for outcome in outcomes[1:]), outcomes
