"""A healthy job never becomes a dead letter, and a dead letter can be redelivered."""

import asyncio
import inspect
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, suppress
from itertools import pairwise

import pytest
from prometheus_client import generate_latest

from replog import blocking
from replog.errors import ConfigError, LeaseLost, RecordsRemoved, VersionConflict
from replog.events import Record, pools, window
from replog.events.claims import Claim, Claims
from replog.events.worker import Worker
from tests.unit.events.support import embedded_node
from tests.unit.events.test_client import data_of, event_log, now, virtual

FILLER = [("other", bytes(5000))] * 9


def worker(log, **options):
    return log.consumer("c", prefix="job", shared=True, **{"ttl": 2, "idle_timeout": 3} | options)


async def add_jobs(log, count):
    await log.append_batch([(f"job{each}", b"%d" % each) for each in range(count)])


async def outcome(log):
    """The number of outputs, and of records that have ever been given up."""
    return await log.version("out"), len(await data_of(log.read(prefix="dead/")))


async def finish(consumer, record):
    with suppress(LeaseLost):
        await consumer.commit(record, append=[("out", record.data)])


async def run_pool(log, size, seconds, **options):
    """Submit every record to a pool of tasks. Returns the deliveries, and the most in flight."""
    pool, tasks, most = asyncio.Semaphore(size), [], 0

    async def handle(record):
        async with pool:
            await asyncio.sleep(seconds)
        await finish(consumer, record)

    async with worker(log, **options) as consumer:
        async for record in consumer:
            tasks.append(asyncio.create_task(handle(record)))
            most = max(most, sum(not each.done() for each in tasks))
        await asyncio.gather(*tasks)
    return len(tasks), most


@pytest.fixture
def killable(monkeypatch):
    """A worker that ends with `Killed` tells the cluster nothing."""
    leave = Worker.__aexit__

    async def exit_silently(self, kind, error, trace):
        if kind is not Killed:
            return await leave(self, kind, error, trace)
        self._renewals.cancel()
        return True

    monkeypatch.setattr(Worker, "__aexit__", exit_silently)


class Killed(Exception):
    pass


# -- pools and slow handlers --


@pytest.mark.long
@pytest.mark.parametrize(("options", "limit"), [({}, window.SIZE_MIN + 10), ({"max_in_flight": 4}, 4)])
@virtual
async def test_a_task_pool_gets_each_record_of_a_backlog_once_and_few_at_a_time(options, limit):
    async with event_log() as (_, log):
        await add_jobs(log, 150)

        deliveries, most = await run_pool(log, 2, 0.1, ttl=0.5, idle_timeout=1, **options)

        assert (deliveries, await outcome(log)) == (150, (150, 0))
        assert most <= limit


@pytest.mark.long
@virtual
async def test_a_task_pool_whose_jobs_outlast_the_ttl_commits_each_once_and_is_advised(caplog):
    async with event_log() as (_, log):
        await add_jobs(log, 20)

        await run_pool(log, 2, 0.5, ttl=0.2, idle_timeout=0.5)

        assert (await log.version("out"), await dead_letters(log)) == (20, 0)
        assert caplog.text.count("a long job needs a `working_on` block") == 1


@pytest.mark.long
@virtual
async def test_a_large_task_pool_is_filled():
    async def handle(record):
        await asyncio.sleep(6)
        await consumer.commit(record)

    async with event_log() as (_, log), worker(log, ttl=30, idle_timeout=60) as consumer, asyncio.TaskGroup() as tasks:
        await add_jobs(log, 1)
        tasks.create_task(handle(await anext(consumer)))
        waiting = asyncio.create_task(anext(consumer))
        await asyncio.sleep(7)
        await add_jobs(log, 300)
        began = now()

        tasks.create_task(handle(await waiting))
        for _ in range(299):
            tasks.create_task(handle(await anext(consumer)))

        assert now() - began < 3


@pytest.mark.parametrize(("seconds", "grows"), [(6, True), (29, True), (31, False)])
def test_the_window_grows_while_records_are_finished_within_the_ttl(seconds, grows):
    claims, records = Claims(30, None), (Record(each, "job", each, 0, 0, b"") for each in range(1, 1000))

    def fill():
        while not claims.is_full:
            record = next(records)
            claims.add(record, Claim(record.position, record.position, 1, 0, False, 0, 0, 0))
            yield record

    for record in list(fill()):
        claims.finish(record, seconds)

    assert len(list(fill())) == window.SIZE_MIN * (2 if grows else 1)


