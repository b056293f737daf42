"""Whatever an application's code does, a node goes on: its callers are told by name, and so is the
log.
"""

from __future__ import annotations

import asyncio
import logging
import re
import time
from collections.abc import Callable, Sequence
from typing import Any, BinaryIO

import pytest

from replog import BytesSnapshot, CommandError, CommandFailed, Entry, Node, SnapshotWriter, StateMachine
from replog.errors import QueryFailed
from tests.integration.cluster_of_nodes import NodeCluster, nodes, until


class Scripted(StateMachine):
    """Does what its commands say: a wrong result, an exception, or the command itself."""

    def __init__(self) -> None:
        self.commands: list[bytes] = []

    def apply(self, entry: Entry) -> bytes:
        self.commands.append(entry.payload)
        answer = _ANSWERS.get(entry.payload)
        return answer() if answer is not None else entry.payload

    def query(self, request: bytes) -> bytes:
        answer = _ANSWERS.get(request)
        return answer() if answer is not None else b"%d" % len(self.commands)

    def snapshot(self) -> SnapshotWriter:
        return BytesSnapshot(b"\n".join(self.commands))

    def restore(self, source: BinaryIO) -> None:
        body = source.read()
        self.commands = body.split(b"\n") if body else []


class Unprintable(Exception):
    def __str__(self) -> str:
        raise RuntimeError("no text")


def _raise(error: BaseException) -> Any:
    raise error


async def _coroutine() -> bytes:
    return b""


def _forgotten_await() -> Any:
    coroutine = _coroutine()
    coroutine.close()  # only its type matters here
    return coroutine


def _released() -> Any:
    with memoryview(b"gone") as view:
        return view


class _Sealed(bytes):
    def __bytes__(self) -> bytes:
        raise RuntimeError("sealed")


class _Unsaid(ValueError):
    def __str__(self) -> str:
        raise SystemExit(4)


_ANSWERS: dict[bytes, Callable[[], Any]] = {
    b"none": lambda: None,
    b"text": lambda: "text",
    b"number": lambda: 7,
    b"coroutine": _forgotten_await,
    b"surrogate": lambda: _raise(ValueError("\ud800")),
    b"refused": lambda: _raise(ValueError("no money")),
    b"unprintable": lambda: _raise(Unprintable()),
    b"exit": lambda: _raise(SystemExit(3)),
    b"interrupt": lambda: _raise(KeyboardInterrupt()),
    b"closed": lambda: _raise(GeneratorExit()),
    b"cancelled": lambda: _raise(asyncio.CancelledError()),
    b"stop iteration": lambda: _raise(StopIteration()),
    b"released": _released,
    b"unsaid": lambda: _raise(_Unsaid()),
    b"endless text": lambda: _raise(ValueError("x" * 5_000_000)),
}
_KINDS = {
    b"none": "TypeError",
    b"text": "TypeError",
    b"number": "TypeError",
    b"coroutine": "TypeError",
    b"surrogate": "ValueError",
    b"refused": "ValueError",
    b"unprintable": "Unprintable",
    b"exit": "SystemExit",
    b"interrupt": "KeyboardInterrupt",
    b"closed": "GeneratorExit",
    b"cancelled": "CancelledError",
    b"stop iteration": "StopIteration",
    b"released": "TypeError",
    b"unsaid": "_Unsaid",
    b"endless text": "ValueError",
}


def _commands_of(node: Node) -> list[bytes]:
    machine = node.state_machine
    assert isinstance(machine, Scripted)
    return machine.commands


async def _restart(cluster: NodeCluster, name: str) -> Node:
    await cluster.nodes[name].stop()
    return await cluster.start(name)


