"""The asyncio API of the event log, on clusters in virtual time."""

import asyncio
import shutil
from contextlib import aclosing, asynccontextmanager
from datetime import UTC, datetime, timedelta
from functools import wraps

import pytest
from prometheus_client import generate_latest

from replog.errors import ClientClosed, ConfigError, LeaseLost, NodeStopped, OutcomeUnknown, ProposalTooLarge
from replog.events import (
    AlreadyCommitted,
    ConsumerInfo,
    EventLog,
    EventLogService,
    PositionUnknown,
    RecordsRemoved,
    VersionConflict,
)
from replog.system.wall_clock import unix_ms
from replog.testing.shell import VirtualCluster, run
from tests.support.founding import found_without_the_rest


def virtual(test):
    @wraps(test)
    def wrapper(*arguments, **options):
        run(test(*arguments, **options), seed=1)

    return wrapper


@asynccontextmanager
async def event_log(count=1):
    async with VirtualCluster(EventLogService, count=count) as cluster, cluster.client() as client:
        await cluster.leader()
        yield cluster, EventLog(client)


async def data_of(records):
    return [each.data async for each in records]


def now():
    return asyncio.get_running_loop().time()


@virtual
async def test_appends_get_consecutive_positions_and_versions_and_the_leaders_time():
    async with event_log() as (_, log):
        assert await log.append("a", b"1") == 1
        assert await log.append_batch([("b", b"2"), ("a", b"")]) == range(2, 4)
        assert await log.append_batch([]) == range(0)

        records = [each async for each in log.read()]
        assert [(r.position, r.stream, r.version, r.data) for r in records] == [
            (1, "a", 1, b"1"),
            (2, "b", 1, b"2"),
            (3, "a", 2, b""),
        ]
        assert abs(records[0].time.timestamp() * 1000 - unix_ms()) < 1000
        assert [each async for each in log.streams()] == [("a", 2), ("b", 1)]
        assert [each async for each in log.streams("b")] == [("b", 1)]
        assert (await log.version("a"), await log.version("none")) == (2, 0)


@virtual
async def test_records_have_a_date_before_all_founders_have_started():
    cluster = VirtualCluster(EventLogService)
    await found_without_the_rest(cluster, "n1", "n2")
    async with cluster.client(timeout=60) as client:
        await EventLog(client).append("a", b"")
        assert abs((await anext(EventLog(client).read())).time_ms - unix_ms()) < 60_000
    await cluster.stop()


@virtual
async def test_a_refused_append_stores_nothing():
    async with event_log() as (_, log):
        await log.append("a", b"1", expected_version=0)

        with pytest.raises(VersionConflict, match="'a' is at version 1, not 0") as caught:
            await log.append_batch([("b", b"2")], expected_versions={"b": 0, "a": 0})
        with pytest.raises(ProposalTooLarge, match="entry_bytes_max"):
            await log.append_batch([("b", b"2"), ("b", bytes(2 << 20))])

        assert (caught.value.stream, caught.value.expected, caught.value.actual) == ("a", 0, 1)
        assert await log.append("b", b"2", expected_version=0) == 2


@pytest.mark.parametrize(
    ("call", "words"),
    [
        (lambda log: log.append("", b""), "stream"),
        (lambda log: log.append(b"a", b""), "stream"),
        (lambda log: log.append("\udcff", b""), "valid Unicode"),
        (lambda log: log.record_at(0), "position"),
        (lambda log: log.append("a", "text"), "data"),
        (lambda log: log.append("a", b"", expected_version=-1), "expected_version"),
        (lambda log: log.append_batch([b"data"]), "pair"),
        (lambda log: log.append_batch([("a", b"")] * 40_000), "at most 32768"),
        (lambda log: log.read(after=7), "cursor"),
        (lambda log: log.read(after="7"), "cursor"),
        (lambda log: log.read("a", after="1-1-0000000000000000"), "of stream 'a'"),
        (lambda log: log.subscribe(start=1, since=datetime.now(UTC)), "only one"),
        (lambda log: log.consumer("c", None, ttl=0), "ttl"),
        (lambda log: log.set_retention(max_age=0), "None for no limit"),
        (lambda log: log.set_retention(max_bytes=0), "max_bytes"),
        (lambda log: EventLog(["127.0.0.1:7000"]), "client or node"),
    ],
)
@virtual
async def test_bad_arguments_are_named_before_anything_is_sent(call, words):
    async with VirtualCluster(EventLogService).client() as client:
        with pytest.raises((TypeError, ConfigError), match=words):
            await call(EventLog(client))


