"""A shared consumer of several streams counts what retention takes from it, and continues."""

import asyncio
import io
from random import Random

import pytest
from msgspec.msgpack import Decoder

from replog.errors import AlreadyCommitted, RecordsRemoved, ReplogError
from replog.events import protocol
from replog.events.index import Index
from replog.events.ledger import Ledger
from replog.events.view import View
from tests.performance.lines import lines_of
from tests.unit.events.test_client import event_log, virtual
from tests.unit.events.test_costs import count_calls
from tests.unit.events.test_workers import FILLER, consume, worker


async def expired(log):
    return (await log.consumers())[0].expired


def warning(cluster):
    return cluster.nodes["n1"].status().warnings.get("event_records_expired", "")


def counted_by(driver):
    return sum(driver.ask(protocol.ListConsumers())[0][7:8])


def join(driver, name="c", *, stream=None, prefix="", is_shared=True):
    driver.apply(protocol.Join(name, 1, 1000, stream, None, prefix, is_shared))
    return protocol.Source(name, stream, prefix)


def take(driver, source, ticket):
    """Return the number of the record that a worker gets, or None."""
    offer = driver.ask(protocol.GetOffer(source), Decoder(protocol.Offer | bool))
    taken = driver.apply(protocol.Assign(source, 1, ticket, 1000, None if isinstance(offer, bool) else offer))
    return taken[0] if isinstance(taken, list) else None


def commit_of(driver, number, name="c"):
    """The record's position must equal its number."""
    return protocol.Commit(name, 1, number, driver.service._head.anchor_at(number))


def commit(driver, number):
    driver.apply(protocol.Append([], {}, commit_of(driver, number)))


def restore(target, origin):
    origin.service.snapshot().write(snapshot := io.BytesIO())
    target.service.restore(io.BytesIO(snapshot.getvalue()))


@pytest.mark.parametrize("kept", [[], [b"kept"]])
@pytest.mark.parametrize(("source", "lost"), [({"prefix": "in"}, 2), ({"stream": None}, 11)])
@virtual
async def test_workers_continue_after_a_loss_that_was_reported_in_their_absence(source, lost, kept, caplog):
    async with event_log() as (cluster, log):
        await log.append("in1", b"committed")
        await consume(log, shared=True, **source)
        await log.append_batch([("in1", b"lost"), *FILLER, ("in2", b"lost")])
        await log.set_retention(max_age=3)
        await asyncio.sleep(5)
        await log.set_retention(max_age=None)
        for data in kept:
            await log.append("in1", data)

        assert [(each.lag, each.expired) for each in await log.consumers()] == [(len(kept), lost)]
        assert await consume(log, shared=True, **source) == kept
        assert caplog.text.count(f"consumer 'c' has lost {lost} ") == 1
        assert f"('c' has lost {lost})" in warning(cluster)

        await log.reset_consumer("c", keep_commits=True)
        assert (await consume(log, shared=True, **source), await expired(log), warning(cluster)) == ([], 0, "")


@pytest.mark.parametrize("keep_commits", [False, True])
@virtual
async def test_a_reset_hides_no_later_loss(keep_commits):
    async with event_log() as (_, log):
        await consume(log, prefix="in", shared=True)
        await log.set_retention(max_bytes=11_000)
        for _ in range(2):
            await log.append_batch([("in", b"lost"), *FILLER])
            assert await expired(log) == 1
            await log.reset_consumer("c", keep_commits=keep_commits)


@virtual
async def test_queued_records_count_once_and_before_a_worker_is_back():
    async with event_log() as (cluster, log):
        await log.append_batch([("in", b"in backoff"), ("in", b"queued")])
        async with worker(log, prefix="in") as consumer:
            await consumer.retry(await anext(consumer), delay=0.5)
        await log.append_batch([("in", b"unseen"), *FILLER, ("in", b"kept")])
        await log.set_retention(max_bytes=11_000)

        assert "('c' has lost 3)" in warning(cluster)
        assert await expired(log) == 3
        assert (await consume(log, prefix="in", shared=True), await expired(log)) == ([b"kept"], 3)


