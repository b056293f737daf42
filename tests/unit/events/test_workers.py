"""Consumers that several workers share, on clusters in virtual time."""

import asyncio
from contextlib import suppress
from random import Random

import pytest
from prometheus_client import generate_latest

from replog import blocking
from replog.errors import ClientClosed, ConfigError, LeaseLost, RecordsRemoved
from replog.events import EventLog, protocol
from tests.unit.events.support import embedded_node
from tests.unit.events.test_client import data_of, event_log, now, virtual


def worker(log, stream=None, **options):
    return log.consumer("c", stream, shared=True, **{"ttl": 2, "idle_timeout": 3} | options)


@virtual
async def test_streams_run_in_parallel_and_each_stays_in_order():
    async def work():
        async with worker(log, prefix="in", idle_timeout=0.5) as consumer:
            async for record in consumer:
                await asyncio.sleep(1)
                await consumer.commit(record, append=[(f"out-{record.stream}", record.data)])

    async with event_log() as (_, log):
        await log.append_batch([(f"in{stream}", b"%d" % each) for stream in range(4) for each in range(3)])
        began = now()

        await asyncio.gather(*(work() for _ in range(4)))

        assert now() - began < 4.5
        assert [await data_of(log.read(f"out-in{each}")) for each in range(4)] == [[b"0", b"1", b"2"]] * 4


@pytest.mark.parametrize("stream", [None, "a"])
@virtual
async def test_a_hung_handler_loses_its_record_but_not_the_consumer(stream):
    async with event_log() as (_, log), worker(log, stream) as slow, worker(log, stream) as other:
        await log.append_batch([("a", b"1"), ("a", b"2")])
        record, began = await anext(slow), now()

        assert await anext(other) == record
        assert now() - began > 1.9
        await other.commit(record)
        with pytest.raises(LeaseLost, match="position 1"):
            await slow.commit(record, append=[("out", b"twice")])
        second = await anext(slow)
        await asyncio.sleep(5)
        await slow.commit(second)  # late, but nobody else has taken it
        assert (await log.version("out"), (await log.consumers())[0].lag) == (0, 0)


@virtual
async def test_a_poisoned_record_becomes_a_dead_letter_that_is_deleted_with_its_stream():
    async with event_log() as (_, log):
        await log.append("a", b"poison", id="7", headers={"type": "x"})
        await log.append_batch([("a", b"after"), ("b", b"beside")])
        seen = []
        for _ in range(3):
            with suppress(ValueError):
                async with worker(log, max_attempts=2) as consumer:
                    async for record in consumer:
                        seen.append(record.data)
                        if record.data == b"poison":
                            raise ValueError
                        await consumer.commit(record)

        assert seen == [b"poison", b"beside", b"poison", b"after"]
        (letter,) = [each async for each in log.read("dead/c/a")]
        origin = {
            "consumer": "c",
            "stream": "a",
            "position": "1",
            "attempts": "2",
            "id": "7",
            "dead-letter-stream": "dead/c/a",
        }
        assert (letter.data, letter.headers) == (
            b"poison",
            {"type": "x"} | {f"replog-{k}": v for k, v in origin.items()},
        )
        await log.delete_consumer("c")
        await log.delete_stream("a")
        assert await data_of(log.read()) == [b"beside"]


@virtual
async def test_a_record_that_fills_a_command_is_given_up_too():
    async with event_log() as (cluster, log), worker(log, "a", max_attempts=1, dead_letter_stream="dead") as consumer:
        await log.append("a", bytes(cluster.nodes["n1"].cluster.entry_bytes_max - 40))

        assert len(await data_of(consumer)) == 1
        assert [each.headers["replog-omitted"] async for each in log.read("dead")] == ["data"]


@virtual
async def test_cancelled_waits_cost_no_attempt():
    async with event_log() as (_, log):
        await log.append("a", b"1")
        record, seconds = None, 0.0
        while record is None:
            async with worker(log, max_attempts=1) as consumer:
                with suppress(TimeoutError):
                    record = await asyncio.wait_for(anext(consumer), seconds := seconds + 0.0003)

        assert (record.stream, seconds > 0.0003) == ("a", True)


