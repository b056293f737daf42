"""A record costs what is delivered: the tests count log entries, wake-ups and records read."""

import asyncio
from random import Random

import pytest

from replog.events import EventLog, EventLogService, prefixes, protocol, store
from replog.events.reader import _SCANNED
from replog.events.view import View
from tests.unit.events.test_client import data_of, event_log, virtual


def count_calls(monkeypatch, owner, name, size=lambda _: 1):
    counts, method = [], getattr(owner, name)

    def counted(*arguments):
        counts.append(size(result := method(*arguments)))
        return result

    monkeypatch.setattr(owner, name, counted)
    return counts


@pytest.mark.long
@pytest.mark.parametrize("is_embedded", [False, True])
@virtual
async def test_idle_workers_write_nothing_for_a_job_that_another_takes(is_embedded):
    async def work():
        async with log.consumer("c", prefix="job", shared=True) as consumer:
            async for record in consumer:
                await consumer.commit(record)

    async with event_log() as (cluster, log):
        node = cluster.nodes["n1"]
        log = EventLog(node) if is_embedded else log
        workers = [asyncio.create_task(work()) for _ in range(40)]
        await asyncio.sleep(1)
        before = node.status().applied_index
        for number in range(20):
            await log.append(f"job{number % 7}", b"")
            await asyncio.sleep(0.3)
        after_jobs = node.status().applied_index
        for _ in range(20):
            await log.append("other", b"")
            await asyncio.sleep(0.3)
        await asyncio.sleep(4)

        assert after_jobs - before <= 20 * 4
        assert node.status().applied_index - after_jobs <= 20 + 10
        assert (await log.consumers())[0].lag == 0
        for each in workers:
            each.cancel()
        await asyncio.wait(workers)


@virtual
async def test_a_job_is_offered_to_another_worker_if_the_woken_one_is_gone():
    async with event_log() as (_, log), log.consumer("c", None, shared=True) as consumer:
        gone = asyncio.create_task(log._access.long_poll(protocol.pack(protocol.GetOffer(consumer._source))))
        await asyncio.sleep(0.1)
        waiting = asyncio.create_task(anext(consumer))
        await asyncio.sleep(0.1)

        await log.append("job", b"1")

        await gone
        assert (await asyncio.wait_for(waiting, 0.5)).data == b"1"


@virtual
async def test_an_append_wakes_only_the_subscribers_of_its_streams(monkeypatch):
    async with event_log() as (_, log):
        sources = [{"prefix": "a"}, {"prefix": "ab-"}, {"stream": "ab-1"}, {}, {"prefix": "ab-12"}, {"stream": "ab"}]
        waiting = [asyncio.create_task(anext(log.subscribe(**each))) for each in sources]
        await asyncio.sleep(0.5)
        queries = count_calls(monkeypatch, EventLogService, "query")

        await log.append_batch([("other", bytes(100))] * 300 + [("ab-1", b"")])
        await asyncio.sleep(0.5)

        assert [each.done() for each in waiting] == [True] * 4 + [False] * 2
        assert len(queries) < 4 + 6  # small pages take the first three a second request
        for each in waiting:
            each.cancel()


def read_prefix(driver, prefix, start=None, *, backwards=False, limit=10**6):
    found = []
    while True:
        scan = protocol.Scan(None, start, None, backwards, limit, None, prefix)
        records, start, last, _ = driver.ask(scan, _SCANNED)
        found += [each.position for each in records]
        if start < last if backwards else start > last:
            return found


@pytest.mark.parametrize("backwards", [False, True])
@pytest.mark.parametrize("is_stored", [False, True])
def test_a_prefix_read_passes_other_records_without_reading_them(is_stored, backwards, driver, monkeypatch):
    monkeypatch.setattr("replog.events.index.BUCKET_RECORDS", 1024)
    for number in range(3):
        driver.append(*[("other", b"")] * 2000, (f"order-{number}", b""))
    if is_stored:
        driver.checkpoint()()
        driver.restart()
    read = count_calls(monkeypatch, View, "entries", len)

    assert sorted(read_prefix(driver, "order-", backwards=backwards)) == [2001, 4002, 6003]
    assert sum(read) < 200


@pytest.mark.parametrize("seed", range(6))
def test_a_prefix_read_finds_what_a_search_of_the_whole_log_does(seed, make_driver, monkeypatch):
    random, driver = Random(seed), make_driver(version=15)
    monkeypatch.setattr(store, "BUFFER_BYTES", 1 << 30)  # runs then span several buckets
    monkeypatch.setattr(prefixes, "RUNS_MAX", random.choice([2, 1000]))
    monkeypatch.setattr(prefixes, "_CACHED_POSITIONS_MIN", random.choice([0, 128]))
    monkeypatch.setattr("replog.events.pages._SEEKS_MAX", random.choice([3, 128]))
    names = ["a", "ab", "ab\0", "abc", "ac", "b", "é", "é\U0010ffff", "é\U0010ffffz", "\ud7ff", "\ue000"]
    driver.apply(protocol.SetRetention(None, 40_000))
    for _ in range(25):
        weights = [random.random() ** 4 for _ in names]
        driver.append(*((each, b"") for each in random.choices([*names, "other"], [*weights, 9], k=120)))
        if random.random() < 0.2:
            driver.apply(protocol.DeleteStream(random.choice(names), None, None))
        if random.random() < 0.3:
            driver.checkpoint()()
            driver.service.needs_checkpoint()
        records, prefix = driver.read(), random.choice(names)
        start, limit = random.choice(records).position, random.choice([1, 7, 10**6])

        expected = [each.position for each in records if each.stream.startswith(prefix)]
        assert read_prefix(driver, prefix, start, limit=limit) == [each for each in expected if each >= start]
        assert read_prefix(driver, prefix, start, backwards=True) == [each for each in expected if each <= start][::-1]


@pytest.mark.long
@virtual
async def test_a_subscriber_outlasts_the_forgetting_of_its_stream(monkeypatch):
    monkeypatch.setattr("replog.events.ledger.STREAMS_PER_MARK", 2)
    async with event_log() as (_, log):
        await log.set_retention(max_bytes=20_000, max_expired_streams=2)
        await log.append("mine", b"1")
        received = asyncio.create_task(data_of(log.subscribe("mine", idle_timeout=22)))
        for number in range(20):
            await asyncio.sleep(1)
            await log.append(f"other{number}", bytes(5000))
        assert await log.version("mine") == 0

        await log.append_batch([("mine", b"2"), ("mine", b"3")])

        assert await received == [b"1", b"2", b"3"]
