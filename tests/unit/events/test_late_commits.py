"""The first commit of a record wins, unless its worker has given the record up or was fenced."""

import asyncio
from contextlib import suppress

import pytest

from replog.errors import AlreadyCommitted, LeaseLost, VersionConflict
from replog.events import EventLog, EventLogService, former_holders, protocol
from replog.testing.shell import VirtualCluster
from tests.unit.events.test_client import data_of, event_log, virtual
from tests.unit.events.test_job_queue import add_jobs, commit_all, dead_letters, finish, worker

SOURCE = protocol.Source("c", None, "job")


@virtual
async def test_a_late_commit_wins_against_the_worker_that_has_the_record_now():
    async with event_log() as (_, log), worker(log) as slow, worker(log) as other:
        await add_jobs(log, 1)
        record = await anext(slow)
        assert await anext(other) == record

        await slow.commit(record, append=[("out", b"slow")])

        for consumer in (other, slow):
            with pytest.raises(LeaseLost, match="already committed"):
                await consumer.commit(record, append=[("out", b"twice")])
        assert await data_of(log.read("out")) == [b"slow"]


@virtual
async def test_a_late_commit_ends_the_backoff_of_a_later_attempt_whose_own_commit_is_refused():
    async with event_log() as (_, log), worker(log) as slow, worker(log) as other:
        await add_jobs(log, 1)
        record = await anext(slow)
        await other.retry(await anext(other), delay=3600)
        with pytest.raises(LeaseLost, match="given back"):
            await other.commit(record)

        await slow.commit(record)

        assert [(each.lag, each.in_backoff) for each in await log.consumers()] == [(0, 0)]


@pytest.mark.parametrize("gives_up_itself", [False, True])
@virtual
async def test_a_late_commit_settles_the_dead_letter_also_after_a_restart(gives_up_itself):
    async with event_log() as (cluster, log), worker(log, max_attempts=1) as slow, worker(log, max_attempts=1) as other:
        await add_jobs(log, 3)
        records = [await anext(slow) for _ in range(3)]
        assert await data_of(slow if gives_up_itself else other) == []
        await cluster.nodes["n1"].take_snapshot()
        await cluster.stop("n1")
        await cluster.start("n1")
        with pytest.raises(VersionConflict):
            await slow.commit(records[1], expected_versions={"out": 7})
        assert await dead_letters(log) == 3

        for _ in range(2):
            await finish(slow, records[1])

        assert (await data_of(log.read("out")), await log.redeliver_dead_letters("c")) == ([b"1"], 2)
        assert [each.data for each in await commit_all(log)] == [b"0", b"2"]


@pytest.mark.parametrize(
    "act",
    [
        lambda log, _: log.discard_dead_letters("c"),
        lambda log, _: log.redeliver_dead_letters("c"),
        lambda log, _: log.reset_consumer("c"),
        lambda log, _: log.reset_consumer("c", start=3),
        lambda log, _: log.delete_stream("job1"),
        lambda _, node: asyncio.sleep(0, node._group.state_machine.after_recovery(1)),
    ],
    ids=["discard", "redeliver", "rewind", "skip", "delete", "recover"],
)
@virtual
async def test_a_late_commit_is_refused_once_its_letter_is_handled(act):
    async with event_log() as (cluster, log), worker(log, max_attempts=1) as slow:
        await add_jobs(log, 2)
        records = [await anext(slow) for _ in range(2)]
        await data_of(slow)

        await act(log, cluster.nodes["n1"])

        with pytest.raises(LeaseLost):
            await slow.commit(records[1], append=[("out", b"")])


@pytest.mark.parametrize("is_reset", [False, True])
@virtual
async def test_a_reset_or_a_recovery_fences_the_former_holders_of_a_record_in_work(is_reset):
    async with event_log() as (cluster, log), worker(log) as slow, worker(log) as other:
        await add_jobs(log, 1)
        record = await anext(slow)
        await anext(other)

        if is_reset:
            await log.reset_consumer("c")
        else:
            cluster.nodes["n1"]._group.state_machine.after_recovery(1)
        await anext(other)

        with pytest.raises(LeaseLost):
            await slow.commit(record)


