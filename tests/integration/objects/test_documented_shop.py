"""The guide's shop stores each order and queues its mail together, while its leaders are killed."""

import asyncio
from importlib import import_module

import pytest

import replog
from replog.testing import virtual_time
from tests.docs.test_doc_samples import sample

pytestmark = pytest.mark.long


@virtual_time
async def test_each_order_has_one_mail(tmp_path, monkeypatch):
    (tmp_path / "guide_shop.py").write_text(sample("docs/embedding.md", "self.mails.put"))
    monkeypatch.syspath_prepend(tmp_path)
    objects = import_module("guide_shop").objects
    shop, _ = objects()

    async with replog.testing.cluster(objects) as cluster, cluster.client(timeout=60) as client:
        for delay in range(5):
            leader = await cluster.leader()
            orders = asyncio.gather(*(client.call(shop.order, "tea") for _ in range(6)))
            await asyncio.sleep(delay / 1000)
            cluster.kill(leader, power=True)
            await orders
            await cluster.start(leader)

        await cluster.advance(5)  # a read fails while its node still follows the leader that was killed last
        for node in cluster.nodes.values():
            await node.read_barrier()
            shop, mails = node.state_machine.own_objects
            assert list(shop.orders) == list(range(1, 31))
            assert [job.item for job in mails.jobs.values()] == [f"Order {each}: tea" for each in shop.orders]
