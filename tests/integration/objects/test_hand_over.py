"""A waiter learns of a change within two round trips, on any node.

Time is virtual: a message takes 0.1 to 0.2 ms, a heartbeat comes every 100 ms.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import asynccontextmanager
from functools import partial
from itertools import pairwise
from typing import Any

import pytest

import replog
from replog.client import ReplogClient
from replog.kv.commands import encode_put
from replog.kv.etcd.api import EtcdApi
from replog.kv.store import KeyValueStore
from replog.kv.watch import WatchQueue
from replog.objects import Queue
from replog.testing import virtual_time
from replog.testing.shell import VirtualCluster
from tests.integration.cluster_of_nodes import nodes
from tests.unit.objects.samples import Flags

SECONDS_MAX = 0.0025
PLACES = ("leader", "follower", "client")
User = replog.Node | ReplogClient
JOBS = Queue[str]()


@asynccontextmanager
async def user_at(place: str) -> AsyncIterator[tuple[VirtualCluster, User, User]]:
    """A cluster, a user of it, and another one who is a client."""
    async with VirtualCluster(lambda: [Flags(), Queue[str]()]) as cluster, cluster.client() as other:
        leader = await cluster.leader()
        follower = next(name for name in cluster.nodes if name != leader)
        await other.call(Flags().put, "begun", True)
        if place == "client":
            async with cluster.client() as client:
                yield cluster, client, other
        else:
            yield cluster, cluster.nodes[leader if place == "leader" else follower], other


async def seconds_until(
    wait: Callable[[], Coroutine[Any, Any, object]], change: Callable[[], Awaitable[object]]
) -> float:
    """How long after the beginning of `change` somebody who waits already gets what he wants."""
    clock = asyncio.get_running_loop().time
    task = asyncio.create_task(wait())
    await asyncio.sleep(0.73)
    assert not task.done()
    began = clock()
    await change()
    await task
    return clock() - began


@pytest.mark.long
@pytest.mark.parametrize("place", PLACES)
@virtual_time
async def test_a_lock_goes_from_one_to_the_next_in_two_round_trips(place: str) -> None:
    async with user_at(place) as (_, user, _other):
        times: list[float] = []

        async def use() -> None:
            async with user.lock("hot", ttl=5):
                times.append(asyncio.get_running_loop().time())

        await asyncio.gather(*(use() for _ in range(15)))

        assert max(after - before for before, after in pairwise(times)) < SECONDS_MAX


@pytest.mark.long
@pytest.mark.parametrize("place", PLACES)
@virtual_time
async def test_whoever_waits_for_something_is_told_at_once(place: str) -> None:
    async with user_at(place) as (_, user, other):
        flags = Flags()

        async def follow() -> None:
            await anext(user.changes())

        async def work() -> None:
            async with user.job(JOBS):
                pass

        async def lead(_lease) -> None:
            return

        for wait, change in (
            (lambda: user.wait_for(60, flags.get, "dark"), lambda: other.call(flags.put, "dark", True)),
            (follow, lambda: other.call(flags.put, "light", True)),
            (work, lambda: other.call(JOBS.put, "letter")),
        ):
            assert await seconds_until(wait, change) < 2 * SECONDS_MAX

        async with other.lock("chief") as lease:
            assert lease
            leading = user.lead("chief", lead)
            await asyncio.sleep(0.73)
            released = asyncio.get_running_loop().time()
        await leading
        assert asyncio.get_running_loop().time() - released < 2 * SECONDS_MAX


@virtual_time
async def test_a_watch_at_a_follower_gets_a_write_at_once() -> None:
    apis: dict[str, EtcdApi] = {}

    def serve(node: replog.Node) -> EtcdApi:
        return apis.setdefault(node.config.node_id, EtcdApi(node))

    async with VirtualCluster(KeyValueStore, services=serve) as cluster, cluster.client() as client:
        await client.propose(encode_put(b"begun", b""))
        for name in cluster.nodes:
            queue, write = WatchQueue(apis[name].hub), encode_put(name.encode(), b"")
            watch = queue.watch(name.encode(), b"", 0)

            assert await seconds_until(queue.wait, partial(client.propose, write)) < SECONDS_MAX

            queue.forget(watch)


@pytest.mark.long
@virtual_time
async def test_a_read_at_a_follower_never_waits_for_a_heartbeat() -> None:
    async with user_at("follower") as (_, follower, client):
        flags, clock = Flags(), asyncio.get_running_loop().time
        for number in range(100):
            await client.call(flags.put, str(number), True)
            began = clock()
            assert await follower.read(flags.get, str(number))
            assert clock() - began < 2 * SECONDS_MAX


LOOKS: list[None] = []


class Slow(replog.Replicated):
    """Its query takes 5 ms, which is longer than a slice of background work and its pause."""

    def __init__(self) -> None:
        self.is_done = False

    @replog.command
    def do(self) -> None:
        self.is_done = True

    @replog.query
    def done(self) -> bool:
        LOOKS.append(None)
        time.sleep(0.005)
        return self.is_done


async def test_very_many_who_wait_hold_up_no_heartbeat() -> None:
    state, most_at_once = Slow(), 0

    async def look() -> None:
        nonlocal most_at_once
        while True:
            LOOKS.clear()
            await asyncio.sleep(0)
            most_at_once = max(most_at_once, len(LOOKS))

    async with nodes(1, make_machine=lambda: state) as cluster:
        node = cluster.nodes["n1"]
        looking = asyncio.create_task(look())
        waiting = [asyncio.create_task(node.wait_for(60, state.done)) for _ in range(100)]
        await node.call(state.do)

        assert all(await asyncio.gather(*waiting))
        looking.cancel()

    assert most_at_once < 20  # one group of new waiters, and a few who are evaluated again
