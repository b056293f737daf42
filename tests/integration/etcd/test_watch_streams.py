"""Several watches on one stream, whose client takes its time."""

from __future__ import annotations

import asyncio
import tracemalloc
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager

import pytest

from replog.kv.watch import WatchQueue
from replog.net.quotas import PARTS
from replog.rpc.etcd import api_pb2 as pb
from replog.security.callers import ANONYMOUS
from tests.integration.etcd.etcd_caller import EtcdCaller, etcd_nodes


class SlowClient:
    """Has only these requests. Each answer blocks until the next is wanted."""

    peer, caller = "127.0.0.1:1", ANONYMOUS
    fields: Mapping[str, str] = {}

    def __init__(self, requests: Sequence[pb.WatchCreateRequest]) -> None:
        self._requests = [pb.WatchRequest(create_request=each).SerializeToString() for each in requests]
        self._answers: asyncio.Queue[bytes] = asyncio.Queue()
        self._wanted = asyncio.Event()

    async def read(self) -> bytes | None:
        return self._requests.pop(0) if self._requests else None

    async def write(self, message: bytes) -> None:
        self._wanted.clear()
        self._answers.put_nowait(message)
        await self._wanted.wait()

    def write_if_free(self, messages: Sequence[bytes]) -> bool:
        return False

    async def next(self) -> pb.WatchResponse:
        self._wanted.set()
        return pb.WatchResponse.FromString(await asyncio.wait_for(self._answers.get(), 10))


@asynccontextmanager
async def watching(etcd: EtcdCaller, *requests: pb.WatchCreateRequest) -> AsyncIterator[SlowClient]:
    client = SlowClient(requests)
    served = asyncio.ensure_future(etcd.api.streaming["/etcdserverpb.Watch/Watch"](client))
    try:
        for _ in requests:
            assert (await client.next()).created
        yield client
    finally:
        served.cancel()
        await asyncio.wait([served])


async def test_watches_continue_behind_the_last_request_and_end_with_their_client(etcd: EtcdCaller) -> None:
    async with watching(etcd, pb.WatchCreateRequest(key=b"a")) as client:
        await etcd.put(b"a", b"1")
        assert (await client.next()).events[0].kv.value == b"1"
    assert not etcd.api.hub.watches


async def test_word_of_progress_does_not_pass_an_event() -> None:
    async with etcd_nodes(progress_seconds=0.01) as (_, caller):
        etcd = caller(0)
        requests = [pb.WatchCreateRequest(key=key, progress_notify=True) for key in (b"a", b"b")]
        async with watching(etcd, *requests) as client:
            assert (await client.next()).watch_id == 0
            written = await etcd.put(b"b", b"1")
            while not (answer := await client.next()).events:
                assert answer.header.revision < written.header.revision


async def test_a_busy_watch_does_not_keep_another_one_from_its_history(etcd: EtcdCaller) -> None:
    await etcd.put(b"old", b"1")
    requests = pb.WatchCreateRequest(key=b"busy"), pb.WatchCreateRequest(key=b"old", start_revision=1)
    async with watching(etcd, *requests) as client:
        keys = []
        for _ in range(3):
            await etcd.put(b"busy", b"1")
            keys.append((await client.next()).events[0].kv.key)
    assert b"old" in keys


async def test_previous_values_count_for_the_size_of_a_fragment() -> None:
    async with etcd_nodes(request_bytes_max=2000) as (_, caller):
        etcd = caller(0)
        for key in (b"a", b"b", b"c"):
            await etcd.put(key, bytes(1500))
        request = pb.WatchCreateRequest(key=b"a", range_end=b"z", prev_kv=True, fragment=True)
        async with watching(etcd, request) as client:
            await etcd.delete(b"a", b"z")
            assert [(await client.next()).fragment for _ in range(3)] == [True, True, False]


async def test_a_watch_whose_key_finds_no_capacity_is_refused_and_its_stream_continues(etcd: EtcdCaller) -> None:
    etcd.api.hub.count_in("127.0.0.1", PARTS["watched keys"] // 2 - 1)
    stream = etcd.watch()
    assert "watched keys" in (await stream.create(b"ab")).cancel_reason
    assert not (await stream.create(b"a")).canceled
    assert etcd.api.refused_for_room == 1


async def test_progress_is_not_told_before_the_events_of_a_long_round(
    etcd: EtcdCaller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("replog.kv.watch._WORK_MAX", 1)
    others = WatchQueue(etcd.api.hub)
    for _ in range(1_000):
        others.watch(b"k", b"", 0)
    stream = etcd.watch()
    await stream.create(b"k")

    revision = (await etcd.put(b"k", b"")).header.revision
    await stream.ask(pb.WatchRequest(progress_request=pb.WatchProgressRequest()))

    assert (await stream.next()).events
    assert (await stream.next()).header.revision == revision


async def test_a_watch_does_not_keep_filters_that_mean_nothing(etcd: EtcdCaller) -> None:
    stream = etcd.watch()
    await stream.create(b"a")
    tracemalloc.start()
    await stream.create(b"a", filters=range(20_000))
    kept, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()

    assert kept < 1_000_000


async def test_the_header_of_events_does_not_pass_those_of_a_long_round(
    etcd: EtcdCaller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("replog.kv.watch._WORK_MAX", 1)
    others = WatchQueue(etcd.api.hub)
    for _ in range(1_000):
        others.watch(b"b", b"", 0)
    async with watching(etcd, pb.WatchCreateRequest(key=b"a", range_end=b"c")) as client:
        first = (await etcd.put(b"a", b"")).header.revision
        putting = asyncio.ensure_future(etcd.put(b"b", b""))
        await others.wait()  # the round has begun

        for revision in (first, first + 1):
            answer = await client.next()
            assert [answer.header.revision] == [event.kv.mod_revision for event in answer.events] == [revision]
        await putting