@virtual
async def test_skipped_records_do_not_hold_up_the_other_streams():
    async with event_log() as (_, log), worker(log, ttl=10) as consumer:
        await add_jobs(log, 1)
        first, waiting = await anext(consumer), asyncio.create_task(anext(consumer))
        await consumer.commit(first)  # as a task of a pool does, while the loop waits
        await add_jobs(log, 200)
        await log.append("job-healthy", b"healthy")
        began = now()

        await waiting
        while (await anext(consumer)).data != b"healthy":
            assert now() - began < 2


@virtual
async def test_a_loop_that_collects_a_large_batch_is_not_held_up_for_good():
    async with event_log() as (_, log), worker(log) as consumer:
        await add_jobs(log, 300)

        batch = [await anext(consumer) for _ in range(300)]

        assert len(set(batch)) == 300


@pytest.mark.long
@virtual
async def test_a_skipped_record_comes_again_after_the_ttl_while_later_ones_are_committed():
    async with event_log() as (_, log), worker(log) as consumer:
        await add_jobs(log, 60)
        times = []
        async for record in consumer:
            if record.data == b"0":
                times.append((consumer.attempt(record), now()))
                continue
            await asyncio.sleep(0.1)
            await consumer.commit(record)

        assert [attempt for attempt, _ in times] == [1, 2, 3, 4, 5]
        assert 8 <= times[-1][1] - times[0][1] < 9.5
        assert await outcome(log) == (0, 1)


@pytest.mark.parametrize(("seconds", "max_attempts", "runs"), [(0.5, None, 3), (6, None, 5), (1.5, 1, 1)])
@virtual
async def test_a_slow_handler_among_idle_workers_finishes_its_job(seconds, max_attempts, runs):
    begun = []

    async def work():
        async with worker(log, ttl=0.2, idle_timeout=seconds, max_attempts=max_attempts) as consumer:
            async for record in consumer:
                begun.append(record)
                await asyncio.sleep(seconds)
                await finish(consumer, record)

    async with event_log() as (_, log):
        await add_jobs(log, 1)

        await asyncio.gather(*(work() for _ in range(7)))

        assert (len(begun), await log.version("out"), await dead_letters(log)) == (runs, 1, 0)


@pytest.mark.parametrize(("max_attempts", "count"), [(None, 5), (3, 3)])
@virtual
async def test_a_hung_job_holds_its_stream_for_the_ttl_of_each_attempt(max_attempts, count):
    async with event_log() as (_, log), AsyncExitStack() as stack:
        await log.append_batch([("job", b"hangs"), ("job", b"next")])
        began, deliveries = now(), []

        for _ in range(count + 1):
            consumer = await stack.enter_async_context(worker(log, max_attempts=max_attempts))
            deliveries.append(((await anext(consumer)).data, round((now() - began) / 2)))

        assert deliveries == [*((b"hangs", each) for each in range(count)), (b"next", count)]


@pytest.mark.long
@virtual
async def test_a_block_keeps_its_claim_and_those_queued_behind_it_through_a_change_of_leader():
    async with event_log(3) as (cluster, log), worker(log) as consumer, worker(log, idle_timeout=10) as other:
        await add_jobs(log, 2)
        first, second = await anext(consumer), await anext(consumer)

        async with consumer.working_on(first):
            stolen = asyncio.create_task(data_of(other))
            await asyncio.sleep(3)
            cluster.kill(await cluster.leader())
            assert await stolen == []
        await consumer.commit(second)

        assert (await log.consumers())[0].lag == 0
        with pytest.raises(LeaseLost):
            await consumer.working_on(first).__aenter__()


@virtual
async def test_an_expired_claim_can_be_taken_up_again_unless_another_worker_has_it():
    async with event_log() as (_, log), worker(log) as consumer, worker(log) as other:
        await add_jobs(log, 2)
        first, second = await anext(consumer), await anext(consumer)
        await asyncio.sleep(3)
        assert await anext(other) == first

        with pytest.raises(LeaseLost):
            await consumer.working_on(first).__aenter__()
        async with other.working_on(first), consumer.working_on(second):
            assert await data_of(other) == []


# -- retries --


