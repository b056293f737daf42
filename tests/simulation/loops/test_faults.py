"""Processes that run all three loops go through partitions, an outage and a restore."""

import asyncio
import random
from contextlib import AsyncExitStack

import pytest

from replog.testing import virtual_time
from replog.testing.shell import run
from tests.machinery.mutants.planting import Edit, edited
from tests.simulation.loops.support import FLAGS, JOBS, Terms, running
from tests.simulation.restore.test_holds import back_up, isolate_survivor

pytestmark = pytest.mark.long


class Application:
    def __init__(self):
        self.terms, self.caches, self.done = Terms(), {}, set()

    def start(self, host, access):
        async def handle(job):
            await asyncio.sleep(0.2)
            self.done.add(job.item)

        access.lead("cron", self.terms.of(host), ttl=4)
        access.work(JOBS, handle, concurrency=2, ttl=4)
        access.watch(lambda flags: self.caches.update({host: flags}), FLAGS.all)

    async def start_clients(self, cluster, stack, *hosts):
        for host in hosts:
            with cluster.machine(host):
                self.start(host, await stack.enter_async_context(cluster.client()))

    async def check(self, client, number, hosts):
        await client.call(FLAGS.put, "round", number)
        await client.call(JOBS.put, number)
        await asyncio.sleep(6)
        assert {host: self.caches[host] for host in hosts} == dict.fromkeys(hosts, await client.read(FLAGS.all))
        assert number in self.done
        assert (len(self.terms.running), self.terms.most) == (1, 1)


async def partitions(seed):
    chance, application = random.Random(seed), Application()
    async with running(count=3) as (cluster, client), AsyncExitStack() as stack:
        await application.start_clients(cluster, stack, "c1", "c2")
        for name, node in cluster.nodes.items():
            with cluster.machine(name):
                application.start(name, node)
        hosts = {"c1", "c2", *cluster.names}
        await application.check(client, 0, hosts)
        for number in range(1, 7, 2):
            leader = await cluster.leader()
            # A client that is cut off together with its node has no broken connection to notice.
            cut = chance.choice([{leader}, {leader, "c1"}, set(application.terms.running)])
            cluster.cut(*cut)
            await asyncio.sleep(chance.uniform(3, 6))
            await application.check(client, number, hosts - cut)
            cluster.heal()
            await asyncio.sleep(3)
            await application.check(client, number + 1, hosts)


@pytest.mark.parametrize("seed", range(4))
def test_through_partitions_one_leads_and_the_caches_end_current(seed):
    run(partitions(seed), seed=seed)


async def a_watch_leaves_a_node_that_has_lost_its_peers():
    async with running(count=3) as (cluster, client), cluster.client() as watching:
        seen, leader = [], await cluster.leader()
        with cluster.machine("c1"):
            watching.watch(seen.append, FLAGS.all)
        await asyncio.sleep(1)
        cluster.network.part([leader], {*cluster.names} - {leader})
        await client.call(FLAGS.put, "a", 1)
        await asyncio.sleep(6)

        assert seen == [{}, {"a": 1}]


def test_a_watch_leaves_a_node_that_has_lost_its_peers():
    run(a_watch_leaves_a_node_that_has_lost_its_peers(), seed=1)

    mutant = Edit("replog.objects.watchers", "Watchers._follows_cluster", "self._node.has_leader and ", "")
    with edited(mutant), pytest.raises(AssertionError):
        run(a_watch_leaves_a_node_that_has_lost_its_peers(), seed=1)


@virtual_time
async def test_an_outage_of_a_minute_is_logged_once_by_each_process(caplog):
    application = Application()
    async with running(count=3) as (cluster, client), AsyncExitStack() as stack:
        await application.start_clients(cluster, stack, "c1", "c2")
        await application.check(client, 0, {"c1", "c2"})
        for name in cluster.names:
            cluster.kill(name)
        await asyncio.sleep(60)
        assert not application.terms.running

        await cluster.start()
        await asyncio.sleep(4)

        await application.check(client, 1, {"c1", "c2"})
        assert caplog.text.count("the cluster is unavailable") == caplog.text.count("is available again") == 2


@pytest.mark.parametrize(("mark", "count"), [(back_up, 1), (isolate_survivor, 3)])
@virtual_time
async def test_after_a_restore_the_caches_go_back_and_the_tokens_go_on(mark, count):
    application = Application()
    async with running(count=count) as (cluster, client), AsyncExitStack() as stack:
        await application.start_clients(cluster, stack, "c1", "c2")
        await cluster.nodes["n1"].take_snapshot()
        await application.check(client, 0, {"c1", "c2"})
        go_back = await mark(cluster)
        await application.check(client, 1, {"c1", "c2"})

        await go_back()
        await asyncio.sleep(8)

        assert application.caches == {"c1": {"round": 0}, "c2": {"round": 0}}
        await application.check(client, 2, {"c1", "c2"})
        tokens = [token for _, token in application.terms.started]
        assert len(tokens) > 1
        assert tokens == sorted(set(tokens))


@virtual_time
async def test_closing_in_an_outage_is_prompt():
    application = Application()
    async with running() as (cluster, client):
        application.start("local", client)
        await client.call(JOBS.put_all, list(range(100)))
        await asyncio.sleep(1)
        cluster.cut("n1")
        await asyncio.sleep(1)

        async with asyncio.timeout(3.1):
            await client.close()

        assert not application.terms.running
        await asyncio.sleep(5)