@pytest.mark.parametrize("commits", [False, True])
@virtual
async def test_a_record_in_work_is_lost_only_if_its_attempt_fails(commits):
    async with event_log() as (_, log), worker(log, prefix="in", ttl=600) as consumer:
        await log.append_batch([("in", b"slow"), *FILLER])
        record = await anext(consumer)
        await log.set_retention(max_bytes=11_000)
        assert await expired(log) == 0
        await log.reset_consumer("c", keep_commits=True)

        await (consumer.commit if commits else consumer.retry)(record)

        assert await expired(log) == (not commits)


@pytest.mark.long
@virtual
async def test_a_worker_that_keeps_losing_records_logs_once_a_minute(caplog):
    async with event_log() as (_, log), worker(log, prefix="in") as consumer:
        await log.set_retention(max_bytes=11_000)
        for _ in range(3):
            await log.append_batch([("in", b"lost"), *FILLER, ("in", b"kept")])
            await consumer.commit(await anext(consumer))
            await asyncio.sleep(40)

    assert [each.args[1] for each in caplog.records if "has lost" in each.msg] == [1, 3]


@pytest.mark.parametrize("prefix", ["in", ""])
def test_a_loss_from_before_cluster_version_15_counts_every_position(prefix, make_driver):
    driver, source = make_driver(version=14), protocol.Source("c", None, prefix)
    driver.apply(protocol.Join("c", 1, 1000, None, None, prefix, True))
    driver.append(("in", b"lost"), *FILLER, ("in", bytes(5000)))
    driver.apply(protocol.SetRetention(None, 6000))
    with pytest.raises(RecordsRemoved):
        driver.ask(protocol.GetOffer(source))

    driver.service.set_cluster_version(15)

    assert counted_by(driver) == 10
    assert driver.apply(protocol.Take(source, 1, 1, 1000, driver.ask(protocol.GetOffer(source))))[0] == 11
    assert counted_by(driver) == 10


@pytest.mark.parametrize("exact_max", [25, 1000])
@pytest.mark.parametrize("seed", range(4))
def test_the_count_does_not_depend_on_batches_flushes_or_caches(seed, exact_max, make_driver, monkeypatch):
    monkeypatch.setattr("replog.events.backlogs.COUNTED_MAX", 7)
    monkeypatch.setattr("replog.events.removals.EXACT_LOSSES_MAX", exact_max)
    random = Random(seed)
    streams = [f"{random.choice(['in', 'other'])}{random.randrange(5)}" for _ in range(400)]
    for size, restarts in ((20, 0), (1, 0), (5, 0.3)):
        driver, deleted = make_driver(version=15), set()
        driver.apply(protocol.Join("c", 1, 1000, None, None, "in", True))
        driver.apply(protocol.SetRetention(None, 20_000))
        for end in range(size, 401, size):
            driver.append(*((stream, bytes(300)) for stream in streams[end - size : end]))
            oldest = driver.ask(protocol.GetInfo())[0]
            if end % 80 == 0:
                driver.apply(protocol.DeleteStream("in0", None, None))
                deleted |= {at for at in range(oldest, end + 1) if streams[at - 1] == "in0"}
            if random.random() < restarts:
                driver.checkpoint()()
                driver.restart()

        lost = [at for at in range(1, oldest) if streams[at - 1].startswith("in") and at not in deleted]
        assert counted_by(driver) == (len(lost) if len(lost) < exact_max else exact_max + oldest - 1 - lost[24])


def test_a_log_at_its_limit_does_not_search_its_index_for_each_append(make_driver, monkeypatch):
    driver, searches, search = make_driver(version=15), [], View.prefix_positions
    driver.apply(protocol.Join("c", 1, 1000, None, None, "in", True))
    driver.append(*[("in", bytes(5000))] * 100)
    monkeypatch.setattr(View, "prefix_positions", lambda *given: searches.append(given) or search(*given))
    driver.apply(protocol.SetRetention(None, 500_000))

    for _ in range(90):
        driver.append(("in", bytes(5000)))

    assert len(searches) == 1
    assert counted_by(driver) > 90