async def test_a_command_that_raises_or_returns_the_wrong_type_fails_by_name_and_no_node_ends(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with nodes(make_machine=Scripted) as cluster:
        leader = await cluster.leader()
        for command in _ANSWERS:
            with pytest.raises(CommandFailed) as failed:
                await leader.propose(command, timeout=5)
            assert failed.value.kind == _KINDS[command]
            assert len(str(failed.value)) < 2_000
            str(failed.value).encode()

        assert await leader.propose(b"after", timeout=5) == b"after"
        await until(lambda: all(len(_commands_of(node)) == len(_ANSWERS) + 1 for node in cluster.nodes.values()))
        assert [node.failure for node in cluster.nodes.values()] == [None] * 3
    caplog.text.encode()
    assert len(caplog.text) < 200_000


async def test_a_restart_replays_commands_that_failed() -> None:
    async with nodes(1, make_machine=Scripted) as cluster:
        node = await cluster.leader()
        results = await node.propose_many([*_ANSWERS, b"good"], timeout=5)
        assert [type(result) for result in results] == [CommandError] * len(_ANSWERS) + [bytes]

        node = await _restart(cluster, "n1")

        assert await node.propose(b"after", timeout=5) == b"after"
        assert _commands_of(node) == [*_ANSWERS, b"good", b"after"]


@pytest.mark.parametrize("consistency", ["linearizable", "stale"])
async def test_a_query_that_returns_the_wrong_type_or_raises_fails_alone(consistency: Any) -> None:
    async with nodes(1, make_machine=Scripted) as cluster:
        node = await cluster.leader()
        asked = [node.query(request, consistency, timeout=5) for request in [*_ANSWERS, b"how many?"]]

        answers = await asyncio.gather(*asked, return_exceptions=True)

        assert answers[-1] == b"0"
        assert [type(answer) for answer in answers[:4]] == [QueryFailed] * 4
        assert "returned NoneType, not bytes" in str(answers[0])
        assert all(isinstance(answer, Exception) for answer in answers[:-1])
        assert node.failure is None


async def test_an_observer_that_raises_is_logged_and_the_others_are_told(caplog: pytest.LogCaptureFixture) -> None:
    cluster = NodeCluster(1)
    seen: list[object] = []
    cluster.observers = (lambda _: _raise(ValueError("blind")), seen.append)
    try:
        node = await cluster.start("n1")

        assert await node.propose(b"one", timeout=5)

        assert seen
        assert "observer: ValueError: blind" in caplog.text
    finally:
        await cluster.stop()


async def test_the_log_names_hook_index_and_exception_and_shows_a_traceback_once_a_minute(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.WARNING, "replog")
    async with nodes(1, make_machine=Scripted) as cluster:
        node = await cluster.leader()
        for _ in range(100):
            await node.propose_many([b"refused"] * 10)

    lines = [record for record in caplog.records if "apply at index" in record.getMessage()]
    assert re.match(r"n1: apply at index \d+: ValueError: no money", lines[0].getMessage())
    assert [record.exc_info is not None for record in lines].count(True) == 1
    assert 1 < len(lines) <= 10


async def test_a_loop_that_is_blocked_is_named_as_the_reason_for_an_election(caplog: pytest.LogCaptureFixture) -> None:
    async with nodes(1) as cluster:
        node = await cluster.leader()

        time.sleep(0.4)
        await node.propose(b"after", timeout=5)
        await until(lambda: "n1: the event loop was blocked for 0." in caplog.text)


async def test_an_odd_kind_of_bytes_is_taken_for_what_it_holds() -> None:
    class Odd(Scripted):
        def apply(self, entry: Entry) -> bytes:
            odd: Any = _Sealed(entry.payload) if entry.payload == b"sealed" else bytearray(entry.payload)
            return odd  # type: ignore[no-any-return]  # as a program without a type checker does

    async with nodes(1, make_machine=Odd) as cluster:
        node = await cluster.leader()

        assert await node.propose_many([b"sealed", b"mutable"], timeout=5) == [b"sealed", b"mutable"]


async def test_a_machine_that_empties_what_it_is_given_empties_only_its_own() -> None:
    class Greedy(Scripted):
        def apply_batch(
            self, first_index: int, term: int, time: int, payloads: Sequence[bytes]
        ) -> list[bytes | CommandError]:
            results: list[bytes | CommandError] = []
            while payloads:
                results.append(payloads.pop(0))  # type: ignore[attr-defined]
                self.commands.append(b"")
            return results

        def query_batch(self, requests: Sequence[bytes]) -> list[bytes | Exception]:
            answers: list[bytes | Exception] = []
            while requests:
                answers.append(requests.pop(0))  # type: ignore[attr-defined]
            return answers

    async with nodes(1, make_machine=Greedy) as cluster:
        node = await cluster.leader()

        assert await node.propose_many([b"a", b"b"], timeout=5) == [b"a", b"b"]
        assert await node.query(b"asked", timeout=5) == b"asked"
        node = await _restart(cluster, "n1")
        await node.read_barrier(timeout=5)
        assert len(node.state_machine.commands) == 2  # type: ignore[attr-defined]


async def test_one_exception_that_is_raised_again_and_again_collects_no_frames() -> None:
    refusal = ValueError("always the same")

    class Refuses(Scripted):
        def apply(self, entry: Entry) -> bytes:
            raise refusal

    async with nodes(1, make_machine=Refuses) as cluster:
        node = await cluster.leader()
        await node.propose_many([b"x"] * 2_000, timeout=10)

        frame, count = refusal.__traceback__, 0
        while frame is not None:
            frame, count = frame.tb_next, count + 1
        assert count < 500


async def test_an_error_of_a_kind_of_its_own_is_raised_for_its_caller() -> None:
    class NoMoney(CommandError):
        def __init__(self) -> None:
            super().__init__("NoMoney", "you have none")

    class Bank(Scripted):
        def apply_batch(
            self, first_index: int, term: int, time: int, payloads: Sequence[bytes]
        ) -> list[bytes | CommandError]:
            return [NoMoney() for _ in payloads]

    async with nodes(1, make_machine=Bank) as cluster:
        node = await cluster.leader()

        with pytest.raises(CommandFailed, match="NoMoney: you have none"):
            await node.propose(b"x", timeout=5)
