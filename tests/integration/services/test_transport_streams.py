"""Messages between transports over real sockets: order, loss, reconnection, and who is refused."""

from __future__ import annotations

import asyncio
import socket
import time

import pytest

from replog.config import ClusterConfig, NodeConfig
from replog.errors import ConfigError
from replog.raft.messages import AppendEntries
from replog.server.local_files import free_ports
from replog.transport import WireLimits
from tests.integration.services.transport_nodes import (
    CODEC,
    Endpoint,
    append,
    recording_peer,
    reply,
    running,
    swallowing_proxy,
    until,
)


async def test_messages_go_both_ways() -> None:
    a, b = Endpoint("a"), Endpoint("b")
    async with running(a, b):
        a.transport.set_peers({"b": b.address})
        b.transport.set_peers({"a": a.address})
        a.transport.send([reply("a", "b", 1)])
        b.transport.send([reply("b", "a", 2)])

        await until(lambda: a.received and b.received)

    assert a.received == [reply("b", "a", 2)]
    assert b.received == [reply("a", "b", 1)]


async def test_entries_arrive_with_the_bytes_that_were_sent() -> None:
    a, b = Endpoint("a"), Endpoint("b")
    sent = append("a", "b", 1, [b"x" * 100_000, b"y"])
    async with running(a, b):
        a.transport.set_peers({"b": b.address})
        await until(lambda: a.transport.connected)
        a.transport.send([sent])
        await until(lambda: b.received)

    [received] = b.received
    assert isinstance(received, AppendEntries)
    assert received.frames.buffer == sent.frames.buffer


@pytest.mark.long
async def test_ten_thousand_messages_keep_their_order() -> None:
    a, b = Endpoint("a"), Endpoint("b")
    async with running(a, b):
        a.transport.set_peers({"b": b.address})
        await until(lambda: a.transport.connected)
        for number in range(10_000):
            message = append("a", "b", number + 1, [b"%d" % number]) if number % 3 else reply("a", "b", number)
            a.transport.send([message])
            if number % 50 == 0:
                await asyncio.sleep(0)
        await until(lambda: len(b.received) == 10_000)

    numbers = [
        # Every append here has entries, and the others are heartbeat replies.
        message.entries.first_index - 1 if isinstance(message, AppendEntries) else message.round  # type: ignore[union-attr]
        for message in b.received
    ]
    assert numbers == list(range(10_000))
    assert a.transport.counters.messages_sent == b.transport.counters.messages_received == 10_000
    assert a.lost == []


async def test_one_batch_of_bytes_goes_to_two_followers() -> None:
    a, b, c = Endpoint("a"), Endpoint("b"), Endpoint("c")
    to_b = append("a", "b", 1, [b"x"])
    to_c = AppendEntries(
        source="a",
        target="c",
        term=1,
        prev_index=0,
        prev_term=0,
        committed_index=0,
        entries=to_b.entries,
        frames=to_b.frames,
    )
    async with running(a, b, c):
        a.transport.set_peers({"b": b.address, "c": c.address})
        await until(lambda: len(a.transport.connected) == 2)
        a.transport.send([to_b, to_c])
        await until(lambda: b.received and c.received)

    assert [message.target for message in (*b.received, *c.received)] == ["b", "c"]


async def test_bytes_leave_before_the_loop_is_held_up() -> None:
    """The owner may sync on the loop right after it sent: followers have the entries then."""
    arrived: list[float] = []
    with recording_peer(arrived) as address:
        a = Endpoint("a")
        async with running(a):
            a.transport.set_peers({"b": address})
            await until(lambda: a.transport.connected)
            await asyncio.sleep(0)
            a.transport.send([append("a", "b", 1, [b"x" * 100])])
            while not arrived:  # the loop does not run meanwhile
                time.sleep(0.005)

    assert a.transport.counters.messages_dropped == 0


async def test_a_message_for_a_node_of_unknown_address_is_dropped_and_counted() -> None:
    a = Endpoint("a")
    async with running(a):
        a.transport.send([reply("a", "nobody", 1)])

    assert a.transport.counters.messages_dropped == 1


async def test_a_node_that_knows_no_peer_can_answer_its_leader() -> None:
    """A joining node has no membership: it learns the address from the leader's hello."""
    leader, joining = Endpoint("leader"), Endpoint("new")
    async with running(leader, joining):
        leader.transport.set_peers({"new": joining.address})
        leader.transport.send([reply("leader", "new", 1)])
        await until(lambda: joining.received)
        joining.transport.send([reply("new", "leader", 2)])

        await until(lambda: leader.received)

    assert leader.received == [reply("new", "leader", 2)]


