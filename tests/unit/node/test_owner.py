"""The owner takes a turn at once where somebody waits for it alone."""

from __future__ import annotations

import asyncio
import threading
import time
import zlib
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from contextvars import ContextVar
from queue import SimpleQueue

import pytest

from replog.errors import DiskFull, NotLeader, Unavailable
from replog.node.driver.inbox import Inbox
from replog.node.driver.owner import Owner
from replog.node.driver.persist_listener import PersistListener
from replog.node.driver.persist_thread import OneThread, Persister
from replog.node.driver.ticker import Ticker
from replog.node.driver.waiters import fail
from replog.raft.messages import AppendEntries, AppendEntriesReply, Heartbeat, HeartbeatReply
from replog.replica.messages import Message, SnapshotChunk
from replog.replica.pending import Interrupted
from replog.storage.changes import Change
from replog.transport.interface import PeerLost, Receive
from replog.types import Entry, NodeId, SnapshotMeta
from tests.unit.replica.harness import LocalCluster, LocalNode, Register


class Sent:
    """A transport that keeps what it is given."""

    def __init__(self) -> None:
        self.messages: list[Message] = []
        self.pulses = SimpleQueue()

    def receive_pulses(self, receive):
        """No peer sends any."""

    def send_pulse(self, pulse, target) -> None:
        self.pulses.put(pulse)

    def send(self, messages: Sequence[Message]) -> None:
        self.messages += messages

    def set_peers(self, addresses: Mapping[NodeId, str]) -> None:
        """There is nobody to connect to."""

    async def start(self, receive: Receive, peer_lost: PeerLost) -> None:
        """Nothing comes from here."""

    async def stop(self) -> None:
        """Nothing to end."""


@asynccontextmanager
async def running(
    node: LocalNode, sync_mode: str, clock: Callable[[], float] = time.monotonic
) -> AsyncIterator[tuple[Owner, Sent, asyncio.Task[None]]]:
    """An owner that waits for its inbox."""
    inbox = Inbox(proposals_max=100, turn_bytes_max=1 << 20)
    with ThreadPoolExecutor(1) as threads, OneThread("", asyncio.get_running_loop()) as writer:
        transport, persister = (
            Sent(),
            Persister(node.storage, sync_mode, writer, PersistListener(node.replica, inbox, lambda _: None)),
        )
        owner = Owner(
            node.replica,
            transport,
            Ticker(20, clock),
            persister,
            inbox,
            [],
            threads,
            propose_again=lambda waiters, _, error: fail(waiters, error),
            continues_read=lambda _: False,
        )
        task = asyncio.create_task(owner.run())
        await asyncio.sleep(0)
        yield owner, transport, task
        owner.stop()
        await task


def append_for(cluster: LocalCluster, target: str) -> AppendEntries:
    """The leader's next append to `target`, with one command."""
    leader = cluster.elect()
    cluster.tick(2)
    leader.inputs.payloads.append(b"a")
    leader.inputs.waiters.append("a")
    return next(each for each in leader.turn() if isinstance(each, AppendEntries) and each.target == target)


def acknowledged(transport: Sent) -> list[int]:
    return [each.match_index for each in transport.messages if isinstance(each, AppendEntriesReply)]


async def propose_alone(owner: Owner) -> None:
    """As a single caller does that waits for each result."""
    for _ in range(100):
        await owner.inbox.add(b"alone")
        await asyncio.sleep(0)


async def test_a_lone_append_is_durable_and_answered_before_the_loop_goes_on() -> None:
    cluster = LocalCluster()
    append = append_for(cluster, "n2")

    async with running(cluster["n2"], "inline") as (owner, transport, _):
        owner.receive([append])

        assert acknowledged(transport) == [append.prev_index + 1]
        assert cluster["n2"].storage.last_index == append.prev_index + 1


async def test_a_write_in_the_thread_is_answered_behind_it() -> None:
    cluster = LocalCluster()
    append = append_for(cluster, "n2")

    async with running(cluster["n2"], "thread") as (owner, transport, _):
        owner.receive([append])
        assert acknowledged(transport) == []

        async with asyncio.timeout(10):
            while not transport.messages:
                await asyncio.sleep(0)

        assert acknowledged(transport) == [append.prev_index + 1]


