"""`watch` ends with the current result, and costs nothing while its objects rest."""

import asyncio

import pytest

from replog.errors import QueryFailed
from replog.testing import virtual_time
from replog.testing.shell import run
from tests.machinery.mutants.planting import Edit, edited
from tests.simulation.loops.support import EVALUATIONS, FLAGS, VISITS, running

through_each = pytest.mark.parametrize("is_embedded", [False, True])


@through_each
@virtual_time
async def test_each_other_result_arrives_at_once_and_no_equal_one(is_embedded):
    async with running() as (cluster, client):
        seen = []
        (cluster.nodes["n1"] if is_embedded else client).watch(seen.append, FLAGS.all)
        for value in (1, 1, 2, 1):
            await asyncio.sleep(0.05)
            await client.call(FLAGS.put, "a", value)
        await asyncio.sleep(0.05)

        assert seen == [{}, {"a": 1}, {"a": 2}, {"a": 1}]


async def a_query_that_reads_another_object():
    async with running() as (_, client):
        seen = []
        client.watch(seen.append, FLAGS.visit_count)
        await asyncio.sleep(0.05)
        await client.call(VISITS.inc)
        await asyncio.sleep(0.05)

        assert seen == [0, 1]


async def writes_to_another_object():
    async with running() as (_, client):
        await client.call(FLAGS.put, "a", 1)
        seen = []
        for _ in range(20):
            client.watch(seen.append, FLAGS.get, "a")
        await asyncio.sleep(0.5)
        assert seen == [1] * 20
        EVALUATIONS.clear()

        for _ in range(10):
            await client.call(VISITS.inc)
            await asyncio.sleep(0.3)

        assert EVALUATIONS == []


async def a_result_that_varies_by_itself():
    async with running() as (_, client):
        seen = []
        client.watch(lambda result: seen.append(result) or asyncio.sleep(0.002), FLAGS.now)
        await asyncio.sleep(1)

        assert len(seen) == 1


SCENARIOS = {
    a_query_that_reads_another_object: Edit(
        "replog.objects.transactions.executor", "Transactions.with_sources", "list(sources)", "[]"
    ),
    writes_to_another_object: Edit(
        "replog.objects.transactions.executor", "Transactions.with_sources", "list(sources)", "list(self._classes)"
    ),
    a_result_that_varies_by_itself: Edit(
        "replog.objects.watchers", "Watchers.hold", " and found.stamp != watch.stamp", ""
    ),
}


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_a_watch_wakes_exactly_for_the_objects_that_it_reads(scenario):
    run(scenario(), seed=1)


@pytest.mark.long
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_the_scenarios_find_a_mutant(scenario):
    with edited(SCENARIOS[scenario]), pytest.raises(AssertionError):
        run(scenario(), seed=1)


@virtual_time
async def test_a_slow_function_gets_the_newest_result_and_never_runs_twice_at_once():
    async with running() as (_, client):
        seen = []

        async def show(result):
            seen.append(result)
            await asyncio.sleep(1)

        client.watch(show, VISITS.get)
        await asyncio.sleep(0.1)
        for _ in range(5):
            await client.call(VISITS.inc)
        await asyncio.sleep(2)

        assert seen == [0, 5]


@virtual_time
async def test_after_a_failure_the_function_gets_the_current_result_even_if_it_has_had_it(caplog):
    async with running() as (_, client):
        cache = []

        async def keep(result):
            cache.clear()
            if result == 1:
                await client.call(VISITS.sub, 1)
                raise ValueError("half done")
            cache.append(result)

        client.watch(keep, VISITS.get)
        await asyncio.sleep(0.1)
        await client.call(VISITS.inc)
        await asyncio.sleep(1)

        assert cache == [0]
        assert "watch(Counter.get) has failed" in caplog.text


@through_each
@virtual_time
async def test_a_query_that_raises_is_logged_and_tried_again(is_embedded, caplog):
    async with running() as (cluster, client):
        seen = []
        (cluster.nodes["n1"] if is_embedded else client).watch(seen.append, FLAGS.get, "a")
        await asyncio.sleep(1)
        await client.call(FLAGS.put, "a", 1)
        await asyncio.sleep(2)

        assert seen == [1]
        assert "KeyError" in caplog.text


@virtual_time
async def test_a_node_without_watches_is_polled_at_a_modest_rate(monkeypatch):
    async def of_an_earlier_release(*_):
        raise QueryFailed("UnknownCall", "not a call of a query")

    async with running() as (_, client):
        monkeypatch.setattr(client, "_replog_hold", of_an_earlier_release)
        seen = []
        EVALUATIONS.clear()
        client.watch(seen.append, FLAGS.all)
        await asyncio.sleep(1)
        await client.call(FLAGS.put, "a", 1)
        await asyncio.sleep(1)

        assert seen == [{}, {"a": 1}]
        assert len(EVALUATIONS) <= 5


@virtual_time
async def test_a_wrong_call_is_refused_at_once():
    async with running() as (_, client):
        with pytest.raises(TypeError, match="and the query next"):
            client.watch(FLAGS.all, print)
        for arguments in [(print, FLAGS.put, "a", 1), (print, FLAGS.get, 1), (dict.clear,) * 2]:
            with pytest.raises(TypeError):
                client.watch(*arguments)