async def test_a_peer_that_restarts_is_found_again_and_its_loss_is_told() -> None:
    (port,) = free_ports(1)
    a, first = Endpoint("a"), Endpoint("b", bind_address=f"127.0.0.1:{port}")
    async with running(a):
        a.transport.set_peers({"b": f"127.0.0.1:{port}"})
        async with running(first):
            await until(lambda: a.transport.connected)
        await until(lambda: a.lost)
        assert a.transport.connected == ()

        second = Endpoint("b", bind_address=f"127.0.0.1:{port}")
        async with running(second):
            await until(lambda: a.transport.connected)
            a.transport.send([reply("a", "b", 7)])
            await until(lambda: second.received)

    assert second.received == [reply("a", "b", 7)]
    assert a.lost[0] == "b"
    assert a.transport.counters.connects == 2


async def test_a_peer_that_comes_back_and_calls_is_called_back_at_once() -> None:
    """Its stream to us ends our pause: it is not waited out."""
    (port,) = free_ports(1)
    a, b = Endpoint("a"), Endpoint("b", bind_address=f"127.0.0.1:{port}")
    async with running(a):
        a.transport.set_peers({"b": f"127.0.0.1:{port}"})
        await until(lambda: a.transport.peer_error("b"))
        async with running(b):
            b.transport.set_peers({"a": a.address})
            await until(lambda: b.transport.connected)

            await until(lambda: a.transport.connected, seconds=2.0)


async def test_what_waits_for_an_absent_peer_is_bounded_and_the_newest_arrives() -> None:
    (port,) = free_ports(1)
    a, b = Endpoint("a"), Endpoint("b", bind_address=f"127.0.0.1:{port}")
    async with running(a):
        a.transport.set_peers({"b": f"127.0.0.1:{port}"})
        for number in range(1_000):
            a.transport.send([reply("a", "b", number)])
            await asyncio.sleep(0)
        assert a.transport.counters.messages_dropped == 936
        assert not a.lost
        async with running(b):
            await until(lambda: b.received)
            assert a.lost == ["b"], "told once, when something can be done about it"

    assert b.received == [reply("a", "b", number) for number in range(936, 1_000)]


async def test_a_peer_that_calls_is_tried_anew_although_an_attempt_still_waits_for_an_answer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """What listened there before accepted the connection, and never says anything."""
    monkeypatch.setattr("replog.transport.peer.CONNECT_SECONDS_MAX", 1_000.0)
    silent = socket.create_server(("127.0.0.1", 0))
    port = silent.getsockname()[1]
    a, b = Endpoint("a"), Endpoint("b", bind_address=f"127.0.0.1:{port}")
    async with running(a):
        a.transport.set_peers({"b": f"127.0.0.1:{port}"})
        held, _ = await asyncio.to_thread(silent.accept)
        silent.close()
        with held:
            async with running(b):
                b.transport.set_peers({"a": a.address})
                await until(lambda: a.transport.connected)


async def test_a_full_outbox_drops_the_oldest_appends_and_reports_the_peer() -> None:
    a, b = Endpoint("a", outbox_bytes_max=50_000), Endpoint("b")
    async with running(a, b):
        a.transport.set_peers({"b": b.address})
        await until(lambda: a.transport.connected)
        a.transport.send([reply("a", "b", 0), *(append("a", "b", number, [b"x" * 10_000]) for number in range(1, 21))])
        await until(lambda: len(b.received) >= 5 and a.lost)

    kept = [
        message.entries.first_index for message in b.received if isinstance(message, AppendEntries) and message.entries
    ]
    assert kept == [17, 18, 19, 20]
    assert b.received[0] == reply("a", "b", 0)
    assert a.lost == ["b"], "told once, not once a message"


async def test_a_mistake_of_ours_is_told_and_does_not_cost_the_peer(caplog: pytest.LogCaptureFixture) -> None:
    """Its task would end without a word, and the peer stay silent until a restart."""
    mistakes = [ValueError("ours")]

    def mistaken(target: str) -> object:
        if mistakes:
            raise mistakes.pop()
        return hello(target)

    a, b = Endpoint("a"), Endpoint("b")
    hello, a.identity.hello = a.identity.hello, mistaken
    async with running(a, b):
        a.transport.set_peers({"b": b.address})
        await until(lambda: a.transport.connected)
        a.transport.send([reply("a", "b", 1)])
        await until(lambda: b.received)

    assert "internal error in the connection to b" in caplog.text