@pytest.mark.parametrize(("max_attempts", "count"), [(None, 20), (3, 3)])
@virtual
async def test_a_block_that_raises_is_retried_with_backoff(max_attempts, count, monkeypatch):
    monkeypatch.setattr("replog.events.worker._BACKOFF_SECONDS_MAX", 3)
    async with event_log() as (_, log), worker(log, idle_timeout=4, max_attempts=max_attempts) as consumer:
        await add_jobs(log, 1)
        attempts = {}
        async for record in consumer:
            with suppress(OSError):
                async with consumer.working_on(record):
                    attempts[consumer.attempt(record)] = now()
                    raise OSError

        pauses = [round(attempts[each + 1] - attempts[each]) for each in range(1, len(attempts))]
        assert pauses == [1, 2, *[3] * 17][: count - 1]
        assert await outcome(log) == (0, 1)


async def hang(consumer, record):
    async with consumer.working_on(record):
        await asyncio.sleep(999)


@pytest.mark.parametrize("in_task", [False, True])
@virtual
async def test_a_block_that_times_out_is_retried_with_backoff(in_task, monkeypatch):
    async def handle(record):
        times.append(now())
        with suppress(TimeoutError):
            await asyncio.wait_for(hang(consumer, record), 0.1)

    monkeypatch.setattr("replog.events.worker._BACKOFF_SECONDS_MAX", 3)
    async with event_log() as (_, log), worker(log, idle_timeout=4) as consumer, asyncio.TaskGroup() as tasks:
        await add_jobs(log, 1)
        times = []
        async for record in consumer:
            if in_task:
                tasks.create_task(handle(record))
            else:
                await handle(record)
            if len(times) == 7:
                break

        assert [round(later - earlier) for earlier, later in pairwise(times)] == [1, 2, 3, 3, 3, 3]


@pytest.mark.parametrize("is_caught", [False, True])
@virtual
async def test_a_timeout_is_a_retry_even_if_the_worker_ends_soon(is_caught):
    async with event_log() as (cluster, log):
        await add_jobs(log, 1)
        with suppress(TimeoutError):
            async with worker(log, idle_timeout=0.1) as consumer:
                async for record in consumer:
                    with suppress(*[TimeoutError] * is_caught):
                        await asyncio.wait_for(hang(consumer, record), 0.1)

        endings = cluster.nodes["n1"]._group.state_machine._replog_pools()["c"].setbacks.endings
        assert [(each.retries, each.stops) for each in endings.values()] == [(1, 0)]


@virtual
async def test_a_record_whose_block_timed_out_leaves_room_and_can_be_taken_up_again():
    async with event_log() as (_, log), worker(log, max_in_flight=1) as consumer:
        await add_jobs(log, 2)
        with suppress(TimeoutError):
            await asyncio.wait_for(hang(consumer, first := await anext(consumer)), 0.1)

        await consumer.commit(await asyncio.wait_for(anext(consumer), 0.5))
        async with consumer.working_on(first):
            await asyncio.sleep(5)

        assert (await log.consumers())[0].lag == 0


@virtual
async def test_a_commit_that_times_out_in_its_block_does_not_lose_its_output():
    async with event_log() as (cluster, log), worker(log, ttl=60) as consumer:
        await add_jobs(log, 1)
        async for record in consumer:
            async with consumer.working_on(record):
                if consumer.attempt(record) > 1:
                    await finish(consumer, record)
                    continue
                await cluster.stop("n1")
                with suppress(TimeoutError):
                    await asyncio.wait_for(finish(consumer, record), 30)
                await cluster.start("n1")

        assert await outcome(log) == (1, 0)


@virtual
async def test_a_block_that_has_caught_a_conflict_is_retried_with_advice_unless_it_commits_again(caplog):
    async with event_log() as (_, log), worker(log) as consumer:
        await add_jobs(log, 1)
        async for record in consumer:
            async with consumer.working_on(record):
                try:
                    await consumer.commit(record, append=[("out", b"")], expected_versions={"out": 7})
                except VersionConflict:
                    if consumer.attempt(record) == 3:
                        await consumer.commit(record)

        assert (await outcome(log), consumer.attempt(record)) == ((0, 0), 3)
        assert caplog.text.count("call `commit` again") == 1


def test_commit_and_retry_are_coroutine_functions_for_the_decorators_that_ask():
    assert all(inspect.iscoroutinefunction(getattr(object.__new__(Worker), each)) for each in ("commit", "retry"))


