"""A server rarely collects garbage, so whatever a reference cycle holds stays for a long time."""

import asyncio
import gc
import weakref

import pytest

from replog.config import MIB
from replog.errors import Busy
from tests.integration.backup.support import shipped
from tests.integration.cluster_of_nodes import nodes, until


@pytest.fixture(autouse=True)
def _no_collections():
    gc.disable()
    yield
    gc.enable()


class Outcome:
    """Waits for a proposal as a client's session does, and keeps no error."""

    kind = None

    def done(self):
        return self.kind is not None

    def set_result(self, outcome):
        self.kind = type(outcome)

    set_exception = set_result


@pytest.mark.long
async def test_a_proposal_that_backpressure_refuses():
    async with nodes(1, uncommitted_bytes_max=MIB) as cluster:
        node = await cluster.leader()
        outcomes = [Outcome() for _ in range(5)]
        for outcome in outcomes:
            node._group.writes.propose_for(outcome, [bytes(MIB - 1000)], None)
        await until(lambda: all(outcome.done() for outcome in outcomes))
        refused = [weakref.ref(outcome) for outcome in outcomes if outcome.kind is Busy]
        assert refused

        del outcome
        outcomes.clear()
        await node.propose(b"the next turn")
        await asyncio.sleep(0)
        assert not any(each() for each in refused)


async def test_the_backup_state_of_an_earlier_leadership(tmp_path):
    async with nodes(2, backup_to=tmp_path, backup_interval_seconds=0.01) as cluster:
        await shipped(first := await cluster.leader())
        tenure = weakref.ref(first._shipper._tenure)

        await first.transfer_leadership()
        await until(lambda: first._shipper._tenure is None)
        await (await cluster.leader()).transfer_leadership()
        await until(lambda: first._shipper._tenure is not None)
        assert tenure() is None
