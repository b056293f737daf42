"""Rubbish, strangers and greed on every method of a node's server: a named refusal, the service
goes on, memory stays bounded.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from random import Random
from typing import Any

import grpc
import grpc.aio
import pytest

from replog import ReplogClient
from replog.errors import Busy
from replog.net.quotas import PARTS
from replog.node.handlers import log, session
from replog.rpc import client_pb2 as cpb
from replog.rpc import methods
from replog.rpc import raft_pb2 as rpb
from replog.rpc.channel import channel_options
from replog.rpc.methods import PROTOCOL_VERSION
from replog.testing import virtual_time
from tests.integration.door import RawFrames
from tests.integration.served_node import ENTRY_BYTES_MAX, ServedNode, served, until
from tests.integration.services.transport_nodes import CLUSTER

RUBBISH = [
    b"\xff" * 50,
    Random(0).randbytes(200),
    rpb.Envelope(messages=[rpb.Message(term=2**64 - 1)]).SerializeToString()[:-1],
]


@asynccontextmanager
async def stream(address: str, method: str) -> AsyncIterator[Any]:
    """A raw bytes stream to `method`."""
    channel = grpc.aio.insecure_channel(address, channel_options(100 << 20))
    call = channel.stream_stream(method)()
    try:
        yield call
    finally:
        call.cancel()
        await channel.close()


async def end_of(call: Any) -> tuple[str, str]:
    """Code and details of a stream that the other side ends."""
    if isinstance(call, RawFrames):
        status, text = await call.end()
        return {code.value[0]: code.name for code in grpc.StatusCode}.get(status, str(status)), text
    try:
        async with asyncio.timeout(10):
            while await call.read() is not grpc.aio.EOF:
                pass
    except grpc.aio.AioRpcError:
        pass
    return (await call.code()).name, await call.details() or ""


def hello(**fields: Any) -> bytes:
    values = {
        "version": PROTOCOL_VERSION,
        "cluster_id": "test",
        "fingerprint": CLUSTER.fingerprint(),
        "source": "a",
        "target": "b",
        "incarnation": 1,
    }
    return rpb.Envelope(hello=rpb.Hello(**{**values, **fields})).SerializeToString()


# -- Clients' sessions ---------------------------------------------------------------------------


def requests(*items: cpb.Request) -> bytes:
    return cpb.Requests(requests=items).SerializeToString()


HELLO = cpb.Request(id=0, hello=cpb.Hello(version=PROTOCOL_VERSION))


@pytest.mark.parametrize(
    ("first", "words"),
    [
        (b"\xff" * 50, "do not parse"),
        (b"", "first request of a session must be a hello"),
        (requests(cpb.Request(id=1, barrier=cpb.Barrier())), "first request of a session must be a hello"),
        (requests(cpb.Request(id=1, hello=cpb.Hello(version=7))), "found 7"),
        (requests(cpb.Request(id=1, hello=cpb.Hello(version=1))), "upgrade replog on the client"),
        (
            requests(cpb.Request(id=1, hello=cpb.Hello(version=PROTOCOL_VERSION, cluster_id="other"))),
            "found 'other', this node belongs to cluster 'test'",
        ),
        (requests(HELLO, HELLO), "second hello"),
        (requests(HELLO, cpb.Request(id=1)), "unknown type"),
    ],
)
async def test_a_session_that_begins_wrongly_is_ended_with_the_reason(first: bytes, words: str) -> None:
    node = ServedNode("a")
    async with served(node) as client:
        async with stream(node.address, methods.SESSION) as call:
            await call.write(first)
            code, details = await end_of(call)

        assert code == "INVALID_ARGUMENT"
        assert words in details
        assert await client.propose(b"x") == b"did x"
    assert node.service.malformed == 1


@pytest.mark.parametrize(
    ("propose", "words"),
    [
        (cpb.Propose(commands=[b"x"], session=5, first_number=1, opens=True), "client sessions start at"),
        (cpb.Propose(commands=[b"x"], session=2**63, first_number=0), "numbers start at 1"),
        (cpb.Propose(commands=[b"x"], session=2**63, first_number=3, settled=3), "settled = 3"),
    ],
)
async def test_commands_with_impossible_numbers_end_the_stream(propose: cpb.Propose, words: str) -> None:
    node = ServedNode("a")
    async with served(node), stream(node.address, methods.SESSION) as call:
        await call.write(requests(HELLO, cpb.Request(id=1, propose=propose)))
        code, details = await end_of(call)

    assert code == "INVALID_ARGUMENT"
    assert words in details
    assert node.appended == []
    assert node.service.shared.proposals.used == 0


async def test_a_command_over_the_limit_takes_no_capacity_from_others() -> None:
    node = ServedNode("a")
    async with served(node) as client:
        async with stream(node.address, methods.SESSION) as call:
            commands = [b"x", bytes(ENTRY_BYTES_MAX + 1)]
            propose = cpb.Propose(commands=commands, session=2**63, first_number=1)
            await call.write(requests(HELLO, cpb.Request(id=1, propose=propose)))
            replies = [*cpb.Replies.FromString(await call.read()).replies]
            while len(replies) < 2:
                replies += cpb.Replies.FromString(await call.read()).replies

        assert replies[1].failure.code == cpb.Failure.TOO_LARGE
        assert node.service.shared.proposals.used == 0
        assert await client.propose(b"y") == b"did y"


async def test_a_query_of_unknown_consistency_is_refused_alone() -> None:
    node = ServedNode("a")
    async with served(node), stream(node.address, methods.SESSION) as call:
        await call.write(
            requests(
                HELLO, cpb.Request(id=1, query=cpb.Query(requests=[b"x"], consistency=cpb.CONSISTENCY_UNSPECIFIED))
            )
        )
        replies = [*cpb.Replies.FromString(await call.read()).replies]
        while len(replies) < 2:
            replies += cpb.Replies.FromString(await call.read()).replies

    assert replies[1].failure.code == cpb.Failure.MALFORMED
    assert "consistency" in replies[1].failure.message


async def test_a_client_that_closes_its_side_still_gets_its_answers() -> None:
    node = ServedNode("a")
    node.hold = asyncio.Event()
    async with served(node), stream(node.address, methods.SESSION) as call:
        await call.write(requests(HELLO, cpb.Request(id=1, propose=cpb.Propose(commands=[b"x"]))))
        await call.done_writing()
        await until(lambda: bool(node.appended))
        node.hold.set()
        replies: list[cpb.Reply] = []
        while (data := await call.read()) is not grpc.aio.EOF:
            replies += cpb.Replies.FromString(data).replies

    assert [reply.id for reply in replies] == [0, 1]
    assert list(replies[1].results.results) == [b"did x"]


async def test_a_client_that_never_reads_is_not_read_from_any_more(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(session, "SESSION_BYTES_MAX", 100_000)
    node = ServedNode("a")
    made = 0
    query = node.state_machine.query

    def counted(request: bytes) -> bytes:
        nonlocal made
        made += 1
        return query(request)

    node.state_machine.query = counted  # type: ignore[method-assign]  # counts what the greedy client makes the node do
    request = cpb.Request(id=1, query=cpb.Query(requests=[b"size 1000000"], consistency=cpb.STALE))
    async with served(node) as client, stream(node.address, methods.SESSION) as call:
        await call.write(requests(HELLO, *([request] * 2_000)))
        await until(lambda: made > 3)
        for _ in range(50):
            assert await client.propose(b"x") == b"did x"

        assert made < 30, "answers of 1 MB each wait only up to the session's limit and gRPC's window"


async def test_a_session_beyond_the_limit_takes_the_place_of_an_idle_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log, "SESSIONS_MAX", 3)
    node = ServedNode("a")
    node.hold = asyncio.Event()
    async with served(node) as client:
        busy = asyncio.create_task(client.propose(b"held"))
        await until(lambda: node.appended)
        async with AsyncExitStack() as stack:
            for _ in range(6):
                call = await stack.enter_async_context(stream(node.address, methods.SESSION))
                await call.write(requests(HELLO))
                assert cpb.Replies.FromString(await call.read()).replies[0].HasField("welcome")
                assert node.service.sessions <= 3
        node.hold.set()

        assert await busy == b"did held", "who has something under way is not put out"


async def test_where_every_session_is_at_work_one_more_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log, "SESSIONS_MAX", 1)
    node = ServedNode("a")
    node.hold = asyncio.Event()
    async with served(node) as client:
        busy = asyncio.create_task(client.propose(b"held"))
        await until(lambda: node.appended)
        async with stream(node.address, methods.SESSION) as call:
            assert await end_of(call) == ("RESOURCE_EXHAUSTED", "too many sessions: 1 are active; use another node")
        node.hold.set()
        await busy


async def test_proposals_of_all_clients_together_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(PARTS, "proposals", 1_000)
    node = ServedNode("a")
    node.hold = asyncio.Event()
    async with served(node) as client, ReplogClient([node.address]) as other:
        first = asyncio.create_task(other.propose(bytes(900)))
        await until(lambda: len(node.appended) == 1)
        second = asyncio.create_task(client.propose(bytes(200)))
        await until(lambda: client.retries > 1)
        assert len(node.appended) == 1
        node.hold.set()

        assert await first == b"did " + bytes(900)
        assert await second == b"did " + bytes(200)


async def test_a_state_machine_that_returns_no_bytes_does_not_end_the_session() -> None:
    node = ServedNode("a")
    wrong: Any = "text"  # the application's mistake
    node.answer = lambda commands: [wrong if command == b"bad" else command for command in commands]
    async with served(node) as client:
        good, bad = await asyncio.gather(client.propose(b"good"), client.propose(b"bad"), return_exceptions=True)

    assert good == b"good"
    assert "not bytes" in str(bad)


async def test_random_bytes_on_every_method_leave_the_node_serving() -> None:
    node = ServedNode("a")
    async with served(node) as client:
        for number in range(30):
            async with stream(node.address, methods.SESSION) as call:
                await call.write(requests(HELLO))
                await call.write(Random(number).randbytes(1 + number * 7))
                await call.done_writing()
                code, _ = await end_of(call)
                assert code in ("INVALID_ARGUMENT", "OK")

        assert await client.propose(b"x") == b"did x"


@pytest.mark.parametrize(
    "content",
    [{"propose": cpb.Propose(commands=[b"x"] * 3)}, {"query": cpb.Query(requests=[b"x"] * 3, consistency=cpb.STALE)}],
    ids=["commands", "queries"],
)
async def test_a_request_of_too_many_items_ends_its_session_alone(
    content: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(session, "REQUEST_ITEMS_MAX", 2)
    node = ServedNode("a")
    async with served(node) as client:
        async with stream(node.address, methods.SESSION) as call:
            await call.write(requests(HELLO, cpb.Request(id=1, **content)))
            code, details = await end_of(call)

        assert (code, "found 3, allowed: at most 2" in details) == ("INVALID_ARGUMENT", True)
        assert await client.propose(b"x") == b"did x"


@virtual_time
async def test_answers_that_no_client_takes_are_bounded_for_all_sessions_of_a_client(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(PARTS, "answers", 1_000)
    node = ServedNode("a")
    async with served(node) as client:
        node.service.shared.answers.add("127.0.0.1", 501)  # another connection of this client does not read

        with pytest.raises(Busy, match="unread responses of one client is 501, the limit is 500"):
            await client.query(b"x", timeout=0.3)

        node.service.shared.answers.add("127.0.0.1", -501)
        assert await client.query(b"x") == b"state of x"
    assert node.service.shared.answers.used == 0