@virtual
async def test_a_deleted_stream_leaves_the_pool_and_gets_no_output():
    async with event_log() as (_, log), worker(log) as consumer:
        await log.append_batch([("a", b"1"), ("a", b"2"), ("b", b"3")])
        record = await anext(consumer)

        await log.delete_stream("a")

        with pytest.raises(LeaseLost):
            await consumer.commit(record, append=[("out", record.data)])
        assert (await anext(consumer)).data == b"3"


@virtual
async def test_a_pool_of_one_stream_behind_retention_says_so_until_it_is_reset():
    async with event_log() as (_, log), worker(log, "a") as consumer:
        await log.append_batch([("a", bytes(5000))] * 9)
        await consumer.commit(await anext(consumer))
        await log.set_retention(max_bytes=11_000)
        with pytest.raises(RecordsRemoved):
            await anext(consumer)

        await log.reset_consumer("c")
        await log.append_batch([("a", bytes(5000))] * 9)

        assert (await anext(consumer)).position == 17


def test_a_consumer_becomes_shared_at_its_position_also_for_threads(tmp_path):
    with embedded_node(tmp_path) as node:
        log = blocking.EventLog(node)
        log.append("a", b"1", id="the first call of a new cluster")
        log.append("a", b"2")
        with log.consumer("c", "a") as consumer:
            consumer.commit(next(consumer))

        with worker(log, "a") as consumer:
            consumer.commit(record := next(consumer))

        assert (record.data, log.consumers()[0].committed) == (b"2", 2)
        with pytest.raises(ConfigError, match="shared"):
            log.consumer("c", "a").__enter__()


@pytest.mark.parametrize("shared", [False, True])
def test_a_thread_is_told_how_to_accept_a_loss(shared, tmp_path):
    with embedded_node(tmp_path) as node:
        log = blocking.EventLog(node)
        log.append("a", b"lost", id="the first call of a new cluster")
        with log.consumer("c", "a", shared=shared) as consumer:
            log.append_batch(FILLER)
            log.set_retention(max_bytes=11_000)

            with pytest.raises(RecordsRemoved, match="reset-consumer c --keep-commits"):
                next(consumer)


@virtual
async def test_a_record_that_only_inherits_the_headers_of_a_dead_letter_is_delivered():
    async with event_log() as (_, log), worker(log, max_attempts=1) as consumer:
        await log.append("a", b"poison")
        await data_of(consumer)

        await log.append("retries", b"again", headers=(await anext(log.read(prefix="dead/"))).headers)

        assert await data_of(consumer) == [b"again"]


@virtual
async def test_a_record_that_was_taken_with_a_commit_keeps_its_attempts_when_the_worker_leaves():
    async with event_log() as (_, log):
        await log.append_batch([("a", b"%d" % each) for each in range(4)])
        async with worker(log) as consumer:
            for _ in range(3):
                await consumer.commit(await anext(consumer))
            assert (await log.consumers())[0].is_held

        async with worker(log, max_attempts=1, idle_timeout=0.5) as consumer:
            assert await data_of(consumer) == [b"3"]


async def commit_all_but_stuck(log):
    done = []
    async with worker(log, prefix="in", ttl=10) as consumer:
        async for record in consumer:
            if record.data != b"stuck":
                await consumer.commit(record)
                done.append(record.data)
    return done


FILLER = [("other", bytes(5000))] * 9


@pytest.mark.parametrize("resets_first", [False, True])
@virtual
async def test_an_expired_record_is_counted_and_neither_stops_nor_repeats_the_others(resets_first):
    async with event_log() as (_, log):
        await log.append_batch([("in1", b"stuck"), ("in1", b"behind"), *FILLER, ("in2", b"a"), ("in1", b"b")])
        assert await commit_all_but_stuck(log) == [b"a"]
        await log.set_retention(max_bytes=11_000)
        await log.append("in3", b"c")
        if resets_first:
            await log.reset_consumer("c", keep_commits=True)

        assert await commit_all_but_stuck(log) == [b"b", b"c"]

        if not resets_first:
            assert (await log.consumers())[0].expired == 2
        for _ in range(2):
            await log.reset_consumer("c", keep_commits=True)
        assert (await commit_all_but_stuck(log), (await log.consumers())[0].expired) == ([], 0)
        await log.reset_consumer("c")
        assert await commit_all_but_stuck(log) == [b"a", b"b", b"c"]


