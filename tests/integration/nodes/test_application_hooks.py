from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any, BinaryIO

import pytest
from prometheus_client import generate_latest

from replog import CommandError, CommandFailed, SnapshotWriter, Unavailable
from replog.errors import StateMachineFailed
from tests.integration.cluster_of_nodes import NodeCluster, nodes, until
from tests.integration.nodes.test_application_faults import Scripted, _commands_of


class Hooked(Scripted):
    """Fails in the hooks that are named in `failing`."""

    failing: set[str] = set()  # noqa: RUF012 - the test's switch, for all instances

    def apply_batch(
        self, first_index: int, term: int, time: int, payloads: Sequence[bytes]
    ) -> list[bytes | CommandError]:
        if "apply_batch" in self.failing and b"poison" in payloads:
            raise ValueError("a batch with poison")
        results = super().apply_batch(first_index, term, time, payloads)
        return results[1:] if "results" in self.failing else results

    def snapshot(self) -> SnapshotWriter:
        if "snapshot" in self.failing:
            raise ValueError("no snapshot today")
        if "snapshot type" in self.failing:
            return b"just bytes"  # type: ignore[return-value]
        return _FailingWriter() if "writer" in self.failing else super().snapshot()

    def restore(self, source: BinaryIO) -> None:
        if "restore" in self.failing:
            raise ValueError("no restore today")
        super().restore(source)

    def state_digest(self) -> bytes:
        if "digest" in self.failing:
            raise ValueError("no digest today")
        return "text" if "digest type" in self.failing else b""  # type: ignore[return-value]

    def durable_index(self) -> int:
        return "five" if "durable index" in self.failing else 0  # type: ignore[return-value]

    def close(self) -> None:
        if "close" in self.failing:
            raise ValueError("no close today")


class _FailingWriter:
    def write(self, sink: BinaryIO) -> None:
        sink.write(b"half of it")
        raise SystemExit("no writing today")


@pytest.fixture
def failing() -> Any:
    Hooked.failing = set()
    yield Hooked.failing
    Hooked.failing = set()


async def test_a_batch_that_raises_is_applied_command_by_command(failing: set[str]) -> None:
    failing.add("apply_batch")
    async with nodes(make_machine=Hooked) as cluster:
        leader = await cluster.leader()

        results = await leader.propose_many([b"before", b"poison", b"behind"], timeout=5)

        assert [type(result) for result in results] == [bytes, CommandError, bytes]
        await until(lambda: all(_commands_of(node) == [b"before", b"behind"] for node in cluster.nodes.values()))


async def test_a_batch_with_too_few_results_fails_its_commands_by_name(failing: set[str]) -> None:
    async with nodes(1, make_machine=Hooked) as cluster:
        leader = await cluster.leader()
        failing.add("results")

        with pytest.raises(CommandFailed, match="TypeError: apply_batch returned 0 results for 1 command"):
            await leader.propose(b"one", timeout=5)


@pytest.mark.parametrize("hook", ["snapshot", "snapshot type", "writer"])
async def test_a_snapshot_that_fails_is_told_to_who_asked_and_taken_when_it_can_be(
    failing: set[str], hook: str, caplog: pytest.LogCaptureFixture
) -> None:
    async with nodes(1, make_machine=Hooked) as cluster:
        node = await cluster.leader()
        await node.propose(b"one")
        failing.add(hook)

        with pytest.raises(StateMachineFailed, match=r"snapshot at index \d+: "):
            await node.take_snapshot(timeout=5)
        assert "n1: snapshot at index " in caplog.text
        assert [(failed.hook, failed.count) for failed in node.status().application_failures] == [("snapshot", 1)]
        assert b'replog_application_failures_total{hook="snapshot"} 1.0' in generate_latest(node.registry)
        assert await node.propose(b"two", timeout=5) == b"two"

        failing.clear()
        taken = await node.take_snapshot(timeout=5)
        assert taken is not None
        assert taken.index >= 3


async def test_a_digest_that_fails_is_left_out(failing: set[str]) -> None:
    cluster = NodeCluster(1, make_machine=Hooked)
    object.__setattr__(cluster.cluster, "state_digest_entries", 2)
    failing |= {"digest"}
    try:
        node = await cluster.start("n1")
        for text in ("ValueError: no digest today", "returned str, not bytes"):
            # A digest is skipped while the last one has used up its share of the time.
            while not any(text in each.last for each in node.status().application_failures):
                assert await node.propose(b"before", timeout=30)
                await asyncio.sleep(0.01)
            assert await node.propose(b"after", timeout=30)
            failing ^= {"digest", "digest type"}
    finally:
        await cluster.stop()


async def test_a_follower_whose_restore_fails_stays_and_serves_when_it_has_succeeded(failing: set[str]) -> None:
    async with nodes(make_machine=Hooked, trailing_entries=1, segment_bytes_max=4096) as cluster:
        leader = await cluster.leader()
        behind = cluster.followers()[0]
        name = behind.config.node_id
        await behind.stop()
        for _ in range(20):
            await leader.propose_many([b"%040d" % number for number in range(10)])
        for node in cluster.nodes.values():
            if node is not behind:
                await node.take_snapshot()
        failing.add("restore")

        behind = await cluster.start(name)
        await until(lambda: "restore" in behind.not_ready_reason())

        with pytest.raises(Unavailable, match="ValueError: no restore today"):
            await behind.query(b"how many?", timeout=5)
        assert await behind.propose(b"forwarded", timeout=5) == b"forwarded"
        failing.clear()
        await until(lambda: not behind.not_ready_reason())
        assert await behind.query(b"how many?", timeout=5) == b"201"
        assert behind.failure is None


async def test_a_start_whose_restore_fails_names_hook_and_snapshot_and_changes_nothing(failing: set[str]) -> None:
    async with nodes(1, make_machine=Hooked) as cluster:
        node = await cluster.leader()
        await node.propose(b"one")
        await node.take_snapshot()
        await node.stop()

        for hook, text in (
            ("restore", r"restore at index \d+: ValueError: no restore today"),
            ("durable index", "durable_index: it returned str"),
        ):
            failing.clear()
            failing.add(hook)
            with pytest.raises(StateMachineFailed, match=text):
                await cluster.start("n1")
        failing.clear()
        node = await cluster.start("n1")

        assert await node.query(b"how many?", timeout=5) == b"1"


async def test_close_that_fails_does_not_keep_a_node_from_stopping(
    failing: set[str], caplog: pytest.LogCaptureFixture
) -> None:
    async with nodes(1, make_machine=Hooked) as cluster:
        node = await cluster.leader()
        failing.add("close")

        await node.stop()

        await asyncio.wait_for(node.wait_stopped(), 5)
        assert "close: ValueError: no close today" in caplog.text
