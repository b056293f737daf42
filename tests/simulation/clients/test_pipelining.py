"""Single scenarios in which a caller's commands could swap places. `test_order.py` mixes faults."""

import asyncio
import json
from contextlib import suppress

import pytest

from replog.client import requests
from replog.client.call import Call
from replog.client.futures import ignore_error
from replog.errors import DiskFull, OutcomeUnknown, ProposalTooLarge, Unavailable
from replog.objects import Counter
from replog.service.leases.renewals import is_renewing
from replog.testing.shell import VirtualCluster
from tests.simulation.test_order import Journal
from tests.unit.events.test_client import virtual


async def applied(access):
    return json.loads(await access.query(b"")).get("a", [])


async def started(*coroutines):
    tasks = [asyncio.ensure_future(each) for each in coroutines]
    await asyncio.sleep(0)
    return tasks


async def caller_of(cluster, client, kind):
    leader = await cluster.leader()
    await asyncio.sleep(1)
    follower = next((node for name, node in cluster.nodes.items() if name != leader), None)
    caller = {"client": client, "leader": cluster.nodes[leader], "follower": follower}[kind]
    await caller.propose(b"warm-up 0")
    return caller


@pytest.mark.parametrize("kind", ["client", "leader", "follower"])
@virtual
async def test_commands_that_start_in_different_ways_keep_their_order(kind):
    async with VirtualCluster(Journal) as cluster, cluster.client() as client:
        caller = await caller_of(cluster, client, kind)

        tasks = await started(
            caller.propose(b"a 0"),
            caller.propose(b"a 1", timeout=5),
            caller.propose_many([b"a 2", b"a 3"]),
            caller.propose(b"a 4"),
        )
        tasks.append(caller.submit(b"a 5"))
        await caller.propose(b"a 6")

        await asyncio.gather(*tasks)
        assert await applied(caller) == list(range(7))


@pytest.mark.parametrize("kind", ["client", "follower"])
@virtual
async def test_submitted_commands_keep_their_order_when_the_leader_dies(kind):
    async with VirtualCluster(Journal) as cluster, cluster.client() as client:
        caller, futures = await caller_of(cluster, client, kind), []
        for number in range(70):
            futures.append(caller.submit(b"a %d" % number))
            await asyncio.sleep(0.002)
            if number == 55:
                cluster.kill(await cluster.leader())

        await asyncio.gather(*futures)

        assert await applied(caller) == list(range(70))


@virtual
async def test_several_batches_are_in_flight_on_a_slow_link():
    async with VirtualCluster(Journal, count=1) as cluster, cluster.client() as client:
        with cluster.machine("far"):
            await client.propose(b"warm-up 0")
        cluster.network.link("far", "n1").change(latency_seconds=0.2)
        clock, futures = asyncio.get_running_loop().time, []
        began = clock()

        for number in range(50):
            futures.append(client.submit(b"a %d" % number))
            await asyncio.sleep(0.001)
        await asyncio.gather(*futures)

        assert clock() - began < 0.3


@virtual
async def test_a_later_command_waits_for_all_parts_of_a_large_batch(monkeypatch):
    monkeypatch.setattr(requests, "_PART_ITEMS_MAX", 2)
    async with VirtualCluster(Journal, count=1) as cluster, cluster.client() as client:
        (many,) = await started(client.propose_many([b"a %d" % each for each in range(5)]))

        await client.propose(b"a 5")

        assert (await many, await applied(client)) == ([b"0", b"1", b"2", b"3", b"4"], list(range(6)))


@pytest.mark.parametrize("is_cancelled", [False, True])
@virtual
async def test_the_rest_of_a_large_batch_that_has_ended_is_not_sent(is_cancelled, monkeypatch):
    monkeypatch.setattr(requests, "_PART_ITEMS_MAX", 1)
    async with VirtualCluster(Journal, count=1) as cluster, cluster.client() as client:
        (many,) = await started(client.propose_many([b"a 0", b"a 1 " + bytes(0 if is_cancelled else 2 << 20), b"a 2"]))
        if is_cancelled:
            many.cancel()

        await client.propose(b"a 3")

        assert many.cancelled() or isinstance(many.exception(), ProposalTooLarge)
        assert await applied(client) == [0, 3][not is_cancelled :]


@virtual
async def test_the_order_holds_when_the_session_expires_under_batches_in_flight():
    async with VirtualCluster(Journal, count=1) as cluster, cluster.client() as client:
        with cluster.machine("far"):
            await client.propose(b"warm-up 0")
        cluster.network.link("far", "n1").change(latency_seconds=0.01)
        cluster.nodes["n1"]._group.owner.replica.state.applier.sessions.end_all()
        futures = []

        for number in range(60):
            futures.append(client.submit(b"a %d" % number))
            await asyncio.sleep(0.001)
        await asyncio.gather(*futures)

        assert await applied(client) == list(range(60))


@virtual
async def test_a_command_that_has_only_waited_behind_another_is_known_not_to_be_applied():
    async with VirtualCluster(Journal, count=1) as cluster, cluster.client(timeout=20) as client:
        with cluster.machine("far"):
            await client.propose(b"warm-up 0")
        cluster.silence("n1", "far")
        first = client.submit(b"a 0")
        await asyncio.sleep(0.1)
        await cluster.stop("n1")
        cluster.heal()
        await asyncio.sleep(1)

        with pytest.raises(Unavailable, match="no leader was reached"):
            await client.propose(b"a 1", timeout=1)
        await cluster.start("n1")

        assert (await first, await applied(client)) == (b"0", [0])