async def test_a_peer_that_is_no_longer_one_is_disconnected() -> None:
    """Also when it still calls us: two that are no longer peers must not hold each other."""
    a, b = Endpoint("a"), Endpoint("b")
    async with running(a, b):
        a.transport.set_peers({"b": b.address})
        b.transport.set_peers({"a": a.address})
        await until(lambda: a.transport.connected and b.transport.connected)
        a.transport.set_peers({})
        await until(lambda: not a.transport.connected and not len(b.listener.slots))
        b.transport.set_peers({})

        await until(lambda: not b.transport.connected and not len(a.listener.slots))


async def test_a_node_that_is_answered_without_being_a_peer_is_disconnected_with_its_stream() -> None:
    a, b = Endpoint("a"), Endpoint("b")
    async with running(a, b):
        a.transport.set_peers({"b": b.address})
        await until(lambda: a.transport.connected)
        assert not b.transport.connected
        b.transport.send([reply("b", "a", 1)])
        await until(lambda: a.received and b.transport.connected)
        a.transport.set_peers({})

        await until(lambda: not b.transport.connected and not a.transport.connected)


async def test_a_peer_whose_address_changes_is_reached_at_the_new_one() -> None:
    a, b, moved = Endpoint("a"), Endpoint("b"), Endpoint("b")
    async with running(a, b, moved):
        a.transport.set_peers({"b": b.address})
        await until(lambda: a.transport.connected)
        a.transport.set_peers({"b": moved.address})
        await until(lambda: a.transport.connected)
        a.transport.send([reply("a", "b", 1)])

        await until(lambda: moved.received)

    assert b.received == []


async def test_a_name_is_resolved_at_each_connect() -> None:
    a, b = Endpoint("a"), Endpoint("b")
    async with running(a, b):
        a.transport.set_peers({"b": b.address.replace("127.0.0.1", "localhost")})

        await until(lambda: a.transport.connected)


async def test_stopping_ends_the_connections_of_others_with_the_reason() -> None:
    a, b = Endpoint("a"), Endpoint("b")
    async with running(a, b):
        a.transport.set_peers({"b": b.address})
        await until(lambda: a.transport.connected)
        await b.transport.stop()
        await until(lambda: a.lost)

        assert "this node is stopping" in a.transport.peer_error("b")


async def test_a_peer_that_falls_silent_is_noticed_and_connected_anew() -> None:
    """A firewall swallows what is sent; nobody closes anything."""
    b = Endpoint("b")
    async with running(b), swallowing_proxy(b) as (address, swallow):
        a = Endpoint("a", silence_seconds_max=0.4)
        async with running(a):
            a.transport.set_peers({"b": address})
            await until(lambda: a.transport.connected)
            swallow.set()
            a.transport.send([reply("a", "b", 1)])
            await until(lambda: a.lost, seconds=2.0)
            assert "keepalive timeout after 0.4 s" in a.transport.peer_error("b")
            swallow.clear()
            await until(lambda: a.transport.connected)


async def test_stopping_leaves_no_task_behind() -> None:
    a, b = Endpoint("a"), Endpoint("b")
    async with running(a, b):
        a.transport.set_peers({"b": b.address, "gone": "127.0.0.1:1"})
        await until(lambda: a.transport.connected)

    assert [task for task in asyncio.all_tasks() if task.get_name().startswith("replog-peer")] == []


def test_a_node_that_would_send_more_than_others_take_is_refused() -> None:
    limits = WireLimits.of(ClusterConfig())
    with pytest.raises(ConfigError, match="append_bytes_max"):
        limits.check(NodeConfig(node_id="a", data_dir="d", append_bytes_max=limits.frames_bytes_max + 1))


def test_an_entry_of_the_largest_size_fits_the_wire() -> None:
    cluster = ClusterConfig(entry_bytes_max=64 << 20)
    limits = WireLimits.of(cluster)
    frames = CODEC.encode(1, 1, 1, [b""])  # type: ignore[arg-type]  # the kind's number will do

    assert cluster.entry_bytes_max + frames.size_bytes <= limits.frames_bytes_max < limits.envelope_bytes_max
