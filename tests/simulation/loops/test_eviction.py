"""An operator sees the locks and queues, and takes a lock from its holder."""

import asyncio
import json
import os
import socket

import pytest

from replog.security.identity import ClientRole
from replog.testing import virtual_time
from replog.testing.shell import run
from replog.testing.shell.routes import call_route
from tests.machinery.mutants.planting import Edit, edited
from tests.simulation.loops.support import JOBS, Terms, running


async def ask(cluster, method, target, role=ClientRole.ADMIN):
    status, body = await call_route(cluster.nodes["n1"], method, target, b"", role, {})
    return status, json.loads(body)


@virtual_time
async def test_the_list_has_holders_waiters_and_depths():
    async with running() as (cluster, client), client.semaphore("b", 2) as lease:
        terms = Terms()
        for name in ("ann", "bob"):
            client.lead("a", terms.of(name), identifier=name)
            await asyncio.sleep(0.3)
        await client.call(JOBS.put_all, [1, 2, 3])
        await client.call(JOBS.put_later, 4, 60_000)
        await client.call(JOBS.get)

        status, found = await ask(cluster, "GET", "/v1/locks", ClientRole.READER)

        assert status == 200
        assert [
            (it["name"], [each["identifier"] for each in it["holders"]], it["waiters"]) for it in found["locks"]
        ] == [
            ("a", ["ann"], ["bob"]),
            ("b", [f"{socket.gethostname()}:{os.getpid()}"], []),
        ]
        assert found["locks"][1]["holders"][0]["token"] == lease.token
        assert found["queues"] == [{"name": "Queue", "ready": 2, "running": 1, "delayed": 1, "failed": 0}]
        assert [each["name"] for each in (await ask(cluster, "GET", "/v1/locks?limit=1"))[1]["locks"]] == ["a"]


@virtual_time
async def test_a_monitor_sees_numbers_and_no_name_of_a_lock():
    async with running() as (cluster, client), client.lock("ann@example.com"):
        sample = await cluster.nodes["n1"]._endpoints._status_page.sample()

        assert json.loads(sample)["service"]["locks"] == 1
        assert "example.com" not in sample
        assert (await ask(cluster, "GET", "/v1/locks", ClientRole.MONITOR))[0] == 403


async def an_evicted_leader_stops_before_its_successor_starts():
    async with running() as (cluster, client):
        terms = Terms()
        for name in ("ann", "bob"):
            client.lead("cron", terms.of(name), ttl=3, identifier=name)
            await asyncio.sleep(0.3)

        status, found = await ask(cluster, "POST", "/v1/locks/evict?name=cron")
        await asyncio.sleep(1.5)

        assert (status, found["evicted"]["identifier"]) == (200, "ann")
        assert (terms.started, terms.most) == ([("ann", 1), ("bob", 2)], 1)
        assert await client.lock("cron").contenders() == ["bob", "ann"]


def test_an_evicted_leader_stops_before_its_successor_starts():
    run(an_evicted_leader_stops_before_its_successor_starts(), seed=1)

    mutant = Edit("replog.objects.lock_routes", "LockRoutes._evict", "locks_stub().revoke", "locks_stub().leave")
    with edited(mutant), pytest.raises(AssertionError):
        run(an_evicted_leader_stops_before_its_successor_starts(), seed=1)


@virtual_time
async def test_a_holder_that_never_lets_go_is_replaced_after_its_ttl():
    async with running() as (cluster, client):
        stuck = await client.lock("a", ttl=3).acquire()

        await ask(cluster, "POST", "/v1/locks/evict?name=a")

        async with client.lock("a", timeout=3.5) as lease:
            assert not stuck
            assert lease.token > stuck.token


@pytest.mark.parametrize("was_revoked", [False, True])
@virtual_time
async def test_an_immediate_eviction_does_not_wait_for_a_long_ttl(was_revoked):
    async with running() as (cluster, client):
        stuck = await client.lock("a", ttl=3600).acquire()
        if was_revoked:
            await ask(cluster, "POST", "/v1/locks/evict?name=a")

        assert (await ask(cluster, "POST", f"/v1/locks/evict?name=a&now=true&token={stuck.token}"))[0] == 200

        async with client.lock("a", timeout=0) as lease:
            assert lease.token > stuck.token
            await stuck.release()
            assert len(await client.lock("a").lease_holders()) == 1


@virtual_time
async def test_a_wrong_eviction_changes_nothing():
    async with running() as (cluster, client), client.semaphore("s", 2), client.semaphore("s", 2):
        for query, status in {
            "": 400,
            "name=x": 409,
            "name=s": 400,
            "name=s&token=9": 409,
            "name=s&token=²": 400,
        }.items():
            assert (await ask(cluster, "POST", f"/v1/locks/evict?{query}"))[0] == status, query
        assert (await ask(cluster, "POST", "/v1/locks/evict?name=s&token=1", ClientRole.WRITER))[0] == 403

        (listed,) = (await ask(cluster, "GET", "/v1/locks"))[1]["locks"]
        assert [each["is_revoked"] for each in listed["holders"]] == [False, False]


@virtual_time
async def test_while_a_rollback_is_possible_only_an_immediate_eviction_is_logged():
    async with running(node_options={"cluster_version_max": 16}) as (cluster, client):
        lease = await client.lock("a").acquire()
        before = cluster.nodes["n1"].applied_index

        assert (await ask(cluster, "POST", "/v1/locks/evict?name=a"))[1]["error"]["type"] == "UpgradePending"
        assert cluster.nodes["n1"].applied_index == before
        assert (await ask(cluster, "POST", "/v1/locks/evict?name=a&now=true"))[0] == 200
        await lease.release()
