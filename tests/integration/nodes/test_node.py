"""Nodes over real sockets: what an application that embeds one sees."""

from __future__ import annotations

import asyncio
from time import monotonic

import pytest
from prometheus_client import generate_latest

from replog.client import ReplogClient
from replog.errors import (
    CommandFailed,
    ConfigError,
    DeadlineExceeded,
    NodeStopped,
    OutcomeUnknown,
    ProposalTooLarge,
    Unavailable,
)
from replog.node.node import Node
from replog.replica.flow_control import WINDOW_BYTES_FIRST
from replog.statemachine import CommandError
from tests.integration.cluster_of_nodes import NodeCluster, metric, nodes, until
from tests.unit.replica.harness import Register


def machine(node: Node) -> Register:
    assert isinstance(node.state_machine, Register)
    return node.state_machine


async def test_a_command_proposed_anywhere_is_applied_everywhere() -> None:
    async with nodes() as cluster:
        leader = await cluster.leader()
        follower = cluster.followers()[0]

        first = await leader.propose(b"at the leader", timeout=5)
        second = await follower.propose(b"at a follower", timeout=5)

        assert first.endswith(b":at the leader")
        assert second.endswith(b":at a follower")
        await until(
            lambda: all(
                machine(node).commands == [b"at the leader", b"at a follower"] for node in cluster.nodes.values()
            )
        )


@pytest.mark.long
async def test_a_barrier_on_a_follower_makes_its_own_state_fresh() -> None:
    async with nodes() as cluster:
        leader = await cluster.leader()
        follower = cluster.followers()[0]
        for number in range(20):
            await leader.propose(b"%d" % number)

            await follower.read_barrier(timeout=5)

            assert machine(follower).commands[-1] == b"%d" % number


async def test_a_batch_comes_back_in_order_with_the_error_of_the_one_that_raised() -> None:
    async with nodes() as cluster:
        for node in (await cluster.leader(), cluster.followers()[0]):
            results = await node.propose_many([b"a", b"fail", b"b"], timeout=5)

            assert isinstance(results[0], bytes)
            assert isinstance(results[1], CommandError)
            assert isinstance(results[2], bytes)
            with pytest.raises(CommandFailed, match="told to fail"):
                await node.propose(b"fail", timeout=5)


async def test_commands_are_submitted_without_a_coroutine_for_each() -> None:
    async with nodes() as cluster:
        for node in (await cluster.leader(), cluster.followers()[0]):
            futures = [node.submit(b"%d" % number) for number in range(50)]

            results = await asyncio.gather(*futures)

            assert [result.partition(b":")[2] for result in results] == [b"%d" % number for number in range(50)]
            with pytest.raises(CommandFailed, match="told to fail"):
                await node.submit(b"fail")
            with pytest.raises(ProposalTooLarge):
                await node.submit(bytes(8 * 1024 * 1024 + 1))
            with pytest.raises(TypeError, match="command"):
                await node.submit("text")  # type: ignore[arg-type]


@pytest.mark.long
async def test_submitted_commands_that_lose_their_leader_are_applied_once_each() -> None:
    async with nodes() as cluster:
        leader = await cluster.leader()
        await leader.propose(b"first")
        others = [node.config.node_id for node in cluster.followers()]
        await asyncio.gather(*(cluster.nodes[name].stop() for name in others))
        futures = [leader.submit(b"%d" % number) for number in range(20)]
        futures[7].cancel()
        await until(lambda: not leader.is_leader)

        for name in others:
            await cluster.start(name)
        results = await asyncio.gather(*futures, return_exceptions=True)

        assert isinstance(results.pop(7), asyncio.CancelledError)
        assert all(isinstance(result, bytes) for result in results), results
        applied = machine(await cluster.leader()).commands
        assert len(set(applied)) == len(applied)
        assert {b"%d" % number for number in range(20) if number != 7} <= set(applied)


async def test_more_commands_than_the_inbox_takes_wait_for_room() -> None:
    async with nodes(1, inbox_proposals_max=10) as cluster:
        leader = await cluster.leader()

        results = await asyncio.gather(*[leader.submit(b"%d" % number) for number in range(100)])

        assert len(set(results)) == 100


async def test_an_oversized_command_is_refused_before_it_is_queued() -> None:
    async with nodes(1) as cluster:
        leader = await cluster.leader()

        with pytest.raises(ProposalTooLarge, match="8388609 bytes; the limit is 8388608"):
            await leader.propose(bytes(8 * 1024 * 1024 + 1))
        with pytest.raises(ProposalTooLarge):
            await leader.propose_many([b"small", bytes(8 * 1024 * 1024 + 1)])


async def test_a_batch_that_would_fill_the_memory_is_refused_and_smaller_ones_go_on() -> None:
    async with nodes(1, uncommitted_bytes_max=10_000) as cluster:
        node = await cluster.leader()

        with pytest.raises(ProposalTooLarge, match="uncommitted_bytes_max"):
            await node.propose_many([bytes(100)] * 101, timeout=5)
        assert len(await node.propose_many([bytes(100)] * 100, timeout=5)) == 100


@pytest.mark.long
async def test_a_cluster_without_a_majority_says_that_the_outcome_is_unknown() -> None:
    async with nodes() as cluster:
        leader = await cluster.leader()
        for follower in cluster.followers():
            await follower.stop()

        with pytest.raises(OutcomeUnknown):
            await leader.propose(b"alone", timeout=3)
        with pytest.raises((Unavailable, TimeoutError, OutcomeUnknown)):
            await leader.propose(b"nobody leads", timeout=0.5)