@pytest.mark.parametrize("mistake", ["keyword", "no await", "task"])
@virtual
async def test_a_commit_that_has_not_begun_when_its_block_ends_does_not_lose_its_output(mistake):
    async with event_log() as (_, log), worker(log) as consumer, asyncio.TaskGroup() as tasks:
        await add_jobs(log, 1)
        async for record in consumer:
            async with consumer.working_on(record):
                if consumer.attempt(record) > 1:
                    await finish(consumer, record)
                elif mistake == "task":
                    tasks.create_task(consumer.commit(record, append=[("out", b"")]))
                elif mistake == "no await":
                    consumer.commit(record, append=[("out", b"")]).close()
                else:
                    with suppress(TypeError):
                        await consumer.commit(record, apend=[("out", b"")])

        assert (await outcome(log), consumer.attempt(record)) == ((1, 0), 1 if mistake == "task" else 2)


@virtual
async def test_a_retry_delays_only_its_own_stream():
    async with event_log() as (_, log), worker(log, idle_timeout=9) as consumer:
        await log.append_batch([("job1", b"a"), ("job1", b"b"), ("job2", b"c")])
        record, began = await anext(consumer), now()
        for _ in range(2):
            await consumer.retry(record, delay=7)
        with pytest.raises(LeaseLost):
            await consumer.commit(record)

        times = [await consumer.commit(each) or (each.data, round(now() - began)) async for each in consumer]

        assert times == [(b"c", 0), (b"a", 7), (b"b", 7)]


@virtual
async def test_wrong_uses_are_named():
    async with event_log() as (_, log), log.consumer("single", "job0") as single, worker(log) as consumer:
        await add_jobs(log, 1)
        record = await anext(single)

        for call in (single.retry(record), single.working_on(record).__aenter__()):
            with pytest.raises(ConfigError, match="shared"):
                await call
        with pytest.raises(LeaseLost):
            consumer.attempt(record)
        with pytest.raises(ValueError, match="delay"):
            await consumer.retry(record, delay=-1)
        with pytest.raises(ValueError, match="max_in_flight"):
            worker(log, max_in_flight=0)
        with pytest.raises(ConfigError, match="existing consumer"):
            await log.redeliver_dead_letters("unknown")


# -- workers that end --


@pytest.mark.parametrize(
    ("stop", "max_attempts", "count"),
    [(asyncio.CancelledError, 3, 3), (None, 3, 3), (asyncio.CancelledError, None, 20), (None, None, 5)],
)
@virtual
async def test_a_worker_that_leaves_with_a_record_frees_it_at_once_and_the_delivery_counts(stop, max_attempts, count):
    async with event_log() as (_, log):
        await add_jobs(log, 1)
        attempts, began = [], now()
        for _ in range(count + 1):
            with suppress(asyncio.CancelledError):
                async with worker(log, max_attempts=max_attempts, ttl=600, idle_timeout=0.1) as consumer:
                    async for record in consumer:
                        attempts.append(consumer.attempt(record))
                        if stop is not None:
                            raise stop
                        break

        assert (attempts, await outcome(log)) == (list(range(1, count + 1)), (0, 1))
        assert now() - began < 5


@pytest.mark.parametrize("cancels_handler_first", [False, True])
@virtual
async def test_a_shutdown_that_cancels_a_block_frees_its_record_without_backoff(cancels_handler_first):
    async def work():
        async with worker(log) as consumer, asyncio.TaskGroup() as tasks:
            async for record in consumer:
                handlers[record.data] = tasks.create_task(hang(consumer, record))

    async with event_log() as (_, log):
        await add_jobs(log, 1)
        handlers, working = {}, asyncio.create_task(work())
        await asyncio.sleep(1)
        if cancels_handler_first:
            handlers[b"0"].cancel()
            await asyncio.sleep(0.5)
        working.cancel()
        await asyncio.wait([working])

        assert [(each.is_held, each.in_backoff) for each in await log.consumers()] == [(False, 0)]
        assert [each.data for each in await commit_all(log)] == [b"0"]