@virtual
async def test_reads_begin_at_a_number_a_cursor_or_a_time_in_both_directions():
    async with event_log() as (_, log):
        await log.append_batch([("ab"[number % 2], b"%d" % number) for number in range(1, 241)])
        await asyncio.sleep(5)
        await log.append("a", b"late")
        late = await anext(log.read(backwards=True))
        fourth = await anext(log.read(start=4))

        assert len(await data_of(log.read("a"))) == len(await data_of(log.read("a", backwards=True))) == 121
        assert len(await data_of(log.read(limit=130, consistency="stale"))) == 130
        assert await data_of(log.read("a", start=2, limit=2)) == [b"4", b"6"]
        assert await data_of(log.read(after=fourth.cursor, limit=1)) == [b"5"]
        assert await data_of(log.read("a", after=fourth.cursor, limit=1)) == [b"6"]
        assert await data_of(log.read(after=fourth.cursor, backwards=True)) == [b"3", b"2", b"1"]
        assert await data_of(log.read(since=late.time)) == [b"late"]
        assert await data_of(log.read("a", since=late.time.astimezone().replace(tzinfo=None), backwards=True)) == [
            b"late"
        ]
        assert await data_of(log.read("b", since=late.time)) == await data_of(log.read("none")) == []
        with pytest.raises(PositionUnknown, match="position 243"):
            await anext(log.read(start=243))


@virtual
async def test_a_read_ends_although_the_log_keeps_growing():
    async with event_log() as (_, log):
        await log.append_batch([("a", b"")] * 60)

        assert len([await log.append("a", b"") async for _ in log.read()]) == 60


@pytest.mark.parametrize("is_embedded", [False, True])
@virtual
async def test_a_subscriber_is_woken_at_once_and_only_for_its_stream(is_embedded, monkeypatch):
    async with event_log(3) as (cluster, log):
        await log.append("a", b"old")
        follower = next(node for node in cluster.nodes.values() if not node.is_leader)
        records = (EventLog(follower) if is_embedded else log).subscribe("a")
        assert (await anext(records)).data == b"old"
        queries, query = [], EventLogService.query
        monkeypatch.setattr(EventLogService, "query", lambda *given: queries.append(1) or query(*given))
        waiting = asyncio.ensure_future(anext(records))
        for _ in range(20):
            await log.append("b", b"")
            await asyncio.sleep(0.05)

        await log.append("a", b"new")
        appended_at = now()

        assert (await waiting).data == b"new"
        assert now() - appended_at < 0.02
        assert len(queries) == 1


@virtual
async def test_a_subscription_from_a_future_time_skips_what_comes_before_it():
    async with event_log() as (_, log):
        since = datetime.fromtimestamp(unix_ms() / 1000 + 3, UTC)
        waiting = asyncio.ensure_future(anext(log.subscribe(since=since)))
        for data in (b"early", b"due"):
            await asyncio.sleep(2)
            await log.append("a", data)

        assert (await waiting).data == b"due"


@pytest.mark.long
@virtual
async def test_subscribers_and_consumers_wait_through_an_outage():
    async with event_log() as (cluster, log), log.consumer("c", None) as consumer:
        waiting = asyncio.gather(anext(log.subscribe()), anext(consumer))
        await asyncio.sleep(1)
        cluster.kill("n1", power=True)
        await asyncio.sleep(60)
        await cluster.start()
        await log.append("a", b"after", timeout=30)

        records = await waiting
        await consumer.commit(records[1])
        assert [each.data for each in records] == [b"after"] * 2


