"""Large responses are built in steps and sent in parts, and arrive whole."""

from __future__ import annotations

import asyncio
import platform
import threading
from contextlib import contextmanager
from unittest.mock import patch

import pytest

from replog.config import KIB, MIB
from replog.kv.commands import Compact, Grant, Put, encode_command
from replog.kv.etcd.trimming import HeapTrimmer
from replog.net.scheduling import Tasks
from replog.net.streams import Refused
from replog.rpc.etcd import api_pb2 as pb
from replog.system.memory import resident_bytes, trim_heap
from replog.testing.shell import run
from tests.integration.etcd.etcd_caller import Refusal
from tests.integration.etcd.test_etcd_json import first_lines, page, text

KEYS = [b"k/%04d" % each for each in range(2500)]
VALUE = bytes(500)


async def fill(etcd):
    commands = [Grant(1, 100), *(Put(key, VALUE, 1) for key in reversed(KEYS))]
    await etcd.api.node.propose_many([encode_command(each) for each in commands])


@contextmanager
def compactions_between_steps(api):
    """Yields a list that gets an item for each one."""
    wait, compactions = api.query_time.wait, []

    async def overwrite_and_compact():
        if api.store.versions._pins:
            await api.execute(Put(KEYS[-1], b"newer"))
            compactions.append(await api.execute(Compact(api.store.revision)))
            api.store.versions.hurry()
            for _ in range(10):
                api.store.versions.clean(10_000)
        await wait()

    with (
        patch.object(api.query_time, "wait", overwrite_and_compact),
        patch.object(type(api.query_time), "is_left", False),
    ):
        yield compactions


async def test_a_range_without_a_revision_survives_compactions_between_its_steps(etcd):
    await fill(etcd)
    revision = etcd.api.store.revision

    with compactions_between_steps(etcd.api) as compactions:
        found = await etcd.range(b"k/", b"k0")

    assert len(compactions) > 2
    assert [(each.key, each.value) for each in found.kvs] == [(key, VALUE) for key in KEYS]
    assert (found.header.revision, found.count, found.more) == (revision, len(KEYS), False)


async def test_a_hash_does_not_begin_again_at_each_compaction(etcd):
    await fill(etcd)
    await etcd.compact(100)
    call = "Maintenance/HashKV", pb.HashKVRequest(), pb.HashKVResponse
    undisturbed = await etcd.call(*call)

    with compactions_between_steps(etcd.api) as compactions:
        found = await etcd.call(*call)

    assert len(compactions) > 2
    assert (found.hash, found.compact_revision) == (undisturbed.hash, 100)


@pytest.mark.long
async def test_large_responses_arrive_whole_by_grpc_and_json(etcd):
    await fill(etcd)
    everything, expected = {"key": text(b"k/"), "range_end": text(b"k0")}, [*map(text, KEYS)]

    assert [*(await etcd.time_to_live(1, keys=True)).keys] == KEYS
    status, found = await page(etcd, "/v3/kv/range", everything)
    assert (status, [each["key"] for each in found["kvs"]], found["count"]) == (200, expected, "2500")

    request = pb.DeleteRangeRequest(key=b"k/", range_end=b"k0", prev_kv=True)
    deleted = await etcd.call("KV/DeleteRange", request, pb.DeleteRangeResponse)
    assert [each.key for each in deleted.prev_kvs] == KEYS

    watch, since = etcd.watch(), {"start_revision": deleted.header.revision, "prev_kv": True}
    await watch.create(b"k/", b"k0", **since)
    assert [each.prev_kv.key for each in (await watch.next()).events] == KEYS
    body = {"create_request": everything | since}
    lines = await asyncio.to_thread(first_lines, etcd.api.node.config.bind_address, "/v3/watch", body, 2)
    assert [each["prev_kv"]["key"] for each in lines[1]["result"]["events"]] == expected


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc's heap")
async def test_only_memory_that_is_in_use_refuses_a_response(etcd):
    for key in KEYS[:3]:
        await etcd.api.execute(Put(key, bytes(MIB)))
    trim_heap()
    limit_bytes = resident_bytes() + 64 * MIB
    blocks = [b"x" * (64 * KIB) for _ in range(2048)]

    with patch.object(etcd.api, "can_grow", lambda size_bytes: resident_bytes() + size_bytes <= limit_bytes):
        with pytest.raises(Refusal, match="does not fit"):
            await etcd.range(b"k/", b"k0")
        blocks[:] = blocks[::-64]  # the remaining ones keep the heap from shrinking
        assert resident_bytes() > limit_bytes
        assert len((await etcd.range(b"k/", b"k0")).kvs) == 3


async def test_check_memory_refuses_without_being_awaited(etcd):
    assert etcd.api.check_memory(MIB, MIB) is None
    with patch.object(etcd.api, "can_grow", lambda size_bytes: False), pytest.raises(Refused):
        etcd.api.check_memory(MIB, MIB)


async def test_refused_responses_share_a_trim_that_leaves_the_event_loop_free(etcd):
    for key in KEYS[:3]:
        await etcd.api.execute(Put(key, bytes(MIB)))
    threads, checks, all_wait = [], [], threading.Event()

    def can_grow(size_bytes):
        checks.append(size_bytes)
        if len(checks) == 4:
            all_wait.set()
        return False

    def trim():
        threads.append(threading.current_thread())
        assert threads[-1] is not threading.main_thread()
        all_wait.wait()

    with patch.object(etcd.api, "can_grow", can_grow), patch("replog.kv.etcd.trimming.trim_heap", trim):
        results = await asyncio.gather(*(etcd.range(b"k/", b"k0") for _ in range(4)), return_exceptions=True)
    assert ["does not fit" in str(each) for each in results] == [True] * 4
    assert len(threads) == 1


def test_trims_take_a_tenth_of_the_time():
    async def trim_repeatedly():
        clock, trimmer, starts = asyncio.get_running_loop().time, HeapTrimmer(Tasks()), []

        async def slow_trim(_):
            starts.append(clock())
            await asyncio.sleep(1)

        with patch("asyncio.to_thread", slow_trim):
            for _ in range(3):
                await trimmer.trim()
        return [each - starts[0] for each in starts]

    assert run(trim_repeatedly()) == pytest.approx([0, 10, 20], abs=0.1)
