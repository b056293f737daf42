"""`lead` runs its function in one process at a time, and always stands again."""

import asyncio
from contextlib import suppress
from functools import partial

import pytest

import replog
from replog.errors import ClientClosed, NodeStopped
from replog.testing import virtual_time
from tests.simulation.loops.support import Terms, now, running


@pytest.mark.long
@virtual_time
async def test_a_leader_that_is_cut_off_stops_before_its_successor_starts_and_stands_again():
    async with running() as (cluster, _), cluster.client() as first, cluster.client() as second:
        terms = Terms()
        for host, client in (("c1", first), ("c2", second)):
            with cluster.machine(host):
                client.lead("cron", terms.of(host), ttl=2)
            await asyncio.sleep(0.5)

        cluster.cut("c1")
        await asyncio.sleep(4)
        cluster.heal()
        await asyncio.sleep(8)
        await second.close()
        await asyncio.sleep(0.1)  # well within the ttl, since closing resigns

        assert [name for name, _ in terms.started] == ["c1", "c2", "c1"]
        assert [token for _, token in terms.started] == sorted({token for _, token in terms.started})
        assert terms.most == 1


async def pause(seconds, _):
    await asyncio.sleep(seconds)


async def raises(_):
    raise ValueError("no report")


async def awaits_a_cancelled_task(_):
    (task := asyncio.create_task(asyncio.sleep(1))).cancel()
    await task


async def fails_in_a_task_group(lease):
    async with asyncio.TaskGroup() as tasks:  # before Python 3.13, this leaves its task marked as cancelling
        tasks.create_task(raises(lease))


async def uses_another_closed_client(_):
    raise ClientClosed


@pytest.mark.parametrize(
    "function", [raises, awaits_a_cancelled_task, fails_in_a_task_group, uses_another_closed_client]
)
@virtual_time
async def test_a_failing_function_is_logged_and_runs_again_with_backoff(function, caplog):
    async with running() as (_, client):
        starts = []

        async def lead(lease):
            starts.append(now())
            await function(lease)

        task = client.lead("cron", lead)
        await asyncio.sleep(8)

        assert not task.done()
        assert 6 <= len(starts) <= 8
        assert starts[-1] - starts[-2] > 1
        failures = [each for each in caplog.records if "lead('cron') has failed" in each.getMessage()]
        assert len(failures) == len(starts)
        assert all(each.exc_info for each in failures)


@virtual_time
async def test_a_function_that_swallows_a_cancellation_gets_another_and_keeps_the_lock_until_it_ends():
    async with running() as (_, client):
        ended = []

        async def stubborn(_):
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(100)
            try:
                await asyncio.sleep(100)
            finally:
                ended.append(now())

        task = client.lead("cron", stubborn)
        await asyncio.sleep(1)
        task.cancel()

        async with client.lock("cron", timeout=3):
            assert ended
        assert task.cancelled()


@virtual_time
async def test_the_loop_ends_and_resigns_when_its_function_returns():
    async with running() as (_, client):
        assert await client.lead("cron", partial(pause, 1)) is None
        assert await client.lock("cron").contenders() == []


@pytest.mark.parametrize("seconds", [0, 1])
@pytest.mark.parametrize("is_embedded", [False, True])
@virtual_time
async def test_closing_ends_the_leader_and_the_candidates_quietly(is_embedded, seconds, caplog):
    async with running() as (cluster, client):
        access, terms = cluster.nodes["n1"] if is_embedded else client, Terms()
        tasks = [access.lead("cron", terms.of(number)) for number in range(2)]
        if seconds:
            await asyncio.sleep(seconds)
        began = now()

        await (cluster.stop() if is_embedded else client.close())

        assert [each.result() for each in tasks] == [None, None]
        assert now() - began < 0.5
        assert not terms.running
        assert "lead(" not in caplog.text


@virtual_time
async def test_a_loop_that_is_closed_while_it_steps_down_does_not_stand_again():
    async with running() as (cluster, client):
        starts, is_stepping_down = [], asyncio.Event()

        async def lead(lease):
            starts.append(lease.token)
            try:
                await asyncio.sleep(100)
            finally:
                is_stepping_down.set()
                await asyncio.sleep(0.5)

        task = client.lead("cron", lead, ttl=2)
        await asyncio.sleep(1)
        await cluster.skip(60)
        await is_stepping_down.wait()

        await client.close()

        assert (len(starts), task.result()) == (1, None)


@virtual_time
async def test_a_function_may_close_its_own_client():
    async with running() as (_, client):

        async def close(_):
            await client.close()

        await client.lead("cron", close)

        with pytest.raises(ClientClosed):
            await client.read_barrier()


@virtual_time
async def test_a_loop_on_a_dead_node_ends_with_its_error(caplog):
    async with running() as (cluster, _):
        terms = Terms()
        task = cluster.nodes["n1"].lead("cron", terms.of("n1"), ttl=2)
        await asyncio.sleep(1)
        cluster.kill("n1")

        with pytest.raises(NodeStopped):
            await task
        assert not terms.running
        assert "lead('cron') has ended" in caplog.text


async def generates(_):
    yield


@virtual_time
async def test_a_function_that_can_never_work_is_refused():
    async with running() as (_, client):
        for function, problem in [
            (pause, r"pause takes \(seconds, _\), but must take \(lease\)"),
            (None, "without calling it"),
            (generates, "has a `yield`"),
            (lambda _: pytest.fail("it would block the event loop"), "must be an `async def`"),
        ]:
            with pytest.raises(TypeError, match=problem):
                client.lead("cron", function)
        with pytest.raises(TypeError, match="ttl"):
            client.lead("cron", raises, ttl=0)


def test_a_loop_needs_an_event_loop():
    with pytest.raises(RuntimeError, match="lifespan"):
        replog.ReplogClient(["127.0.0.1:1"], tls="").lead("cron", raises)