def test_a_node_that_has_just_restored_erased_records_applies_a_removal(make_driver):
    driver, restored = make_driver(version=15), make_driver(version=15)
    source = join(driver, prefix="in")
    driver.append(*((f"in{each}", b"") for each in range(5)))
    for ticket in range(1, 6):
        commit(driver, take(driver, source, ticket))
    driver.append(("private", b"secret"))
    for command in (protocol.DeleteStream("private", None, None), protocol.Erase(), protocol.SetRetention(5000, None)):
        driver.apply(command)
    restore(restored, driver)

    for each in (driver, restored):
        each.advance(10_000)

    assert restored.ask(protocol.GetInfo())[0] == 7
    assert restored.service.state_digest() == driver.service.state_digest()


def test_a_deletion_does_not_repeat_the_search_of_the_index(make_driver, monkeypatch):
    driver = make_driver(version=15)
    join(driver, prefix="in")
    driver.append(*((f"in{each}", bytes(5000)) for each in range(1, 101)))
    driver.checkpoint()()
    driver.service.needs_checkpoint()
    driver.apply(protocol.SetRetention(None, 500_000))
    searches = count_calls(monkeypatch, View, "prefix_positions")

    for number in range(11, 31):
        driver.apply(protocol.DeleteStream(f"in{2 * number}", None, None))
        driver.apply(protocol.DeleteStream(f"in-never-written{number}", None, None))
        driver.append(("other", bytes(5000)), ("other", bytes(5000)))

    assert not searches
    expired = range(1, driver.ask(protocol.GetInfo())[0])
    assert counted_by(driver) == len(set(expired) - set(range(22, 61, 2))) < len(expired)


def test_a_search_skips_the_later_buckets_that_do_not_reach_back(make_driver, monkeypatch):
    driver = make_driver(version=15)
    for batch in range(10):  # each flush spans three buckets
        driver.append(("in", b""), *((f"in{batch}-{each}", b"") for each in range(190)), ("in", b""))
        driver.checkpoint()()
    driver.service.needs_checkpoint()
    view = driver.service._store.view
    assert sorted(view.prefix_positions("in", 1, 10)) == list(range(1, 10))
    scans, lookups = count_calls(monkeypatch, Index, "_many_rows"), count_calls(monkeypatch, Index, "_rows")

    assert sorted(view.prefix_positions("in", 1, 20)) == list(range(1, 20))

    assert len(scans) + len(lookups) == 3  # its own bucket, that of the run of "in", and the open one


@pytest.mark.parametrize("is_shared", [False, True])
def test_a_consumer_that_is_recreated_with_another_prefix_has_only_the_new_records(is_shared, make_driver):
    driver = make_driver(version=15)
    join(driver, prefix="old")
    driver.append(*[("old", bytes(5000))] * 8, ("new", bytes(5000)), ("other", bytes(5000)))
    driver.apply(protocol.SetRetention(None, 45_000))
    assert counted_by(driver) == 2
    driver.apply(protocol.DeleteConsumer("c"))
    join(driver, prefix="new", is_shared=is_shared)

    driver.apply(protocol.SetRetention(None, 6000))

    assert (counted_by(driver), driver.ask(protocol.ListConsumers())[0][2]) == ((1, 9) if is_shared else (0, 8))


@pytest.mark.parametrize("kind", ["stream", "prefix", "prefix with one holder", "whole log"])
def test_a_removal_costs_nothing_for_a_stopped_consumer(kind, make_driver):
    def turn_over(driver):
        for _ in range(20):
            driver.append(("other", bytes(5000)))
            driver.advance(1)

    costs = []
    for count in (3, 30):
        driver = make_driver(version=15)
        for name in (f"c{each:02}" for each in range(count)):
            source = {"stream": name} if kind == "stream" else {} if kind == "whole log" else {"prefix": name}
            join(driver, name, is_shared=kind != "prefix with one holder", **source)
        driver.apply(protocol.SetRetention(None, 30_000))
        turn_over(driver)
        costs.append(sum(lines_of(map(turn_over, [driver]))))

    assert costs[0] == costs[1]


def give_up(driver, number, stream, name="c"):
    target = protocol.dead_letters_of(name, stream)
    headers = {protocol.CONSUMER_HEADER: name, protocol.DEAD_LETTERS_HEADER: target, protocol.STREAM_HEADER: stream}
    return driver.apply(protocol.AppendFull([(target, b"", None, headers)], {}, commit_of(driver, number, name)))