@virtual
async def test_a_subscription_ends_with_its_client_or_node():
    async with event_log() as (cluster, log):
        remote = asyncio.ensure_future(anext(log.subscribe()))
        embedded = asyncio.ensure_future(anext(EventLog(cluster.nodes["n1"]).subscribe()))
        assert await data_of(log.subscribe(idle_timeout=0.5)) == []
    began = now()

    with pytest.raises(ClientClosed):
        await remote
    with pytest.raises(NodeStopped):
        await embedded
    assert now() - began < 0.5


@virtual
async def test_a_cursor_of_a_recreated_cluster_is_refused():
    async with event_log() as (cluster, log):
        await log.append("a", b"same")
        cursor = (await anext(log.read())).cursor
        await cluster.stop()
        cluster.disks["n1"].wipe()
        shutil.rmtree(cluster.state_directory("n1"))
        await cluster.start()
        async with cluster.client() as client:
            log = EventLog(client)
            for _ in range(3):  # before the new log has reached that position, and after
                for stream in (None, "a"):
                    with pytest.raises(PositionUnknown, match="position 1"):
                        await anext(log.subscribe(stream, after=cursor))
                await log.append("a", b"same")


@pytest.mark.long
@virtual
async def test_retention_by_age_needs_no_appends_and_keeps_versions():
    async with event_log() as (_, log):
        await log.set_retention(max_age=timedelta(seconds=10))
        await log.append_batch([("quiet", b"1"), ("a", b"2"), ("a", b"3")])
        quiet, second, _ = [each async for each in log.read()]
        await asyncio.sleep(9.5)
        assert (await log.info()).first_position == 1
        await asyncio.sleep(2)

        info = await log.info()
        assert (info.first_position, info.last_position, info.size_bytes, info.max_age) == (4, 3, 0, 10)
        await log.append("quiet", b"4", expected_version=1)
        assert await data_of(log.read("quiet", after=quiet.cursor)) == await data_of(log.read()) == [b"4"]
        with pytest.raises(RecordsRemoved, match="begins at position 4, and the stream at version 3") as caught:
            await anext(log.subscribe("a", after=second.cursor))
        assert (caught.value.first_position, caught.value.first_version) == (4, 3)


@virtual
async def test_a_consumer_that_fell_behind_retention_is_told_and_can_start_again():
    async with event_log() as (_, log):
        async with log.consumer("c", None) as consumer:
            await log.append_batch([("a", bytes(1000))] * 40)
            await log.set_retention(max_bytes=20_000)
            with pytest.raises(RecordsRemoved) as caught:
                await anext(consumer)

        assert 15_000 < (await log.info()).size_bytes <= 20_000
        assert (await log.delete_consumer("c"), await log.delete_consumer("c")) == (True, False)
        async with log.consumer("c", None) as consumer:
            assert (await anext(consumer)).position == caught.value.first_position


@virtual
async def test_a_consumer_continues_after_its_commit_and_its_lag_is_a_metric():
    async with event_log() as (cluster, log):
        await log.append_batch([("b", b""), *(("a", b"%d" % number) for number in range(1, 6))])
        async with log.consumer("c", "a", start=2) as consumer:
            await consumer.commit(await anext(consumer))
            assert (await anext(consumer)).data == b"3"
        await cluster.stop()
        await cluster.start()

        assert await log.consumers() == [ConsumerInfo("c", "a", 2, 3, False)]
        assert b'replog_events_consumer_lag_records{consumer="c"} 3.0' in generate_latest(cluster.nodes["n1"].registry)
        async with log.consumer("c", "a", start=1, idle_timeout=0) as consumer:
            assert await data_of(consumer) == [b"3", b"4", b"5"]
        with pytest.raises(ConfigError, match="'a', with which consumer 'c' was created"):
            await log.consumer("c", "b").__aenter__()