@pytest.mark.usefixtures("killable")
@pytest.mark.parametrize(("max_attempts", "count"), [(2, 2), (None, 5)])
@pytest.mark.parametrize("end", [Killed, ValueError])
@virtual
async def test_a_record_that_ends_its_worker_takes_no_others_along(end, max_attempts, count):
    async def handle(record):
        runs.append(record.data)
        await asyncio.sleep(0.3 if record.data == b"2" else 0.6)
        if record.data == b"2":
            raise end
        await finish(consumer, record)

    async with event_log() as (_, log):
        await add_jobs(log, 5)
        runs = []
        while sum(await outcome(log)) < 5:
            with suppress(ValueError):
                async with worker(log, max_attempts=max_attempts) as consumer:
                    try:
                        async with asyncio.TaskGroup() as tasks:
                            async for record in consumer:
                                tasks.create_task(handle(record))
                    except ExceptionGroup:
                        raise end from None

        assert (await log.version("out"), await data_of(log.read(prefix="dead/"))) == (4, [b"2"])
        assert runs.count(b"2") == count


# -- dead letters --


async def give_up_all(log, **options):
    async with worker(log, max_attempts=1, **options) as consumer:
        async for record in consumer:
            await consumer.retry(record)


async def commit_all(log):
    async with worker(log) as consumer:
        return [await consumer.commit(each) or each async for each in consumer]


async def dead_letters(log):
    return (await log.consumers())[0].dead_letters


@virtual
async def test_dead_letters_are_visible_and_are_redelivered_once_to_their_consumer(monkeypatch):
    monkeypatch.setattr(pools, "LETTERS_AT_ONCE", 2)
    async with event_log() as (cluster, log):
        await log.append_batch([("job1", b"a"), ("job2", b"b"), ("job1", b"c")])
        await give_up_all(log)
        await cluster.stop("n1")
        await cluster.start("n1")
        node = cluster.nodes["n1"]

        assert await dead_letters(log) == 3
        await asyncio.sleep(1)
        warning = node.status().warnings["event_dead_letters"]
        assert all(words in warning for words in ("'c' has 3", "redeliver NAME", "discard-dead-letters NAME"))
        assert b'replog_events_consumer_dead_letters{consumer="c"} 3.0' in generate_latest(node.registry)
        end = (await log.info()).last_position

        assert [await log.redeliver_dead_letters("c") for _ in range(2)] == [3, 0]

        assert await commit_all(log) == [each async for each in log.read(prefix="job")]
        assert (await log.redeliver_dead_letters("c"), await commit_all(log)) == (0, [])
        assert ((await log.info()).last_position, await dead_letters(log), node.status().warnings) == (end, 0, {})


@virtual
async def test_a_redelivered_record_waits_for_the_one_that_its_stream_has_in_work():
    async with event_log() as (_, log):
        await log.append("job", b"old")
        await give_up_all(log)
        await log.append_batch([("job", b"in work"), ("job", b"later")])
        async with worker(log, ttl=60) as consumer:
            record = await anext(consumer)
            await log.redeliver_dead_letters("c")
            assert await commit_all(log) == []
            await consumer.commit(record)

        assert [each.data for each in await commit_all(log)] == [b"old", b"later"]


@virtual
async def test_a_dead_letter_stands_in_for_its_expired_record_until_it_expires_too():
    async with event_log() as (_, log):
        await log.append("job", b"data", id="7", headers={"type": "x"})
        await log.append_batch(FILLER)
        await give_up_all(log)
        await log.set_retention(max_bytes=11_000)
        await log.redeliver_dead_letters("c")

        async with worker(log, max_attempts=1) as consumer:
            await consumer.retry(record := await anext(consumer))
            await data_of(consumer)
            assert await dead_letters(log) == 1
        await log.append_batch(FILLER)
        await asyncio.sleep(1)
        await log.append("other", b"")

        assert (record.position, record.stream, record.data) == (1, "job", b"data")
        assert (record.id, record.headers) == ("7", {"type": "x"})
        assert [(each.dead_letters, each.expired) for each in await log.consumers()] == [(0, 1)]


@pytest.mark.parametrize("target", [None, "failed"])
@pytest.mark.parametrize(
    ("act", "delivered"),
    [
        (lambda log, _: log.discard_dead_letters("c"), []),
        (lambda log, _: log.reset_consumer("c"), [b"0", b"1"]),
        (lambda log, _: log.reset_consumer("c", start=2), [b"0", b"1"]),
        (lambda log, _: log.delete_stream("job0"), [b"1"]),
        (lambda log, target: log.delete_stream(target or "dead/c/job0", before_version=2), [b"1"]),
    ],
    ids=["discard", "rewind", "partial rewind", "delete the record", "delete the letter"],
)
@virtual
async def test_a_settled_dead_letter_is_not_redelivered(act, delivered, target):
    async with event_log() as (_, log):
        await add_jobs(log, 2)
        await give_up_all(log, dead_letter_stream=target)

        await act(log, target)
        await log.redeliver_dead_letters("c")

        assert ([each.data for each in await commit_all(log)], await dead_letters(log)) == (delivered, 0)