@virtual
async def test_a_reset_without_arguments_rewinds_also_after_a_loss():
    async with event_log() as (_, log):
        await log.append_batch([("in1", b"stuck"), *FILLER, ("in2", b"a")])
        await commit_all_but_stuck(log)
        await log.set_retention(max_bytes=11_000)
        assert (await commit_all_but_stuck(log), (await log.consumers())[0].expired) == ([], 1)

        await log.reset_consumer("c")

        assert await commit_all_but_stuck(log) == [b"a"]


@pytest.mark.parametrize(
    ("source", "shared"), [({"stream": "in"}, False), ({"stream": "in"}, True), ({"prefix": "in"}, False)]
)
@virtual
async def test_accepting_a_loss_moves_a_consumer_only_forwards(source, shared):
    async def consume():
        async with log.consumer("c", **source, shared=shared, idle_timeout=1) as consumer:
            return [await consumer.commit(each) or each.data async for each in consumer]

    async with event_log() as (_, log):
        await consume()
        await log.append_batch([("in", b"lost"), *FILLER, ("in", b"kept")])
        await log.set_retention(max_bytes=11_000)
        with pytest.raises(RecordsRemoved):
            await consume()

        for expected in ([b"kept"], []):
            assert await log.reset_consumer("c", keep_commits=True)
            assert await consume() == expected
        assert not await log.reset_consumer("unknown", keep_commits=True)
        with pytest.raises(ConfigError, match="start and keep_commits"):
            await log.reset_consumer("c", start=1, keep_commits=True)


@virtual
async def test_a_record_that_expires_during_its_handler_can_still_be_committed():
    async with event_log() as (_, log), worker(log, prefix="in", ttl=600) as consumer:
        await log.append_batch([("in1", b"slow"), *FILLER, ("in2", b"quick")])
        slow = await anext(consumer)
        await log.set_retention(max_bytes=11_000)

        await consumer.commit(await anext(consumer))
        await consumer.commit(slow)

        assert [(each.lag, each.expired) for each in await log.consumers()] == [(0, 0)]


@virtual
async def test_a_record_that_was_taken_with_a_commit_is_not_delivered_after_its_deletion():
    async with event_log() as (_, log), worker(log, ttl=600) as consumer:
        await log.append_batch([(name, name.encode()) for name in "abcd"])
        for _ in range(2):
            await consumer.commit(await anext(consumer))

        await log.delete_stream("c")
        await asyncio.sleep(1)

        assert (await anext(consumer)).data == b"d"


async def consume(log, **options):
    async with log.consumer("c", idle_timeout=1, **options) as consumer:
        return [await consumer.commit(each) or each.data async for each in consumer]


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize("retention", [{"max_bytes": 11_000}, {"max_age": 3}])
@virtual
async def test_a_stopped_prefix_consumer_that_has_missed_nothing_continues(retention, shared):
    async with event_log() as (cluster, log):
        await log.append("in", b"old")
        assert await consume(log, prefix="in", shared=shared) == [b"old"]
        await log.append("in-deleted", b"")
        await log.delete_stream("in-deleted")
        await log.set_retention(**retention)
        for _ in range(3):
            await log.append_batch(FILLER)
            await asyncio.sleep(5)
        await log.set_retention(max_age=None)
        await log.append("in", b"new")

        assert [(each.lag, each.expired) for each in await log.consumers()] == [(1, 0)]
        assert not cluster.nodes["n1"].status().warnings
        assert await consume(log, prefix="in", shared=shared) == [b"new"]


@virtual
async def test_retention_may_pass_other_streams_between_a_claim_and_its_first_read():
    async with event_log() as (_, log):
        await consume(log, prefix="in")
        await log.set_retention(max_bytes=11_000)
        await log.append_batch([*FILLER, ("in", b"new")])

        async with log.consumer("c", prefix="in") as consumer:
            await log.append("other", bytes(5000))
            assert (await anext(consumer)).data == b"new"


