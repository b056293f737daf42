"""From cluster version 16 on, a leader keeps the order of a session. Its bytes do not change."""

import asyncio
import json

import pytest

from replog.errors import Busy
from replog.replica.sessions.format import SessionChange, SessionOperation, decode_changes, encode_changes
from replog.rpc import client_pb2 as pb
from replog.testing.shell import VirtualCluster
from replog.types import Numbers
from tests import ROOT
from tests.simulation.test_order import Journal
from tests.unit.events.test_client import virtual

FIXTURE = json.loads((ROOT / "tests/data/compat/ordered-session-16.json").read_text())
SESSION = 2**63 + 1


def test_the_bytes_of_an_ordered_request_and_of_an_abandonment():
    request = pb.Propose(commands=[b"c"], session=SESSION, first_number=9, is_ordered=True, after=4)
    change = SessionChange(SessionOperation.ABANDON, SESSION, 8)

    assert request.SerializeToString().hex() == FIXTURE["request"]
    assert (encode_changes([change]).hex(), decode_changes(bytes.fromhex(FIXTURE["entry"]))) == (
        FIXTURE["entry"],
        [change],
    )


@pytest.mark.parametrize(("is_ordered", "expected"), [(False, [1, 5, 3, 2]), (True, [1, 3])])
@virtual
async def test_a_gap_is_refused_and_an_abandoned_number_stays_unused_also_after_a_restart(is_ordered, expected):
    async def send(number, after):
        numbers = Numbers(SESSION, number, opens=True, is_ordered=is_ordered, after=after)
        return await cluster.nodes["n1"]._group.writes.propose_local([b"a %d" % number], numbers)

    async with VirtualCluster(Journal, count=1) as cluster:
        await asyncio.sleep(3)
        await send(1, 0)
        refusal, _ = await asyncio.gather(send(5, 4), send(3, 1), return_exceptions=True)
        await cluster.nodes["n1"].take_snapshot()
        await cluster.restart("n1")
        await cluster.leader()

        await send(2, 1)

        assert isinstance(refusal, Busy) == is_ordered
        assert json.loads(await cluster.nodes["n1"].query(b"")) == {"a": expected}