def random_step(random):
    """Return a function that does the same to each driver, and returns what a client would see."""
    name, ticket, back = random.choice("cde"), random.randrange(1, 1000), random.randrange(4)
    prefix, is_shared = random.choice(["a", "b", "a1", "rare", ""]), random.random() < 0.6
    streams = random.choices(["a0", "a1", "b0", "rare", "other"], [3, 3, 3, 1, 25], k=random.randint(1, 5))
    records, stream = [(each, bytes(random.choice([50, 3000]))) for each in streams], streams[0]

    def work(driver):
        number = take(driver, protocol.Source(name, None, driver.service._head.prefix_of(name)), ticket)
        return number and back and give_up(driver, number, "any", name)

    def commit_alone(driver):
        position = max(1, driver.service._head.oldest.position - back)
        return driver.apply(protocol.Append(records[:1], {}, commit_of(driver, position, name)))

    def truncate(driver):
        return driver.apply(protocol.DeleteStream(stream, max(1, driver.ask(protocol.GetVersion(stream)) - back), None))

    weights = {
        lambda driver: driver.append(*records): 40,
        lambda driver: driver.apply(protocol.Join(name, 1, 1000, None, None, prefix, is_shared)): 8,
        lambda driver: driver.apply(protocol.DeleteConsumer(name)): 1,
        lambda driver: driver.apply(protocol.ResetConsumer(name, None)): 1,
        lambda driver: driver.apply(protocol.AcceptLoss(name)): 3,
        lambda driver: driver.apply(protocol.SettleLetters(name, 10**6, True)): 1,
        lambda driver: driver.apply(protocol.DeleteStream(stream, None, None)): 3,
        lambda driver: driver.advance(back * 300): 8,
        lambda driver: driver.ask(protocol.ListConsumers()): 1,
        lambda driver: driver.service.state_digest(): 1,
        lambda driver: [(each.committed, each.is_held) for each in driver.service._holds.describe({})]: 3,
        work: 8,
        commit_alone: 3,
        truncate: 3,
    }
    return random.choices(list(weights), list(weights.values()))[0]


@pytest.mark.parametrize("seed", range(8))
def test_a_node_that_visits_few_consumers_agrees_with_one_that_has_no_caches(seed, make_driver, monkeypatch):
    def outcome(step, driver):
        try:
            return step(driver)
        except ReplogError as error:
            return repr(error)

    monkeypatch.setattr("replog.events.backlogs.COUNTED_MAX", 5)
    monkeypatch.setattr("replog.events.removals.EXACT_LOSSES_MAX", 6)
    random, cached, uncached = Random(seed), make_driver(version=15), make_driver(version=15)
    for each in (cached, uncached):
        each.append(("other", b""))
        each.apply(protocol.SetRetention(20_000, 25_000))
    for number in range(1, 601):
        step = random_step(random)
        assert outcome(step, cached) == outcome(step, uncached)
        uncached.service._adopt(uncached.service._current_head())
        if number % 70 == 0:
            cached.checkpoint()()
            cached.restart() if number % 210 == 0 else cached.service.needs_checkpoint()
        elif number == 500:
            restore(cached, cached)

    assert cached.service.state_digest() == uncached.service.state_digest()


SOURCES = [{"prefix": "in"}, {"stream": "in"}]


def expire_all_but_the_newest_block(driver, *kept):
    driver.append(*[("other", bytes(5000))] * 3, *kept)
    driver.apply(protocol.SetRetention(None, 6000))


@pytest.mark.parametrize("before_version", [2, 4, 5, 6, None])
@pytest.mark.parametrize("queued", [0, 2, 3])
@pytest.mark.parametrize("source", SOURCES)
def test_a_deletion_keeps_a_reported_loss(source, queued, before_version, make_driver):
    driver = make_driver(version=15)
    source = join(driver, **source)
    driver.append(*[("in", b"")] * (1 + queued))
    commit(driver, take(driver, source, 1))
    driver.append(*[("in", b"")] * (3 - queued), ("other", b""))
    expire_all_but_the_newest_block(driver, ("in", b"retained"))
    assert counted_by(driver) == 3

    for _ in range(2):
        driver.apply(protocol.DeleteStream("in", before_version, None))
        assert counted_by(driver) == 3
    if source.prefix or before_version not in (2, 4):
        number = take(driver, source, 2) or take(driver, source, 3)  # the first may only drop lost records
        assert (number is None, counted_by(driver)) == (before_version in (6, None), 3)