@pytest.mark.long
async def test_a_follower_without_a_leader_tries_for_as_long_as_its_caller_waits(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    defaults = ReplogClient.__init__.__kwdefaults__
    assert defaults is not None
    monkeypatch.setitem(defaults, "timeout", 0.1)  # the node must not end its caller's request by it
    async with nodes() as cluster:
        others = cluster.names[1:]
        for name in others:
            await cluster.nodes.pop(name).stop()
        alone = cluster.nodes["n1"]
        await until(lambda: not alone.is_leader and alone.status().leader is None)
        clock = asyncio.get_running_loop().time
        began = clock()

        proposing = asyncio.create_task(alone.propose(b"patient", timeout=20))
        await until(lambda: clock() > began + 0.5)
        for name in others:
            await cluster.start(name)

        assert (await proposing).endswith(b":patient")


async def test_a_stopped_leader_hands_over_before_it_goes() -> None:
    async with nodes() as cluster:
        leader = await cluster.leader()
        await leader.propose(b"before")

        await leader.stop()

        successor = await cluster.leader(other_than=leader.config.node_id)
        assert (await successor.propose(b"after", timeout=5)).endswith(b":after")
        assert leader.status().leader == successor.config.node_id
        with pytest.raises(NodeStopped):
            await leader.propose(b"too late")


async def test_leadership_goes_to_the_node_that_is_named() -> None:
    async with nodes() as cluster:
        leader = await cluster.leader()
        target = cluster.followers()[1]

        await leader.transfer_leadership(target.config.node_id, timeout=5)

        await until(lambda: target.is_leader)


@pytest.mark.long
async def test_the_log_outlives_all_nodes_at_once() -> None:
    cluster = NodeCluster(3)
    try:
        for name in cluster.names:
            await cluster.start(name)
        leader = await cluster.leader()
        await asyncio.gather(*(leader.propose(b"%d" % number) for number in range(200)))
        commands = list(machine(leader).commands)

        await cluster.stop()
        for name in cluster.names:
            await cluster.start(name)
        again = await cluster.leader()
        await again.read_barrier(timeout=5)

        assert machine(again).commands == commands
    finally:
        await cluster.stop()


@pytest.mark.long
async def test_queries_on_any_node_see_every_write_acknowledged_before() -> None:
    async with nodes() as cluster:
        leader = await cluster.leader()
        for number in range(20):
            await leader.propose(b"%d" % number)

            answers = await asyncio.gather(*(node.query(b"last", timeout=5) for node in cluster.nodes.values()))

            assert answers == [b"%d" % number] * 3
        with pytest.raises(ValueError, match="knows only its last command"):
            await leader.query(b"first")
        assert leader.failure is None


async def test_a_query_of_a_node_that_is_alone_fails_in_time() -> None:
    async with nodes() as cluster:
        leader = await cluster.leader()
        for follower in cluster.followers():
            await follower.stop()

        with pytest.raises((DeadlineExceeded, Unavailable)):
            await leader.query(b"last", timeout=0.3)


async def test_stale_reads_are_bounded_in_age_and_refused_when_older() -> None:
    async with nodes() as cluster:
        leader = await cluster.leader()
        follower = cluster.followers()[0]
        await until(lambda: follower.staleness_seconds() < 1.0)
        for other in cluster.nodes.values():
            if other is not follower:
                await other.stop()
        assert leader is not follower

        await until(lambda: follower.staleness_seconds() > 0.1)

        with pytest.raises(Unavailable, match=r"the read allows 0\.050 s"):
            await follower.query(b"", consistency="stale", max_age=0.05)


def test_a_node_that_is_not_among_the_initial_members_is_refused_by_name() -> None:
    cluster = NodeCluster(3)

    with pytest.raises(ConfigError, match="node_id: found 'n9', allowed: one of initial_members: n1, n2, n3"):
        Node(cluster.cluster, cluster.config("n1").__class__(node_id="n9", data_dir="x"), Register())


async def test_the_measured_ways_to_the_followers_are_shown() -> None:
    async with nodes(3) as cluster:
        leader = await cluster.leader()
        for _ in range(20):
            await leader.propose(b"x" * 1000)
        await until(lambda: len(leader.status().acknowledgement_seconds) == 2)

        status = leader.status()
        assert all(0 < seconds < 5 for seconds in status.acknowledgement_seconds.values())
        assert {peer.window_bytes for peer in status.peers} <= {WINDOW_BYTES_FIRST * 2**n for n in range(6)}
        assert status.turn_bytes_max == leader.config.turn_bytes_max
        metrics = generate_latest(leader.registry).decode()
        for follower in cluster.followers():
            assert f'replog_peer_acknowledgement_seconds{{peer="{follower.config.node_id}"}}' in metrics
            assert f'replog_peer_window_bytes{{peer="{follower.config.node_id}"}}' in metrics
            assert not follower.status().acknowledgement_seconds


async def test_a_quiet_leaders_turns_are_its_ticks() -> None:
    """The answers to its heartbeats wake nobody. They are taken in with the next turn."""
    async with nodes() as cluster:
        leader = await cluster.leader()
        await leader.propose(b"x", timeout=5)
        await until(lambda: all(peer.match_index == leader.status().last_index for peer in leader.status().peers))
        began, began_turns = monotonic(), metric(leader, "replog_turns_total")

        await until(lambda: metric(leader, "replog_turns_total") >= began_turns + 30)

        ticks = (monotonic() - began) * 1000 / cluster.cluster.tick_ms
        assert metric(leader, "replog_turns_total") - began_turns <= ticks + 3