async def test_a_disk_that_fails_in_a_turn_taken_at_once_ends_the_owner_without_an_answer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = LocalCluster()
    append = append_for(cluster, "n2")
    error = DiskFull("no space is left")

    def fail(_: Change) -> None:
        raise error

    monkeypatch.setattr(cluster["n2"].storage, "persist", fail)
    async with running(cluster["n2"], "inline") as (owner, transport, task):
        owner.receive([append])
        await task

        assert owner.failure is error
        assert owner.has_ended
        assert acknowledged(transport) == []


async def test_commands_that_come_together_share_a_turn() -> None:
    leader = LocalCluster(size=1).elect()

    async with running(leader, "inline") as (owner, _, _):
        await propose_alone(owner)
        await asyncio.gather(*[owner.inbox.add(b"together") for _ in range(2)])
        before = owner.turns
        for _ in range(100):
            await asyncio.gather(*[owner.inbox.add(b"together") for _ in range(2)])

        assert owner.turns == before + 100


async def test_a_command_is_not_applied_in_the_context_of_its_caller() -> None:
    precision = ContextVar("precision", default="the node's")
    seen: set[str] = set()

    class Careless(Register):
        def apply(self, entry: Entry) -> bytes:
            seen.add(precision.get())
            return super().apply(entry)

    leader = LocalCluster(size=1, machine=Careless).elect()
    async with running(leader, "inline") as (owner, _, _):
        precision.set("the caller's")
        await propose_alone(owner)

    assert seen == {"the node's"}