@virtual
async def test_a_standby_takes_over_at_a_release_and_not_before():
    async with event_log() as (_, log):
        standby = log.consumer("c", None)
        async with log.consumer("c", None, ttl=1):
            waiting = asyncio.ensure_future(standby.__aenter__())
            await asyncio.sleep(5.3)
            assert not waiting.done()
        released_at = now()

        await waiting
        assert now() - released_at < 0.1
        await standby.__aexit__(None, None, None)


@virtual
async def test_a_stale_holder_can_neither_commit_nor_get_more_records():
    async with event_log() as (cluster, log):
        await log.append_batch([("in", b"1"), ("in", b"2")])
        with cluster.machine("c1"):
            async with cluster.client() as client, EventLog(client).consumer("c", "in", ttl=2) as stale:
                record = await anext(stale)
                cluster.cut("c1")
                async with log.consumer("c", "in") as successor:
                    assert await anext(successor) == record
                    late = asyncio.gather(
                        stale.commit(record, append=[("out", b"")]), anext(stale), return_exceptions=True
                    )
                    cluster.heal()

                    assert [type(each) for each in await late] == [LeaseLost, LeaseLost]
        assert (await log.version("out"), (await log.consumers())[0].committed) == (0, 0)


@virtual
async def test_a_commit_and_its_output_are_stored_together_and_once(monkeypatch):
    async with event_log() as (_, log), log.consumer("c", "in") as consumer:
        await log.append("in", b"1")
        record = await anext(consumer)
        with pytest.raises(VersionConflict):
            await consumer.commit(record, append=[("out", b"")], expected_versions={"out": 7})
        assert (await log.consumers())[0].committed == 0
        propose = log._access.propose

        async def lose_the_response(command):
            monkeypatch.undo()
            await propose(command)
            raise OutcomeUnknown("injected")

        monkeypatch.setattr(log._access, "propose", lose_the_response)
        await consumer.commit(record, append=[("out", b"result")])
        await consumer.commit(record)
        with pytest.raises(AlreadyCommitted):
            await consumer.commit(record, append=[("out", b"again")])

        assert await data_of(log.read("out")) == [b"result"]


@virtual
async def test_a_limit_of_the_retention_that_is_not_given_stays():
    async with event_log() as (_, log):
        await log.set_retention(max_age=60)
        await log.set_retention(max_bytes=1 << 20)
        assert ((info := await log.info()).max_age, info.max_bytes) == (60, 1 << 20)

        await log.set_retention(max_age=None)
        assert ((info := await log.info()).max_age, info.max_bytes) == (None, 1 << 20)


@virtual
async def test_a_running_consumer_is_reset_without_a_second_holder():
    async with event_log() as (_, log):
        await log.append_batch([("a", b"%d" % number) for number in range(1, 5)])
        async with log.consumer("c", "a", ttl=3) as consumer:
            records = [await anext(consumer) for _ in range(4)]
            await consumer.commit(records[2])

            assert await log.reset_consumer("c", start=2)
            with pytest.raises(LeaseLost):
                await consumer.commit(records[3])
        assert (await log.consumers())[0].is_held

        async with log.consumer("c", "a") as consumer:
            assert (await anext(consumer)).data == b"2"
        assert not await log.reset_consumer("unknown")


@virtual
async def test_a_consumer_behind_the_retention_continues_after_a_reset():
    async with event_log() as (_, log):
        await log.append("a", b"old")
        async with log.consumer("c", "a"):
            await log.set_retention(max_age=1)
        await asyncio.sleep(5)
        await log.set_retention(max_age=None)
        await log.append("a", b"new")
        async with log.consumer("c", "a") as consumer:
            with pytest.raises(RecordsRemoved):
                await anext(consumer)

        await log.reset_consumer("c")

        async with log.consumer("c", "a") as consumer:
            assert (await anext(consumer)).data == b"new"


