"""A long query of the native API yields to the event loop, on every path to the state machine."""

from __future__ import annotations

import asyncio
from unittest.mock import patch

import pytest

from replog.errors import QueryFailed
from replog.kv import KeyValueStore
from replog.kv.commands import Range, Transaction, decode_answer, encode_get, encode_put, encode_query
from replog.net.scheduling import TaskBudget
from replog.testing import cluster, virtual_time
from tests.unit.kv.steps import tiny_steps

KEYS = [b"k%02d" % each for each in range(40)]
ALL = encode_query(Range(key=b"k", end=b"l"))


async def next_millisecond(_):
    await asyncio.sleep(0.001)


def one_step_a_millisecond():
    return patch.multiple(TaskBudget, is_left=False, wait=next_millisecond)


@pytest.mark.parametrize("consistency", ["linearizable", "stale"])
@pytest.mark.parametrize("via", ["node", "client"])
@virtual_time
async def test_writes_are_served_during_a_long_range_and_it_does_not_see_them(via, consistency):
    async with cluster(KeyValueStore, size=1) as nodes, nodes.client() as client:
        node = nodes.nodes["n1"]
        user = client if via == "client" else node
        await user.propose_many([encode_put(key, b"old") for key in KEYS])

        with tiny_steps(), one_step_a_millisecond():
            reading = asyncio.gather(*(user.query(each, consistency) for each in (encode_get(KEYS[0]), ALL)))
            while not node.state_machine.versions._pins:
                await next_millisecond(None)
            await node.propose(encode_put(KEYS[-1], b"new"))
            assert not reading.done()
            value, answer = await reading

        assert value.endswith(b"old")
        assert [(item.key, item.value) for item in decode_answer(answer).result.items] == [(k, b"old") for k in KEYS]
        assert not node.state_machine.versions._pins


@pytest.mark.parametrize("consistency", ["linearizable", "stale"])
@virtual_time
async def test_a_cancelled_range_releases_its_revision(consistency):
    async with cluster(KeyValueStore, size=1) as nodes:
        node = nodes.nodes["n1"]
        await node.propose_many([encode_put(key, b"") for key in KEYS])

        with tiny_steps(), one_step_a_millisecond():
            reading = asyncio.create_task(node.query(ALL, consistency))
            await asyncio.sleep(0.005)
            assert node.state_machine.versions._pins
            reading.cancel()
            await asyncio.sleep(0.002)

            assert not node.state_machine.versions._pins


@pytest.mark.parametrize("via", ["node", "client"])
@virtual_time
async def test_writes_are_served_during_a_read_only_transaction_and_it_does_not_see_them(via):
    request = encode_query(Transaction([], [Range(key=b"k", end=b"l")], []))
    async with cluster(KeyValueStore, size=1) as nodes, nodes.client() as client:
        node = nodes.nodes["n1"]
        await client.propose_many([encode_put(key, b"old") for key in KEYS])

        with tiny_steps(), one_step_a_millisecond():
            reading = asyncio.ensure_future((client if via == "client" else node).query(request))
            while not node.state_machine.versions._pins and not reading.done():
                await next_millisecond(None)
            await node.propose(encode_put(KEYS[-1], b"new"))
            assert not reading.done()
            (found,) = decode_answer(await reading).result.results

        assert [(item.key, item.value) for item in found.items] == [(key, b"old") for key in KEYS]
        assert not node.state_machine.versions._pins


@virtual_time
async def test_a_transaction_that_is_refused_in_a_later_step_fails_alone():
    request = encode_query(Transaction([], [Range(key=b"k", end=b"l"), Range(key=b"k", revision=999)], []))
    async with cluster(KeyValueStore, size=1) as nodes, nodes.client() as client:
        await client.propose(encode_put(b"k", b"v"))

        refused, value = await asyncio.gather(*map(client.query, (request, encode_get(b"k"))), return_exceptions=True)

        assert (type(refused), refused.kind) == (QueryFailed, "RevisionInFuture")
        assert value.endswith(b"v")


@virtual_time
async def test_a_subclass_still_gets_every_query_and_command():
    class Shouting(KeyValueStore):
        def query(self, request):
            return super().query(request) + b"!"

        def apply_batch(self, *arguments):
            return [result + b"!" for result in super().apply_batch(*arguments)]

    async with cluster(Shouting, size=1) as nodes:
        assert (await nodes.nodes["n1"].propose(encode_put(b"k", b""))).endswith(b"!")
        assert (await nodes.nodes["n1"].query(ALL)).endswith(b"!")