@pytest.mark.parametrize("source", SOURCES)
@pytest.mark.parametrize(("version", "before_version"), [(15, 2), (15, 3), (15, None), (14, 2)])
def test_an_expired_record_in_work_can_be_committed_unless_it_is_deleted(version, before_version, source, make_driver):
    driver = make_driver(version=version)
    source = join(driver, **source)
    driver.append(("in", b""), ("in", b"in work"))
    driver.apply(protocol.Take(source, 1, 1, 1000, driver.ask(protocol.GetOffer(source))))
    commit(driver, 1)
    driver.apply(protocol.Take(source, 1, 2, 1000, None))
    expire_all_but_the_newest_block(driver)

    driver.apply(protocol.DeleteStream("in", before_version, None))

    if before_version == 2 and (version == 15 or source.stream):
        commit(driver, 2)
    else:
        with pytest.raises(AlreadyCommitted):
            commit(driver, 2)
    assert counted_by(driver) == 0


@pytest.mark.parametrize("is_redelivered", [False, True])
@pytest.mark.parametrize("before_version", [2, 3, None])
@pytest.mark.parametrize("source", SOURCES)
def test_the_letter_of_an_expired_record_stays_open_unless_that_is_deleted(
    source, before_version, is_redelivered, make_driver
):
    driver = make_driver(version=15)
    source = join(driver, **source)
    driver.append(("in", b""), ("in", b"fails"))
    commit(driver, take(driver, source, 1))
    take(driver, source, 2)
    expire_all_but_the_newest_block(driver)
    give_up(driver, 2, "in")
    if is_redelivered:
        driver.apply(protocol.SettleLetters("c", 100, True))

    driver.apply(protocol.DeleteStream("in", before_version, None))

    driver.apply(protocol.SettleLetters("c", 100, True))
    assert (take(driver, source, 3), counted_by(driver)) == (2 if before_version == 2 else None, 0)


def test_a_letter_that_has_just_expired_is_counted_despite_a_deletion(make_driver):
    driver = make_driver(version=15)
    source = join(driver, prefix="in")
    driver.append(("in", b"fails"))
    give_up(driver, take(driver, source, 1), "in")
    expire_all_but_the_newest_block(driver)

    driver.apply(protocol.DeleteStream("in", None, None))
    driver.advance(1)

    assert counted_by(driver) == 1


@pytest.mark.parametrize("is_shared", [False, True])
def test_a_restart_does_not_change_what_a_forgotten_deletion_means(is_shared, make_driver, monkeypatch):
    monkeypatch.setattr("replog.events.ledger.STREAMS_PER_MARK", 1)
    running, restarted = make_driver(version=15), make_driver(version=15)
    for driver in (running, restarted):
        driver.apply(protocol.LimitExpiredStreams(1))
        join(driver, stream="in", is_shared=is_shared)
        driver.append(("in", b""), ("in", b""))
        driver.apply(protocol.DeleteStream("in", None, None))
        driver.append(*((f"other{each}", bytes(5000)) for each in range(6)))
        driver.apply(protocol.SetRetention(None, 6000))
        driver.advance(1)
    restarted.checkpoint()()
    restarted.restart()

    assert counted_by(running) == counted_by(restarted)

    for driver in (running, restarted):
        driver.apply(protocol.DeleteStream("in", None, None) if is_shared else protocol.AcceptLoss("c"))

    assert running.service.state_digest() == restarted.service.state_digest()


