"""With unchanged code, no sequence of routine operations stops a node or raises an alert."""

from __future__ import annotations

import asyncio
import random

import pytest

from replog.testing.shell import run
from tests.simulation.audit.support import SHORT_LOG, Counters, as_custom, as_object
from tests.simulation.disks.support import until


async def routine(kind, founders, seed):
    rng = random.Random(seed)
    cluster = Counters(kind, founders + 1, **SHORT_LOG)
    *members, joiner = cluster.names
    cluster.joiners, total = {joiner}, 0

    def check():
        for node in cluster.nodes.values():
            assert node.failure is None
            assert not node.status().divergences
            assert not [each for each in node.status().repair_counts if each.startswith("state_")]

    async def start(names):
        if missing := [name for name in names if name not in cluster.nodes]:
            await cluster.start(*missing)

    try:
        await start(members)
        for _ in range(5):
            if rng.random() < 0.5:
                await cluster.add(*[0] * 120)
                await cluster.nodes[await cluster.leader()].take_snapshot()
            if joiner not in members and rng.random() < 0.25:
                await cluster.join(joiner)
                members.append(joiner)
                await asyncio.sleep(5)
            await cluster.add(1)
            total += 1
            check()
            for name in rng.sample(sorted(cluster.nodes), rng.choice([1, len(cluster.nodes)])):
                if rng.random() < 0.25:
                    await cluster.stop(name)
                else:
                    cluster.kill(name, power=rng.random() < 0.3)
            await start(rng.sample(members, len(members) // 2 + 1))
            await asyncio.sleep(rng.choice([1, 5]))
        await start(members)
        trusts = [node._group.owner.replica.state.trust.verification for node in cluster.nodes.values()]
        await asyncio.sleep(3)
        assert await cluster.totals() == {total}
        await until(lambda: not any(each.late_from or each.doubt for each in trusts), "all are trusted")
        check()
    finally:
        cluster.kill_all()


@pytest.mark.parametrize(("kind", "founders", "seed"), [(as_object, 3, 12), (as_custom, 2, 11)])
def test_restarts_joins_and_snapshots_go_unnoticed(kind, founders, seed):
    run(routine(kind, founders, seed), seed=seed)
