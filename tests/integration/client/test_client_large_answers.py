"""Answers of any size: who shares a batch with a large one is not hurt by it, and memory stays
bounded on both sides.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import pytest

from replog.errors import CommandFailed, ProposalTooLarge, QueryFailed
from replog.node.handlers import session
from replog.types import CommandError
from tests.integration.served_node import ENTRY_BYTES_MAX, ServedNode, served

MB = 1_000_000


async def test_large_answers_of_one_batch_all_arrive() -> None:
    async with served(ServedNode("a")) as client:
        sizes = [MB] * 20 + [0, 1, 5 * MB]
        answers = await asyncio.gather(*(client.query(b"size %d" % size) for size in sizes))

    assert [len(answer) for answer in answers] == sizes


async def test_an_answer_that_is_too_large_fails_alone_and_by_name() -> None:
    async with served(ServedNode("a")) as client:
        small, large, raising, other = await asyncio.gather(
            client.query(b"x"),
            client.query(b"size 30000000"),
            client.query(b"raise"),
            client.query(b"size 3000000"),
            return_exceptions=True,
        )

    assert small == b"state of x"
    assert isinstance(large, QueryFailed)
    assert (large.kind, "30000000 bytes" in large.detail) == ("ResultTooLarge", True)
    assert isinstance(raising, QueryFailed)
    assert raising.kind == "ValueError"
    assert isinstance(other, bytes)
    assert len(other) == 3 * MB


async def test_large_results_of_commands_all_arrive_with_the_errors_among_them() -> None:
    node = ServedNode("a")

    def answer(commands: Sequence[bytes]) -> list[bytes | CommandError]:
        return [CommandError("ValueError", "no") if command == b"bad" else command * MB for command in commands]

    node.answer = answer
    commands = [b"a", b"b", b"bad", *([b"c"] * 20), b"bad", b"d"]
    async with served(node) as client:
        one_by_one = await asyncio.gather(*(client.propose(command) for command in commands), return_exceptions=True)
        together = await client.propose_many(commands)

    expected = [None if command == b"bad" else command * MB for command in commands]
    assert [result if isinstance(result, bytes) else None for result in one_by_one] == expected
    assert [result if isinstance(result, bytes) else None for result in together] == expected
    assert [type(result) for result in one_by_one if not isinstance(result, bytes)] == [CommandFailed] * 2


@pytest.mark.long
async def test_many_long_errors_arrive_as_well() -> None:
    node = ServedNode("a")
    node.answer = lambda commands: [CommandError("ValueError", "long " * 1_000) for _ in commands]
    async with served(node) as client:
        results = await client.propose_many([b"x"] * 18_500)

    assert len(results) == 18_500


@pytest.mark.long
async def test_answers_are_made_as_the_client_takes_them(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(session, "SESSION_BYTES_MAX", 4 * MB)
    node = ServedNode("a")
    held = most_held = 0
    query_batch = node.state_machine.query_batch

    def counted(requests: Sequence[bytes]) -> list[bytes | Exception]:
        nonlocal held, most_held
        answers = query_batch(requests)
        held = sum(len(answer) for answer in answers if isinstance(answer, bytes))
        most_held = max(most_held, held)
        return answers

    node.state_machine.query_batch = counted  # type: ignore[method-assign]  # sees how much the node has made at once
    async with served(node) as client:
        answers = await asyncio.gather(*(client.query(b"size 1000000") for _ in range(200)))

    assert len(answers) == 200
    assert most_held <= 4 * MB


async def test_requests_that_no_node_would_take_fail_alone() -> None:
    """The node's gRPC would end the session, and leave every request on it unknown."""
    node = ServedNode("a")
    async with served(node) as client:
        good, command, request = await asyncio.gather(
            client.propose(b"x"), client.propose(bytes(100 * MB)), client.query(bytes(100 * MB)), return_exceptions=True
        )
        with pytest.raises(ProposalTooLarge):
            await client.propose_many([bytes(900_000)] * 5 + [bytes(ENTRY_BYTES_MAX + 1)])

    assert good == b"did x"
    assert isinstance(command, ProposalTooLarge)
    assert isinstance(request, QueryFailed)
    assert request.kind == "RequestTooLarge"
    assert node.appended == [b"x"]


async def test_a_great_number_of_tiny_commands_reaches_the_node_in_portions() -> None:
    node = ServedNode("a")
    largest = 0

    def answer(commands: Sequence[bytes]) -> list[bytes | CommandError]:
        nonlocal largest
        largest = max(largest, len(commands))
        return list(commands)

    node.answer = answer
    async with served(node) as client:
        assert await client.propose_many([b""] * 80_000) == [b""] * 80_000

    assert largest < 40_000