@pytest.mark.long
@virtual
async def test_a_job_that_blocks_the_event_loop_is_committed_once_and_the_worker_names_the_cause(caplog):
    async def work():
        async with cluster.client() as client, worker(EventLog(client), max_attempts=2, idle_timeout=9) as consumer:
            async for record in consumer:
                with suppress(LeaseLost):
                    async with consumer.working_on(record):
                        asyncio.get_running_loop().block(5)
                        await asyncio.sleep(0.01)
                    committed.append(record.data)

    async with event_log() as (cluster, log):
        await add_jobs(log, 1)
        committed, workers = [], []
        for host in ("w1", "w2", "w3"):
            with cluster.machine(host):
                workers.append(asyncio.create_task(work()))
        await asyncio.gather(*workers)

        assert (committed, await dead_letters(log)) == ([b"0"], 0)
        assert "must not block the event loop" in caplog.text


def take(driver, holder):
    """Let the last claim expire, and give the record to `holder`."""
    driver.advance(1000)
    offer = driver.ask(protocol.GetOffer(SOURCE))
    number, _, anchor, *_ = driver.apply(protocol.Assign(SOURCE, holder, 1, 1000, None if offer is True else offer))
    return protocol.Commit("c", holder, number, protocol.Anchor(number, anchor[1]))


def give_up(driver, commit):
    headers = {protocol.CONSUMER_HEADER: "c", protocol.DEAD_LETTERS_HEADER: "dead"}
    return driver.apply(protocol.AppendFull([("dead", b"", None, headers)], {}, commit))


def joined(driver, count=1):
    driver.append(*[("job", b"")] * count)
    driver.apply(protocol.Join("c", 1, 1000, None, None, "job", True))
    return driver


def test_a_late_commit_is_refused_before_cluster_version_16(make_driver):
    driver = joined(make_driver(version=15))
    late = take(driver, 1)
    take(driver, 2)

    with pytest.raises(LeaseLost):
        driver.apply(protocol.Append([], {}, late))


def test_a_worker_that_gives_a_record_up_too_late_adds_no_letter(make_driver):
    driver = joined(make_driver(version=16))
    late, present = take(driver, 1), take(driver, 2)

    with pytest.raises(LeaseLost):
        give_up(driver, late)
    give_up(driver, present)
    with pytest.raises(AlreadyCommitted):
        give_up(driver, late)


def test_the_former_holders_are_bounded_and_go_with_their_letters(make_driver, monkeypatch):
    monkeypatch.setattr(former_holders, "LETTERS_MAX", 2)
    driver = joined(make_driver(version=16), 3)
    for _ in range(3):
        give_up(driver, [take(driver, holder) for holder in range(1, 100)][-1])
    kept = driver.service._replog_pools()["c"].former_holders

    assert not kept.of_lanes
    assert {number: len(holders) for number, (_, holders) in kept.of_letters.items()} == {2: 64, 3: 64}
    driver.apply(protocol.SettleLetters("c", 99, False))
    assert not kept


def test_a_restart_does_not_change_which_former_holders_are_forgotten(make_driver, monkeypatch):
    monkeypatch.setattr(former_holders, "LETTERS_MAX", 2)
    drivers = [make_driver(version=16) for _ in range(2)]
    for driver in drivers:
        driver.append(*((f"job{each}", b"") for each in range(1, 5)))
        driver.apply(protocol.Join("c", 1, 1000, None, None, "job", True))
        for number in range(1, 5):
            driver.advance(8000)
            late = take(driver, 1)
            give_up(driver, take(driver, 2))
            if number == 1:
                driver.apply(protocol.Append([], {}, late))  # the agenda keeps this letter's position
            elif number == 3:
                driver.apply(protocol.DeleteStream("job3", None, None))
        driver.apply(protocol.SetRetention(25_000, None))
    drivers[1].checkpoint()()
    drivers[1].restart()

    for driver in drivers:
        driver.advance(1)

    assert drivers[0].service.state_digest() == drivers[1].service.state_digest()


@pytest.mark.long
@pytest.mark.parametrize(("in_tasks", "max_attempts"), [(False, None), (False, 1), (True, None)])
@virtual
async def test_a_job_that_outlasts_its_claim_is_committed_once(in_tasks, max_attempts):
    async def handle(consumer, record):
        await asyncio.sleep(3)
        await finish(consumer, record)

    async def work():
        options = {"ttl": 1, "idle_timeout": 20, "max_attempts": max_attempts}
        async with worker(log, **options) as consumer, asyncio.TaskGroup() as tasks:
            async for record in consumer:
                job = tasks.create_task(handle(consumer, record))
                if not in_tasks:
                    await job

    async with (
        VirtualCluster(EventLogService, count=1) as cluster,
        cluster.client() as client,
    ):
        await add_jobs(log := EventLog(client), 1)

        await asyncio.gather(*(work() for _ in range(2 if in_tasks else 6)))

        assert (await log.version("out"), await dead_letters(log)) == (1, 0)
