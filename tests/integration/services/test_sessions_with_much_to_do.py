"""Sessions with much to do: each gets its answers in portions, and the event loop stays free."""

from __future__ import annotations

import asyncio
import gc
import time
import weakref

import pytest

from replog.node.handlers import session
from replog.rpc import client_pb2 as cpb
from replog.rpc import methods
from replog.types import CommandError
from tests.integration.served_node import ServedNode, served
from tests.integration.services.test_services_bad_input import HELLO, requests, stream


@pytest.mark.long
async def test_one_message_of_many_requests_is_worked_off_in_portions_and_the_loop_stays_free(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(session, "SESSION_REQUESTS_MAX", 50)
    node = ServedNode("a")
    query, answered, most_at_once, most_under_way = node.state_machine.query, 0, 0, 0

    def slow(request: bytes) -> bytes:
        nonlocal answered
        answered += 1
        time.sleep(0.002)
        return query(request)

    async def look() -> None:
        nonlocal answered, most_at_once, most_under_way
        while True:
            answered = 0
            await asyncio.sleep(0)
            most_at_once = max(most_at_once, answered)
            most_under_way = max(most_under_way, len(asyncio.all_tasks()))

    node.state_machine.query = slow  # type: ignore[method-assign]  # an application that takes its time
    stale = [cpb.Request(id=number, query=cpb.Query(requests=[b"x"], consistency=cpb.STALE)) for number in range(300)]
    async with served(node), stream(node.address, methods.SESSION) as call:
        looking = asyncio.create_task(look())
        await call.write(requests(HELLO, *stale))
        replies = 0
        while replies < 301:
            replies += len(cpb.Replies.FromString(await call.read()).replies)
        looking.cancel()

    assert most_under_way < 100
    assert most_at_once < 10, "each takes 2 ms, and the loop gives them 5"


class NoAnswer(ValueError):
    pass  # unlike those that are built in, it can be referred to weakly


@pytest.mark.long
async def test_queries_that_fail_hold_neither_the_loop_nor_memory() -> None:
    """A message of 200 kB may have 100,000 of them, and a reader may send it all day."""
    node, count = ServedNode("a"), 20_000
    failures: weakref.WeakSet[Exception] = weakref.WeakSet()
    most_at_once = 0

    def fail(request: bytes) -> bytes:
        failures.add(error := NoAnswer(request))
        raise error

    async def look() -> None:
        nonlocal most_at_once
        while True:
            await asyncio.sleep(0)
            most_at_once = max(most_at_once, len(failures))

    node.state_machine.query = fail  # type: ignore[method-assign]
    query = cpb.Request(id=1, query=cpb.Query(requests=[b""] * count, consistency=cpb.STALE))
    gc.disable()
    try:
        async with served(node), stream(node.address, methods.SESSION) as call:
            looking = asyncio.create_task(look())
            await call.write(requests(HELLO, query))
            told = 0
            while told < count:
                for reply in cpb.Replies.FromString(await call.read()).replies:
                    told += len(reply.results.errors)
            looking.cancel()
    finally:
        gc.enable()

    assert told == count
    assert most_at_once < 2_000
    assert len(failures) < 2_000, "they are freed without the garbage collector, which rarely looks at old ones"


@pytest.mark.long
async def test_commands_that_fail_are_answered_in_portions_and_the_loop_stays_free() -> None:
    node, count, written, most_at_once = ServedNode("a"), 20_000, 0, 0

    class Counted(CommandError):
        """Says when it is put into an answer."""

        def __getattribute__(self, name: str) -> object:
            nonlocal written
            written += name == "message"
            return super().__getattribute__(name)

    async def look() -> None:
        nonlocal written, most_at_once
        while True:
            written = 0
            await asyncio.sleep(0)
            most_at_once = max(most_at_once, written)

    node.answer = lambda commands: [Counted("NoAnswer", f"{number}") for number, _ in enumerate(commands)]
    async with served(node), stream(node.address, methods.SESSION) as call:
        looking = asyncio.create_task(look())
        await call.write(requests(HELLO, cpb.Request(id=1, propose=cpb.Propose(commands=[b""] * count))))
        told: list[str] = []
        while len(told) < count:
            for reply in cpb.Replies.FromString(await call.read()).replies:
                told += [error.failure.message for error in reply.results.errors]
        looking.cancel()

    assert told == [str(number) for number in range(count)]
    assert 0 < most_at_once < 2_000


async def test_queries_that_take_long_are_answered_few_at_a_time_though_one_request_has_them_all() -> None:
    """Quick ones in front of them change nothing about it."""
    node = ServedNode("a")
    query, answered, most_at_once = node.state_machine.query, 0, 0

    def slow(request: bytes) -> bytes:
        nonlocal answered
        answered += 1
        time.sleep(0.002 if request == b"slow" else 0)
        return query(request)

    async def look() -> None:
        nonlocal answered, most_at_once
        while True:
            answered = 0
            await asyncio.sleep(0)
            most_at_once = max(most_at_once, answered)

    node.state_machine.query = slow  # type: ignore[method-assign]  # an application that takes its time
    node.state_machine.queries_at_once = lambda requests: 1  # type: ignore[method-assign]
    async with served(node) as client:
        await asyncio.gather(*(client.query(b"quick") for _ in range(500)))
        looking = asyncio.create_task(look())
        await asyncio.gather(*(client.query(b"slow") for _ in range(100)))
        looking.cancel()

    assert most_at_once < 10, "each takes 2 ms, and the loop gives them 5"


@pytest.mark.parametrize(
    "waits",
    [
        cpb.Request(id=1, follow=cpb.Follow(since=1, wait_ms=60_000)),
        cpb.Request(id=1, query=cpb.Query(requests=[b"x"], consistency=cpb.LINEARIZABLE, wait_ms=60_000)),
    ],
)
async def test_one_message_of_very_many_requests_that_wait_takes_no_more_than_is_allowed(
    waits: cpb.Request, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also while no majority confirms the queries."""
    monkeypatch.setattr(session, "LONG_POLLS_MAX", 50)
    monkeypatch.setattr(session, "SESSION_REQUESTS_MAX", 50)
    node = ServedNode("a")
    node.confirms_reads = False
    most = 0

    async def look() -> None:
        nonlocal most
        while True:
            most = max(most, len(asyncio.all_tasks()))
            await asyncio.sleep(0)

    async with served(node), stream(node.address, methods.SESSION) as call:
        before, looking = len(asyncio.all_tasks()), asyncio.create_task(look())
        await call.write(requests(HELLO, *[waits] * 300))
        refused = 0
        while refused < 250:
            for reply in cpb.Replies.FromString(await call.read()).replies:
                refused += reply.failure.code == cpb.Failure.BUSY
        looking.cancel()

    assert most - before < 80


async def test_large_queries_that_are_unconfirmed_hold_their_client_back(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(session, "SESSION_BYTES_MAX", 500_000)
    node, barrier, under_way, most = ServedNode("a"), ServedNode.read_barrier, 0, 0
    node.confirms_reads = False

    async def counted(*, timeout: float | None = None) -> int:
        nonlocal under_way, most
        under_way += 1
        most = max(most, under_way)
        try:
            return await barrier(node, timeout=timeout)
        finally:
            under_way -= 1

    node.read_barrier = counted  # type: ignore[method-assign]
    query = cpb.Query(requests=[bytes(100_000)], consistency=cpb.LINEARIZABLE, timeout_ms=50)
    async with served(node), stream(node.address, methods.SESSION) as call:
        await call.write(requests(HELLO))
        for number in range(20):
            await call.write(requests(cpb.Request(id=number + 1, query=query)))
        replies = 0
        while replies < 21:
            replies += len(cpb.Replies.FromString(await call.read()).replies)

    assert most < 10