@virtual
async def test_closing_the_client_ends_the_commands_that_wait():
    async with VirtualCluster(Journal, count=1) as cluster, cluster.client() as client:
        await cluster.stop("n1")
        futures = [await asyncio.sleep(0.1, client.submit(b"a %d" % each)) for each in range(3)]

        await client.close()

        assert all(isinstance(each.exception(), Unavailable | OutcomeUnknown) for each in futures)


class Deletes(Journal):
    def frees_space(self, command):
        return command.startswith(b"delete")


async def with_full_disk(cluster, client):
    with cluster.machine("far"):
        await client.propose(b"warm-up 0")
    cluster.disks["n1"].free_bytes = 200_000
    await asyncio.sleep(3)
    with suppress(DiskFull):
        while True:
            await client.propose(b"a 0")


@pytest.mark.long
@virtual
async def test_writes_that_a_full_disk_refuses_add_nothing_to_the_log():
    async with VirtualCluster(Deletes, count=1) as cluster, cluster.client() as client:
        await with_full_disk(cluster, client)
        last_index = cluster.nodes["n1"].status().last_index

        for _ in range(50):
            with pytest.raises(DiskFull):
                await client.propose(b"a 0")

        assert cluster.nodes["n1"].status().last_index == last_index


@pytest.mark.long
@virtual
async def test_a_deletion_does_not_queue_behind_writes_that_a_full_disk_refuses():
    async def write():
        while True:
            client.submit(b"a 0").add_done_callback(ignore_error)
            await asyncio.sleep(0.01)

    async with VirtualCluster(Deletes, count=1) as cluster, cluster.client() as client:
        await with_full_disk(cluster, client)
        cluster.network.link("far", "n1").change(latency_seconds=0.03)
        writing = asyncio.create_task(write())

        for _ in range(5):
            await asyncio.sleep(0.503)
            assert await asyncio.wait_for(client.propose(b"delete 1"), 0.3) == b"1"
        writing.cancel()


@virtual
async def test_a_lock_is_renewed_between_the_parts_of_a_large_batch(monkeypatch):
    monkeypatch.setattr(requests, "_PART_ITEMS_MAX", 1)
    async with VirtualCluster(Counter, count=1) as cluster, cluster.client(timeout=60) as client:
        with cluster.machine("far"):
            await client.read_barrier()
        cluster.network.link("far", "n1").change(latency_seconds=0.1)

        async with client.lock("import", ttl=2) as lease:
            await client.propose_many([b"an unknown command"] * 50)

            assert lease


@virtual
async def test_a_leaders_renewal_does_not_wait_behind_its_own_batches():
    async def renew():
        is_renewing.set(True)
        await node.propose(b"a 1")

    async with VirtualCluster(Journal, count=1) as cluster:
        node = await caller_of(cluster, None, "leader")

        await asyncio.gather(node.propose_many([b"a 0"]), renew())

        assert await applied(node) == [1, 0]


@virtual
async def test_a_new_leader_that_cannot_dial_its_own_address_goes_on_after_its_forwarded_commands():
    async def propose(name, command, timeout):
        with cluster.machine(name):
            task = asyncio.create_task(cluster.nodes[name].propose(command, timeout=timeout))
        return await task

    async with VirtualCluster(Journal) as cluster:
        leader = await cluster.leader()
        followers = [name for name in cluster.names if name != leader]
        for name in followers:
            cluster.network.link(name, name).change(refuse=True)
            await propose(name, b"warm-up 0", 20)
        cluster.kill(leader)
        await asyncio.gather(*(propose(name, b"b 0", 0.01) for name in followers), return_exceptions=True)

        assert await propose(await cluster.leader(), b"a 1", 5) == b"1"


@virtual
async def test_callers_with_different_timeouts_share_batches(monkeypatch):
    sizes, take = [], Call.take
    monkeypatch.setattr(Call, "take", lambda call, request: sizes.append(len(call.items)) or take(call, request))
    async with VirtualCluster(Journal, count=1) as cluster, cluster.client() as client:
        await client.propose(b"warm-up 0")
        sizes.clear()

        await asyncio.gather(*(client.propose(b"a %d" % each, timeout=(5, None, 2)[each % 3]) for each in range(90)))

        assert sizes == [1, 89]
        assert await applied(client) == list(range(90))


@virtual
async def test_a_command_whose_shorter_timeout_has_passed_unsent_leaves_its_batch():
    async with VirtualCluster(Journal, count=1) as cluster, cluster.client(timeout=30) as client:
        await cluster.stop("n1")
        first, short, last = await started(
            client.propose(b"a 0"), client.propose(b"a 1", timeout=1), client.propose(b"a 2")
        )

        with pytest.raises(Unavailable):
            await asyncio.wait_for(short, 1.1)
        await cluster.start("n1")

        assert (await first, await last, await applied(client)) == (b"0", b"2", [0, 2])


@pytest.mark.long
@virtual
async def test_a_renewal_shares_no_batch_with_writes_that_a_full_disk_refuses():
    async def renew():
        is_renewing.set(True)
        return await client.propose(b"delete 1", timeout=20)

    async with VirtualCluster(Deletes, count=1) as cluster, cluster.client() as client:
        await with_full_disk(cluster, client)

        writes = client.propose(b"a 0", timeout=30), renew(), client.propose(b"a 0")

        assert (await asyncio.gather(*writes, return_exceptions=True))[1] == b"1"
