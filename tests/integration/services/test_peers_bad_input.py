from __future__ import annotations

import asyncio
import json
import logging
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from replog import history
from replog.cluster_version import NEWEST_VERSION
from replog.config import ClusterConfig, NodeConfig
from replog.kv.store import KeyValueStore
from replog.net.dial import ConnectFailed
from replog.node.node import Node
from replog.replica.admission.leaders import LeaderVerifier
from replog.replica.claims import Claim
from replog.rpc import raft_pb2 as rpb
from replog.rpc.methods import PEER_PROTOCOL
from replog.transport import inbound
from tests.integration.door import frames_to
from tests.integration.served_node import until
from tests.integration.services.test_services_bad_input import RUBBISH, end_of, hello
from tests.integration.services.transport_nodes import Endpoint, append, reply, running


@pytest.mark.parametrize("data", [*RUBBISH, b"", reply("a", "b", 1)], ids=["ff", "random", "cut", "empty", "no hello"])
async def test_a_stream_that_does_not_begin_with_a_hello_is_ended(data: Any) -> None:
    b = Endpoint("b")
    first = data if isinstance(data, bytes) else rpb.Envelope(messages=[rpb.Message(term=1)]).SerializeToString()
    async with running(b), frames_to(b.address, PEER_PROTOCOL) as call:
        await call.write(first)

        code, details = await end_of(call)

    assert code == "INVALID_ARGUMENT"
    assert "MalformedMessage" in details
    assert b.transport.counters.malformed == 1


@pytest.mark.parametrize("source", ["", "../x"])
async def test_a_hello_under_an_impossible_name_is_malformed(source: str) -> None:
    b = Endpoint("b")
    async with running(b), frames_to(b.address, PEER_PROTOCOL) as call:
        await call.write(hello(source=source))
        code, details = await end_of(call)

    assert code == "INVALID_ARGUMENT"
    assert "hello.source" in details


async def test_a_hello_under_the_receivers_own_name_is_refused() -> None:
    b = Endpoint("b")
    async with running(b), frames_to(b.address, PEER_PROTOCOL) as call:
        await call.write(hello(source="b"))

        assert rpb.Notice.FromString(await call.read() or b"").refused.field == "source"


@pytest.mark.parametrize("data", [*RUBBISH, hello()], ids=["ff", "random", "cut", "second hello"])
async def test_garbage_in_a_stream_ends_it_and_the_next_one_works(data: bytes) -> None:
    a, b = Endpoint("a"), Endpoint("b")
    async with running(a, b):
        async with frames_to(b.address, PEER_PROTOCOL) as call:
            await call.write(hello())
            assert rpb.Notice.FromString(await call.read() or b"").HasField("accepted")
            await call.write(data)
            code, details = await end_of(call)
        assert (code, "MalformedMessage" in details) == ("INVALID_ARGUMENT", True)
        assert b.received == []

        a.transport.set_peers({"b": b.address})
        a.transport.send([reply("a", "b", 1)])
        await until(lambda: b.received)


async def test_a_peer_that_sends_what_it_must_not_is_told_dropped_and_counted() -> None:
    """The sender's own log names the field; it connects again with pauses, not in a tight loop."""
    a, b = Endpoint("a"), Endpoint("b")
    broken = replace(append("a", "b", 1, [b"x"]), term=2**64 - 1)
    async with running(a, b):
        a.transport.set_peers({"b": b.address})
        await until(lambda: a.transport.connected)
        a.transport.send([broken])
        await until(lambda: a.lost)
        await until(lambda: a.transport.connected)

        assert b.transport.counters.malformed == 1
        assert b.received == []


async def test_an_envelope_over_the_limit_ends_the_stream() -> None:
    b = Endpoint("b")
    async with running(b), frames_to(b.address, PEER_PROTOCOL) as call:
        await call.write(hello())
        await call.read()
        await call.write(bytes(30 << 20))

        code, details = await end_of(call)

    assert code == "INVALID_ARGUMENT"
    assert "invalid frame length 31457280" in details


async def test_connections_beyond_the_limit_are_refused_and_peers_still_get_through(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Strangers that say nothing hold their place only until the time for a hello is over."""
    monkeypatch.setattr(inbound, "CONNECTIONS_INBOUND_MAX", 5)
    monkeypatch.setattr(inbound, "HELLO_SECONDS_MAX", 1000)
    loop, deadlines = asyncio.get_running_loop(), []
    call_later = loop.call_later

    def noting_deadlines(seconds, callback, *arguments, **options):
        if seconds == inbound.HELLO_SECONDS_MAX:
            deadlines.append(callback)
        return call_later(seconds, callback, *arguments, **options)

    monkeypatch.setattr(loop, "call_later", noting_deadlines)
    a, b = Endpoint("a"), Endpoint("b")
    async with running(a, b), AsyncExitStack() as stack:
        calls = [await stack.enter_async_context(frames_to(b.address, PEER_PROTOCOL)) for _ in range(5)]
        with pytest.raises(ConnectFailed, match="the limit is 5"):
            await stack.enter_async_context(frames_to(b.address, PEER_PROTOCOL))
        assert len(deadlines) == len(calls)
        for expire in deadlines:
            expire()
        ends = await asyncio.gather(*(end_of(call) for call in calls))

        assert {code for code, _ in ends} == {"DEADLINE_EXCEEDED"}
        a.transport.set_peers({"b": b.address})
        await until(lambda: a.transport.connected)


async def test_a_message_that_no_correct_member_can_send_is_dropped_and_noted(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Two members say that they lead the same term."""
    monkeypatch.setattr(LeaderVerifier, "admits", lambda *_: True)  # as if both had been verified as leaders
    caplog.set_level(logging.INFO, "replog.audit")
    cluster = ClusterConfig(
        cluster_id="test", initial_members={"a": "127.0.0.1:1", "b": "127.0.0.1:0", "c": "127.0.0.1:2"}
    )
    beat = rpb.Envelope(messages=[rpb.Message(term=5, heartbeat=rpb.Heartbeat())]).SerializeToString()
    async with (
        Node(cluster, NodeConfig(node_id="b", data_dir=str(tmp_path), insecure=True), KeyValueStore()) as node,
        AsyncExitStack() as stack,
    ):
        for source in ("a", "c"):
            greeting = hello(
                source=source,
                fingerprint=cluster.fingerprint(),
                members_fingerprint=cluster.members_fingerprint(),
                cluster_version_max=NEWEST_VERSION,
                claim=history.encode(Claim(node=source, incarnation=1, version_max=NEWEST_VERSION)),
            )
            call = await stack.enter_async_context(frames_to(node.bound_address, PEER_PROTOCOL))
            await call.write(greeting)
            assert rpb.Notice.FromString(await call.read() or b"").HasField("accepted")
            await call.write(beat)
            await until(lambda: node.status().leader == "a")

        await until(lambda: "c claims to lead term 5, but its leader is a" in caplog.text)

        noted = [json.loads(each.message) for each in caplog.records if each.name == "replog.audit"]
        assert [each["address"] for each in noted if each["kind"] == "refusal"] == ["127.0.0.1:2"]
        assert node.status().leader == "a"
