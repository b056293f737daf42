from __future__ import annotations

import asyncio

import pytest

from replog.errors import QueryFailed, Unavailable
from tests.integration.served_node import ServedNode, served


async def test_linearizable_queries_of_one_iteration_share_one_barrier() -> None:
    node = ServedNode("a")
    async with served(node) as client:
        await client.propose(b"x")
        answers = await asyncio.gather(*(client.query(b"%d" % number) for number in range(100)))

    assert answers == [b"state of %d" % number for number in range(100)]
    assert node.barriers == 1


async def test_every_one_of_many_callers_is_told_its_own_answer_half_of_them_an_iteration_later() -> None:
    async with served(ServedNode("a")) as client:
        await client.propose(b"x")
        told: list[int] = []

        async def ask(number: int) -> None:
            assert await client.query(b"%d" % number) == b"state of %d" % number
            told.append(number)
            if number == 0:
                await asyncio.sleep(0)
                seen.append(len(told))

        seen: list[int] = []
        await asyncio.gather(*(ask(number) for number in range(2_000)))
        written = await asyncio.gather(*(client.propose(b"%d" % number) for number in range(3_000)))

    assert seen == [1_000]
    assert sorted(told) == list(range(2_000))
    assert written == [b"did %d" % number for number in range(3_000)]


async def test_a_stale_query_is_answered_by_a_follower_within_its_bound() -> None:
    node = ServedNode("a", leader=False)
    node.staleness = 2.0
    async with served(node) as client:
        assert await client.query(b"x", consistency="stale") == b"state of x"
        assert await client.query(b"x", consistency="stale", max_age=3.0) == b"state of x"
        with pytest.raises(Unavailable, match=r"2\.000 s old"):
            await client.query(b"x", consistency="stale", max_age=1.0, timeout=0.2)


async def test_a_lease_query_needs_no_barrier() -> None:
    node = ServedNode("a")
    async with served(node) as client:
        assert await client.query(b"x", consistency="lease") == b"state of x"
    assert node.barriers == 0


async def test_a_query_that_raises_fails_alone() -> None:
    async with served(ServedNode("a")) as client:
        good, bad = await asyncio.gather(client.query(b"x"), client.query(b"raise"), return_exceptions=True)

    assert good == b"state of x"
    assert isinstance(bad, QueryFailed)
    assert str(bad) == "ValueError: no such thing"


async def test_a_query_follows_the_leader_and_survives_its_death() -> None:
    first, second = ServedNode("a"), ServedNode("b")
    async with served(first, second) as client:
        await client.query(b"x")
        await first.kill()

        assert await client.query(b"y") == b"state of y"


async def test_a_result_too_large_for_an_answer_is_named_and_the_session_continues() -> None:
    async with served(ServedNode("a")) as client:
        with pytest.raises(QueryFailed, match="exceeds the reply limit"):
            await client.query(b"size 30000000")

        assert len(await client.query(b"size 3000000")) == 3_000_000


async def test_a_barrier_gives_the_index() -> None:
    node = ServedNode("a")
    async with served(node) as client:
        await client.propose(b"x")
        assert await client.read_barrier() == 1
