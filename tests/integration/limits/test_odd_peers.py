"""What a follower that fails in an odd way costs its leader, in virtual time."""

from __future__ import annotations

from typing import BinaryIO

import pytest

from replog.config import MIB
from replog.statemachine import BytesSnapshot, StateMachine
from replog.testing.shell import VirtualCluster, run
from replog.testing.shell.running import virtual_loop
from replog.types import Entry, SnapshotWriter
from tests.support.sweeps import exhaustive


class Nothing(StateMachine):
    def apply(self, entry: Entry) -> bytes:
        return b""

    def snapshot(self) -> SnapshotWriter:
        return BytesSnapshot(b"")

    def restore(self, source: BinaryIO) -> None:
        pass


async def leader_and_follower(cluster: VirtualCluster) -> tuple[str, str]:
    leader = await cluster.leader()
    await cluster.nodes[leader].propose(b"x")
    await cluster.advance(1)
    return leader, next(name for name in cluster.names if name != leader)


@pytest.mark.long
def test_a_link_that_swallows_bytes_is_noticed_within_an_election_timeout_and_replaced() -> None:
    async def main() -> None:
        async with VirtualCluster(Nothing) as cluster:
            leader, follower = await leader_and_follower(cluster)
            node, timeout = cluster.nodes[leader], cluster.config.election_timeout_ticks_max * cluster.config.tick_ms
            term = node.term
            for connection in cluster.network.connections(leader, follower):
                connection.change(cut=True)
            await node.propose(b"x")

            await cluster.advance(timeout / 1000)
            assert [peer.node for peer in node.status().peers if not peer.recently_active] == [follower]

            await cluster.advance(1.5 * timeout / 1000)
            assert cluster.nodes[follower].status().last_index == node.status().last_index, "the follower stays behind"
            assert node.term == term

    run(main())


@pytest.mark.long
@pytest.mark.parametrize("seconds", [5, exhaustive(3600)])
def test_a_follower_that_is_down_costs_less_than_one_that_runs_and_is_taken_back(
    seconds: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("replog.transport.peer.OUTBOX_UNCONNECTED_MESSAGES_MAX", 2)  # so that it is full soon

    async def main() -> None:
        async with VirtualCluster(Nothing, cluster_options={"tick_ms": 100}) as cluster:
            leader, follower = await leader_and_follower(cluster)
            node, loop = cluster.nodes[leader], virtual_loop()

            async def work() -> int:
                before = loop.callbacks
                for _ in range(10):
                    await node.propose(b"x")
                    await cluster.advance(0.5)
                return loop.callbacks - before

            with_all = await work()
            cluster.kill(follower)
            await cluster.advance(seconds)
            assert await work() < with_all, "the leader works in vain"

            await cluster.start(follower)
            await cluster.advance(2)
            assert cluster.nodes[follower].status().last_index == node.status().last_index

    run(main())


@pytest.mark.long
def test_a_batch_that_is_larger_than_any_append_reaches_the_followers_in_parts() -> None:
    async def main() -> None:
        async with VirtualCluster(Nothing, cluster_options={"entry_bytes_max": 8 * MIB}) as cluster:
            leader, follower = await leader_and_follower(cluster)
            node = cluster.nodes[leader]
            term = node.term

            assert await node.propose_many([bytes(7 * MIB)] * 3 + [b"x"] * 40_000, timeout=0.5) == [b""] * 40_003

            await cluster.advance(1)
            assert cluster.nodes[follower].status().last_index == node.status().last_index
            assert node.term == term

    run(main())
