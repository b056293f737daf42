"""Whatever a release changes, every acknowledged value stays, and the cluster keeps serving."""

from __future__ import annotations

import asyncio
from random import Random

import pytest

from replog.cluster_version import NEWEST_VERSION, VERSION_16
from replog.testing.shell import run
from tests.simulation.disks.support import until
from tests.simulation.rollout.programs import CHANGES, Release, changed
from tests.simulation.rollout.service import Service


async def one_by_one(service, _old, new, names):
    await service.roll(new, *names)
    return new


async def asks_for_the_old_code(service, old, new):
    """Wait for the nodes. They cannot continue if `new` lacks a command that was in flight."""

    def is_blocked():
        return any("Start one with code version" in (each.status().rollout or "") for each in service.nodes.values())

    await until(lambda: is_blocked() or not any(each.not_ready_reason() for each in service.nodes.values()))
    assert not is_blocked() or (old.can_cancel and not new.can_cancel)
    return is_blocked()


async def all_together(service, old, new, names):
    await service.deploy(new, *names)
    if await asks_for_the_old_code(service, old, new):
        for release in (old, new):
            await service.roll(release, names[0])
    return new


async def while_a_member_is_down(service, _old, new, names):
    await service.roll(new, *names[:-1])
    service.kill(names[-1])
    await asyncio.sleep(2)
    await service.roll(new, names[-1])
    return new


async def a_member_returns_with_the_old_code(service, old, new, names):
    await service.stop(names[-1])
    await service.deploy(new, *names[:-1])
    await asks_for_the_old_code(service, old, new)
    for release in (old, old, new):
        await service.roll(release, names[-1])
    return new


async def a_canary_is_rolled_back(service, old, new, names):
    await service.roll(new, names[0])
    await service.roll(old, names[0])
    return old


async def a_majority_is_rolled_back(service, old, new, names):
    await service.roll(new, *names[:-1])
    await asyncio.sleep(0.5)  # the caller sees the new release, and so forgets what that has removed
    await service.roll(back := new.rolled_back_to(old), *names)
    return back


WAYS = (
    one_by_one,
    all_together,
    while_a_member_is_down,
    a_member_returns_with_the_old_code,
    a_canary_is_rolled_back,
    a_majority_is_rolled_back,
)


async def deployment(change, way=one_by_one):
    old = Release(can_cancel=True)
    async with Service(old) as service:
        service.begin_traffic()
        await asyncio.sleep(1)
        await way(service, old, changed(old, [change]), service.names)
        await service.check()


async def generated_deployments(seed):
    random = Random(seed)
    release, count = Release(can_cancel=random.random() < 0.5), random.choice((1, 3, 3, 3, 3, 5))
    is_per_host, is_mistyped = random.random() < 0.25, random.random() < 0.25
    print(f"{count} nodes, {is_per_host=}, {is_mistyped=}")
    version = VERSION_16 if is_mistyped else NEWEST_VERSION
    async with Service(release, count, is_per_host=is_per_host, cluster_version_max=version) as service:
        if is_mistyped:
            await service.store_a_mistyped_value()
            service._node_options["cluster_version_max"] = NEWEST_VERSION
            await service.roll(release, *service.names)
            await until(lambda: all(it.status().cluster_version == NEWEST_VERSION for it in service.nodes.values()))
        for number in (1, 2, 3):
            changes = random.sample(sorted(CHANGES), random.choice((1, 1, 2, 3)))
            way, names = random.choice(WAYS if count > 1 else WAYS[:1]), random.sample(service.names, count)
            print(changes, way.__name__, names)
            service.begin_traffic()
            await asyncio.sleep(0.5)
            new = changed(release, changes, number)
            service._node_options["discard"] = new.removes_again(release)
            release = await way(service, release, new, names)
            await service.check()


@pytest.mark.long
@pytest.mark.parametrize("change", ["added field", "order of a dict", "command", "migration"])
def test_a_single_change(change):
    run(deployment(change), seed=1)


@pytest.mark.long
@pytest.mark.parametrize("seed", [*range(10), *(pytest.param(n, marks=pytest.mark.exhaustive) for n in range(10, 80))])
def test_generated_releases(seed):
    run(generated_deployments(seed), seed=seed)
