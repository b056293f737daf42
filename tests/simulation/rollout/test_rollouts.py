"""Every order of restarts keeps the acknowledged outcomes, and ends with a serving cluster.

Nodes are numbered by their role at the start, so 0 is the first leader.
"""

from __future__ import annotations

import asyncio
import random
from itertools import permutations, product
from typing import NamedTuple

import pytest

from replog.errors import ReplayDiverged
from replog.testing.shell import run
from tests.simulation.disks.support import until
from tests.simulation.rollout.shop import KINDS, Shops, as_object, as_opaque


class Plan(NamedTuple):
    kind: object
    order: tuple[int, ...]
    how: str = "stop"
    version: str = "fixed"
    rollback_after: int = 0
    """The number of nodes that are upgraded before the rollback; 0 for none."""
    pause: float = 0.0
    """The operator's wait after a node has become ready."""

    def __str__(self):
        return "-".join(map(str, (self.kind.__name__, "".join(map(str, self.order)), *self[2:])))


async def follow_advice(cluster):
    """Wait until the cluster serves. If it is blocked, run the code that its message names."""
    await until(lambda: cluster.blocked() or not any(n.not_ready_reason() for n in cluster.nodes.values()), "a verdict")
    if blocked := cluster.blocked():
        await redeploy(cluster, blocked[0])


async def redeploy(cluster, message):
    wanted, needed = dict(cluster.versions), message.partition("restart the nodes with code version ")[2].split()[0]
    await cluster.stop()
    await cluster.deploy(needed)
    await cluster.ready()
    for name, version in wanted.items():
        await cluster.roll(version, name)


async def start(cluster, plan, version, *names):
    try:
        await cluster.deploy(version, *names)
    except ReplayDiverged as error:
        if plan.how == "stop" or len(plan.order) > 1:
            raise
        await redeploy(cluster, str(error))
    await (cluster.ready() if plan.how == "stop" else follow_advice(cluster))


async def rolling(plan):
    async with Shops(plan.kind, len(plan.order)) as cluster:
        roles = await cluster.by_role()
        names = [roles[each] for each in plan.order]
        steps = [(name, plan.version) for name in names[: plan.rollback_after or None]]
        steps += [(name, "old") for name in names[: plan.rollback_after]]
        cluster.begin_traffic()
        await asyncio.sleep(0.3)
        for name, version in steps:
            await cluster.down(name, plan.how)
            await asyncio.sleep(0.2)
            await start(cluster, plan, version, name)
            await asyncio.sleep(plan.pause)
        await cluster.check(steps[-1][1], is_routine=plan.how == "stop")
        if plan.how == "stop":
            assert cluster.longest_call < 2
            transfers_max = 0 if plan.version == "refactored" else 2 if plan.rollback_after else 1
            assert max(cluster.transfers.values(), default=0) <= transfers_max, cluster.transfers


async def all_at_once(plan):
    """After a clean stop, the nodes that were stopped first must serve without the others."""
    async with Shops(plan.kind, len(plan.order)) as cluster:
        roles = await cluster.by_role()
        names = [roles[each] for each in plan.order]
        cluster.begin_traffic()
        for version in [plan.version, "old"][: 1 + bool(plan.rollback_after)]:
            await asyncio.sleep(0.5)
            if plan.pause:
                for name in names:
                    await cluster.down(name, plan.how)
                    await asyncio.sleep(plan.pause)
            else:
                await asyncio.gather(*(cluster.down(name, plan.how) for name in names))
            count = len(names) // 2 + 1 if plan.how == "stop" else len(names)
            for some in filter(None, (names[:count], names[count:])):
                await start(cluster, plan, version, *some)
        await cluster.check(version, is_routine=plan.how == "stop")


async def the_followers_stop_directly_after_a_command():
    async with Shops(as_object) as cluster:
        leader, *followers = await cluster.by_role()
        await cluster.stop(followers[0])
        await cluster.order(cluster.nodes[leader])
        await cluster.stop(followers[1])
        await cluster.stop(leader)
        await cluster.deploy("fixed", *followers)
        await cluster.check("fixed")


def test_followers_that_stopped_cleanly_need_no_other_node():
    run(the_followers_stop_directly_after_a_command(), seed=1)


def plans(rollbacks):
    """All plans for one and three nodes, and a sample for five."""
    chance = random.Random(1)
    orders = [(0,), *permutations(range(3)), tuple(range(5))]
    for kind, order, how, version, pause in product(KINDS, orders, ("stop", "kill"), ("fixed", "refactored"), (0, 0.7)):
        if (kind, how, version) != (as_opaque, "kill", "fixed"):  # nothing can verify that replay; see test_remedies
            for after in rollbacks(len(order)):
                shuffled = tuple(chance.sample(order, 5)) if len(order) == 5 else order
                yield Plan(kind, shuffled, how, version, after, pause)


def tiers(all_plans):
    """A sample runs by default, a larger one with the long tests, and the rest as exhaustive."""
    long, exhaustive = pytest.mark.long, pytest.mark.exhaustive
    return [
        pytest.param(
            plan, seed, id=str(plan), marks=() if seed % 231 == 0 else long if seed % 7 == 0 else (long, exhaustive)
        )
        for seed, plan in enumerate(all_plans)
    ]


@pytest.mark.parametrize(("plan", "seed"), tiers(plans(lambda count: range(count + 1))))
def test_a_rolling_restart(plan, seed):
    run(rolling(plan), seed=seed)


@pytest.mark.parametrize(("plan", "seed"), tiers(plans(lambda count: (0, count))))
def test_a_restart_of_all_nodes(plan, seed):
    run(all_at_once(plan), seed=seed)
