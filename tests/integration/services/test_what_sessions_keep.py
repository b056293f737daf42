"""What sessions keep in memory is counted, and for all of them together."""

from __future__ import annotations

import asyncio
import tracemalloc
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager

import pytest
from grpc_health.v1 import health_pb2

from replog.errors import Busy
from replog.net.quotas import PARTS
from replog.net.streams import Refused, Stream
from replog.node.handlers import log, session
from replog.node.handlers.chunked_parsing import pieces_of
from replog.node.handlers.health import HealthService
from replog.rpc import client_pb2 as pb
from replog.security.callers import TRUSTED
from tests.integration.served_node import ServedNode
from tests.integration.services.test_services_bad_input import HELLO, requests

pytestmark = pytest.mark.usefixtures("own_clock")


class Caller:
    """A stream that says `messages`, and then nothing."""

    def __init__(self, *messages: bytes, reads: bool = True) -> None:
        self.peer, self.caller = "a:1", TRUSTED
        self.fields: Mapping[str, str] = {}
        self.messages, self.reads = list(messages), reads
        self.written: list[bytes] = []

    async def read(self) -> bytes:
        if not self.messages:
            await asyncio.Event().wait()
        return self.messages.pop(0)

    async def write(self, message: bytes) -> None:
        if not self.reads:
            await asyncio.Event().wait()
        self.written.append(message)

    def write_if_free(self, messages: Sequence[bytes]) -> bool:
        return False

    @property
    def replies(self) -> list[pb.Reply]:
        """Without the welcome."""
        return pb.Replies.FromString(b"".join(self.written)).replies[1:]


@asynccontextmanager
async def talking(
    serve: Callable[[Stream], Awaitable[None]], *callers: Caller
) -> AsyncIterator[list[asyncio.Task[None]]]:
    tasks = [asyncio.ensure_future(serve(caller)) for caller in callers]
    for _ in range(200):
        await asyncio.sleep(0)
    try:
        yield tasks
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def service() -> log.ClientService:
    return log.ClientService(ServedNode("a"))


async def test_a_health_watch_does_not_keep_the_name_of_its_service() -> None:
    caller = Caller(health_pb2.HealthCheckRequest(service="a" * 1_000_000).SerializeToString())
    tracemalloc.start()
    async with talking(HealthService().watch, caller):
        kept, _ = tracemalloc.get_traced_memory()
        tracemalloc.stop()

    assert kept < 500_000


async def test_a_query_without_requests_has_no_answers() -> None:
    caller = Caller(requests(HELLO, pb.Request(query=pb.Query(consistency=pb.STALE))))

    async with talking(service().converse, caller):
        assert [reply.WhichOneof("content") for reply in caller.replies] == ["results"]


async def test_queries_that_have_waited_for_time_check_the_quota(monkeypatch: pytest.MonkeyPatch) -> None:
    node, asked = ServedNode("a"), []

    def slow(request: bytes) -> bytes:
        asked.append(request)
        return bytes(1_000)

    monkeypatch.setattr(node.state_machine, "query", slow)
    monkeypatch.setattr(asyncio.get_running_loop(), "time", lambda: len(asked) * 0.01)
    monkeypatch.setattr(session, "SESSION_BYTES_MAX", 3_000)
    query = pb.Request(query=pb.Query(requests=[b"x"], consistency=pb.STALE))

    async with talking(log.ClientService(node).converse, Caller(requests(HELLO, *[query] * 30), reads=False)):
        assert len(asked) == 3