@virtual
async def test_an_overtaken_pool_of_one_stream_is_reported_while_no_worker_runs():
    async with event_log() as (cluster, log):
        await consume(log, shared=True, stream="in")
        await log.append_batch([*FILLER, ("in", b"lost"), *FILLER, ("in", b"kept")])
        await log.set_retention(max_bytes=11_000)

        assert "'c' has lost 1 and cannot continue" in cluster.nodes["n1"].status().warnings["event_records_expired"]
        assert [(each.lag, each.expired) for each in await log.consumers()] == [(2, 1)]
        for _ in range(2):
            with pytest.raises(RecordsRemoved, match=r"consumer 'c'.*reset-consumer c --keep-commits"):
                await consume(log, shared=True, stream="in")
        await log.reset_consumer("c", keep_commits=True)
        assert not cluster.nodes["n1"].status().warnings


@pytest.mark.parametrize("shared", [False, True])
@virtual
async def test_the_lag_of_a_prefix_counts_only_its_own_records(shared, monkeypatch):
    async def lag():
        found = (await log.consumers())[0].lag
        assert b'lag_records{consumer="c"} %d.0' % found in generate_latest(cluster.nodes["n1"].registry)
        return found

    monkeypatch.setattr("replog.events.backlogs.COUNTED_MAX", 3)
    async with event_log() as (cluster, log):
        await consume(log, prefix="in", shared=shared)
        await log.append_batch(FILLER)
        assert await lag() == 0
        await log.append_batch([("in1", b""), *FILLER, ("in2", b""), ("in1", b""), *FILLER])
        assert await lag() == 3
        await log.delete_stream("in1")
        assert await lag() == 1
        await log.append_batch([("in3", b"")] * 9)
        assert await lag() >= 10
        await consume(log, prefix="in", shared=shared)
        await log.append_batch(FILLER)
        assert await lag() == 0


@pytest.mark.parametrize("seed", range(5))
def test_a_prefix_consumer_stops_at_its_first_lost_record_whatever_a_node_has_flushed(seed, make_driver):
    random, drivers = Random(seed), [make_driver(version=15) for _ in range(2)]
    records = [(f"other{random.randrange(9)}", bytes(300)) for _ in range(300)]
    for at in (lost := sorted(random.sample(range(200), 3))):
        records[at] = (f"in{random.randrange(2)}", b"")
    for driver, size in zip(drivers, (300, 7), strict=True):
        driver.apply(protocol.Join("c", 1, 1000, None, None, "in", False))
        driver.apply(protocol.SetRetention(None, 20_000))
        for first in range(0, 300, size):
            driver.append(*records[first : first + size])
            if random.random() < 0.3:
                driver.checkpoint()()
                driver.restart()

        assert driver.ask(protocol.ListConsumers())[0][2] == lost[0]


@virtual
async def test_a_record_in_backoff_is_not_held_and_a_redelivery_ends_the_backoff():
    async with event_log() as (_, log):
        await log.append_batch([("in", b"1"), ("in", b"2")])
        async with worker(log, "in", max_attempts=1) as consumer:
            await consumer.retry(await anext(consumer))
            await anext(consumer)
        async with worker(log, "in") as consumer:
            await consumer.retry(await anext(consumer), delay=3600)
        assert not (await log.consumers())[0].is_held

        await log.redeliver_dead_letters("c")

        assert await consume(log, stream="in", shared=True) == [b"2", b"1"]


@virtual
async def test_a_refused_commit_names_its_cause():
    async with event_log() as (_, log), worker(log, prefix="in") as consumer:
        await log.append_batch([(f"in{each}", b"") for each in range(3)])
        records = [await anext(consumer) for _ in range(3)]
        await consumer.commit(records[0])
        await log.delete_stream("in1")

        for record, words in zip(records, ("already committed", "deleted", "consumer was deleted"), strict=True):
            if record is records[2]:
                await log.delete_consumer("c")
            with pytest.raises(LeaseLost, match=words):
                await consumer.commit(record)


@virtual
async def test_closing_the_client_under_a_loop_logs_no_outage(caplog):
    async with event_log() as (cluster, _):
        async with cluster.client() as client:
            waiting = asyncio.ensure_future(anext(EventLog(client).subscribe("in")))
            await asyncio.sleep(1)

        with pytest.raises(ClientClosed):
            await waiting
        assert "waiting for its cluster" not in caplog.text
