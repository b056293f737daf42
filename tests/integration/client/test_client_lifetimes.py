"""Clients that are made early, closed in the middle, carried into another loop; and callers that go
away.
"""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Callable

import pytest

from replog.client import AdminClient, ReplogClient
from replog.client.requests import BatchCall
from replog.errors import OutcomeUnknown, ReplogError, Unavailable
from tests.integration.served_node import ServedNode, listening, served, silent, until

NOWHERE = "127.0.0.1:1"


async def test_a_wrong_argument_affects_no_other_call() -> None:
    node = ServedNode("a")
    async with served(node) as client:
        outcomes = await asyncio.gather(
            client.propose(b"1"),
            client.propose("text"),  # type: ignore[arg-type]  # the mistake in question
            client.query(b"x"),
            client.query(None),  # type: ignore[arg-type]  # as above
            client.propose(b"2"),
            return_exceptions=True,
        )

        assert [outcomes[0], outcomes[2], outcomes[4]] == [b"did 1", b"state of x", b"did 2"]
        assert [type(outcomes[1]), type(outcomes[3])] == [type(outcomes[1])] * 2
        assert isinstance(outcomes[1], TypeError)
        assert await client.propose(b"3") == b"did 3"


async def test_what_the_session_did_not_expect_breaks_it_and_is_told(monkeypatch: pytest.MonkeyPatch) -> None:
    """No mistake in a task of the client may leave callers behind that wait for it."""
    from replog.client import requests

    node = ServedNode("a")
    async with served(node) as client:
        await client.propose(b"1")

        def broken(*_: object) -> None:
            raise ZeroDivisionError("a mistake")

        with monkeypatch.context() as during:
            during.setattr(requests.ProposeCall, "fill", broken)
            with pytest.raises(OutcomeUnknown, match="a mistake"):
                await client.propose(b"2", timeout=0.3)
        assert await client.propose(b"3") == b"did 3"


@pytest.mark.parametrize("moment", ["connecting", "waiting", "electing"])
async def test_closing_in_the_middle_tells_every_caller(moment: str) -> None:
    node = ServedNode("a", leader=moment != "electing")
    node.hold = asyncio.Event()
    async with served(node) as client:
        if moment == "connecting":
            node.sleep()
        asked = [
            asyncio.create_task(ask)
            for ask in (
                client.propose(b"1"),
                client.propose(b"2"),
                client.propose_many([b"3"]),
                client.read_barrier(),
            )
        ]
        await until(lambda: node.appended or client.retries or moment == "connecting")
        await asyncio.sleep(0)
        await client.close()

        outcomes = await asyncio.wait_for(asyncio.gather(*asked, return_exceptions=True), 2)
        assert all(isinstance(outcome, ReplogError | int) for outcome in outcomes), outcomes
        with pytest.raises(Unavailable, match="this client is closed; nothing was sent"):
            await client.propose(b"4")
        node.wake()


async def test_callers_that_all_go_away_leave_a_client_that_works() -> None:
    node = ServedNode("a")
    node.hold = asyncio.Event()
    async with served(node) as client:
        for _ in range(20):
            asked = [
                asyncio.create_task(ask)
                for ask in (client.propose(b"x"), client.query(b"x"), client.propose_many([b"x"]))
            ]
            await asyncio.sleep(0)
            for task in asked:
                task.cancel()
            await asyncio.wait(asked)
        node.hold.set()

        assert await client.propose(b"y") == b"did y"


async def test_a_caller_has_all_of_its_own_time_also_where_others_have_waited_for_long() -> None:
    async with ReplogClient([NOWHERE], timeout=0.4) as client:
        clock = asyncio.get_running_loop().time
        first = asyncio.create_task(client.propose(b"1"))
        await asyncio.wait([first], timeout=0.3)
        began = clock()
        with pytest.raises(Unavailable):
            await client.propose(b"2")

        assert clock() - began >= 0.39
        assert isinstance(first.exception(), Unavailable)


@pytest.mark.long
async def test_requests_leave_nothing_behind_whatever_their_timeouts_are() -> None:
    async with served(ServedNode("a")) as client:
        for number in range(500):
            await client.propose(b"x", timeout=5 + number / 1_000)
            await client.query(b"x", timeout=5 + number / 1_000)

        assert sum(isinstance(each, BatchCall) for each in gc.get_objects()) < 200


@pytest.mark.parametrize(
    "make", [lambda: ReplogClient([NOWHERE], timeout=0.1), lambda: AdminClient(NOWHERE, timeout=0.1)]
)
def test_a_client_is_made_without_a_loop_and_belongs_to_the_first_one_that_uses_it(
    make: Callable[[], ReplogClient | AdminClient],
) -> None:
    client = make()

    async def ask() -> None:
        if isinstance(client, ReplogClient):
            await client.propose(b"x")
        else:
            await client.status()

    async def use(closes: bool) -> None:
        with pytest.raises(Unavailable):
            await ask()
        if closes:
            await client.close()

    async def use_elsewhere() -> None:
        with pytest.raises(RuntimeError, match="another event loop"):
            await ask()
        await client.close()

    asyncio.run(use(closes=False))
    asyncio.run(use_elsewhere())


async def test_a_call_under_way_in_an_admin_client_that_is_closed_is_told() -> None:
    async with listening(silent) as address:
        client = AdminClient(address)
        asked = asyncio.create_task(client.status())
        await asyncio.sleep(0.05)
        await client.close()

        outcome = (await asyncio.wait_for(asyncio.gather(asked, return_exceptions=True), 2))[0]

    assert isinstance(outcome, Unavailable), outcome