async def test_follows_of_all_sessions_are_counted_until_they_end(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(PARTS, "reads", 170_000)
    serve, follow = service().converse, pb.Request(follow=pb.Follow(since=1, wait_ms=30_000))

    for _ in range(2):
        callers = [Caller(requests(HELLO, *[follow] * 5)) for _ in range(3)]
        async with talking(serve, *callers):
            assert [reply.failure.code for each in callers for reply in each.replies] == [pb.Failure.BUSY] * 5


async def test_large_messages_of_all_sessions_are_counted_until_they_end(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(PARTS, "messages", 200_000)
    monkeypatch.setattr(session, "SESSION_REQUESTS_MAX", 5)
    serve, large = service().converse, requests(HELLO) + requests(pb.Request(barrier=pb.Barrier())) * 20_000

    for _ in range(2):
        async with talking(serve, Caller(large, reads=False), Caller(large, reads=False)) as (first, second):
            assert not first.done()
            assert isinstance(second.exception(), Refused)


async def test_a_large_message_loses_no_request_between_fields_that_are_not_known() -> None:
    unknown = b"\x78\x80\x01" + b"\x79" + bytes(8) + b"\x7d" + bytes(4) + b"\x7a\x80\x08" + bytes(1_024)
    barriers = [requests(pb.Request(id=number, barrier=pb.Barrier())) for number in range(100)]
    caller = Caller(unknown.join([requests(HELLO), *barriers]))

    async with talking(service().converse, caller):
        assert sorted(reply.id for reply in caller.replies) == list(range(100))


async def test_empty_commands_are_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    node = ServedNode("a")
    monkeypatch.setattr(node, "propose_for", lambda *_: None)
    served = log.ClientService(node)

    async with talking(served.converse, Caller(requests(HELLO, pb.Request(propose=pb.Propose(commands=[b""] * 100))))):
        assert served.shared.proposals.used > 800


async def test_a_session_waits_for_a_small_quota_so_that_its_commands_keep_their_order(monkeypatch) -> None:
    node, appended = ServedNode("a"), []

    def propose_for(waiter, commands, _numbers):
        appended.extend(commands)
        asyncio.get_running_loop().call_soon(waiter.set_result, [b""])

    monkeypatch.setattr(node, "propose_for", propose_for)
    served, commands = log.ClientService(node), [b"%1000d" % number for number in range(8)]
    served.shared.proposals.limit = 10_000  # as under a memory limit
    proposals = [pb.Request(id=int(each) + 1, propose=pb.Propose(commands=[each])) for each in commands]

    async with talking(served.converse, Caller(requests(HELLO, *proposals))):
        assert appended == commands


def field(number: int, content: bytes) -> bytes:
    return bytes([number << 3 | 2]) + pb.Propose(commands=[content]).SerializeToString()[1:]


@pytest.mark.parametrize("number", [3, 4, 6, 0], ids=["commands", "queries", "names", "contents"])
async def test_a_request_of_millions_of_fields_is_refused_unparsed(
    number: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(session, "REQUEST_ITEMS_MAX", 1_000)
    monkeypatch.delattr(session, "parse")
    many = (field(1, b"") + field(3, b"")) * 1_000_000

    with pytest.raises(Refused, match="more than 1000 items"):
        await service().converse(Caller(field(1, field(number, many) if number else many)))


def test_a_very_large_request_is_counted_with_pauses_and_its_commands_are_not_looked_into() -> None:
    data = requests(pb.Request(id=1, propose=pb.Propose(commands=[field(1, b"") * 1_500] * 1_000, together=True)))

    assert [len(piece) for piece in pieces_of(data, 1_000)] == [0, 0, 0, len(data)]


@pytest.mark.parametrize(
    "read",
    [pb.Request(barrier=pb.Barrier()), pb.Request(query=pb.Query(requests=[b"x"], consistency=pb.LINEARIZABLE))],
    ids=["barriers", "queries"],
)
async def test_small_reads_of_all_sessions_of_a_client_are_counted_until_they_end(
    read: pb.Request, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(PARTS, "reads", 170_000)  # ten for one client
    node = ServedNode("a")
    node.confirms_reads = False
    serve = log.ClientService(node).converse

    for _ in range(2):
        callers = [Caller(requests(HELLO, *[read] * 13)) for _ in range(3)]
        callers[2].peer = "another:1"
        async with talking(serve, *callers):
            codes = [[reply.failure.code for reply in each.replies] for each in callers]
            assert codes == [[], [pb.Failure.BUSY] * 10, []]


async def test_huge_queries_do_not_starve_a_moderate_one_while_memory_is_short() -> None:
    shared = service().shared
    shared.group.bursts.can_grow = lambda size_bytes: size_bytes < 4_000_000
    shared.charge_read("a", 2_000_000)
    shared.check_read("b", 20_000)
    with pytest.raises(Busy, match="memory is short"):
        shared.check_read("b", 2_000_000)