@pytest.mark.parametrize("lost", [0, 5])
def test_a_deletion_that_the_log_forgets_is_no_loss(lost, make_driver, monkeypatch):
    monkeypatch.setattr("replog.events.ledger.STREAMS_PER_MARK", 2)
    driver = make_driver(version=15)
    driver.apply(protocol.LimitExpiredStreams(2))
    source = join(driver, stream="s")
    driver.append(*[("s", b"x")] * 5)
    if lost:
        driver.apply(protocol.SetRetention(None, 6000))
        driver.append(*[("other", bytes(5000))] * 4)

    driver.apply(protocol.DeleteStream("s", None, None))
    driver.apply(protocol.SetRetention(None, 6000))
    for number in range(12):
        driver.append((f"newer-{number}", bytes(5000)))
        driver.advance(1)

    assert (counted_by(driver), take(driver, source, 1)) == (lost, None)


async def expire(log, *records):
    await log.append_batch(records)
    await log.set_retention(max_age=3)
    await asyncio.sleep(5)
    await log.set_retention(max_age=None)


each_source = pytest.mark.parametrize("source", [{"stream": "in"}, {"prefix": "in"}, {"stream": None}])


@each_source
@virtual
async def test_a_consumer_with_one_holder_is_reported_once_it_cannot_continue(source):
    async with event_log() as (cluster, log):
        await consume(log, shared=False, **source)
        await expire(log, *[("in", b"lost")] * 3)

        assert await expired(log) == 3
        assert "3 and cannot continue" in warning(cluster)
        await log.reset_consumer("c", keep_commits=True)
        assert (await expired(log), warning(cluster)) == (0, "")


@virtual
async def test_a_holder_has_not_lost_what_it_has_received():
    async with event_log() as (cluster, log), log.consumer("c", "in") as consumer:
        await log.append("in", b"")
        await anext(consumer)
        await expire(log, *FILLER)

        assert (await expired(log), warning(cluster)) == (0, "")


@each_source
@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize("remedy", ["accept", "rewind", "delete"])
@virtual
async def test_accepting_one_loss_does_not_hide_the_next(source, shared, remedy):
    async with event_log() as (cluster, log):
        await consume(log, shared=shared, **source)
        await expire(log, ("in", b"accepted"))
        await log.append("in", b"lost")
        await log.reset_consumer("c", keep_commits=True)
        await expire(log, *[("in", b"lost")] * 2)
        await log.append("in", b"kept")

        assert await expired(log) == 3
        assert await consume(log, shared=shared, **source) == [b"kept"]
        assert await expired(log) == 3
        assert " 3)" in warning(cluster)

        await (
            log.delete_consumer("c") if remedy == "delete" else log.reset_consumer("c", keep_commits=remedy == "accept")
        )
        await consume(log, shared=shared, **source)
        assert (await expired(log), warning(cluster)) == (0, "")


@pytest.mark.parametrize("source", [{"stream": "in"}, {"prefix": "in"}])
@pytest.mark.parametrize("shared", [False, True])
@virtual
async def test_other_streams_and_deleted_records_are_no_loss_after_a_reset(source, shared):
    async with event_log() as (cluster, log):
        await consume(log, shared=shared, **source)
        await expire(log, ("in", b"accepted"))
        await log.reset_consumer("c", keep_commits=True)
        await log.append("in", b"deleted")
        await log.delete_stream("in")
        for _ in range(2):
            await expire(log, *FILLER)

        assert await consume(log, shared=shared, **source) == []
        assert (await expired(log), warning(cluster)) == (0, "")


def test_the_warnings_examine_many_consumers_in_turns(make_driver, monkeypatch):
    driver, names = make_driver(version=15), [f"c{each}" for each in range(200)]
    for name in names:
        join(driver, name, stream=name, is_shared=False)
        driver.apply(protocol.Release(name, 1))
    driver.apply(protocol.Append([*((name, b"") for name in names), *FILLER], {}, None))
    driver.apply(protocol.SetRetention(None, 4000))
    lookups = count_calls(monkeypatch, Ledger, "start")

    assert 0 < len(driver.service._replog_survey()) == len(lookups) < 100
    assert [driver.service._replog_survey() for _ in range(9)][-1].keys() == set(names)
    for name in names:
        driver.apply(protocol.AcceptLoss(name))
    assert not any(each[7:] for each in driver.ask(protocol.ListConsumers()))
