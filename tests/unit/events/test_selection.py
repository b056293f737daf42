"""Ids, prefixes and gaps as a client sees them, on clusters in virtual time."""

import asyncio

import pytest

from replog.errors import ConfigError
from replog.events import (
    EventLog,
    IdConflict,
    NewRecord,
    PositionUnknown,
    VersionConflict,
)
from tests.unit.events.test_client import data_of, event_log, virtual

NOISE = [("other", bytes(100))] * 300


@virtual
async def test_a_restarted_relay_stores_only_its_new_rows():
    rows = [NewRecord("a", b"%d" % each, id=str(each), headers={"row": "ü"}) for each in range(3)]
    async with event_log() as (cluster, log), cluster.client() as second:
        assert await log.append_batch(rows[:2]) == [1, 2]
        assert await log.append("b", b"another stream", id="0") == 3

        assert await EventLog(second).append_batch([*rows, ("a", b"plain")]) == [1, 2, 4, 5]

        with pytest.raises(IdConflict):
            await log.append("a", b"other data", id="0")
        records = [each async for each in log.read("a")]
        assert [(each.id, each.headers) for each in records[2:]] == [("2", {"row": "ü"}), (None, {})]
        assert len(set(records)) == 4


@virtual
async def test_wrong_arguments_are_named():
    async with event_log() as (_, log):
        for options, name in [({"id": 7}, "id"), ({"id": ""}, "id"), ({"headers": {"n": 1}}, "header 'n'")]:
            with pytest.raises((TypeError, ConfigError), match=name):
                await log.append("a", b"", **options)
        with pytest.raises(ConfigError, match="stream and prefix"):
            log.read("a", prefix="a")
        with pytest.raises(ConfigError, match="max_attempts"):
            log.consumer("c", "a", max_attempts=2)
        with pytest.raises(ConfigError, match="dead_letter_stream"):
            log.consumer("c", "a", shared=True, dead_letter_stream="a")


@virtual
async def test_a_prefix_finds_its_records_among_many_others(caplog):
    async with event_log() as (_, log):
        await log.append_batch([*NOISE, ("order-1", b"1"), *NOISE, ("order-2", b"2"), ("an-order-3", b""), *NOISE])
        live = asyncio.create_task(data_of(log.subscribe(prefix="order-", idle_timeout=3)))
        await asyncio.sleep(1)
        await log.append_batch([*NOISE, ("order-1", b"3")])

        assert await live == await data_of(log.read(prefix="order-")) == [b"1", b"2", b"3"]
        assert await data_of(log.read(prefix="order-", backwards=True, limit=2)) == [b"3", b"2"]
        first = await anext(log.read(prefix="order-"))
        assert await data_of(log.read(prefix="order-", after=first.cursor, limit=1)) == [b"2"]
        assert await data_of(log.read("order-*")) == []
        assert "give the prefix 'order-'" in caplog.text


@pytest.mark.long
@pytest.mark.parametrize("shared", [False, True])
@virtual
async def test_other_streams_are_neither_lag_nor_loss_for_a_consumer_with_a_prefix(shared):
    async def consume():
        async with log.consumer("c", prefix="order-", shared=shared, idle_timeout=9) as consumer:
            return [await consumer.commit(each) or each.data async for each in consumer]

    async with event_log() as (_, log):
        await log.set_retention(max_bytes=100_000)
        await log.append("order-1", b"1")
        task = asyncio.create_task(consume())
        for _ in range(5):
            await log.append_batch(NOISE)
            await asyncio.sleep(1)
        assert await task == [b"1"]

        assert [(each.prefix, each.lag) for each in await log.consumers()] == [("order-", 0)]
        await log.append("order-2", b"2")
        assert await consume() == [b"2"]
        with pytest.raises(ConfigError, match="prefix"):
            await log.consumer("c", None).__aenter__()


@pytest.mark.long
@virtual
async def test_passing_other_streams_commits_no_record_that_is_in_work():
    async with event_log() as (_, log):
        await log.append_batch([("order-1", b"1"), *NOISE])
        for _ in range(2):
            async with log.consumer("c", prefix="order-", idle_timeout=9) as consumer:
                assert await data_of(consumer) == [b"1"]


@virtual
async def test_readers_and_consumers_pass_a_gap():
    async with event_log() as (_, log):
        await log.append_batch([("a", b"1"), ("a", b"2"), *NOISE, ("a", b"3"), *NOISE])
        async with log.consumer("c", "a") as consumer:
            first = await anext(consumer)
        with pytest.raises(VersionConflict):
            await log.delete_stream("a", expected_version=2)
        with pytest.raises(PositionUnknown):  # a position in place of a version
            await log.delete_stream("a", before_version=303)

        assert await log.delete_stream("a", before_version=3)
        assert [await log.delete_stream("other") for _ in range(2)] == [True, False]

        for stream in ("a", None):
            for options in ({}, {"start": 1}, {"after": first.cursor}, {"backwards": True}):
                assert [each.position async for each in log.read(stream, **options)] == [303]
        assert (await log.consumers())[0].lag == 1
        async with log.consumer("c", "a", idle_timeout=1) as consumer:
            assert await data_of(consumer) == [b"3"]
        for position in (2, 302, 603):
            with pytest.raises(PositionUnknown, match=r"deleted$"):
                await log.record_at(position)
        assert [each async for each in log.streams()] == [("a", 3)]
        assert (await log.record_at(await log.append("other", b""))).version == 601


@virtual
async def test_a_slow_consumer_drops_the_prefetched_records_that_were_deleted():
    async with event_log() as (_, log), log.consumer("c", None, idle_timeout=1) as consumer:
        await log.append_batch([("a", b"1"), ("b", b"2"), ("a", b"3"), ("b", b"4")])
        await anext(consumer)
        await log.delete_stream("b")
        await asyncio.sleep(1.1)

        assert [await consumer.commit(each) or each.data async for each in consumer] == [b"3"]