@pytest.mark.parametrize("redelivers_first", [False, True])
@pytest.mark.parametrize("target", [None, "failed"])
@virtual
async def test_deleting_a_forgotten_stream_settles_its_dead_letters(target, redelivers_first, monkeypatch):
    monkeypatch.setattr("replog.events.ledger.STREAMS_PER_MARK", 1)
    async with event_log() as (_, log):
        await log.set_retention(max_expired_streams=1)
        await log.append_batch([("job", b"secret"), *((f"other{each}", bytes(5000)) for each in range(9))])
        await give_up_all(log, dead_letter_stream=target)
        await log.set_retention(max_bytes=11_000)
        await asyncio.sleep(1)
        await log.append("other", b"")
        assert (await log.version("job"), await dead_letters(log)) == (0, 1)
        if redelivers_first:
            await log.redeliver_dead_letters("c")

        await log.delete_stream("job")

        assert (await log.redeliver_dead_letters("c"), await commit_all(log)) == (0, [])


# -- retention --


async def retry_all(log, **options):
    async with log.consumer("c", shared=True, idle_timeout=0.5, **options) as consumer:
        async for record in consumer:
            await consumer.retry(record, delay=2)


@pytest.mark.parametrize("keep_commits", [False, True])
@virtual
async def test_a_loss_after_a_reset_is_counted(keep_commits):
    async with event_log() as (_, log):
        for round_ in range(2):
            await log.set_retention(max_bytes=None)
            await log.append_batch([(f"job{round_}", b""), *FILLER])
            await retry_all(log, prefix="job")
            await log.set_retention(max_bytes=11_000)
            if not round_:
                await log.reset_consumer("c", keep_commits=keep_commits)

        assert (await commit_all(log), (await log.consumers())[0].expired) == ([], 1)


@pytest.mark.parametrize("kept", [[], [("job", b"kept")]])
@virtual
async def test_an_accepted_loss_of_one_stream_ends_when_the_workers_are_back(kept):
    async with event_log() as (_, log):
        await retry_all(log, stream="job")
        await log.set_retention(max_bytes=11_000)
        await log.append_batch([("job", b"lost"), *FILLER])
        await log.reset_consumer("c", keep_commits=True)
        if kept:
            await log.append_batch([*FILLER, *kept])  # the oldest record moves on meanwhile
        await retry_all(log, stream="job")

        await log.append_batch([("job", b"lost later"), *FILLER])

        with pytest.raises(RecordsRemoved):
            await retry_all(log, stream="job")


@pytest.mark.parametrize("pause", [0.2, 2.3])
@pytest.mark.parametrize("max_age", [0.3, 0.8])
@virtual
async def test_a_short_retention_of_other_streams_does_not_overtake_those_who_wait(max_age, pause):
    async with event_log() as (_, log), worker(log, idle_timeout=None) as consumer:
        await log.set_retention(max_age=max_age)
        waiting = asyncio.gather(anext(log.subscribe(prefix="job")), anext(consumer))
        for _ in range(12):
            await asyncio.sleep(pause)
            await log.append("other", b"")
            await log.append("other", b"")

        await log.append("job", b"mine")

        assert [each.data for each in await waiting] == [b"mine"] * 2


# -- other clients and clusters --


def test_threads_retry_keep_their_claims_and_redeliver(tmp_path):
    def handle(record):
        with consumer.working_on(record):
            if is_down:
                consumer.retry(record, delay=0)
            attempts.append(consumer.attempt(record))

    with embedded_node(tmp_path) as node:
        log, attempts = blocking.EventLog(node), []
        log.append("job", b"", id="the first call of a new cluster")
        with worker(log, max_attempts=2, max_in_flight=1, idle_timeout=0.3, ttl=60) as consumer:
            for is_down in (True, False):
                with ThreadPoolExecutor(1) as pool:
                    for record in consumer:
                        pool.submit(handle, record).result()
                assert log.redeliver_dead_letters("c") == is_down

        assert (attempts, log.consumers()[0].lag) == ([1, 2, 1], 0)