@virtual
async def test_a_reset_consumer_starts_at_the_oldest_record_while_retention_keeps_removing_them():
    async with event_log() as (_, log):

        async def outrun():
            return (await log.append_batch([("a", bytes(5000))] * 3))[-1]

        async with log.consumer("c", "a"):
            await log.set_retention(max_bytes=1)
        await outrun()
        await log.reset_consumer("c")
        assert (await log.consumers())[0].lag == 1
        await outrun()

        async with log.consumer("c", "a") as consumer:
            oldest = await outrun()
            record = await anext(consumer)
            assert record.position == oldest
            await consumer.commit(record)

        await outrun()
        async with log.consumer("c", "a") as consumer:
            with pytest.raises(RecordsRemoved):
                await anext(consumer)


@virtual
async def test_an_outage_is_not_taken_for_an_idle_log(caplog):
    async with event_log() as (cluster, log):
        await log.append("a", b"first")
        reading = asyncio.create_task(data_of(log.subscribe(idle_timeout=3)))
        await asyncio.sleep(1)

        cluster.kill("n1")
        await asyncio.sleep(30)

        assert not reading.done()
        assert "waiting for its cluster" in caplog.text
        await cluster.start("n1")
        assert await reading == [b"first"]


@virtual
async def test_a_commit_cannot_overtake_one_whose_output_is_being_retried(monkeypatch):
    async with event_log() as (_, log), log.consumer("c", "in") as consumer:
        await log.append_batch([("in", b"1"), ("in", b"2"), ("in", b"3")])
        first, second, third = [await anext(consumer) for _ in range(3)]

        async def lose_the_request(_command):
            monkeypatch.undo()
            raise OutcomeUnknown("injected")

        monkeypatch.setattr(log._access, "propose", lose_the_request)
        await asyncio.gather(
            consumer.commit(first, append=[("out", b"1")]),
            consumer.commit(second),
            consumer.commit(third, append=[("out", b"3")]),
        )

        assert await data_of(log.read("out")) == [b"1", b"3"]


@virtual
async def test_a_retried_commit_of_an_earlier_hold_does_not_end_the_next(monkeypatch):
    async with event_log() as (_, log):
        await log.append("in", b"1")
        consumer = log.consumer("c", "in")

        async def lose_the_request(_command):
            monkeypatch.undo()
            raise OutcomeUnknown("injected")

        async with consumer:
            record = await anext(consumer)
            monkeypatch.setattr(log._access, "propose", lose_the_request)
            late = asyncio.create_task(consumer.commit(record))
            await asyncio.sleep(0)
        async with consumer:
            with pytest.raises(LeaseLost):
                await late
            assert await anext(consumer) == record


@virtual
async def test_a_position_gives_its_record_with_the_version_and_the_cursor():
    async with event_log() as (_, log):
        await log.append_batch([("a", b"1"), ("b", b"2")])
        position = await log.append("a", b"3")
        await log.append("b", b"4")

        record = await log.record_at(position)

        assert (record.position, record.stream, record.version) == (3, "a", 2)
        await log.append("a", b"5", expected_version=record.version)
        assert await data_of(log.read(after=record.cursor)) == [b"4", b"5"]
        for unknown in (6, 7):
            with pytest.raises(PositionUnknown, match=f"position {unknown}, since the newest is 5; if it was valid"):
                await log.record_at(unknown)


@pytest.mark.parametrize("method", ["read", "subscribe"])
@virtual
async def test_an_iteration_continues_after_a_cancelled_wait_until_it_is_closed(method):
    async with event_log() as (_, log):
        await log.append_batch([("a", b"1"), ("a", b"2")])
        async with aclosing(getattr(log, method)("a")) as records:
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0):
                    await anext(records)

            assert (await anext(records)).data == b"1"
        assert await data_of(records) == []
