"""A `DiskStateMachine` answers slow queries from a thread of its own, with `start_query`."""

import asyncio
from concurrent.futures import Future
from contextlib import asynccontextmanager

import pytest

from replog import Node, ReplogClient
from replog.errors import QueryFailed
from tests.integration.nodes.test_sqlite_nodes import configs, until
from tests.unit.testing.test_machine_crashes import OneFile


class Deferring(OneFile):
    """The test completes the futures, in place of an executor."""

    def __init__(self):
        super().__init__()
        self.started = {}

    def start_query(self, request):
        if request == b"quick":
            return b"at once"
        return self.started.setdefault(request, Future())

    def queries_at_once(self, requests):
        return len(requests)


@asynccontextmanager
async def served(directory, caller):
    cluster, (config,) = configs(directory, 1)
    async with Node(cluster, config, Deferring()) as node, ReplogClient([config.bind_address], timeout=60) as client:
        asked = node if caller == "embedded" else client
        assert await asked.query(b"quick") == b"at once"
        yield node, asked


@pytest.mark.parametrize("caller", ["embedded", "client"])
async def test_commands_are_applied_while_queries_wait_and_each_gets_its_own_outcome(tmp_path, caller):
    async with served(tmp_path, caller) as (node, asked):
        requests = b"quick", b"slow", b"raises", b"text", b"cancelled"
        queries = asyncio.gather(*map(asked.query, requests), return_exceptions=True)
        started = node.state_machine.started
        await until(lambda: len(started) == 4)
        assert await node.propose(b"1")
        assert not queries.done()

        started[b"slow"].set_result(bytearray(b"at last"))
        started[b"raises"].set_exception(KeyError("no such row"))
        started[b"text"].set_result("not bytes")
        started[b"cancelled"].cancel()
        quick, slow, raised, text, cancelled = await queries

    assert (quick, slow) == (b"at once", b"at last")
    assert type(raised) is (KeyError if caller == "embedded" else QueryFailed)
    assert "no such row" in str(raised)
    assert (text.kind, cancelled.kind) == ("TypeError", "CancelledError")


async def test_a_query_that_its_caller_gives_up_is_cancelled(tmp_path):
    async with served(tmp_path, "embedded") as (node, _):
        query = asyncio.ensure_future(node.query(b"slow"))
        await until(lambda: node.state_machine.started)
        await node.propose(b"1")
        query.cancel()
        await until(node.state_machine.started[b"slow"].cancelled)
        assert await node.query(b"quick") == b"at once"