@pytest.mark.parametrize("error", [DiskFull("no space is left"), AssertionError()])
async def test_a_node_that_has_failed_says_why_and_keeps_no_messages(
    error: Exception, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = LocalCluster()
    append = append_for(cluster, "n2")

    def fail(_: Change) -> None:
        raise error

    monkeypatch.setattr(cluster["n2"].storage, "persist", fail)
    async with running(cluster["n2"], "inline") as (owner, _, task):
        owner.receive([append])
        await task
        owner.receive([append])
        owner.peer_lost("n1")
        owner.on_tick(1)

        assert not owner.inbox.inputs
        assert [each.levelname for each in caplog.records if "n2: this node has failed" in each.message] == ["ERROR"]
        assert ("Traceback" in caplog.text) == isinstance(error, AssertionError)


async def test_a_loop_that_stood_still_during_a_write_is_no_stalled_disk(caplog: pytest.LogCaptureFixture) -> None:
    leader, now = LocalCluster(size=1).elect(), [0.0]

    async with running(leader, "thread", lambda: now[0]) as (owner, _, _):
        result = owner.inbox.add(b"a")
        while not owner.persister.persists:
            await asyncio.sleep(0)
        now[0] += 3
        owner.on_tick(150)

        assert (await result).endswith(b":a")
        assert "check the disk" not in caplog.text


async def test_only_the_newest_messages_wait_for_a_stalled_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, gate = LocalCluster(), threading.Event()
    append = append_for(cluster, "n2")
    beats = [Heartbeat(source="n1", target="n2", term=append.term, committed_index=0, round=n) for n in range(3_000)]
    meta = SnapshotMeta(index=9, term=1, membership=cluster["n2"].replica.core.membership, size_bytes=1 << 30)
    chunk = SnapshotChunk(
        source="n1",
        target="n2",
        term=1,
        meta=meta,
        offset=0,
        data=bytes(1 << 20),
        checksum=0,
        body_checksum=0,
        done=False,
    )
    monkeypatch.setattr(cluster["n2"].storage, "persist", lambda _: gate.wait(20))
    kept: list[list[Message]] = []

    async with running(cluster["n2"], "thread") as (owner, _, _):
        owner.receive([append])
        await asyncio.sleep(0)
        for messages in (beats, [chunk] * 100):
            owner.receive(messages)
            for _ in range(cluster["n2"].replica.config.cluster.election_timeout_ticks_max):
                owner.on_tick(1)
            kept.append([*owner.inbox.inputs.messages])
        gate.set()

    assert [len(each) for each in kept] == [1_024, 63]
    assert kept[0][-1] is beats[-1]


def hold(monkeypatch, storage, method):
    """Make `method` wait until the second event is set. On the event loop it fails instead."""
    entered, gate, call, loop_thread = (
        threading.Event(),
        threading.Event(),
        getattr(storage, method),
        threading.get_ident(),
    )

    def held(*arguments, **options):
        entered.set()
        assert threading.get_ident() != loop_thread
        gate.wait(60)
        return call(*arguments, **options)

    monkeypatch.setattr(storage, method, held)
    return entered, gate


async def test_a_leader_sends_pulses_during_a_slow_compaction(monkeypatch) -> None:
    leader = LocalCluster().elect()
    entered, gate = hold(monkeypatch, leader.storage, "compact")

    async with running(leader, "thread") as (owner, sent, _):
        owner.inbox.inputs.snapshot_requests.append(taken := asyncio.get_running_loop().create_future())
        owner.inbox.wake()
        await asyncio.to_thread(entered.wait, 60)
        owner.on_tick(1)
        owner.pulses.start(sent, None)
        pulse = await asyncio.to_thread(sent.pulses.get, timeout=60)
        gate.set()

        assert await taken == leader.storage.newest_snapshot()
        assert (pulse.leader, pulse.is_busy) == ("n1", True)


async def test_a_leader_gives_up_if_its_loop_is_blocked_during_a_hung_write(monkeypatch) -> None:
    leader = LocalCluster().elect()
    entered, gate = hold(monkeypatch, leader.storage, "persist")

    async with running(leader, "thread") as (owner, sent, _):
        owner.inbox.add(b"a").cancel()
        await asyncio.to_thread(entered.wait, 60)
        owner.on_tick(1)
        owner.persister._clock = lambda: time.monotonic() + 5
        owner.pulses.start(sent, None)
        pulse = sent.pulses.get(timeout=60)
        gate.set()

        assert (pulse.leader, pulse.is_busy) == ("", True)


async def test_a_chunk_is_stored_off_the_loop_before_it_is_answered(monkeypatch) -> None:
    cluster = LocalCluster()
    core = cluster.elect().replica.core
    meta = SnapshotMeta(index=99, term=core.term, membership=core.membership, size_bytes=2)
    chunk = SnapshotChunk(
        source="n1",
        target="n2",
        term=core.term,
        meta=meta,
        offset=0,
        data=b"x",
        checksum=zlib.crc32(b"x"),
        body_checksum=0,
        done=False,
    )
    entered, gate = hold(monkeypatch, cluster["n2"].storage, "receive_chunk")

    async with running(cluster["n2"], "thread") as (owner, sent, _):
        owner.receive([chunk])
        await asyncio.to_thread(entered.wait, 60)
        early = list(sent.messages)
        gate.set()

    assert (early, [reply.next_offset for reply in sent.messages]) == ([], [1])


@pytest.mark.parametrize(("method", "error"), [("compact", NotLeader), ("persist", Interrupted)])
async def test_a_stall_releases_the_callers_of_its_own_turn(monkeypatch, method, error) -> None:
    """A compaction precedes the turn's proposals, and a write follows them."""
    cluster = LocalCluster()
    leader = cluster.elect()
    cluster.propose("n1", b"a")
    core, last_index = leader.replica.core, leader.replica.core.last_index
    meta = leader.storage.write_snapshot(*leader.replica.state.snapshots.freeze())
    entered, gate = hold(monkeypatch, leader.storage, method)
    group, read = asyncio.Future(), asyncio.Future()
    retried = []

    async with running(leader, "thread") as (owner, _, _):
        owner.propose_again = lambda _, commands, cause: retried.extend((each, type(cause)) for each in commands)
        owner.inbox.inputs.snapshots_done.append((meta, None))
        owner.inbox.add(b"single").cancel()
        owner.inbox.add_group([b"grouped"], group)
        owner.read(read)
        await asyncio.to_thread(entered.wait, 60)
        owner.inbox.add(b"later").cancel()
        for _ in range(cluster.cluster.election_timeout_ticks_min):
            owner.receive([HeartbeatReply(source="n2", target="n1", term=core.term, round=0)])  # its disk is idle
            owner.on_tick(1)
        errors = [each.done() and type(each.exception()) for each in (group, read)]
        gate.set()

    assert errors == [error, Unavailable]
    assert retried == [(b"single", error), (b"later", NotLeader)]
    assert core.last_index == last_index + (2 if error is Interrupted else 0)
