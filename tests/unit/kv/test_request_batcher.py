"""Puts and reads through etcd's API: when they are handed to the node, and how they end."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any

import pytest

from replog.errors import NotLeader
from replog.kv.commands import encode_put
from replog.kv.etcd.batcher import RequestBatcher
from replog.kv.etcd.errors import refused
from replog.kv.store import KeyValueStore
from replog.node.handlers.request_metrics import RequestCounts
from replog.rpc.etcd import api_pb2 as pb
from replog.testing import virtual_time

PUT = b"\x0a\x01k\x12\x01v"
READ = b"\x0a\x01k"


class FakeNode:
    """Leads, and keeps what it is given until the test answers it."""

    is_leader = True
    term = 1
    readable_index: int | None = None
    config = SimpleNamespace(caller_bytes_max=2**32)

    def __init__(self) -> None:
        self.batches: list[Any] = []
        """Whoever waits."""
        self.at_once: list[bytes] = []
        """Results for which nobody has to wait, as on a node without followers."""
        self.proposed_later: list[Any] = []
        self.asks_by_lease: list[bool] = []

    def propose_for(self, waiter: Any, _commands: Any, _numbers: Any) -> None:
        self.batches.append(waiter)
        if self.at_once:
            waiter.set_result(self.at_once)

    def read_for(self, waiter: Any, *, by_lease: bool) -> int | None:
        self.batches.append(waiter)
        self.asks_by_lease.append(by_lease)
        return self.readable_index

    async def propose_many(self, commands: Any) -> list[bytes]:
        self.proposed_later += commands
        return [bytes([9]) + bytes(7)] * len(commands)


class FakeApi:
    header_begins = bytes
    options = SimpleNamespace(request_bytes_max=1_000, lease_reads=False)
    guard = SimpleNamespace(knows_rights=True)
    gate = SimpleNamespace(refusal=lambda: None)
    has_leader = True
    holds_lease = False
    request_seconds_max = 5.0

    def __init__(self) -> None:
        self.node = self._replog_context = FakeNode()
        self.store = KeyValueStore()
        self.calls = RequestCounts()

    def answer(self, _method: Any, call: Any, _request: bytes) -> None:
        call.reply(b"the usual way")

    def fits_quota(self, size_bytes: int) -> bool:
        return size_bytes < 1_000_000

    def has_newest_state(self) -> bool:
        return self.holds_lease

    def refused(self, error: Exception) -> Any:
        return refused(error, has_leader=self.has_leader)

    def spawn(self, work: Any) -> Any:
        self.task = asyncio.get_running_loop().create_task(work)
        return self.task

    def awaiting_commits(self) -> Any:
        return nullcontext()

    async def until_known(self, revision: int) -> None:
        assert revision == 9


class FakeCall:
    head = SimpleNamespace(fields={})
    is_over = False

    def __init__(self) -> None:
        self.ends: list[Any] = []

    def reply(self, message: bytes) -> None:
        self.ends.append(message)

    def fail(self, status: int, text: str) -> None:
        self.ends.append(text)


def make(on_single_read: Callable[[], None] = lambda: None) -> tuple[FakeApi, RequestBatcher]:
    api: Any = FakeApi()
    method: Any = SimpleNamespace(path="/etcdserverpb.KV/Put")
    return api, RequestBatcher(api, method, method, on_single_read)


def revision(number: int) -> bytes:
    return number.to_bytes(8, "little")


async def test_calls_of_one_iteration_share_a_batch() -> None:
    api, batcher = make()
    calls = [FakeCall() for _ in range(3)]
    for call in calls:
        batcher.put(call, PUT)  # type: ignore[arg-type]
    assert not api.node.batches
    await asyncio.sleep(0)

    (waiter,) = api.node.batches
    waiter.set_result([revision(2), revision(3), revision(4)])

    assert [len(call.ends) for call in calls] == [1, 1, 1]
    assert len({call.ends[0] for call in calls}) == 3


@pytest.mark.parametrize(("confirmed_index", "value"), [(1, b"old"), (2, b"new")])
async def test_an_answer_that_was_made_ahead_counts_if_it_is_new_enough(confirmed_index: int, value: bytes) -> None:
    (api, batcher), call = make(), FakeCall()
    api.store.apply_batch(1, 1, 0, [encode_put(b"k", b"old")])
    api.node.readable_index = 1
    batcher.range(call, READ)  # type: ignore[arg-type]
    await asyncio.sleep(0)
    assert not call.ends

    api.store.apply_batch(2, 1, 0, [encode_put(b"k", b"new")])
    api.node.batches[0].set_result(confirmed_index)

    assert [pb.RangeResponse.FromString(end).kvs[0].value for end in call.ends] == [value]


async def test_sequential_calls_do_not_wait_for_a_batch() -> None:
    api, batcher = make()
    batcher.put(FakeCall(), PUT)  # type: ignore[arg-type]
    assert not api.node.batches
    await asyncio.sleep(0)
    api.node.batches[0].set_result([revision(2)])
    await asyncio.sleep(0)

    batcher.range(FakeCall(), READ)  # type: ignore[arg-type]
    assert len(api.node.batches) == 2

    batcher.put(FakeCall(), PUT)  # type: ignore[arg-type]  # while the read is under way
    assert len(api.node.batches) == 2
    await asyncio.sleep(0)
    assert len(api.node.batches) == 3


async def test_calls_that_come_behind_a_single_caller_share_a_batch_although_it_was_answered_at_once() -> None:
    api, batcher = make()
    for _ in range(2):
        batcher.put(FakeCall(), PUT)  # type: ignore[arg-type]
        await asyncio.sleep(0)
        api.node.batches.pop().set_result([revision(2)])
        await asyncio.sleep(0)

    api.node.at_once = [revision(3)]
    batcher.put(FakeCall(), PUT)  # type: ignore[arg-type]
    assert api.node.batches.pop().done()
    api.node.at_once = []
    for _ in range(3):
        batcher.put(FakeCall(), PUT)  # type: ignore[arg-type]
    assert not api.node.batches
    await asyncio.sleep(0)

    (waiter,) = api.node.batches
    assert len(waiter.calls) == 3


@pytest.mark.parametrize(
    ("round_ms", "in_flight", "term", "waits_ms"),
    [(4, 3, 1, 4), (4, 2, 1, 0), (100, 3, 1, 0), (4, 3, 2, 0), ((4, 3000), 3, 1, 20)],
    ids=["busy", "nearly idle", "a long link", "another leader", "a stall"],
)
@virtual_time
async def test_a_follower_holds_puts_back_only_while_it_is_busy_and_rounds_are_short(
    round_ms, in_flight, term, waits_ms
):
    (api, batcher), loop, forwarded = make(), asyncio.get_running_loop(), []
    first_ms, later_ms = round_ms if isinstance(round_ms, tuple) else (round_ms, round_ms)

    async def propose_many(commands):
        forwarded.append((loop.time(), len(commands)))
        await asyncio.sleep((first_ms if len(forwarded) == 1 else later_ms) / 1000)
        return [revision(9)] * len(commands)

    api.node.is_leader, api.node.propose_many = False, propose_many
    batcher.put(FakeCall(), PUT)
    await asyncio.sleep(1)
    api.node.term, calls = term, [FakeCall() for _ in range(in_flight + 2)]
    for call in calls[:in_flight]:
        batcher.put(call, PUT)
    await asyncio.sleep(0.0001)
    for call in calls[in_flight:]:
        batcher.put(call, PUT)
    await asyncio.sleep(4)

    assert [count for _, count in forwarded] == [1, in_flight, 2]
    assert round(1000 * (forwarded[2][0] - forwarded[1][0])) == waits_ms
    assert [len(call.ends) for call in calls] == [1] * len(calls)


async def test_what_takes_too_long_is_given_up_and_its_late_result_is_dropped() -> None:
    api, batcher = make()
    api.request_seconds_max = 0.0
    put, read = FakeCall(), FakeCall()
    batcher.put(put, PUT)  # type: ignore[arg-type]
    batcher.range(read, READ)  # type: ignore[arg-type]
    await asyncio.sleep(0)

    batcher.poll()

    assert put.ends == read.ends == ["etcdserver: request timed out"]
    assert all(waiter.done() for waiter in api.node.batches)


async def test_puts_that_lose_their_leader_go_to_the_next_one() -> None:
    api, batcher = make()
    call = FakeCall()
    batcher.put(call, PUT)  # type: ignore[arg-type]
    await asyncio.sleep(0)

    api.node.batches[0].set_exception(NotLeader("n2", "127.0.0.1:1"))
    await api.task

    assert len(api.node.proposed_later) == len(call.ends) == 1
    assert isinstance(call.ends[0], bytes)


async def test_reads_under_a_lease_are_answered_without_asking_the_node_and_a_single_one_at_once() -> None:
    lone_reads: list[None] = []
    api, batcher = make(lambda: lone_reads.append(None))
    api.options = SimpleNamespace(lease_reads=True)
    api.holds_lease = True
    first, lone, *more = [FakeCall() for _ in range(5)]
    batcher.range(first, READ)  # type: ignore[arg-type]
    await asyncio.sleep(0)
    assert len(first.ends) == 1
    await asyncio.sleep(0)

    batcher.range(lone, READ)  # type: ignore[arg-type]
    assert len(lone.ends) == 1
    for call in more:
        batcher.range(call, READ)  # type: ignore[arg-type]
    assert len(lone_reads) == 1
    api.holds_lease = False
    await asyncio.sleep(0)

    assert not any(call.ends for call in more), "the lease has ended before they could be answered"
    assert api.node.asks_by_lease == [True]


async def test_among_other_puts_each_plain_one_gets_its_own_revision() -> None:
    api, batcher = make()
    first, leased, last = FakeCall(), FakeCall(), FakeCall()
    for call, request in ((first, PUT), (leased, PUT + b"\x18\x01"), (last, PUT)):
        batcher.put(call, request)  # type: ignore[arg-type]
    await asyncio.sleep(0)

    api.node.batches[0].set_result([revision(200), revision(205)])

    assert leased.ends == [b"the usual way"]
    assert [pb.PutResponse.FromString(call.ends[0]).header.revision for call in (first, last)] == [200, 205]
