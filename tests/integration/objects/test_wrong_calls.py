"""What is wrong with a call is said at the call, with what was found and what is allowed."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from inspect import isawaitable
from math import inf, nan
from typing import Any

import pytest

import replog
from replog.errors import DeadlineExceeded, Unavailable, UnknownCall, WrongClass
from replog.objects import Counter, Dict, Queue
from replog.testing import virtual_time
from replog.testing.shell import VirtualCluster
from replog.validation.arguments import WrongArgument

QUEUE = Queue[str]()
OF_ALL: dict[str, Callable[[Any, Any], Any]] = {
    "timeout of options": lambda user, found: user.options(timeout=found),
    "max_age of options": lambda user, found: user.options(max_age=found),
    "seconds of wait_for": lambda user, found: user.wait_for(found, QUEUE.has_job),
    "ttl of lock": lambda user, found: user.lock("a", ttl=found),
    "timeout of lock": lambda user, found: user.lock("a", timeout=found),
    "timeout of acquire": lambda user, found: user.lock("a").acquire(timeout=found),
    "limit of semaphore": lambda user, found: user.semaphore("a", found),
    "ttl of lead": lambda user, found: user.lead("a", asyncio.sleep, ttl=found),
    "timeout of wait": lambda user, found: user.barrier("a").wait(found),
    "count of double_barrier": lambda user, found: user.double_barrier("a", found),
    "ttl of double_barrier": lambda user, found: user.double_barrier("a", 2, ttl=found),
    "ttl of job": lambda user, found: user.job(QUEUE, ttl=found),
    "timeout of job": lambda user, found: user.job(QUEUE, timeout=found),
    "since of changes": lambda user, found: user.changes(since=found),
    "timeout of propose": lambda user, found: user.propose(b"x", timeout=found),
    "timeout of propose_many": lambda user, found: user.propose_many([b"x"], timeout=found),
    "timeout of query": lambda user, found: user.query(b"x", timeout=found),
    "max_age of query": lambda user, found: user.query(b"x", max_age=found),
    "timeout of query_with_index": lambda user, found: user.query_with_index(b"x", timeout=found),
    "timeout of read_barrier": lambda user, found: user.read_barrier(timeout=found),
}
OF_NODES: dict[str, Callable[[Any, Any], Any]] = {
    "timeout of lease_read": lambda node, found: node.lease_read(timeout=found),
    "timeout of transfer_leadership": lambda node, found: node.transfer_leadership(timeout=found),
    "timeout of change_membership": lambda node, found: node.change_membership([], timeout=found),
    "timeout of replace_member": lambda node, found: node.replace_member("n1", "n2", timeout=found),
    "timeout of readmit_member": lambda node, found: node.readmit_member("n1", timeout=found),
    "timeout of take_snapshot": lambda node, found: node.take_snapshot(timeout=found),
}


@virtual_time
async def test_a_time_or_count_that_cannot_be_is_refused_by_each_call() -> None:
    async with VirtualCluster(lambda: [Queue[str]()], count=1) as cluster, cluster.client() as client:
        node = cluster.nodes["n1"]
        calls = [(user, *call) for user in (node, client) for call in OF_ALL.items()]
        for user, what, call in [*calls, *((node, *call) for call in OF_NODES.items())]:
            for found in (-1, nan, inf, 1e300, 2**70, 10**400, "5"):
                with pytest.raises(WrongArgument, match=rf"^{what.split()[0]}: found .*, allowed: "):
                    await _done(call(user, found))


async def _done(answer: Any) -> None:
    if isawaitable(answer):
        await answer


@virtual_time
async def test_a_number_that_fits_into_no_message_is_refused_by_the_name_of_its_argument() -> None:
    async with VirtualCluster(lambda: [Queue[str]()], count=1) as cluster, cluster.client() as client:
        node = cluster.nodes["n1"]
        for user in (node, client):
            with pytest.raises(WrongArgument, match=r"^Queue\.put: `priority`: found int, allowed: .* to 2\*\*64 - 1"):
                await user.call(QUEUE.put, "a", priority=2**70)
        with pytest.raises(WrongArgument, match=r"incarnation: found int, allowed: .* to 18446744073709551615"):
            await node.change_membership([replog.UpdateMember(node="n1", incarnation=2**70)])
        with pytest.raises(OverflowError, match="a counter goes from"):
            Counter(2**70)


@virtual_time
async def test_a_call_that_could_never_be_answered_is_refused() -> None:
    async with VirtualCluster(lambda: [Counter()], count=1) as cluster:
        node, counter, foreign = cluster.nodes["n1"], Counter(), Dict[str, int]()

        with pytest.raises(TypeError, match=r"Counter\.inc is a command: use `call`"):
            await node.wait_for(1, counter.inc)
        assert await node.read(counter.get) == 0, "it would have changed the state of this node alone"
        with pytest.raises(UnknownCall, match="no object is called 'Dict'; there are: Counter"):
            await node.wait_for(1, foreign.get, "a")
        with pytest.raises(UnknownCall, match="no object is called 'Dict'; there are: Counter"):
            await anext(node.changes(foreign))
        with pytest.raises(RuntimeError, match="never entered"):
            await node.lock("a").__aexit__(None, None, None)
        with pytest.raises(RuntimeError, match="n1: a node can be started only once"):
            await node.start()


@virtual_time
async def test_who_waits_through_a_client_that_is_closed_or_has_no_cluster_is_told() -> None:
    async with VirtualCluster(lambda: [Queue[str]()], count=1) as cluster:
        node, client = cluster.nodes["n1"], cluster.client()
        await node.barrier("a").create()
        async with node.lock("a"):
            calls = (client.lock("a").acquire(), client.job(QUEUE).__aenter__(), client.barrier("a").wait())
            waiting = [asyncio.create_task(each) for each in calls]
            await asyncio.sleep(1)  # or the feed may report the worker's first `get`
            waiting.append(asyncio.create_task(anext(client.changes(QUEUE))))
            await asyncio.sleep(1)
            await client.close()
            async with asyncio.timeout(5):
                ended = await asyncio.gather(*waiting, return_exceptions=True)
        assert all(isinstance(each, Unavailable) for each in ended), ended

        async with cluster.client() as client:
            cluster.kill("n1")
            with pytest.raises(TimeoutError, match="no leader responded"):
                async with asyncio.timeout(5), client.job(QUEUE, timeout=1):
                    pass


@pytest.mark.long
@virtual_time
async def test_who_gives_up_after_a_second_does_so_without_a_majority_too() -> None:
    async with VirtualCluster(lambda: [Queue[str]()]) as cluster:
        node, clock = cluster.nodes["n1"], asyncio.get_running_loop().time
        await node.call(QUEUE.put, "a")
        cluster.cut("n1")

        for wait in (node.lock("a", timeout=1).acquire(), node.job(QUEUE, timeout=1).__aenter__()):
            began = clock()
            with pytest.raises(TimeoutError):
                await wait
            assert clock() - began < 1.1


class Visits(replog.Replicated):
    def __init__(self) -> None:
        self.count: int = 0

    @replog.query
    def is_new(self) -> bool:
        """It must not do this."""
        self.count += 1
        return False


@virtual_time
async def test_a_query_that_changes_the_state_does_so_in_no_way_to_call_it() -> None:
    visits = Visits()
    async with VirtualCluster(lambda: [Visits()]) as cluster:
        node = cluster.nodes["n1"]
        await cluster.leader()
        await cluster.advance(1)  # a new cluster first agrees on its version
        for call in (node.read, partial(node.wait_for, 5)):
            with pytest.raises(WrongClass, match=r"Visits\.is_new is read-only, and must not change the state"):
                await call(visits.is_new)


@pytest.mark.long
@virtual_time
async def test_who_tries_again_and_again_without_a_majority_leaves_few_tasks_behind() -> None:
    async with VirtualCluster(lambda: [Queue[str]()]) as cluster:
        cluster.cut("n1")
        before = len(asyncio.all_tasks())

        for _ in range(30):
            with pytest.raises(TimeoutError):
                await cluster.nodes["n1"].job(QUEUE, ttl=2, timeout=1).__aenter__()

        assert len(asyncio.all_tasks()) < before + 15


@virtual_time
async def test_who_uses_a_node_that_has_met_no_other_yet_waits_no_longer_than_told() -> None:
    async with VirtualCluster(lambda: [Queue[str]()]) as cluster:
        for name in ("n1", "n2", "n3"):
            cluster.kill(name)
        await cluster.restart("n1")
        clock = asyncio.get_running_loop().time
        began = clock()

        node = cluster.nodes["n1"]
        assert not await node.wait_for(2, QUEUE.has_job)
        assert clock() - began < 2.5

        with pytest.raises(Unavailable, match="has not caught up"):  # its directory may have been wiped
            await node.options(consistency="stale").read(QUEUE.has_job)
        with pytest.raises(Unavailable, match="no leader was known"):
            await node.read(QUEUE.has_job)
        with pytest.raises(DeadlineExceeded):
            await node.options(timeout=1).call(QUEUE.put, "a")
        assert clock() - began < 12
