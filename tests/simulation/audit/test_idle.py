"""The empty entries that a pending timer causes do not keep a node from counting as idle."""

from __future__ import annotations

import asyncio

from tests.simulation.audit.support import Counters, as_custom
from tests.simulation.disks.support import virtual

SLOW = {"tick_ms": 100, "heartbeat_ticks": 15, "election_timeout_ticks_min": 60, "election_timeout_ticks_max": 90}


def with_timer(rule):
    class Waiting(type(as_custom(rule))):
        def wakes_at(self):
            return 10**9

    return Waiting()


@virtual
async def test_points_and_applied_marks_continue_with_a_long_heartbeat():
    async with Counters(with_timer, 3, SLOW) as cluster:
        await asyncio.sleep(30)
        index = await cluster.add(1)
        await asyncio.sleep(10)

        replicas = [node._group.owner.replica for node in cluster.nodes.values()]
        assert min(each.applied_index for each in replicas) > index + 5
        found = [
            (each.state.auditor.points._idle_point.at > index, each.state.floor._marked > index) for each in replicas
        ]
        assert found == [(True, True)] * 3
